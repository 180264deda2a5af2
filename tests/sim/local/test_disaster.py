"""Backups, and clusters made from what is left of another one."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from kills import killed_at_each_step
from script_inside import run_inside

from consensus.core import EntryKind, Record, encode_entry
from consensus.raft import records
from consensus.raft.membership import read_texts
from node import Consistency, kv
from node.admin.backup import recovery, surveying
from node.admin.deployment import files as deployment
from node.admin.deployment import systemd
from node.admin.deployment.systemd import Systemd
from node.admin.errors import ClusterError
from node.io import documents
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.replica import repair
from node.state.blocks import PLACES, commands_group, encode_block, open_group
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.local import disaster
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.script import LocalCluster


def stopped_cluster(folder: Path, **terms: list[int]) -> LocalClusterFolder:
    """Creates a cluster of three nodes. `terms`: node -> the term of each entry in its log."""
    cluster = layout.create(folder, 3, 3, "kv")
    for node, log in terms.items():
        write_log(cluster.node_folder(node) / "data", Identity(cluster.cluster, node), log)
    return cluster


def write_log(data: Path, identity: Identity, terms: list[int], *more: Record) -> None:
    """Append an entry of each term to a journal, and then further records."""
    disk = FileDisk(data)
    journal, _ = Journal.open(disk, identity)
    entries = [(records.ENTRY, encode_entry(at, term, EntryKind.NOOP, b"")) for at, term in enumerate(terms, 1)]
    disk.perform(journal.append([records.hard_state(max(terms), None), *entries, *more])[0])
    disk.close()


@pytest.mark.medium
def test_the_state_comes_from_the_log_that_ends_in_the_latest_term(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 1, 1, 1], n2=[1, 1, 2], n3=[1, 1])
    found = disaster.survey(cluster.folder)
    assert (found.source, found.found, found.lost, found.complete) == ("n2", {"n1": 4, "n2": 3, "n3": 2}, {}, True)
    assert (found.state.applied_index, found.state.applied_term) == (3, 2)


@pytest.mark.parametrize("known_to", ["n2", "n3"])
def test_a_disk_that_is_known_to_be_an_older_copy_counts_for_no_majority(tmp_path: Path, known_to: str) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 1, 1])
    evidence = {"n2": records.history(7, [], 3, forgot=True), "n3": records.stamps([records.Stamp("n2", 8, 1, 2)])}
    for node in ("n2", "n3"):
        more = [evidence[node]] if node == known_to else []
        write_log(cluster.node_folder(node) / "data", Identity(cluster.cluster, node), [1], *more)
    assert disaster.survey(cluster.folder).complete

    shutil.rmtree(cluster.node_folder("n1") / "data")
    found = disaster.survey(cluster.folder)

    assert not found.complete
    assert "older copies (n2)" in found.doubt


def test_one_lost_disk_of_three_loses_nothing_but_two_may(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 1], n2=[1, 1], n3=[1])
    shutil.rmtree(cluster.node_folder("n1") / "data")
    assert disaster.survey(cluster.folder).complete
    disaster.backup(cluster.folder, tmp_path / "complete")
    shutil.rmtree(cluster.node_folder("n2") / "data")
    found = disaster.survey(cluster.folder)
    assert (found.complete, list(found.lost), found.state.applied_index) == (False, ["n1", "n2"], 1)
    with pytest.raises(ClusterError, match="could lack acknowledged writes"):
        disaster.backup(cluster.folder, tmp_path / "incomplete")
    shutil.rmtree(cluster.node_folder("n3") / "data")
    with pytest.raises(ClusterError, match="no node's disk can be used"):
        disaster.survey(cluster.folder)


@pytest.mark.medium
def test_only_the_disks_of_members_that_vote_make_a_backup_complete(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1], n2=[1], n3=[1])
    disk = FileDisk(cluster.node_folder("n3") / "data")
    journal, _ = Journal.open(disk, Identity(cluster.cluster, "n3"))
    members = read_texts(["n1", "n2 learner", "n3 learner"]).encode()
    disk.perform(journal.append([(records.ENTRY, encode_entry(2, 1, EntryKind.MEMBERS, members))])[0])
    disk.close()
    assert disaster.survey(cluster.folder).complete
    shutil.rmtree(cluster.node_folder("n1") / "data")
    assert not disaster.survey(cluster.folder).complete


def test_a_quarantined_nodes_disk_is_not_used(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 1, 1], n2=[1, 1], n3=[1])
    (cluster.node_folder("n1") / "data" / repair.FILE).touch()
    found = disaster.survey(cluster.folder)
    assert (found.source, list(found.lost)) == ("n2", ["n1"])


@pytest.mark.medium
def test_a_new_cluster_continues_the_log_of_the_backup_under_another_id(tmp_path: Path) -> None:
    old = stopped_cluster(tmp_path / "c", n1=[1, 3], n2=[1, 3], n3=[1])
    about = disaster.backup(old.folder, tmp_path / "backup")
    new = disaster.recover(disaster.survey(tmp_path / "backup"), tmp_path / "new", 5, 3)
    assert new.cluster != old.cluster
    assert new.origin is not None
    assert (new.origin.index, new.origin.chain) == (2, about["chain"])
    again = disaster.survey(new.folder)
    assert again.found == dict.fromkeys(("n1", "n2", "n3", "n4", "n5"), 2)
    assert (again.state.applied_term, again.state.chain.hex()) == (3, about["chain"])


def test_a_damaged_backup_and_a_folder_in_use_are_refused(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1], n2=[1], n3=[1])
    target = tmp_path / "backup"
    disaster.backup(cluster.folder, target)
    with pytest.raises(ClusterError, match="not an empty folder"):
        disaster.backup(cluster.folder, target)
    with pytest.raises(ClusterError, match="not an empty folder"):
        disaster.recover(disaster.survey(target), target, 3, 3)
    (snapshot,) = target.glob("*.snap")
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    with pytest.raises(ClusterError, match="the backup is damaged"):
        disaster.survey(target)


@pytest.mark.parametrize("kind", ["empty", "volume", "link", "current"])
def test_a_backup_and_a_recovery_accept_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    def prepare(name: str) -> Path:
        (tmp_path / name / ("lost+found" if kind == "volume" else "")).mkdir(parents=True)
        (tmp_path / f"{name}-link").symlink_to(name)
        monkeypatch.chdir(tmp_path / name if kind == "current" else tmp_path)
        return Path({"link": f"{name}-link", "current": "."}.get(kind, name))

    cluster = stopped_cluster(tmp_path / "c", n1=[1], n2=[1])
    disaster.backup(cluster.folder, prepare("backup"))
    disaster.recover(disaster.survey(tmp_path / "backup"), prepare("new"), 1, 1)
    assert disaster.survey(tmp_path / "new").index == 1


def test_a_folder_that_cannot_be_written_is_refused_before_anything_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.access", lambda path, mode: path != tmp_path)  # root may write anywhere
    with pytest.raises(ClusterError, match=f"you cannot write to {tmp_path};"):
        disaster.backup(tmp_path / "no cluster", tmp_path / "backups" / "monday")


def test_a_backup_without_signatures_does_not_pass_for_one_of_a_bft_cluster(tmp_path: Path) -> None:
    disaster.backup(stopped_cluster(tmp_path / "c", n1=[1], n2=[1]).folder, tmp_path / "backup")
    with pytest.raises(ClusterError, match="this one is of Raft, and has no signatures"):
        disaster.survey(tmp_path / "backup", trust="0" * 64)


@pytest.mark.parametrize("source", ["c", "backup"])
def test_a_recovered_cluster_has_the_old_settings_and_the_command_names_what_it_cannot_keep(tmp_path: Path, source: str) -> None:
    settings = {"storage": {"commit_domains": 3, "hash": "sha256", "reserve_bytes": 0}, "limits": {"max_command_bytes": 500_000}}
    old = layout.create(tmp_path / "c", 3, 3, "kv", settings=settings, witnesses=1)
    edited = old.node_folder("n2") / "config.toml"
    edited.write_text(f"priority = 7\n{edited.read_text()}")
    disaster.backup(old.folder, tmp_path / "backup")

    def recovered(domains: int, *words: str) -> tuple[int, str]:
        new = tmp_path / f"new{domains}"
        shape = ("--nodes", "3", "--domains", str(domains))
        done = run_inside("cluster.py", "recover", str(tmp_path / source), str(new), *shape, *words, together=True)
        assert done.returncode == 0, done.stdout
        config = config_file.load(new / "nodes" / "n1" / "config.toml")[0]
        assert (config.limits.max_command_bytes, config.storage.hash) == (500_000, "sha256")
        return config.storage.commit_domains, done.stdout

    domains, said = recovered(3, "--json")
    assert domains == 3
    assert json.loads(said)["not_kept"] == [
        "witnesses (n3); `add --witness` adds one",
        "edits of nodes/n2/config.toml (priority)",
    ]
    domains, said = recovered(2)
    assert domains == 2
    assert "warning: not kept: storage.commit_domains = 3; it is 2 now" in said


@pytest.mark.medium
def test_a_backup_of_an_earlier_version_is_said_to_have_no_settings(tmp_path: Path) -> None:
    about = disaster.backup(stopped_cluster(tmp_path / "c", n1=[1], n2=[1], n3=[1]).folder, tmp_path / "backup")
    del about["not_kept"], about["storage"]
    (tmp_path / "backup" / surveying.BACKUP_FILE).write_text(documents.dump(about))
    (missing,) = disaster.survey(tmp_path / "backup").not_kept
    assert "storage.commit_domains" in missing


@pytest.mark.medium
@pytest.mark.parametrize(
    ("damage", "words"),
    [
        ("cut off", "is not .* bytes long"),
        ("changed", "does not match its hash"),
        ("missing", "the snapshot file .* is missing"),
        ("another cluster's", "is not the snapshot that backup.toml describes"),
        ("no description", "has no backup.toml"),
    ],
)
def test_the_error_about_a_damaged_backup_says_what_to_do(tmp_path: Path, damage: str, words: str) -> None:
    disaster.backup(stopped_cluster(tmp_path / "c", n1=[1], n2=[1], n3=[1]).folder, tmp_path / "backup")
    (file,) = (tmp_path / "backup").glob("*.snap")
    data = file.read_bytes()
    if damage == "cut off":
        file.write_bytes(data[:-1])
    elif damage == "changed":
        file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    elif damage == "missing":
        file.unlink()
    elif damage == "no description":
        (tmp_path / "backup" / surveying.BACKUP_FILE).unlink()
    else:
        disaster.backup(stopped_cluster(tmp_path / "d", n1=[1], n2=[1], n3=[1]).folder, tmp_path / "other")
        shutil.copy(tmp_path / "other" / file.name, file)
    with pytest.raises(ClusterError, match=f"{words}.*se another copy") as refusal:
        disaster.survey(tmp_path / "backup")
    assert "replace" not in str(refusal.value)


@pytest.mark.medium
def test_a_recovered_node_whose_snapshot_was_not_copied_has_no_empty_state(tmp_path: Path) -> None:
    old = stopped_cluster(tmp_path / "c", n1=[1, 1], n2=[1, 1], n3=[1])
    new = disaster.recover(disaster.survey(old.folder), tmp_path / "new", 3, 3)
    next(new.data_folders()["n1"].glob("*.snap")).unlink()
    assert disaster.survey(new.folder).lost["n1"].startswith("the journal starts after entry 2, and no snapshot covers")


# Deployed clusters, and single disks

HOSTS = ("--to", "systemd", "--host", "127.0.0.2=A", "--host", "127.0.0.3=A", "--host", "127.0.0.4=B")


def recover(*words: object) -> subprocess.CompletedProcess[str]:
    return run_inside("cluster.py", "recover", *map(str, words), together=True)


@pytest.mark.medium
def test_a_recovered_deployment_has_the_state_and_the_settings_and_gives_these_to_later_nodes(tmp_path: Path) -> None:
    settings = {"storage": {"commit_domains": 3}, "limits": {"max_command_bytes": 500_000}}
    layout.create(tmp_path / "c", 3, 3, "kv", settings=settings)
    done = recover(tmp_path / "c", tmp_path / "new", *HOSTS, "--http-port", 9000)
    assert "not kept: storage.commit_domains = 3; it is 2 now" in done.stdout
    made = deployment.load(tmp_path / "new")
    assert made is not None
    deployment.add_node(made, "127.0.0.5=C", Systemd())
    for node in ("n1", "n4"):
        config = config_file.load(made.node_folder(node) / "config.toml")[0]
        assert (config.limits.max_command_bytes, config.storage.commit_domains, config.storage.hash) == (500_000, 2, "blake3")
    assert made.http_port == 9000
    assert [len(list(made.node_folder(node).glob("data/*.snap"))) for node in ("n1", "n2", "n3", "n4")] == [1, 1, 1, 0]


@pytest.mark.medium
def test_a_deployed_cluster_is_recovered_from_copies_of_its_disks_and_never_from_its_first_journals(tmp_path: Path) -> None:
    made, _ = deployment.create(tmp_path / "c", deployment.read_hosts(HOSTS[3::2], 7101), Systemd(), machine="kv", http_port=8101)
    for node, terms in {"n1": [1, 1, 1], "n3": [1, 2]}.items():
        shutil.copytree(made.node_folder(node) / "data", tmp_path / node)
        write_log(tmp_path / node, Identity(made.cluster, node), terms)
    for words in ((), ("--disk", "n1")):
        assert "the disks of this cluster are on other machines" in recover(made.folder, tmp_path / "new", *words).stdout
    one, other = (("--disk", f"{node}={tmp_path / node}") for node in ("n1", "n3"))
    assert "add --unsafe" in recover(made.folder, tmp_path / "new", *one).stdout
    alone = json.loads(recover(made.folder, tmp_path / "alone", *one, "--unsafe", "--yes", "--json").stdout)
    assert (alone["from"], alone["index"], alone["complete"]) == ("n1", 3, False)
    both = json.loads(recover(made.folder, tmp_path / "both", *one, *other, "--json").stdout)
    assert (both["from"], both["index"], both["complete"], both["not_kept"]) == ("n3", 2, True, [])


@pytest.mark.medium
@pytest.mark.parametrize("others", [[1, 2], [1, 2, 2, 2]])
def test_committed_entries_that_only_one_disk_has_are_named_and_can_be_recovered(tmp_path: Path, others: list[int]) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=others, n2=others)
    write_log(cluster.data_folders()["n3"], Identity(cluster.cluster, "n3"), [1, 1, 1], records.commit(3))
    assert disaster.survey(cluster.folder).not_kept == [
        "writes that n3 has committed and n1 lacks; to get them, recover with --disk n3 alone"
    ]
    made = json.loads(recover(cluster.folder, tmp_path / "new", "--disk", "n3", "--unsafe", "--yes", "--json").stdout)
    state = disaster.survey(Path(made["folder"])).state
    assert (state.applied_index, state.applied_term) == (3, 1)


def test_a_backup_follows_the_others_and_not_a_node_that_has_recorded_a_conflict(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 2], n2=[1, 2])
    write_log(cluster.data_folders()["n3"], Identity(cluster.cluster, "n3"), [1, 3], records.conflict(2))
    about = disaster.backup(cluster.folder, tmp_path / "backup")
    assert about["term"] == 2
    assert about["not_kept"][0].startswith("writes that n3 has committed")


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--to", "kubernetes"), "cannot be recovered to Kubernetes"),
        (("--to", "systemd"), "give a --host for each node"),
        (("--host", "127.0.0.2=A"), "need --to systemd"),
        ((*HOSTS, "--nodes", "3"), "are for a local cluster"),
        (("--disk", "n9"), "there is no node 'n9'; there are: n1, n2, n3"),
        (("--disk", "n1=nowhere"), "there is no such folder"),
        (("--disk", "n1", "--disk", "n1"), "given twice"),
    ],
)
def test_wrong_options_of_recover_are_refused(tmp_path: Path, words: tuple[str, ...], error: str) -> None:
    done = recover(stopped_cluster(tmp_path / "c").folder, tmp_path / "new", *words)
    assert (done.returncode, (tmp_path / "new").exists()) == (2, False)
    assert error in done.stdout


@pytest.mark.process
def test_the_writes_of_a_node_that_has_raised_the_alarm_are_recovered_while_the_others_serve(tmp_path: Path) -> None:
    old = stopped_cluster(tmp_path / "c", n1=[1, 2, 2], n2=[1, 2, 2])
    block = encode_block([open_group("n3", 1), commands_group(2 * PLACES, 0, [1], [kv.put(b"key", b"only copy")])])
    lost = (records.ENTRY, encode_entry(2, 1, EntryKind.BLOCK, block))
    write_log(old.data_folders()["n3"], Identity(old.cluster, "n3"), [1], lost, records.commit(2))

    def value(cluster: LocalCluster) -> bytes:
        with cluster.client() as client:
            return client.query(kv.get(b"key"), Consistency.LINEARIZABLE, patience_ms=10_000).result

    with LocalCluster(old.folder) as cluster, cluster.client() as client:
        client.wait_connected(timeout_s=30)
        cluster.wait_for(lambda _: client.status("n3", timeout_s=30)["conflict_index"], timeout=30)
        assert b"only copy" not in value(cluster)
        assert "the cluster is running" in recover(old.folder, tmp_path / "new", "--disk", "n1", "--disk", "n2").stdout
        done = recover(old.folder, tmp_path / "new", "--disk", "n3", "--nodes", 1, "--unsafe", "--yes")
        assert done.returncode == 0, done.stdout
    with LocalCluster(tmp_path / "new") as rescued:
        assert b"only copy" in value(rescued)


# Commands that are killed


@pytest.mark.process
@pytest.mark.parametrize("command", ["backup", "recover", "recover to hosts"])
def test_a_killed_command_leaves_no_folder_or_a_complete_one_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(systemd, "copy_program", Path.mkdir)  # that would be hundreds of steps of the same kind
    old = layout.create(tmp_path / "c", 1, 1, "kv", settings={"storage": {"reserve_bytes": 0}})
    write_log(old.data_folders()["n1"], Identity(old.cluster, "n1"), [1, 1])
    found = disaster.survey(old.folder)

    def write(folder: Path) -> None:
        if command == "backup":
            disaster.backup(old.folder, folder / "new")
        elif command == "recover":
            disaster.recover(found, folder / "new", 1, 1)
        else:
            recovery.recover_deployment(found, folder / "new", deployment.read_hosts(["127.0.0.2=A"], 7101), 8101)

    outcomes = set()
    for folder in killed_at_each_step(write, tmp_path):
        new = folder / "new"
        outcomes.add(new.exists())
        if not new.exists():
            write(folder)
        disks = {"n1": new / "nodes" / "n1" / "data"} if command == "recover to hosts" else None
        assert disaster.survey(new, disks).state.chain == found.state.chain
        assert [path.name for path in folder.iterdir()] == ["new"]
    assert outcomes == {False, True}
