"""End-to-end tests: real nodes lose a power domain, and each protocol goes through a short campaign.

These tests must pass on one core beside a busy loop. So they wait for events, and their only deadline guards against hanging.
They use the compiled build if there is one; tests/sim/native runs them again with it."""

import json
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from ridethrough import Consistency, LocalCluster
from sim.native import kind_of_nodes

pytestmark = pytest.mark.end_to_end

HANG_S = 240
SCENARIO = Path(__file__).parent / "support" / "no-time-limits.toml"


def ridethrough(*words, folder):
    line = [sys.executable, "-m", "ridethrough", *map(str, words), "--json"]
    done = subprocess.run(line, cwd=folder, capture_output=True, text=True, timeout=HANG_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def test_a_drill_cuts_the_leaders_domain_and_finds_every_acknowledged_update(tmp_path):
    verdict = ridethrough("drill", "run", SCENARIO, "--synthetic", "--seed", 5, "--out", "run", folder=tmp_path)
    assert (verdict["passed"], verdict["void_reasons"]) == (True, [])
    assert [cut["leader_domain"] for cut in verdict["cuts"]] == [True]
    assert verdict["acked_updates"] > 0
    assert (verdict["acked_updates_lost"], verdict["linearizable"], verdict["digests_equal"]) == (0, True, True)
    counted = {check["name"]: check["counted"] for check in verdict["checks"]}
    assert all(counted[name] for name in ("writes_in_log", "replicas_complete", "all_recovered"))
    assert (tmp_path / "run" / "report.html").stat().st_size > 0


@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), ("bft", 4)])
def test_a_cluster_learns_without_one_domain_and_has_everything_after_a_blackout(protocol, nodes, tmp_path):
    def assert_every_node_knows(*items):
        for node in cluster.nodes:
            ranking = feed.rank("Anna", consistency=Consistency.LINEARIZABLE, prefer=node, patience_ms=HANG_S * 1000)
            assert sorted(ranking.items) == sorted(items)

    (tmp_path / "ratings.csv").write_text("user_id,item_id\nAnna,Alien\nBen,Brazil\n")
    cluster = LocalCluster(tmp_path / "cluster", protocol=protocol, nodes=nodes, domains=nodes)
    try:
        cluster.up(wait=HANG_S)
        ridethrough("model", "import", "ratings.csv", "--folder", cluster.folder, folder=tmp_path)
        feed = cluster.feed()

        dark = cluster.domain_of(cluster.leader(timeout=HANG_S))
        assert cluster.cut(dark).pids
        feed.observe("Cleo", "Casablanca")
        cluster.restore(dark, wait=HANG_S)
        cluster.wait_caught_up(timeout=HANG_S)
        assert_every_node_knows("Alien", "Brazil", "Casablanca")

        feed.observe("Dora", "Dune")
        cluster.cut("all")
        cluster.restore("all", wait=HANG_S)
        cluster.wait_caught_up(timeout=HANG_S)
        assert_every_node_knows("Alien", "Brazil", "Casablanca", "Dune")
        for node in cluster.nodes:
            with urllib.request.urlopen(f"{cluster.http_url(node)}/status", timeout=HANG_S) as answer:
                status = json.load(answer)
            assert (status["node"], status["compiled"]) == (node, (kind_of_nodes() == "compiled"))
    finally:
        cluster.close()
    assert cluster.verify().passed


@pytest.mark.parametrize(("protocol", "seeds"), [("raft", 6), ("bft", 3)])
def test_a_short_campaign_passes(protocol, seeds, tmp_path):
    result = ridethrough("partition", "explore", "--protocol", protocol, "--seeds", seeds, "--jobs", 1, folder=tmp_path)
    assert result["seeds"] == seeds
    assert result["operations"]["acknowledged"] > 0
    assert any(result["faults"].values())
    assert result["native"] == (kind_of_nodes() == "compiled")
