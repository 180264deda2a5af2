"""Tests of witnesses: members that vote and store the log, but do not apply it. The cluster has two nodes with a state and a
witness, n3."""

import pytest

from consensus import marks
from node.protocol import Consistency
from sim.faults.fault import Fault
from sim.virtual.context import ActiveFault
from sim.virtual.plan import Load, Plan
from sim.virtual.world import World, observed

FULL = {"n1", "n2"}
BUSY = Load(beat=0, pause=(10_000, 40_000), sleep=0.0, wander=0.0)


def begun(snapshot_bytes: int, retain_bytes: int = 16 << 20) -> tuple[World, str, str]:
    """Returns a cluster under load with its leader and the other node that has a state."""
    plan = Plan(
        5, nodes=3, clients=3, witnesses=1, duration=60_000_000, quorum=0, load=BUSY,
        settings={"snapshot_bytes": snapshot_bytes}, timing={"retain_bytes": retain_bytes},
    )  # fmt: skip
    world = observed(plan)
    world.begin()
    world.timeline.run(500_000)
    leader = world.leader()
    assert leader in FULL
    (other,) = FULL - {leader}
    return world, leader, other


def last_index(world: World, node: str) -> int:
    core = world.core(node)
    assert core is not None
    return core.observe().last_index


@pytest.mark.medium
@pytest.mark.parametrize(
    ("snapshot_bytes", "retain_bytes", "mark"),
    [
        (8 << 20, 16 << 20, "a server borrows the entries that it needs to be elected"),
        (3_000, 300, "a server needs a snapshot to be elected"),
    ],
    ids=["entries", "snapshot"],
)
def test_a_cluster_survives_the_loss_of_its_leader_when_only_the_witness_has_the_last_writes(
    snapshot_bytes: int, retain_bytes: int, mark: str
) -> None:
    world, leader, other = begun(snapshot_bytes, retain_bytes)
    cut = ActiveFault(world, Fault(0, "partition", 0, 0, {"shape": "leader-link"}))
    for link in (*world.network.between(leader, other), *world.network.between(other, leader)):
        link.cut(cut)
    world.timeline.run(2_500_000)
    committed = last_index(world, "n3")
    assert last_index(world, other) < committed
    world.hosts[leader].cut_power()
    world.timeline.run_until(5_000_000, lambda: world.leader() == other)
    assert world.leader() == other
    assert last_index(world, other) > committed - 10  # the last entries may not be committed
    assert marks.reached().get(mark)
    done = [client.done for client in world.clients]
    world.timeline.run(world.timeline.now + 1_000_000)
    assert all(client.done > before for client, before in zip(world.clients, done, strict=True))


@pytest.mark.medium
def test_a_witness_refuses_queries_never_leads_and_becomes_a_full_member_when_its_setting_is_removed() -> None:
    world, leader, other = begun(3_000)
    asked = world.clients[0].ask("n3", Consistency.ANY, 400_000)
    world.timeline.run(3_000_000)
    assert asked.outcome == "refused"
    witness = world.hosts["n3"]
    assert witness.replica is not None
    assert witness.replica.snapshot_index > 0
    assert witness.replica.state.machine.digest() == world.machine.make().digest()
    for name in (leader, other):
        world.hosts[name].cut_power()
    world.timeline.run(4_000_000)
    assert world.leader() is None

    witness.cut_power()
    witness.settings = world.settings
    witness.boot()
    world.hosts[other].boot()
    world.timeline.run_until(8_000_000, lambda: world.leader() is not None)
    assert witness.replica is not None
    world.timeline.run(world.timeline.now + 500_000)
    answered = world.clients[0].ask("n3", Consistency.LINEARIZABLE, 400_000)
    world.timeline.run(world.timeline.now + 500_000)
    assert answered.outcome == "ok"
