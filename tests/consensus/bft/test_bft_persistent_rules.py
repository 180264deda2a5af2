"""Tests of which certificates a BFT node keeps as its highest ones."""

from __future__ import annotations

import pytest

from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.committee import Committee
from consensus.bft.persistent import PersistentState

COMMITTEE = Committee.usual("state", 1, ["a", "b", "c", "d"])


def see_qc(state: PersistentState, round: int) -> bool:
    qc = QuorumCertificate(round, bytes(32), (("a", bytes(64)),))
    return state.see_qc(qc, qc.encode())


def see_tc(state: PersistentState, round: int, signer: str = "a") -> TimeoutCertificate:
    tc = TimeoutCertificate(round, ((signer, state.high_qc.round, bytes(64)),), state.high_qc.encode())
    state.see_tc(tc, tc.encode())
    return tc


def assert_keeps(state: PersistentState, tc: TimeoutCertificate | None) -> None:
    assert state.high_tc == tc
    assert state.last_signed.high_tc == (tc.encode() if tc else b"")


def test_only_a_quorum_certificate_of_a_later_round_is_reported_as_higher() -> None:
    state = PersistentState(COMMITTEE)
    assert [see_qc(state, round) for round in (3, 3, 2, 4)] == [True, False, False, True]
    assert state.high_qc.round == 4


@pytest.mark.parametrize(("round", "kept"), [(2, False), (3, False), (4, True)])
def test_a_timeout_certificate_is_kept_only_if_it_is_later_than_the_quorum_certificate(round: int, kept: bool) -> None:
    state = PersistentState(COMMITTEE)
    see_qc(state, 3)
    tc = see_tc(state, round)
    assert_keeps(state, tc if kept else None)


@pytest.mark.parametrize(("round", "replaces"), [(2, False), (3, False), (4, True)])
def test_a_timeout_certificate_replaces_only_one_of_an_earlier_round(round: int, replaces: bool) -> None:
    state = PersistentState(COMMITTEE)
    first, second = see_tc(state, 3), see_tc(state, round, "b")
    assert_keeps(state, second if replaces else first)


@pytest.mark.parametrize(("round", "kept"), [(2, True), (3, False), (4, False)])
def test_a_quorum_certificate_of_the_same_round_or_a_later_one_deletes_the_timeout_certificate(round: int, kept: bool) -> None:
    state = PersistentState(COMMITTEE)
    tc = see_tc(state, 3)
    see_qc(state, round)
    assert_keeps(state, tc if kept else None)
