"""Tests of the oracles (checkers of simulated runs) for candidates that do not wait, and for reads that wait for too long. Each
must report a violation, and accept correct behaviour that looks similar."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from sim.check.history import Operation
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_reads import LONGEST, SETTLED, PromptReads
from sim.virtual.oracles.raft_rules import CandidatesPersist


def host(life: int = 1, quarantined: str = "") -> Any:
    return SimpleNamespace(name="n1", life=life, replica=SimpleNamespace(quarantined=quarantined, stopping=False))


# ------------------------------------------------------------------------------------------------- candidates


def view(role: str, term: int, leader: str | None = None) -> Any:
    return SimpleNamespace(role=role, term=term, leader=leader)


def test_a_candidate_that_gives_up_without_a_winner_is_a_violation() -> None:
    oracle = CandidatesPersist(SimpleNamespace())  # type: ignore[arg-type]
    oracle.changed(host(), view("candidate", 4))
    with pytest.raises(Violation, match="n1 gives up as a candidate of term 4, though nobody has won it"):
        oracle.changed(host(), view("follower", 4))


@pytest.mark.parametrize(
    ("where", "after"),
    [
        (host(), view("follower", 4, "n2")),
        (host(), view("follower", 5)),
        (host(), view("precandidate", 4)),
        (host(life=2), view("follower", 4)),
        (host(quarantined="its state is wrong"), view("follower", 4)),
    ],
    ids=["another has won", "a later term", "a time-out", "a restart", "a quarantine"],
)
def test_a_candidate_may_give_up_for_a_good_reason(where: Any, after: Any) -> None:
    oracle = CandidatesPersist(SimpleNamespace())  # type: ignore[arg-type]
    oracle.changed(host(), view("candidate", 4))
    oracle.changed(where, after)


# ------------------------------------------------------------------------------------------------- reads


def read(took: int, began: int = SETTLED, spread: int = 100, active: bool = False) -> None:
    """Let a linearizable read take `took` microseconds. It begins `began` microseconds after everything was repaired."""
    weather = SimpleNamespace(low=60, spread=spread, loss=0.0)
    here: Any = SimpleNamespace(plan=SimpleNamespace(weather=weather), phase="healed", phase_began=1_000_000)
    here.clients = [SimpleNamespace(active=active)]
    oracle = PromptReads(here)
    operation = Operation("query", "c1", 1_000_000 + began, None, "unknown", consistency="linearizable", node="n2")
    oracle.invoked(operation)
    operation.returned = operation.invoke + took
    oracle.returned(operation)


def test_a_read_that_waits_for_a_heartbeat_is_a_violation() -> None:
    with pytest.raises(Violation, match="a read took 30001 us, although the cluster is healthy and idle"):
        read(LONGEST + 1)


def test_a_read_may_take_long_in_a_cluster_that_is_busy_slow_or_just_repaired() -> None:
    read(LONGEST)
    read(LONGEST + 1, began=SETTLED - 1)
    read(LONGEST + 1, spread=4_000)
    read(LONGEST + 1, active=True)
