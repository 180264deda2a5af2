"""Runs of the ranking machine with the project's client share one feed, and cut a majority right after one of its writes."""

from dataclasses import replace

import pytest

from node.io.client.feed import Feed
from node.io.client.own_writes import OwnWrites
from node.io.client.rankings import RunningRanking
from sim.virtual.phases.shared_feed import OUTAGES_AFTER_UNSEEN_WRITE, RANKINGS
from sim.virtual.plan import Plan, with_project_client
from sim.virtual.records.result import OK, RunResult
from sim.virtual.world import observed
from sim.workload import recorded_feed

pytestmark = [pytest.mark.medium, pytest.mark.simulation]

SEED = 3
"""With this seed, the last write before the outage removes an item."""


def run(protocol: str = "raft", nodes: int = 3, machine: str = "ranking") -> RunResult:
    plan = Plan(SEED, protocol=protocol, machine=machine, nodes=nodes, clients=1, duration=500_000, operations=0)
    return observed(with_project_client(plan)).run()


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])
def test_the_feed_answers_although_the_remaining_nodes_lack_its_last_write(protocol: str, nodes: int) -> None:
    result = run(protocol, nodes)

    assert (result.outcome, result.text) == (OK, "")
    assert result.notes[OUTAGES_AFTER_UNSEEN_WRITE] == 1


def test_a_run_of_another_machine_has_no_feed() -> None:
    assert RANKINGS not in run(machine="kv").notes


def test_a_feed_that_demands_its_last_write_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recorded_feed, "Feed", lambda client: Feed(client, read_own_writes=True))

    assert run().oracle == "feed: rankings without a majority"


def test_a_feed_that_shows_a_removed_item_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OwnWrites, "is_withdrawn_after", lambda *arguments: False)

    assert run().oracle == "feed: removals"


def test_a_feed_that_conceals_a_missing_write_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = RunningRanking._ranking_of
    monkeypatch.setattr(RunningRanking, "_ranking_of", lambda *arguments: replace(honest(*arguments), lacks_own_writes=False))

    assert run().oracle == "feed: own writes"
