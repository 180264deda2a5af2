"""Tests of hostile clients in the simulator: every attack takes place, and harms no other client."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sim.faults.catalogue import ATTACKS
from sim.faults.fault import Fault
from sim.virtual.plan import Plan
from sim.virtual.world import World, observed

PLANS = {"raft": Plan(0, duration=3_000_000), "bft": Plan(0, protocol="bft", nodes=4, duration=3_000_000)}
SETTINGS = {"queries_in_queue": 32}


def _run(protocol: str, variant: str, seed: int) -> World:
    fault = Fault(7, "hostile client", 700_000, 2_700_000, {"variant": variant})
    world = observed(replace(PLANS[protocol], seed=seed, schedule=(fault,), settings=SETTINGS))
    result = world.run()
    assert (result.outcome, result.text) == ("ok", "")
    assert result.bites[f"hostile client {variant}"] > 0
    return world


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("protocol", PLANS)
@pytest.mark.parametrize("variant", ATTACKS)
def test_other_clients_lose_no_writes_and_still_get_answers(protocol: str, variant: str) -> None:
    for seed in range(3):
        world = _run(protocol, variant, seed)
        honest = [operation for operation in world.history if operation.client.startswith("c")]
        assert sum(operation.outcome == "ok" for operation in honest) > 100


def test_a_hostile_client_is_gone_when_its_fault_is_over() -> None:
    world = observed(replace(PLANS["raft"], schedule=()))
    world.begin()
    world.timeline.run(700_000)
    running = world.inject(Fault(1, "hostile client", 0, 0, {"variant": "never reads"}))  # its name is x1
    world.timeline.run(1_700_000)
    world.end_fault(running)
    asked = len(world.history)
    links = [link for link in world.network.links.values() if link.dest == "x1"]
    assert links
    assert not any(link.conditions or link.delayed for link in links)
    for client in world.clients:
        client.active = False
    world.timeline.run(2_700_000)
    assert not any(operation.client == "x1" for operation in world.history[asked:])
