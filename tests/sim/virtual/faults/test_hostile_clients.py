"""Tests of hostile clients in the simulator: every attack takes place, and harms no other client."""

from dataclasses import replace

import pytest

from node.protocol import Consistency, OpenSession
from sim.faults.catalogue import ATTACKS
from sim.faults.fault import Fault
from sim.virtual.clients.client import UNANSWERED_REQUEST
from sim.virtual.oracles.oracle import Violation
from sim.virtual.phases.final_checks import check_run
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


def _after_guessing_its_own_session():
    """A client gets a second session, as from a repeated request, and writes there by guessing."""
    world = observed(Plan(0, nodes=3, machine="kv"))
    world.begin()
    guesser = world.admit("x")
    world.timeline.run(1_000_000)
    for _ in range(10):  # so that some of these writes are read before they are overwritten
        guesser._to_leader(world.leader(), OpenSession(UNANSWERED_REQUEST))
        world.timeline.run(world.timeline.now + 1_000)  # the leader has proposed the session, but not applied it
        guesser.write_in_future_sessions()
        world.timeline.run(world.timeline.now + 50_000)
        for _ in range(10):
            guesser.ask(world.leader(), Consistency.LINEARIZABLE, timeout_us=50_000)
        world.timeline.run(world.timeline.now + 50_000)
    return world


def test_a_client_may_write_in_a_session_of_its_own_that_it_has_only_guessed():
    world = _after_guessing_its_own_session()

    check_run(world)

    assert world.notes["general checker: linearizable"] == 1


def test_a_guess_must_not_take_effect_in_the_session_of_another_client():
    world = _after_guessing_its_own_session()
    world.history += [replace(guess, op="open", client="c0", seq=None, command=None) for guess in world.guesses]

    with pytest.raises(Violation, match="on key"):
        check_run(world)
