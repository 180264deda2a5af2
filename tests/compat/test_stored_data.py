"""Data that a release has stored opens whole."""

import json
import tempfile
from pathlib import Path

import pytest
import release_client
from answer_shapes import answer, lost, shape
from cluster_cli import Cli
from release_samples import RELEASES, WRITERS, files, make_usable, recorded, unpack
from script_inside import run_inside

from node.io.config import file as config_file
from node.io.disk.durability_marks import Cut, Extent, MarkState, read_marks
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.kv import KvMachine
from node.state.state import ReplicatedState
from node.storage import segment, snapshot
from node.storage.journal import Identity
from sim.dashboard.recording import play_back
from sim.local.folder import layout
from sim.scenario import scenario
from sim.script import LocalCluster
from sim.virtual import plan

CLUSTERS = ("raft", "kv", "bft")
LOSSES = {"bad_snapshot", "diverged", "healed", "installed", "crashed", "cannot_start"}
"""Events of a node that could not use its own data. It might get it from the others, and the answers would not show that."""


@pytest.mark.medium
def test_the_samples_have_what_they_are_to_test_and_nothing_that_ages():
    for release, journal in zip(WRITERS, (1, 3, 3, 3, 3, 3, 3, 3, 2), strict=True):
        found = {name: data for name, (data, _) in files(release).items()}
        assert {segment.decode_header(data)[0].version for name, data in found.items() if "/journal-" in name} == {journal}
        for kind, nodes in zip(CLUSTERS, (3, 3, 4), strict=True):
            assert len({name.split("/")[2] for name in found if name.startswith(f"{kind}/") and name.endswith(".snap")}) == nodes
        for name, data in found.items():
            assert b"BEGIN CERTIFICATE" not in data, name
            assert f"{tempfile.gettempdir()}/".encode() not in data, name
    marks = files("13f445f9")["raft/nodes/n1/platter/marks"][0].decode().splitlines()
    assert {len(line.split()) for line in marks if line.startswith("t ")} == {5}


def test_a_truncation_in_the_marks_of_the_first_release_keeps_its_meaning():
    state = MarkState(files={"a": Extent(70, 100)})
    state.play("t 1 a 50 kept-1")
    assert state.files["a"] == Extent(50, 50, [Cut(50, "kept-1", 70, 100)])


@pytest.mark.process
@pytest.mark.parametrize("release", WRITERS)
def test_configurations_marks_and_logs_are_read_as_they_were_written(release, tmp_path):
    unpack(release, tmp_path)
    for kind in CLUSTERS:
        cluster = make_usable(tmp_path / kind)
        for node in cluster.nodes:
            home = cluster.node_folder(node.id)
            config, _ = config_file.load(home / "config.toml")
            assert config.storage.hash == ("blake3" if release in RELEASES[1:] else "sha256")
            assert read_marks(home / "data", home / "platter").files
        was, now = (
            recorded(release)["clusters"][kind]["verify"],
            json.loads(Cli(cluster.folder).inside("verify", "--json").stdout),
        )
        assert was["agreed_index"] > 0
        assert [now[key] for key in ("passed", "agreed_index", "chain")] == [True, was["agreed_index"], was["chain"]]
        assert lost(shape(was), shape(now)) == []


@pytest.mark.medium
@pytest.mark.parametrize("release", RELEASES[1:])
def test_a_state_gives_the_same_snapshot_as_in_a_release(release, tmp_path):
    """Members of a BFT cluster sign the hash of a snapshot, so releases that run together must make the same bytes."""
    cluster = layout.load(unpack(release, tmp_path) / "kv")
    _, chunks = snapshot.newest(ReadOnlyDisk(cluster.node_folder("n1") / "data"), Identity(cluster.cluster, "n1"))
    state = ReplicatedState(KvMachine())
    state.restore(chunks)
    assert state.snapshot() == chunks


def events(cluster):
    lines = [line for node in cluster.nodes for line in (cluster.node_folder(node.id) / "log.jsonl").read_text().splitlines()]
    return {json.loads(line)["event"] for line in lines if line.startswith("{")}


@pytest.mark.process
@pytest.mark.parametrize(
    ("release", "kind"),
    [
        # With the first release, each kind of cluster is started in every test run.
        pytest.param(release, kind, marks=() if release == WRITERS[0] else pytest.mark.slow)
        for release in WRITERS
        for kind in CLUSTERS
    ],
)
def test_a_cluster_starts_whole_and_answers_as_before(release, kind, tmp_path):
    was = recorded(release)["clusters"][kind]
    cluster = layout.move_ports(make_usable(unpack(release, tmp_path) / kind).folder)
    cli = Cli(cluster.folder)

    def command(line):
        return json.loads(cli.inside(*line.split(), "--json").stdout)

    try:
        up = command("up --wait 90")
        assert not up["ended"]
        assert lost(was["up"], shape(up)) == []
        with release_client.connect(cluster) as client:
            for node in cluster.nodes:
                assert release_client.read(client, cluster.machine, prefer=node.id, hedge_ms=None) == was["reads"]
            assert events(cluster) & LOSSES == set()
            for route, status, before in was["routes"]:
                answers = [answer(node["http"], *route) for node in up["nodes"][: None if route[0] == "GET" else 1]]
                # Some keys are only on the leader, which may have been the node that was asked.
                assert answers[0][0] == status, route
                assert min((lost(before, now) for _, now in answers), key=len) == [], route
            for line, before in was.get("commands", ()):
                assert lost(before, shape(command(line))) == [], line
            client.submit_many(release_client.tail(cluster.machine), deadline_s=60)
    finally:
        down = command("down")
    assert lost(was["down"], shape(down)) == []
    after = command("verify")
    assert after["passed"]
    assert after["agreed_index"] > was["verify"]["agreed_index"]


@pytest.mark.process
@pytest.mark.parametrize("release", RELEASES[1:])
def test_a_backup_is_recovered(release, tmp_path):
    unpack(release, tmp_path)
    done = Cli(tmp_path / "new").inside(
        "recover", str(tmp_path / "backup"), str(tmp_path / "new"), "--nodes", "1", "--domains", "1"
    )
    assert done.returncode == 0
    (old,), (new,) = (list(tmp_path.glob(pattern)) for pattern in ("backup/*.snap", "new/nodes/n1/data/*.snap"))
    machine = [snapshot.read(ReadOnlyDisk(path.parent), path.name)[1][-2:] for path in (old, new)]
    assert machine[0] == machine[1]


@pytest.mark.medium
@pytest.mark.parametrize("release", RELEASES)
def test_a_run_folder_is_exported_compared_played_back_and_checked(release, tmp_path):
    run = unpack(release, tmp_path) / "run"
    other = unpack(RELEASES[-1], tmp_path / "other") / "run"
    operations = len((run / "history.jsonl").read_text().splitlines())
    done = run_inside("drill.py", "export", str(run), "--out", str(tmp_path / "tables"))
    assert done.returncode == 0, done.stderr
    assert len((tmp_path / "tables" / "operations.csv").read_text().splitlines()) == 1 + operations
    done = run_inside("drill.py", "compare", str(run), str(other), "--json")
    assert "comparable" in json.loads(done.stdout), done.stderr
    assert play_back(run).info["title"].endswith("seed 5: passed")
    assert run_inside("check_history.py", str(run / "history.jsonl"), "--model", "kv").returncode == 0


@pytest.mark.process
@pytest.mark.parametrize("release", RELEASES[3:])
def test_a_recovered_bft_backup_ranks_as_its_cluster_did(release, tmp_path):
    unpack(release, tmp_path)
    with LocalCluster.recover(tmp_path / "bft-backup", tmp_path / "new", trust=make_usable(tmp_path / "bft").folder) as cluster:
        assert release_client.read(cluster.client(), "ranking") == recorded(release)["clusters"]["bft"]["reads"]


@pytest.mark.parametrize("release", RELEASES)
def test_scenarios_and_plans_are_read_whole(release, tmp_path):
    paths = sorted(unpack(release, tmp_path).glob("scenarios/*.toml"))
    assert len(paths) >= 10
    assert [scenario.load(str(path)).name for path in paths] == [path.stem for path in paths]
    for name in ("raft.json", "bft.json"):
        text = Path(tmp_path, name).read_text()
        assert changed(json.loads(text), json.loads(plan.dumps(plan.loads(text, name)))) == []


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_saved_plans_run(release, tmp_path):
    unpack(release, tmp_path)
    for name in ("raft.json", "bft.json"):
        done = run_inside("partition.py", "replay", str(tmp_path / name), "--json")

        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout)["outcome"] == "ok"


def changed(before, now):
    if isinstance(before, dict):
        return [f"{key}/{what}" for key, value in before.items() for what in changed(value, now.get(key))]
    if isinstance(before, list) and len(before) == len(now):
        return [what for one, other in zip(before, now, strict=True) for what in changed(one, other)]
    return [] if before == now else [f"{before} -> {now}"]
