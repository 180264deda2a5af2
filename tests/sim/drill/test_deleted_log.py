"""A drill's verdict claims no more than was checked if the nodes have deleted a part of the log."""

import pytest
from virtual_drills import explained, failed, made

from node.storage.journal import archive_name, segment_name
from ridethrough import LocalCluster, kv
from sim.check.verdict import VOID, exit_code
from sim.drill import run as drill
from sim.drill.judge import judge
from sim.report.html import render

QUIET = """
seconds = 2

[cluster]
nodes = {nodes}
domains = {nodes}
protocol = "{protocol}"
storage = {{ snapshot_bytes = 65536 }}

[workload]
machine = "kv"
per_s = 600

[require]
min_cuts = 0
"""


@pytest.mark.simulation
@pytest.mark.parametrize(("protocol", "nodes"), [("raft", 3), pytest.param("bft", 4, marks=pytest.mark.medium)])
def test_a_run_whose_archives_are_gone_is_void_and_has_not_failed(tmp_path, monkeypatch, protocol, nodes):
    def delete_and_judge(folder, *arguments):
        for first in folder.glob(f"cluster/nodes/*/data/{archive_name(1)}"):
            first.unlink()
        return judge(folder, *arguments)

    monkeypatch.setattr(drill, "judge", delete_and_judge)
    plan = made(tmp_path, QUIET.format(protocol=protocol, nodes=nodes))
    (tmp_path / "run").mkdir()

    verdict = drill.run(plan, 1, tmp_path / "run", world="virtual")

    assert failed(verdict) == []
    assert exit_code(verdict) == VOID
    assert "archive_full" in [cause["code"] for cause in verdict["void_causes"]]
    assert not verdict["linearizable"]
    assert f"from entry {verdict['log']['replayed_from']:,} on" in render(tmp_path / "run").read_text()


@pytest.mark.slow
def test_a_drill_against_a_cluster_without_archives_is_replayed_from_a_snapshot_that_the_nodes_have_deleted(
    tmp_path, monkeypatch
):
    def files(pattern):
        return set(mine.folder.glob(f"nodes/*/data/{pattern}"))

    def replace_snapshots_and_judge(*arguments, **options):
        # As in a longer drill: many small commands cause snapshots, but do not fill the segment.
        old = files("snapshot-*.snap")
        while old & files("snapshot-*.snap"):
            client.submit_many([kv.put(b"k", b"v")] * 6000)
            mine.sleep(2)
        return judge(*arguments, **options)

    monkeypatch.setattr(drill, "judge", replace_snapshots_and_judge)
    plan = made(tmp_path, QUIET.format(protocol="raft", nodes=3).replace("per_s = 600", "per_s = 50"))
    (tmp_path / "run").mkdir()
    settings = {"storage": {"archive": False, "snapshot_bytes": 4 << 20}}
    with LocalCluster(tmp_path / "mine", nodes=3, domains=3, machine="kv", settings=settings, record=False) as mine:
        client = mine.client()
        while files(segment_name(1)):
            client.submit_many([kv.put(b"large", bytes(50_000))] * 5)

        verdict = drill.run(plan, 1, tmp_path / "run", against=mine.folder)

    assert failed(verdict) == []
    assert verdict["log"]["replayed_from"] > 1
    assert verdict["linearizable"], explained(verdict)
