"""Tests that campaigns write through followers, and notice if that fails."""

import pytest

from node.replica.tunnels import Forwarder
from sim.explore.swarm import draw
from sim.faults.fault import Fault
from sim.virtual.faults.out_of_reach import OUT_OF_REACH
from sim.virtual.plan import Plan
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation
FAULT = Fault(0, OUT_OF_REACH, 500_000, 900_000, {"variant": "both"})
PLAN = Plan(1, nodes=3, clients=2, schedule=(FAULT,), duration=1_000_000, quorum=0, operations=0)


def test_a_run_with_a_leader_out_of_reach_checks_forwarded_writes() -> None:
    result = observed(PLAN).run()

    assert result
    assert result.notes["forwarded writes whose order was checked"]


def test_the_run_fails_if_followers_forward_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Forwarder, "to_leader", lambda *arguments: None)

    assert observed(PLAN).run().outcome == "liveness"


def test_campaigns_draw_the_fault() -> None:
    assert any(fault.kind == OUT_OF_REACH for seed in range(60) for fault in draw(seed).schedule)
