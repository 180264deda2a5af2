"""Backups of BFT clusters of real processes, and clusters that are recovered from them."""

import shutil
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgpack
import pytest
from click.testing import CliRunner

from node import Consistency, kv
from node.admin import blocking
from node.admin.backup import bft_backup, bft_download, recovery, surveying
from node.admin.backup.bft_backup import BLOCKS_FILE
from node.admin.backup.bft_history import decode
from node.admin.deployment import files as deployment
from node.admin.errors import ClusterError
from node.io import documents
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.server.recovery import NodeFailed, recover
from node.storage import first_state, snapshot
from sim.cli.cluster.admin import recover as recover_command
from sim.local import disaster
from sim.local.folder import layout
from sim.script import LocalCluster

SETTINGS = {"storage": {"snapshot_bytes": 1 << 17, "reserve_bytes": 0}, "timing": {"idle_ms": 50}}
VALUE = b"v" * 4000


@dataclass
class Backups:
    """`young`: a backup before the first checkpoint. `loaded`: one under load, after `acknowledged` writes. `fetched`: the state
    that came over the network at the same time."""

    cluster: Path
    young: Path
    loaded: Path
    fingerprint: str
    acknowledged: int
    fetched: Any


def key(number: int) -> bytes:
    return b"key%d" % number


def value_in(state: Any, name: bytes) -> bytes | None:
    found: bytes | None = msgpack.unpackb(state.query(kv.get(name)))[0]
    return found


def describe(folder: Path) -> bft_backup.Description:
    description = disaster.load(folder).description
    assert description is not None
    return description


@pytest.fixture(scope="module")
def backups(tmp_path_factory: pytest.TempPathFactory) -> Backups:
    folder = tmp_path_factory.mktemp("bft")
    with LocalCluster(folder / "old", machine="kv", protocol="bft", byzantine="n2:equivocate", settings=SETTINGS) as cluster:
        client = cluster.client()
        client.submit(kv.put(b"first", b"write"))
        fingerprint = cluster.backup(folder / "young")["fingerprint"]
        client.submit_many([kv.put(key(number), VALUE) for number in range(100)])
        cluster.wait_for(lambda status: any((cluster.folder / "nodes/n1/data").glob("snapshot-*.snap")))
        stop, written = threading.Event(), [100]

        def write() -> None:
            while not stop.is_set():
                client.submit(kv.put(key(written[0]), VALUE))
                written[0] += 1

        with ThreadPoolExecutor(1) as pool:
            load = pool.submit(write)
            try:
                cluster.wait_for(lambda status: written[0] > 105)
                acknowledged = written[0]
                assert cluster.backup(folder / "loaded")["fingerprint"] == fingerprint
                description = describe(cluster.folder)
                where = client_file.load(cluster.folder)
                history, signed = blocking.run(bft_download.fetch, where, description.signers, lambda percent, problem: None)
            finally:
                stop.set()
            load.result()
    assert signed is not None
    fetched = bft_backup.rebuild(description, signed[1], history)
    return Backups(folder / "old", folder / "young", folder / "loaded", fingerprint, acknowledged, fetched)


@pytest.mark.medium
def test_every_source_has_the_writes_that_were_acknowledged_before(backups: Backups) -> None:
    loaded = disaster.survey(backups.loaded, trust=backups.fingerprint)
    for state in (loaded.state, backups.fetched, disaster.survey(backups.cluster).state):
        assert all(value_in(state, key(number)) == VALUE for number in range(backups.acknowledged))
    assert not list(backups.young.glob("snapshot-*"))
    assert value_in(disaster.survey(backups.young, trust=backups.cluster).state, b"first") == b"write"


def test_all_operators_compute_the_same_first_state(backups: Backups) -> None:
    one, other = (disaster.survey(backups.loaded, trust=trust) for trust in (backups.fingerprint, backups.cluster))
    assert (one.first_state, one.settings["first_state"]) == (other.first_state, other.settings["first_state"])
    assert len(one.state.sessions) == 0


@pytest.mark.medium
def test_a_recovered_cluster_serves_and_is_backed_up_again(backups: Backups, tmp_path: Path) -> None:
    with LocalCluster.recover(backups.loaded, tmp_path / "new", trust=backups.fingerprint) as cluster:
        client = cluster.client()
        client.submit(kv.put(b"second", b"write"))
        answer = client.query(kv.get(key(0)), consistency=Consistency.LINEARIZABLE)
        assert msgpack.unpackb(answer.result)[0] == VALUE
        about = cluster.backup(tmp_path / "again")
    assert (tmp_path / "again" / first_state.FILE).exists()
    again = disaster.survey(tmp_path / "again", trust=about["fingerprint"]).state
    assert (value_in(again, key(0)), value_in(again, b"second")) == (VALUE, b"write")


def test_old_signatures_do_not_count_in_a_recovered_cluster_even_with_the_old_keys(backups: Backups, tmp_path: Path) -> None:
    found = disaster.survey(backups.loaded, trust=backups.fingerprint)
    new, old = disaster.recover(found, tmp_path / "new", 4, 4), describe(backups.cluster).signers
    for backup in (backups.young, backups.loaded):
        data = (backup / BLOCKS_FILE).read_bytes()
        assert decode(data, old).final_index
        with pytest.raises(ValueError, match="invalid signature"):
            decode(data, replace(old, committee=new.committee()))
    with pytest.raises(ClusterError, match="would have the id of the old one"):
        disaster.add_state(found, replace(new, cluster=old.committee.cluster))


def test_a_recovery_to_another_number_of_hosts_tolerates_what_they_allow(backups: Backups, tmp_path: Path) -> None:
    found = disaster.survey(backups.young, trust=backups.fingerprint)

    def recover_to(domains: str) -> deployment.Deployment:
        hosts = deployment.read_hosts([f"127.0.0.{number}={domain}" for number, domain in enumerate(domains, 1)], 7000)
        return recovery.recover_deployment(found, tmp_path / domains, hosts, 7001)[0]

    committee = config_file.load(recover_to("ABCDEFG").node_folder("n1") / "config.toml")[0].bft_committee()
    assert (committee.stop, committee.lie) == (2, 2)
    with pytest.raises(ClusterError, match="domain A has too many members"):
        recover_to("AAABCDE")
    with pytest.raises(ClusterError, match="would tolerate no fault"):
        recover_to("ABC")


def test_a_member_needs_the_first_state_that_its_configuration_names(backups: Backups, tmp_path: Path) -> None:
    configs = []
    for backup in (backups.young, backups.loaded):
        made = disaster.recover(disaster.survey(backup, trust=backups.fingerprint), tmp_path / backup.name, 4, 4)
        configs.append(config_file.load(made.node_folder("n1") / "config.toml")[0])
    assert configs[0].agreed() != configs[1].agreed()
    shutil.copy(tmp_path / "young/nodes/n1" / first_state.FILE, tmp_path / "loaded/nodes/n1")
    disk = FileDisk(configs[1].data)
    with pytest.raises(NodeFailed, match=r"does not have the hash .* Copy it from another member"):
        recover(configs[1], disk)
    disk.close()


def test_fewer_disks_than_a_quorum_are_not_complete(backups: Backups, tmp_path: Path) -> None:
    assert disaster.survey(backups.cluster, dict.fromkeys(["n1", "n3", "n4"])).complete
    assert not disaster.survey(backups.cluster, dict.fromkeys(["n1", "n3"])).complete
    copy = Path(shutil.copytree(backups.cluster, tmp_path / "copy"))
    for node in ("n1", "n2"):
        shutil.rmtree(copy / "nodes" / node / "data")
    with pytest.raises(ClusterError, match="n1, n2: unreadable, so a backup could lack acknowledged writes"):
        disaster.backup(copy, tmp_path / "backup")


# Tampering


def edit_blocks(folder: Path, change: Callable[[list[Any]], object]) -> None:
    parts = msgpack.unpackb((folder / BLOCKS_FILE).read_bytes())
    change(parts)
    (folder / BLOCKS_FILE).write_bytes(msgpack.packb(parts))


def edit_about(folder: Path, **values: Any) -> None:
    path = folder / surveying.BACKUP_FILE
    path.write_text(documents.dump(documents.read_toml(path) | values), encoding="utf-8")


def replace_bytes(folder: Path, name: str, change: Callable[[bytes], bytes]) -> None:
    [path] = folder.glob(name)
    path.write_bytes(change(path.read_bytes()))


def write_another_snapshot(folder: Path) -> None:
    """The new file is intact, with the right hashes of its chunks."""
    [path] = folder.glob("snapshot-*")
    manifest, chunks = snapshot.read(ReadOnlyDisk(folder), path.name)
    chunks = [chunk.replace(VALUE, VALUE.upper()) for chunk in chunks]
    identity = snapshot.Identity(manifest.cluster, "forger")
    forged = snapshot.make_manifest(identity, manifest.index, manifest.term, manifest.chain, manifest.members, chunks)
    disk = FileDisk(folder)
    disk.perform(snapshot.write_ops(forged, chunks))
    disk.close()


def change_settings_and_fingerprint(folder: Path) -> None:
    about = documents.read_toml(folder / surveying.BACKUP_FILE)
    found = bft_backup.read_description(about)
    limits = {"max_sessions": 1}
    edit_about(folder, limits=limits, fingerprint=replace(found, settings={**found.settings, "limits": limits}).fingerprint)


TAMPERINGS: dict[str, tuple[str, Callable[[Path], object], str]] = {
    "write": (
        "young",
        lambda at: replace_bytes(at, BLOCKS_FILE, lambda data: data.replace(b"write", b"wrong")),
        "the batches of",
    ),
    "cut": ("loaded", lambda at: replace_bytes(at, BLOCKS_FILE, lambda data: data[:-100]), "malformed or cut off"),
    "gap": ("young", lambda at: edit_blocks(at, lambda parts: parts[2].pop(1)), "height 3 follows one of height 1"),
    "no proof": ("young", lambda at: edit_blocks(at, lambda parts: parts[2].pop()), "is that of another block"),
    "vote": ("young", lambda at: replace_bytes(at, BLOCKS_FILE, lambda data: data[:-8] + bytes(8)), "invalid signature"),
    "no blocks": ("young", lambda at: (at / BLOCKS_FILE).write_bytes(msgpack.packb([1, b"", [], b""])), "end at entry 0"),
    "no file": ("loaded", lambda at: (at / BLOCKS_FILE).unlink(), "blocks.bin is missing"),
    "no snapshot": ("loaded", lambda at: next(at.glob("snapshot-*")).unlink(), ".snap is missing"),
    "rot": ("loaded", lambda at: replace_bytes(at, "snapshot-*", lambda data: data.replace(VALUE, VALUE.upper())), "its hash"),
    "snapshot": ("loaded", write_another_snapshot, "not the snapshot that a quorum has signed"),
    "settings": ("young", lambda at: edit_about(at, limits={"max_sessions": 1}), "not those with which it was written"),
    "fingerprint": ("young", change_settings_and_fingerprint, "does not have the fingerprint of --trust"),
}


def refusal(source: Path, target: Path, *options: str) -> str:
    result = CliRunner().invoke(recover_command, [str(source), str(target), *options])
    assert isinstance(result.exception, ClusterError)
    assert not target.exists()
    return str(result.exception)


@pytest.mark.parametrize("name", TAMPERINGS)
def test_a_changed_backup_is_refused(backups: Backups, tmp_path: Path, name: str) -> None:
    which, tamper, reason = TAMPERINGS[name]
    copy = Path(shutil.copytree(getattr(backups, which), tmp_path / "copy"))
    tamper(copy)
    assert reason in refusal(copy, tmp_path / "new", "--trust", backups.fingerprint)


def test_a_backup_that_is_valid_under_other_keys_is_refused(backups: Backups, tmp_path: Path) -> None:
    forger = layout.create(tmp_path / "forger", 4, 4, "kv", protocol="bft", settings=SETTINGS)
    forged = tmp_path / "forged"
    disaster.backup(forger.folder, forged)
    # It even has the id of the real cluster.
    claimed = describe(forger.folder)
    signers = replace(claimed.signers, committee=describe(backups.cluster).signers.committee)
    own_fingerprint = replace(claimed, signers=signers).fingerprint
    edit_about(forged, cluster=signers.committee.cluster, fingerprint=own_fingerprint)
    assert disaster.survey(forged, trust=own_fingerprint).complete
    assert "Add --trust" in refusal(forged, tmp_path / "new")
    assert "does not have the fingerprint" in refusal(forged, tmp_path / "new", "--trust", backups.fingerprint)
    assert "has other keys" in refusal(forged, tmp_path / "new", "--trust", str(backups.cluster))
