"""Tests of the oracle (a checker of simulated runs) that checks whether a replica notices that its own state is wrong."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from node.protocol import DigestReport
from sim.virtual.oracles.divergence import DivergenceIsFound
from sim.virtual.oracles.oracle import Violation

RIGHT, WRONG = DigestReport(7, b"right", b""), DigestReport(7, b"wrong", b"")


def compare(own: DigestReport, others: list[DigestReport], quarantined: str = "", event: str = "") -> None:
    """Let a replica of five report its digest, and then hear those of others."""
    members = ["n1", "n2", "n3", "n4", "n5"]
    replica = SimpleNamespace(quarantined=quarantined, digests=SimpleNamespace(members=members))
    host: Any = SimpleNamespace(name="n1", life=1, applied=7, replica=replica)
    oracle = DivergenceIsFound(SimpleNamespace(names=members))  # type: ignore[arg-type]
    oracle.said(host, "n2", own)
    if event:
        oracle.event(host, event, {})
    for number, report in enumerate(others, 2):
        oracle.heard(host, f"n{number}", report)


def test_a_replica_that_serves_although_a_majority_has_another_state_is_a_violation() -> None:
    with pytest.raises(Violation, match="n1 still serves, though a majority has another state at index 7"):
        compare(WRONG, [RIGHT, RIGHT, RIGHT])


def test_a_replica_may_serve_while_no_majority_contradicts_it() -> None:
    compare(WRONG, [RIGHT, RIGHT])
    compare(RIGHT, [WRONG, WRONG, RIGHT, RIGHT])


def test_a_replica_may_be_wrong_if_it_does_not_serve_or_has_replaced_its_state() -> None:
    compare(WRONG, [RIGHT, RIGHT, RIGHT], quarantined="its state is wrong")
    compare(WRONG, [RIGHT, RIGHT, RIGHT], event="installed")
