"""The fault that makes all messages of one node late."""

import pytest

from sim.explore.swarm import Options, draw
from sim.faults.catalogue import LIMPS
from sim.faults.fault import Fault
from sim.virtual.plan import Load, Plan
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation


def entries_in_a_second(role: str, variant: str) -> int:
    """Returns how many entries three Raft nodes commit for one client, while the node with this role limps."""
    load = Load(pause=(1_000, 1_001), hang_ups=0.0, queries=0.0, batch=1, window=1, beat=0, wander=0.0, sleep=0.0)
    world = observed(Plan(1, nodes=3, clients=1, load=load))
    world.begin()
    world.timeline.run(600_000)
    leader = world.leader()
    node = next(number for number, name in enumerate(world.names) if (name == leader) == (role == "leader"))
    world.inject(Fault(0, "limp", 600_000, 2_000_000, {"node": node, "variant": variant, "late": 50_000}))
    before = world.hosts[leader].applied
    world.timeline.run(1_600_000)
    assert world.leader() == leader
    return world.hosts[leader].applied - before


@pytest.mark.medium
@pytest.mark.parametrize("variant", LIMPS)
def test_a_limping_raft_leader_stays_and_delays_every_write_but_a_follower_does_not(variant: str) -> None:
    assert 0 < 5 * entries_in_a_second("leader", variant) < entries_in_a_second("follower", variant)


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_some_runs_of_a_campaign_have_a_limping_node(protocol: str) -> None:
    plans = [draw(seed, Options(protocol=protocol), pulses_share=0.0) for seed in range(100)]
    assert 0 < sum(any(fault.kind == "limp" for fault in plan.schedule) for plan in plans) < 15
