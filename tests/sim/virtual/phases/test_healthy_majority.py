"""Whole simulated nodes in situations in which a healthy majority must write."""

from dataclasses import replace

import pytest

from consensus import marks
from sim.faults.fault import Fault
from sim.virtual.faults.members import Operator
from sim.virtual.plan import LinkProperties, Load, Plan
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation


def test_a_witness_and_a_new_member_that_has_missed_its_promotion_elect_a_leader() -> None:
    world = observed(Plan(1, nodes=4, founders=3, clients=3))
    hosts, line = world.hosts, world.timeline
    world.witnesses, hosts["n3"].settings = ["n3"], replace(world.settings, witness=True)
    world.begin()
    line.run(1_000_000)
    leader = world.leader()
    hosts["n2" if leader == "n1" else "n1"].kill()
    Operator(hosts[leader]).ask([leader, "n3", "n4"])
    assert line.run_until(line.now + 1_000_000, lambda: world.core(leader).state.log.membership.joint)
    hosts["n4"].cut_power()
    line.run(line.now + 1_000_000)
    assert world.core(leader).observe().members_settled
    hosts[leader].cut_power()
    hosts["n4"].boot()
    assert not world.core("n4").state.may_lead()
    began = line.now
    line.run(began + 2_000_000)
    assert world.leader() == "n4"
    assert any(op.op == "write" and op.outcome == "ok" and op.invoke > began for op in world.history)


@pytest.mark.medium
def test_a_snapshot_arrives_although_several_newer_ones_are_taken_meanwhile() -> None:
    plan = Plan(
        1, nodes=3, clients=2, timing={"retain_bytes": 16_000}, settings={"snapshot_bytes": 8_000},
        weather=LinkProperties(bulk=500_000), load=Load(pause=(30_000, 60_000), queries=0.0),
    )  # fmt: skip
    world = observed(plan)
    line = world.timeline
    world.begin()
    line.run(1_000_000)
    leader = world.core(world.leader())
    slow = next(name for name in world.names if name != leader.node)
    world.hosts[slow].kill()
    line.run(6_000_000)
    world.hosts[slow].boot()
    marks.clear()
    newer = set()

    def caught_up() -> bool:
        newer.add(leader.state.snapshot.index)
        return leader.state.commit_index - world.core(slow).state.commit_index < 5

    assert line.run_until(12_000_000, caught_up)
    assert len(newer) >= 3
    assert "a half fetched snapshot is given up for a newer one" not in marks.reached()


def test_a_corrupted_piece_of_a_snapshot_is_rejected_and_fetched_again() -> None:
    faults = (
        Fault(0, "kill", 500_000, 3_000_000, {"node": 0, "times": 1, "rest": 2_500_000}),
        Fault(1, "corrupt", 2_500_000, 8_000_000, {"rate": 0.3}),
    )
    settings = {"timing": {"retain_bytes": 300}, "settings": {"snapshot_bytes": 2_000}}
    # With about one seed in three, the fault hits no piece.
    result = observed(Plan(3, nodes=3, clients=2, schedule=faults, duration=8_000_000, **settings)).run()
    assert result.outcome == "ok", result.text
    assert result.marks["a piece of a snapshot is not what was announced"]
    assert result.notes["installed"]
