"""No demonstration or drill changes a model that has a user's data, unless the user asks for that."""

import pytest
import trio
from real_drills import assert_passed_or_machine_busy

from node.ranking import RankingMachine, commands
from node.ranking.settings import ModelSettings
from ridethrough import Consistency, LocalCluster, kv, run_drill
from sim.dashboard import live
from sim.dashboard.board import Board

CLICKS = [(f"reader-{number % 15}", f"story-{number % 41}") for number in range(200)]
SCENARIO = {"seconds": 3, "writes": {"per_s": 220, "batch": 2}, "require": {"min_cuts": 0}}


class ClientOfOneMachine:
    def __init__(self, machine):
        self.machine = machine
        self.writes = 0

    async def submit(self, command, deadline_s):
        assert self.machine.check(command) is None
        self.machine.apply([command])
        self.writes += 1

    async def query(self, query):
        self.machine.query(query)


@pytest.mark.parametrize("model", [1, 3])
@pytest.mark.parametrize("is_published", [False, True])
def test_the_load_of_the_dashboard_leaves_the_model_as_it_is(model, is_published, monkeypatch):
    monkeypatch.setattr(live, "LOAD_S", 1)
    machine = RankingMachine()
    if model > 1:
        machine.apply([commands.configure(ModelSettings(), model=model)])
    machine.apply([commands.observe(CLICKS)])
    if is_published:
        machine.apply([commands.publish("monday")])
    before, client = machine.digest(), ClientOfOneMachine(machine)

    trio.run(live.send_load, client, Board(domains={}), clock=trio.testing.MockClock(autojump_threshold=0))

    assert client.writes == live.LOAD_PER_S
    assert machine.digest() == before


@pytest.mark.slow
@pytest.mark.process
def test_a_drill_trains_a_model_with_data_only_if_it_is_told_to(tmp_path):
    with LocalCluster(tmp_path / "mine", nodes=3) as cluster, cluster.feed() as feed:
        cluster.client().submit(commands.observe(CLICKS))
        before = feed.stats()

        verdict = run_drill(SCENARIO, against=cluster.folder, synthetic=True, out=tmp_path / "first").verdict

        assert feed.stats() == before
        assert_passed_or_machine_busy(verdict)
        assert verdict["acked_updates"]
        assert verdict["rank_requests_by_tier"]["fresh"]
        assert "learning" in [check["name"] for check in verdict["not_made"]]

        run_drill(SCENARIO, against=cluster.folder, train=True, synthetic=True, out=tmp_path / "second")

        assert feed.stats()["recorded"] > before["recorded"]


@pytest.mark.slow
@pytest.mark.process
def test_a_drill_overwrites_no_key_of_a_running_store(tmp_path):
    scenario = {"seconds": 1, "workload": {"machine": "kv", "keys": 1}, "require": {"min_cuts": 0}}
    with LocalCluster(tmp_path / "mine", nodes=3, machine="kv") as cluster, cluster.client() as client:
        client.submit(kv.put(b"k0", b"mine"))  # the key that a drill uses in a cluster of its own

        result = run_drill(scenario, against=cluster.folder, out=tmp_path / "run")

        assert result.acknowledged_writes
        assert b"mine" in client.query(kv.get(b"k0"), Consistency.LINEARIZABLE).result
