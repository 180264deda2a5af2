"""Tests a plugin that tolerates Byzantine members on real nodes and in drills, with the Simplex example."""

import contextlib
import json
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from node.admin.errors import ClusterError
from node.io.config import file as config_file
from node.io.config import plugins
from node.io.config.config import ConfigError, NodeConfig
from node.io.server.applied_log import AppliedLog
from node.io.server.protocols import make_core
from node.io.server.recovery import NodeFailed, declare_lost
from node.kv import KvMachine, get, put
from node.protocol import Consistency
from sim.bench.throughput import nodes_of
from sim.bench.wan.simulation import Simulation
from sim.cli.bench.wan import usual_setup
from sim.drill.run import run_drill
from sim.examples.simplex import ReadReply, ReadRequest, Simplex
from sim.faults.byzantine.lie_counts import LIES_FILE
from sim.local import access, operate
from sim.local.adversary import LyingNode
from sim.local.folder import layout
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.script import LocalCluster
from sim.script.leaders import switch_leaders
from sim.virtual.drills.scenario_plan import plan_of
from tests.support import wordy_simplex

SIMPLEX = "sim.examples.simplex:Simplex"
SETTINGS = {"storage": {"reserve_bytes": 0}, "timing": {"round_ms": 200, "idle_ms": 40}}


def new_cluster(folder: Path, **options: Any) -> LocalCluster:
    return LocalCluster(folder / "c", protocol=SIMPLEX, machine="kv", settings=SETTINGS, **options)


def config_of(cluster: layout.LocalClusterFolder) -> NodeConfig:
    return config_file.load(cluster.node_folder("n1") / "config.toml")[0]


@pytest.mark.medium
def test_a_node_gets_a_seat_with_its_key_and_the_timeouts_of_a_committee(tmp_path: Path) -> None:
    made = new_cluster(tmp_path, nodes=10).init()
    core, requests = make_core(config_of(made), KvMachine(), rng=None)
    assert isinstance(core, Simplex)
    assert requests is not None
    assert (core.idle, core.round_timeout) == (40_000, 200_000)
    assert core.seat.committee.members == tuple(f"n{number}" for number in range(1, 11))
    assert core.seat.verify("n1", b"words", core.seat.sign(1, b"words"))
    assert core.seat.check(1, b"no client has signed this") is not None


def test_the_folder_has_the_defaults_of_a_committee_and_is_read_without_the_plugin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = new_cluster(tmp_path, byzantine="2:bad-blocks").init().folder
    monkeypatch.delattr(plugins, "load")
    found = layout.load(folder)
    assert (len(found.nodes), len(found.domains), found.stop, found.lie) == (4, 4, 1, 1)
    assert found.byzantine == {"n2": "bad blocks"}
    assert access.load(folder).address.lie == 1


@pytest.mark.medium
def test_what_only_the_built_in_protocols_offer_is_refused_with_advice(tmp_path: Path) -> None:
    cluster = new_cluster(tmp_path)
    made = cluster.init()
    refused: list[tuple[Callable[[], object], str]] = [
        (lambda: cluster.replace("n2"), "go on without this node, or make a new cluster"),
        (lambda: cluster.backup(tmp_path / "backup"), "stop the cluster and copy the whole folder"),
        (lambda: switch_leaders(cluster, 1, print), "chooses its leaders itself"),
        (lambda: operate.verify_proof(made.folder, tmp_path / "proof.json"), "only bft makes finality proofs"),
        (lambda: declare_lost(config_of(made)), "go on without this node, or make a new cluster"),
        (lambda: new_cluster(tmp_path / "other", leaders="domains").init(), "--leaders needs --protocol bft"),
        (lambda: new_cluster(tmp_path / "other", byzantine="2:slow-leader").init(), "no strategy 'slow-leader'"),
        (lambda: scenario.with_protocol(scenario.load("bft-disks"), SIMPLEX), "needs the protocol raft or bft"),
    ]
    for ask, words in refused:
        with pytest.raises((ClusterError, NodeFailed, ScenarioError), match=words):
            ask()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("[committee]", '[committee]\nleaders = "domains"', "committee.leaders: is only for"),
        (SIMPLEX, "no_such_module:Simplex", "protocol: protocol 'no_such_module:Simplex': cannot import"),
    ],
)
def test_a_wrong_configuration_has_one_problem(tmp_path: Path, old: str, new: str, problem: str) -> None:
    path = new_cluster(tmp_path).init().node_folder("n1") / "config.toml"
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(ConfigError) as caught:
        config_file.load(path)
    assert [text[: len(problem)] for text in caught.value.problems] == [problem]


@pytest.mark.medium
def test_an_empty_record_of_applied_entries_is_no_damage_but_a_missing_one_is(tmp_path: Path) -> None:
    made = new_cluster(tmp_path).init()
    assert all(log.damage for log in operate.verify(made.folder).nodes.values())
    for data in made.data_folders().values():
        AppliedLog(data).close()
    assert not any(log.damage for log in operate.verify(made.folder).nodes.values())


@pytest.mark.slow
def test_real_nodes_keep_their_writes_through_power_cuts_while_one_of_them_equivocates(tmp_path: Path) -> None:
    with new_cluster(tmp_path, byzantine={"n2": "equivocate"}) as cluster:
        with cluster.client() as client:
            client.submit(put(b"before", b"kept"), deadline_s=60)
            cluster.wait_for(lambda status: status.nodes["n2"].lies_told, timeout=60, what="a lie")
            for domain in cluster.domains:
                cluster.cut(domain)
            for domain in cluster.domains:
                cluster.restore(domain)
            client.submit(put(b"after", b"new"), deadline_s=60)
            assert b"kept" in client.query(get(b"before"), Consistency.LINEARIZABLE, patience_ms=30_000).result
        cluster.wait_caught_up()
        url = cluster.http_url("n1")
        with urllib.request.urlopen(f"{url}/status", timeout=30) as response:
            assert json.load(response)["unverified"]
        with urllib.request.urlopen(urllib.request.Request(f"{url}/v1/kv/k", b"v", method="PUT"), timeout=30) as response:
            assert response.status == 200
        with pytest.raises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(f"{url}/v1/proof?index=1", timeout=30)
        with caught.value as response:
            assert b"only the protocol bft makes finality proofs" in response.read()
        cluster.down()
        report = cluster.verify()
        assert report.passed
        assert set(report.nodes) == {"n1", "n3", "n4"}


@pytest.mark.slow
def test_real_nodes_go_on_after_messages_that_are_far_too_large(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def logs() -> str:
        return "".join(path.read_text() for path in tmp_path.glob("c/nodes/*/log.jsonl"))

    monkeypatch.chdir(Path(wordy_simplex.__file__).parent)  # plugins are searched in the current folder
    protocol = "wordy_simplex:Attacked"
    with LocalCluster(tmp_path / "c", protocol=protocol, machine="kv", settings=SETTINGS, byzantine={"n2": "wordy"}) as cluster:
        lies = 3 * wordy_simplex.MESSAGES
        cluster.wait_for(lambda status: sum((status.nodes["n2"].lies_told or {}).values()) >= lies, timeout=90, what="all lies")
        cluster.wait_for(lambda _: "nested" in logs(), timeout=180, what="a refusal of the nested lists")

        with cluster.client() as client:
            client.submit(put(b"after", b"new"), deadline_s=30)

        cluster.down()
        assert cluster.verify().passed

    # The write alone proves little, because the liar would order it even if no correct leader could send its block.
    assert logs().count("bad_message") == 0


DRILL = f"""
seconds = 3
cluster = {{ protocol = "{SIMPLEX}", nodes = 4, domains = 4, timing = {{ round_ms = 120, idle_ms = 30 }} }}
workload = {{ machine = "kv", per_s = 30 }}
liars = [{{ node = "n2", strategy = "forge" }}]
cuts = [{{ at_s = 1, dark_s = 0.5, domain = "B" }}]
require = {{ min_writes_per_s = 1 }}
"""


@pytest.mark.medium
def test_a_virtual_drill_with_a_liar_compares_the_logs_and_claims_no_check_that_it_cannot_make(tmp_path: Path) -> None:
    path = tmp_path / "liar.toml"
    path.write_text(DRILL)
    planned = scenario.load(str(path))
    assert plan_of(planned, 1, planned.cluster.domain_of).timing == {"idle": 30_000, "round": 120_000}
    result = run_drill(path, world="virtual", seed=1, out=tmp_path / "run")
    assert result.passed, (result.failed, result.void_reasons)
    assert sum(result.verdict["liars"][0]["lies"].values()) > 0
    assert "the logs of 3 nodes agree" in result.checks["folders_agree"].detail
    assert not {"digests_equal", "one_word_a_round", "blame_on_liars", "leaders_in_turn"} & set(result.checks)
    assert "only their logs were compared" in result.not_made["digests_equal"]


def test_a_byzantine_node_sends_at_once_what_its_strategy_adds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = config_of(new_cluster(tmp_path).init())
    unrecorded = replace(config, storage=replace(config.storage, archive=False))  # a node never closes its record
    liar = LyingNode(unrecorded, lambda: None, "forge", 1, tmp_path / LIES_FILE)
    with contextlib.closing(liar.disk):
        sent: list[Any] = []
        monkeypatch.setattr(liar, "_peers", SimpleNamespace(send=sent.extend))
        monkeypatch.setattr(liar._strategy, "incoming", lambda sender, *_: liar._strategy.send(sender, ReadReply(7, 0)) or [])
        liar._from_peer("n2", [ReadRequest(7)])
        assert sent == [("n2", ReadReply(7, 0))]
        assert liar.replica.core.seat.check(*liar._strategy.new_request()) is None


@pytest.mark.medium
def test_benchmarks_give_it_four_nodes_and_wait_for_the_replies_of_two() -> None:
    assert nodes_of(SIMPLEX, None) == 4
    setup = usual_setup(1)
    simulation = Simulation(setup, SIMPLEX, setup.regions[0], 1)
    latencies, lost = simulation.run()
    assert latencies
    assert not lost
    assert simulation._replies_needed == 2
