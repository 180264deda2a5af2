"""The debugger and `World` take the plan of a walk like any other."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from consensus.raft.election import Election
from sim.cli.partition.command import main
from sim.explore.debug.language import parse
from sim.explore.debug.session import Session
from sim.explore.request import Request
from sim.explore.walks.search import walk_seed
from sim.virtual.records.trace import Trace
from sim.virtual.walks.run import run_walk
from sim.virtual.world import World, observed


@pytest.fixture
def failure(monkeypatch):
    """A shrunk walk in which voters ignore the candidate's log. That bug stays for the whole test."""
    monkeypatch.setattr(Election, "_log_is_current", lambda self, last_index, last_term: True)
    return next(found for seed in range(20) if (found := walk_seed(Request(), seed).failure) is not None)


@pytest.fixture
def session(failure):
    session = Session(Request(), failure.plan)
    yield session
    session.close()


def do(session, line):
    return [session.execute(command) for command in parse(line, session.names)][-1]


@pytest.mark.parametrize("trace", [None, Trace()], ids=["plain", "traced"])
def test_a_world_runs_a_walk_to_the_same_failure(failure, trace):
    world = observed(failure.plan, trace)

    result = world.run()

    assert (result.oracle, result.text, result.trace_hash) == (failure.oracle, failure.text, failure.trace_hash)
    assert world.timeline.now == failure.at
    assert world.core(world.leader()).observe().role == "leader"
    assert f"{world.leader()}: leader" in world.explain()


def test_a_world_leaves_out_the_steps_that_a_repair_has_made_impossible(failure, monkeypatch):
    monkeypatch.undo()

    result = World(failure.plan, []).run()

    assert result.passed
    assert result.turns < failure.turns
    assert result.trace_hash == run_walk(failure.plan).trace_hash


def test_a_walk_without_steps_passes(failure):
    assert World(replace(failure.plan, walk=()), []).run().passed


@pytest.mark.medium
def test_each_step_is_an_event_and_the_last_one_fails(session, failure):
    end = do(session, "run").data

    assert (end["outcome"], end["oracle"], end["at"]) == ("violation", failure.oracle, failure.at)
    assert end["event"] == 1 + failure.turns  # the first one starts the nodes


@pytest.mark.medium
def test_going_back_shows_what_was_there_before(session):
    looks = ("show", "show n1", "messages", "entry 1")
    first = [do(session, f"goto 15; {look}") for look in looks]

    do(session, "run")

    assert [do(session, f"goto 15; {look}") for look in looks] == first


def test_conditions_see_the_cores(session):
    elected = do(session, "until leader").data["event"]
    do(session, "until commit >= 1")

    assert any(node["commit"] >= 1 for node in do(session, "show").data["nodes"])
    assert not any(node["commit"] for node in do(session, "back; show").data["nodes"])
    assert do(session, "back until leader").data["event"] == elected


def test_the_messages_in_flight_arrive_and_the_lost_ones_do_not(session):
    do(session, "until leader")
    listed = do(session, "messages").data

    do(session, "run")

    later = [text for event in do(session, "events 1000").data["events"] for text in event["shows"]]
    arrival = "{source}->{dest} {message} arrives {note}".format
    assert listed["messages"]
    assert listed["lost"]
    assert all(arrival(**message) in later for message in listed["messages"])
    assert not any(arrival(**message) in later for message in listed["lost"])


@pytest.mark.medium
def test_a_seed_opens_the_walk_that_has_failed(failure):
    seed = str(failure.plan.seed)
    replayed = CliRunner().invoke(main, ["replay", seed, "--machine", "kv"])

    debugged = CliRunner().invoke(main, ["debug", seed, "--machine", "kv", "--command", "run"])

    (verdict,) = [line for line in replayed.stdout.splitlines() if line.startswith("FAILED")]
    assert "of a walk" in verdict
    assert verdict in debugged.stdout
