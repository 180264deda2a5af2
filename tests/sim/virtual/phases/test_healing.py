"""Tests of the last parts of a simulated run, in which everything is repaired and must then work."""

from typing import Any

import pytest

from node.effects import Effects
from node.protocol import Answer
from sim.faults.fault import Fault
from sim.virtual.clients.connection import SimulatedConnection
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Violation, committed
from sim.virtual.phases.healing import Healing
from sim.virtual.plan import Plan
from sim.virtual.world import World, observed


def begun() -> World:
    """Returns a run of three nodes with a leader."""
    world = observed(Plan(0, nodes=3, clients=2))
    world.begin()
    world.timeline.run(700_000)
    return world


def test_a_divergence_that_was_noticed_and_repaired_does_not_count_as_the_detection_of_a_later_one() -> None:
    world = begun()
    first, second = world.hosts["n1"], world.hosts["n2"]
    world.damage.note_divergence(first.name, 3, "test")
    second.replica_event("diverged", {"node": "n1", "index": 5, "forked": False})
    assert Healing(world).heal_and_await_divergence_alarm()
    world.damage.diverged.clear()
    world.damage.note_divergence(second.name, 9, "test")
    assert not Healing(world).heal_and_await_divergence_alarm()
    assert not world.damage.diverged


def quarantined() -> tuple[World, Host, list[tuple[Any, Any]]]:
    """Returns a world, a host that has just found that its state is wrong, and a reply for a client."""
    world = begun()
    host = world.hosts["n1"]
    connection = SimulatedConnection(world.clients[0].name, host)
    host.replica_event("diverged", {"node": "n1", "index": 5, "forked": False})
    return world, host, [(connection, Answer(1, 0, b"", None, "stale", b""))]


def test_a_node_may_reply_in_the_turn_that_begins_its_quarantine_but_not_later() -> None:
    world, host, reply = quarantined()

    host.sender.to_clients(reply)  # this one may have been made before the finding
    world.timeline.run(world.timeline.now + 1)

    with pytest.raises(Violation, match="n1 replies, although"):
        host.sender.to_clients(reply)


def test_a_node_may_reply_in_the_turn_that_ends_its_quarantine() -> None:
    world, host, reply = quarantined()
    world.timeline.run(world.timeline.now + 1)
    effects = Effects()
    effects.events, effects.clients = [("repaired", {"index": 7})], reply
    host.replica.turn = lambda now: effects

    host.handle([])  # raises Violation if the oracle sees the reply before the repair

    assert world.notes["repaired"] == 1


def test_the_repair_ends_every_fault_also_a_hostile_client() -> None:
    world = begun()
    attack = world.inject(Fault(1, "hostile client", 0, 0, {"variant": "never reads"}))
    assert attack.course is not None
    Healing(world).heal()
    assert attack.course is None


def test_after_a_handover_every_node_applies_the_whole_log_so_that_the_final_checks_compare_all_states() -> None:
    world = begun()
    healing = Healing(world)
    assert healing.check_full_recovery()
    healing.check_handover()
    log = committed(world)
    assert log is not None
    assert [host.replica and host.replica.state.applied_index for host in world.hosts.values()] == [len(log)] * 3
