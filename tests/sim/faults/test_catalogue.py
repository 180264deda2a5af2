"""Tests of every kind of fault: its parameters are plain data, it has an effect, and afterwards everything is restored."""

import json
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from sim.faults.catalogue import ENTRIES, not_in_plans, plan_kinds
from sim.faults.fault import Fault, FaultError, Topology, decode, encode, label
from sim.virtual.context import ActiveFault
from sim.virtual.faults import catalogue, load
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.faults.kind import Kind
from sim.virtual.hosts.disk.rot import PARTS
from sim.virtual.plan import Load, Plan
from sim.virtual.power import PowerTree
from sim.virtual.world import World, observed

NODES = ["n1", "n2", "n3", "n4", "n5"]
PLAN = Plan(
    0,
    settings={"snapshot_bytes": 3_000},
    timing={"retain_bytes": 800},
    operations=1,
    clients=3,
    load=Load(pause=(20_000, 80_000)),
)
"""A run with so much load, and such low limits, that snapshots are taken all the time."""
LIARS = replace(PLAN, protocol="bft", timing={"snapshot_bytes": 3_000})
"""The same for the BFT protocol."""
TOPOLOGY = Topology(NODES, PowerTree(dict(zip(NODES, PLAN.domains, strict=True))).places(), ["n2", "n4"])


@pytest.mark.parametrize("name", KINDS)
def test_parameters_are_plain_json_and_depend_only_on_the_random_numbers(name: str) -> None:
    for seed in range(40):
        params = KINDS[name].draw(Random(seed), TOPOLOGY)
        assert params == KINDS[name].draw(Random(seed), TOPOLOGY)
        assert json.loads(json.dumps(params)) == params
        fault = Fault(1, name, 0, 9, params)
        assert decode(encode([fault])) == [fault]


@pytest.mark.parametrize("name", [name for name, kind in KINDS.items() if kind.variants])
def test_every_variant_of_a_kind_is_drawn_and_counted_under_its_name(name: str) -> None:
    labels = {label(Fault(0, name, 0, 0, KINDS[name].draw(Random(seed), TOPOLOGY))).split(":")[0] for seed in range(600)}
    assert labels == {f"{name} {variant}" for variant in KINDS[name].variants}


def changeable_state(world: World) -> dict[str, Any]:
    """Returns everything that a fault may change and must restore."""
    found: dict[str, Any] = {}
    for link in world.network.links.values():
        found[f"link {link.number}"] = link.cuts[:], link.conditions[:], len(link.delayed), link.plain, link.loss
    for host in world.hosts.values():
        gone = bool(host.lost)
        found[host.name] = (
            gone or host.running,
            gone or world.power.powered(host.name),
            None if gone else host.trap,
            host.stall,
            host.slowness,
            host.turn_cost,
            host.clock.drift,
            gone or host.paused_until <= world.timeline.now,
            host.lies,
        )
        found[f"{host.name}'s disk"] = list(host.disk._conditions)
    for client in world.clients:
        found[client.name] = client.load, client.workload.__dict__.get("_sizes")
    return found


def started(seed: int, plan: Plan = PLAN) -> World:
    """Returns a simulated cluster that has run for 0.7 s."""
    world = observed(replace(plan, seed=seed))
    world.begin()
    world.timeline.run(700_000)
    return world


def play(world: World, fault: Fault) -> ActiveFault:
    """Run a fault from beginning to end, and leave time for restarts."""
    running = world.inject(fault)
    world.timeline.run(world.timeline.now + 1_000_000)
    world.end_fault(running)
    assert running.course is None
    world.timeline.run(world.timeline.now + 1_200_000)
    return running


@pytest.mark.medium
@pytest.mark.simulation
# Changes of a committee are never undone. tests/sim/virtual/faults/test_committee.py tests those faults.
@pytest.mark.parametrize("name", [name for name in KINDS if name not in plan_kinds("changes the committee")])
def test_a_fault_has_an_effect_and_everything_is_restored_when_it_ends(name: str) -> None:
    bites: dict[str, int] = {}
    for seed in range(6):
        world = started(seed, LIARS if KINDS[name].lies else PLAN)
        before = changeable_state(world)
        fault = Fault(0, name, 0, 0, KINDS[name].draw(Random(f"{name}/{seed}"), TOPOLOGY))
        running = play(world, fault)
        bites |= running.effects
        after = changeable_state(world)
        left = {key: (before[key], after[key]) for key in before if before[key] != after[key]}
        assert not left, f"{fault} leaves {left}"
        gone = [host.name for host in world.hosts.values() if host.lost]
        assert not gone or KINDS[name].damages, f"{fault} destroys the disks of {gone}, but `damages` is not set"
        assert set(gone) <= set(TOPOLOGY.damageable)
        world.settle()
        if bites:
            break
    assert bites, f"{name} never had an effect"


def test_a_plugin_kind_can_be_entered_unless_another_kind_has_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalogue, "KINDS", dict(KINDS))
    mine = Kind("mine", "of my own", KINDS["loss"].course, KINDS["loss"].draw)
    catalogue.enter(mine)
    catalogue.enter(mine)
    catalogue.check([Fault(0, "mine", 0, 1)])
    with pytest.raises(FaultError, match="there is a fault 'loss' already"):
        catalogue.enter(Kind("loss", "another", KINDS["loss"].course, KINDS["loss"].draw))


def test_an_unknown_kind_is_refused_with_the_nearest_name() -> None:
    with pytest.raises(FaultError, match="no fault 'partiton'; did you mean 'partition'"):
        observed(Plan(1, schedule=(Fault(0, "partiton", 1, 2),)))


def test_the_simulator_carries_out_exactly_the_variants_of_the_catalogue() -> None:
    assert tuple(load._ATTACKS) == KINDS["hostile client"].variants
    assert tuple(part for part in PARTS if part != "archived segment") == KINDS["rot"].variants


def test_no_two_entries_share_a_name_and_each_is_available_somewhere() -> None:
    names = [name for entry in ENTRIES for name in (entry.name, entry.other_name) if name]
    assert len(names) == len(set(names))
    assert all(entry.params is not None or entry.scenario for entry in ENTRIES)


def test_a_name_from_scenarios_is_explained_in_a_plan() -> None:
    assert not_in_plans("hang", KINDS) == "no fault 'hang'; plans call it 'disk stall'"
    assert not_in_plans("throttle", KINDS) == "no fault 'throttle'; only scenarios can have it"
