"""Tests how a single BFT core gives up a round, and how it uses the timeouts of others. The tests play the other members."""

import pytest
from bft_solo import Solo

from consensus.bft.certificates import TimeoutCertificate, decode_qc, decode_tc
from consensus.bft.messages import Certificates, Proposal, Timeout


def test_a_node_gives_up_a_round_at_its_deadline_and_resends_the_same_timeout() -> None:
    solo = Solo("n1")
    solo.propose(b"a")
    solo.pass_time(solo.timing.round)
    assert [timeout.round for timeout in solo.said(Timeout)] == [1]
    signed = solo.keys.signed
    solo.pass_time(3 * solo.timing.resend)
    assert len(solo.said(Timeout)) >= 3
    assert all(timeout == solo.said(Timeout)[0] for timeout in solo.said(Timeout))
    assert solo.keys.signed == signed


def test_timeouts_of_a_quorum_end_the_round_and_the_next_one_is_longer() -> None:
    solo = Solo("n1")
    lengths = []
    for round in range(1, 8):
        assert solo.core.round == round
        tc = solo.tc(round - 1, solo.genesis_qc) if round > 1 else None
        for name in ("n2", "n3", "n4"):
            solo.give(name, solo.timeout(name, round, solo.genesis_qc, tc))
        lengths.append(solo.core.pacemaker.duration)
    most, first = solo.timing.backoff_most, 2 * solo.timing.round
    assert lengths == [min(first << doubled, most) for doubled in range(7)]
    assert lengths[-1] == most
    solo.sync()


def test_a_node_gives_up_a_round_early_if_at_least_one_honest_member_has() -> None:
    solo = Solo("n1")
    solo.give("n2", solo.timeout("n2", 1, solo.genesis_qc))
    assert not solo.said(Timeout)
    solo.give("n2", solo.timeout("n2", 1, solo.genesis_qc))
    assert not solo.said(Timeout)
    solo.give("n3", solo.timeout("n3", 1, solo.genesis_qc))
    assert [timeout.round for timeout in solo.said(Timeout)] == [1]


def test_a_timeout_that_its_sender_did_not_sign_is_ignored() -> None:
    solo = Solo("n1")
    for name in ("n2", "n3", "n4"):
        stolen = solo.timeout("n2" if name != "n2" else "n3", 1, solo.genesis_qc)
        solo.give(name, stolen)
        solo.give(name, Timeout(1, 1, solo.genesis_qc.encode(), b"", bytes(64)))
    assert solo.core.round == 1
    assert not solo.said(Timeout)


def test_a_timeout_certificate_contains_the_highest_quorum_certificate_of_its_signers() -> None:
    """Otherwise only one member would know the certificate, and the blocks of other leaders would not get its vote."""
    solo = Solo("n4")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    hidden = solo.qc(one, ["n1", "n2", "n3"])
    solo.give("n1", solo.timeout("n1", 2, hidden, None))
    solo.give("n2", solo.timeout("n2", 2, hidden, None))
    solo.sync()
    assert solo.core.round == 3
    assert solo.core.state.high_tc is not None
    carried = decode_tc(solo.core.state.last_signed.high_tc)
    assert carried.high_round == 1
    assert decode_qc(carried.high_qc).block == one.digest
    if solo.core.leader(one, 3) == "n4":
        solo.propose(b"x")
        assert solo.said(Proposal)


def test_two_timeouts_of_a_member_in_one_round_count_once_and_are_evidence() -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    solo.show(one)
    solo.sync()
    tc = solo.tc(2, solo.genesis_qc)
    solo.give("n2", solo.timeout("n2", 3, solo.genesis_qc, tc))
    solo.give("n2", solo.timeout("n2", 3, solo.qc(one), tc))
    assert len(solo.core.timeouts.given) == 1
    (proof,) = solo.core.observe().facts["evidence"]
    assert (proof["node"], proof["kind"], proof["round"]) == ("n2", "timeout", 3)


def test_a_timeout_of_a_later_round_needs_a_certificate_of_the_round_before_it() -> None:
    solo = Solo("n1")
    solo.give("n2", solo.timeout("n2", 5, solo.genesis_qc))
    assert solo.core.round == 1
    solo.give("n2", solo.timeout("n2", 5, solo.genesis_qc, solo.tc(3, solo.genesis_qc)))
    assert solo.core.round == 1
    solo.give("n2", solo.timeout("n2", 5, solo.genesis_qc, solo.tc(4, solo.genesis_qc)))
    assert solo.core.round == 5


@pytest.mark.parametrize("forged", ["too few", "doubled", "other rounds", "lower certificate"])
def test_an_invalid_timeout_certificate_is_ignored(forged: str) -> None:
    solo = Solo("n1")
    one = solo.block(solo.genesis, 1)
    good = solo.tc(4, solo.qc(one))
    rows = good.timeouts
    bad = {
        "too few": TimeoutCertificate(4, rows[:2], good.high_qc),
        "doubled": TimeoutCertificate(4, (rows[0], rows[1], rows[1]), good.high_qc),
        "other rounds": TimeoutCertificate(4, solo.tc(3, solo.qc(one)).timeouts, good.high_qc),
        "lower certificate": TimeoutCertificate(4, rows, solo.genesis_qc.encode()),
    }[forged]
    solo.give("n2", Certificates(1, b"", bad.encode(), b""))
    assert (solo.core.round, solo.core.high_qc.round) == (1, 0)
    solo.give("n2", Certificates(1, b"", good.encode(), b""))
    assert solo.core.round == 5


def test_a_member_in_an_earlier_round_is_sent_newer_certificates_but_not_for_each_message() -> None:
    solo = Solo("n1")
    solo.chain(1, 2, 3)
    assert solo.core.round == 3
    for _ in range(20):
        solo.give("n4", solo.timeout("n4", 1, solo.genesis_qc))
    shown = [m for dest, m in solo.now if type(m) is Certificates and dest == "n4"]
    assert len(shown) == 1
    assert decode_qc(shown[0].high_qc).round == 2
