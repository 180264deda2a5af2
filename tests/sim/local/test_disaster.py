"""Backups, and clusters made from what is left of another one."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from script_inside import run_inside

from consensus.core import EntryKind, encode_entry
from consensus.raft import records
from consensus.raft.membership import read_texts
from node.admin.errors import ClusterError
from node.io import documents
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.replica import repair
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.local import disaster
from sim.local.folder import layout
from sim.local.folder.layout import Cluster


def stopped_cluster(folder: Path, **terms: list[int]) -> Cluster:
    """Creates a cluster of three nodes. `terms`: node -> the term of each entry in its log."""
    cluster = layout.create(folder, 3, 3, "kv")
    for node, log in terms.items():
        disk = FileDisk(cluster.node_folder(node) / "data")
        journal, _ = Journal.open(disk, Identity(cluster.cluster, node))
        entries = [(records.ENTRY, encode_entry(at, term, EntryKind.NOOP, b"")) for at, term in enumerate(log, 1)]
        disk.perform(journal.append([records.hard_state(max(log), None), *entries])[0])
        disk.close()
    return cluster


def test_the_state_comes_from_the_log_that_ends_in_the_latest_term(tmp_path: Path) -> None:
    cluster = stopped_cluster(tmp_path / "c", n1=[1, 1, 1, 1], n2=[1, 1, 2], n3=[1, 1])
    found = disaster.survey(cluster.folder)
    assert (found.source, found.found, found.lost, found.complete) == ("n2", {"n1": 4, "n2": 3, "n3": 2}, {}, True)
    assert (found.state.applied_index, found.state.applied_term) == (3, 2)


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
    with pytest.raises(ClusterError, match="exists already"):
        disaster.backup(cluster.folder, target)
    with pytest.raises(ClusterError, match="not an empty folder"):
        disaster.recover(disaster.survey(target), target, 3, 3)
    (snapshot,) = target.glob("*.snap")
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    with pytest.raises(ClusterError, match="the backup is damaged"):
        disaster.survey(target)


def test_a_bft_cluster_is_refused(tmp_path: Path) -> None:
    layout.create(tmp_path / "c", 4, 4, "kv", protocol="bft")
    with pytest.raises(ClusterError, match="only Raft clusters"):
        disaster.backup(tmp_path / "c", tmp_path / "backup")


@pytest.mark.parametrize("source", ["c", "backup"])
def test_a_recovered_cluster_has_the_old_settings_and_the_command_names_what_it_cannot_keep(tmp_path: Path, source: str) -> None:
    settings = {"storage": {"commit_domains": 3, "hash": "sha256", "reserve_bytes": 0}, "limits": {"max_command_bytes": 500_000}}
    old = layout.create(tmp_path / "c", 3, 3, "kv", settings=settings, witnesses=1)
    edited = old.node_folder("n2") / "config.toml"
    edited.write_text(f"priority = 7\n{edited.read_text()}")
    disaster.backup(old.folder, tmp_path / "backup")

    def recover(domains: int, *words: str) -> tuple[int, str]:
        new = tmp_path / f"new{domains}"
        shape = ("--nodes", "3", "--domains", str(domains))
        done = run_inside("cluster.py", "recover", str(tmp_path / source), str(new), *shape, *words, together=True)
        assert done.returncode == 0, done.stdout
        config = config_file.load(new / "nodes" / "n1" / "config.toml")[0]
        assert (config.limits.max_command_bytes, config.storage.hash) == (500_000, "sha256")
        return config.storage.commit_domains, done.stdout

    domains, said = recover(3, "--json")
    assert domains == 3
    assert json.loads(said)["not_kept"] == [
        "witnesses (n3); `add --witness` adds one",
        "edits of nodes/n2/config.toml (priority)",
    ]
    domains, said = recover(2)
    assert domains == 2
    assert "warning: not kept: storage.commit_domains = 3; it is 2 now" in said


def test_a_backup_of_an_earlier_version_is_said_to_have_no_settings(tmp_path: Path) -> None:
    about = disaster.backup(stopped_cluster(tmp_path / "c", n1=[1], n2=[1], n3=[1]).folder, tmp_path / "backup")
    del about["not_kept"], about["storage"]
    (tmp_path / "backup" / disaster.BACKUP_FILE).write_text(documents.dump(about))
    (missing,) = disaster.survey(tmp_path / "backup").not_kept
    assert "storage.commit_domains" in missing
