"""Backups of a cluster, and recovery after nodes are lost for good: `ridethrough cluster backup` and `ridethrough cluster
recover`.

The state of a local cluster is rebuilt from the nodes' disks (`node.replica.salvage`). That of a deployed one comes over the
network (`node.admin.download`), or from copies of the disks. A recovery creates a new cluster with this state, a local or a
deployed one. Raft only: a new BFT committee would have to trust a state that no quorum of the old one has signed.

A backup or a new cluster is written all or nothing (`node.io.durable_file.new_folder`)."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from consensus.hashing import SHA256
from consensus.quorum import is_quorum
from consensus.raft.membership import LEARNER, Membership, read_texts
from node.admin import deployment, download, systemd
from node.admin.deployment import OPERATOR, Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import CONFIG, DEFAULT_CLIENT, PRIVATE, SETTINGS, ClusterFolder, node_names
from node.admin.kubernetes import PROBE
from node.admin.progress import Watch
from node.disk import DiskError
from node.formats import NewerFormat
from node.io import documents
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.config.config import RAFT, ConfigError, Member, Timing
from node.io.disk.file_disk import FileDisk
from node.io.documents import read_toml
from node.io.durable_file import new_folder
from node.io.server.recovery import make_machine
from node.machine import ApplyFailed
from node.ranking.switching import MODEL_KEY
from node.replica import salvage
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal, JournalError
from node.storage.segment import Identity
from node.storage.snapshot import Manifest, SnapshotError, SnapshotVersion
from sim.check.audit.folders import ReadOnlyDisk
from sim.local import blocking, operate
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, Cluster, Origin
from sim.local.supervisor.control import Control

BACKUP_FILE: Final = "backup.toml"
VERSION: Final = 1

Tables = Mapping[str, Mapping[str, Any]]


@dataclass(slots=True, kw_only=True)
class Survey:
    """What is left of a cluster. `found`: node -> index of its last log entry. `lost`: node -> why its disk cannot be used."""

    machine: str
    complete: bool
    """Whether the state certainly contains every acknowledged write."""
    found: dict[str, int]
    lost: dict[str, str]
    source: str
    """The node, or the backup, that the state comes from."""
    state: ReplicatedState
    settings: Tables = field(default_factory=dict)
    """The settings that the cluster's nodes share."""
    not_kept: list[str] = field(default_factory=list)
    """What else the cluster had that a recovered one does not get, in words."""


# Backups


def backup(folder: Path, target: Path, progress: Watch = lambda percent, problem: None) -> dict[str, Any]:
    """Write the state of a cluster to a new folder, `target`. A local cluster may be running, and a deployed one must be. Returns
    the contents of `backup.toml`. Raises ClusterError, also if the backup could lack a write that was acknowledged before."""
    if target.exists():
        raise ClusterError(f"{target} exists already; give a new folder")
    cluster = _load(folder)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    if isinstance(cluster, Deployment):
        manifest, chunks, not_kept = _state_from_network(cluster, progress)
    else:
        manifest, chunks, not_kept = _state_from_disks(cluster)
    about = {
        "version": VERSION,
        "cluster": cluster.cluster,
        "machine": cluster.machine,
        "index": manifest.index,
        "term": manifest.term,
        "chain": manifest.chain.hex(),
        "nodes": len(manifest.members),
        "taken": taken,
        "not_kept": not_kept,
        **{name: dict(table) for name, table in _settings_of(cluster).items()},
    }
    try:
        with new_folder(target, last=BACKUP_FILE, mode=PRIVATE) as unfinished:
            # `new_folder` has locked its folder, and a disk needs a lock, too.
            data, name = unfinished / "data", snapshot.snapshot_name(manifest.index)
            with _opened(data) as disk:
                disk.perform(snapshot.write_ops(manifest, chunks))
            (data / name).rename(unfinished / name)
            data.rmdir()
            (unfinished / BACKUP_FILE).write_text(documents.dump(about), encoding="utf-8")
    except OSError as error:
        raise ClusterError(f"{target}: cannot write the backup: {error.strerror or error}", FAILED) from None
    return about


def _state_from_disks(cluster: Cluster) -> tuple[Manifest, Sequence[bytes], list[str]]:
    """Return the manifest and the chunks of a snapshot, and what a recovered cluster does not get."""
    found = survey(cluster.folder)
    if not found.complete:
        unreadable = ", ".join(found.lost)
        raise ClusterError(
            f"{cluster.folder}: {unreadable}: unreadable, so a backup could lack acknowledged writes; see `recover`", FAILED
        )
    manifest, chunks = salvage.snapshot_of(found.state, Identity(cluster.cluster, "backup"), _names(cluster))
    return manifest, chunks, found.not_kept


def _state_from_network(cluster: Deployment, progress: Watch) -> tuple[Manifest, Sequence[bytes], list[str]]:
    """Like `_state_from_disks`."""
    where = client_file.load(cluster.client_folder(OPERATOR))
    barrier_ms = cluster.settings.get("timing", {}).get("barrier_ms", Timing().barrier_ms)
    fetched = blocking.run(download.fetch, where, barrier_ms, progress)
    return fetched.manifest, fetched.chunks, _peculiarities(cluster, read_texts(fetched.manifest.members))


def _read_backup(folder: Path) -> Survey:
    """Read a backup, and check every byte of its state. Raises ClusterError."""
    path = folder / BACKUP_FILE
    try:
        about = read_toml(path)
        if about.get("version") != VERSION:
            raise ClusterError(f"{path}: version {about.get('version')}; this program reads version {VERSION}")
        machine = str(about["machine"])
        name = snapshot.snapshot_name(about["index"])
        if not (folder / name).is_file():
            raise ValueError(f"the snapshot file {name} is missing")
        manifest, chunks = snapshot.read(ReadOnlyDisk(folder), name)
        if (manifest.cluster, manifest.chain.hex()) != (about["cluster"], about["chain"]):
            raise ValueError(f"{name} is not the snapshot that {BACKUP_FILE} describes")
        state = ReplicatedState(make_machine(machine))
        state.restore(chunks)
        settings: dict[str, dict[str, Any]] = {name: dict(about[name]) for name in SETTINGS if name in about}
        unknown = (
            "the settings in cluster.toml, such as storage.commit_domains: this backup is from a version that did not save them"
        )
        not_kept = [str(text) for text in about.get("not_kept", [unknown])]
    except (NewerFormat, SnapshotVersion) as error:
        raise ClusterError(f"{folder}: {error}") from None
    except (KeyError, TypeError, ValueError, OSError, SnapshotError) as error:
        reason = f"{BACKUP_FILE} lacks the key {error}" if isinstance(error, KeyError) else str(error)
        raise ClusterError(
            f"{folder}: the backup is damaged: {reason}. Use another copy of it, or another backup", FAILED
        ) from None
    source = f"the backup of {about.get('taken', 'unknown time')}"
    return Survey(
        machine=machine,
        complete=True,
        found={"backup": state.applied_index},
        lost={},
        source=source,
        state=state,
        settings=settings,
        not_kept=not_kept,
    )


# What is left of a cluster


def survey(source: Path, disks: Mapping[str, Path | None] | None = None) -> Survey:
    """Read a backup, or the disks of a cluster. Raises ClusterError if nothing can be used.

    `disks`: read only these nodes. Each has a copy of its data folder, or None for the one in a local cluster's folder."""
    if (source / BACKUP_FILE).is_file():
        if disks:
            raise ClusterError(f"{source} is a backup; --disk is for the folder of a cluster")
        return _read_backup(source)
    if any(source.glob("snapshot-*.snap")) or any(source.glob("journal-*.seg")):
        raise ClusterError(
            f"{source} has no {BACKUP_FILE}. If it is a backup, use another copy of it. If it is a node's data folder, give the"
            f" cluster's folder, and add --disk NODE={source}"
        )
    cluster = _load(source)
    remains, lost = _read_disks(cluster, _data_folders(cluster, disks or {}))
    if not remains:
        reasons = "; ".join(f"{node}: {reason}" for node, reason in lost.items())
        raise ClusterError(f"{source}: no node's disk can be used: {reasons}", FAILED)
    best = salvage.most_up_to_date(remains)
    found = {one.node: one.log.last_index for one in remains}
    # Count only nodes that vote. The log names them if the members have ever changed. Otherwise, they are the founders.
    members = best.log.membership if best.log.membership.voters else read_texts(cluster.founders or _names(cluster))
    not_kept = [
        f"writes that {one.node} has committed and {best.node} lacks; to get them, recover with --disk {one.node} alone"
        for one in remains
        if salvage.has_lost_entries(one, best)
    ]
    not_kept += _peculiarities(cluster, members)
    state = _rebuild(best, cluster.machine)
    complete = is_quorum(members.quorums, found)
    return Survey(
        machine=cluster.machine,
        complete=complete,
        found=found,
        lost=lost,
        source=best.node,
        state=state,
        settings=_settings_of(cluster),
        not_kept=not_kept,
    )


def _load(folder: Path) -> Cluster | Deployment:
    """Read the folder of a local or a deployed Raft cluster. Raises ClusterError."""
    if (deployed := deployment.load(folder)) is not None:
        return deployed
    cluster = layout.load(folder)
    if cluster.protocol != RAFT:
        raise ClusterError(f"{folder}: only Raft clusters can be backed up and recovered, not {cluster.protocol}")
    return cluster


def _names(cluster: Cluster | Deployment) -> list[str]:
    if isinstance(cluster, Deployment):
        return [member.id for member in cluster.members]
    return [place.id for place in cluster.nodes]


def _settings_of(cluster: Cluster | Deployment) -> Tables:
    # A configuration without a hash function means SHA-256, but a new cluster would get another one.
    return {**cluster.settings, "storage": {"hash": SHA256, **cluster.settings.get("storage", {})}}


def _data_folders(cluster: Cluster | Deployment, disks: Mapping[str, Path | None]) -> dict[str, Path]:
    """Return node -> the data folder to read. `disks`: as in `survey`. Raises ClusterError."""
    if isinstance(cluster, Deployment):
        # Its nodes/*/data are only what the nodes began with. They would pass for a complete cluster without any writes.
        if not disks or None in disks.values():
            raise ClusterError(
                f"{cluster.folder}: the disks of this cluster are on other machines. Recover from a backup, or copy the nodes'"
                " data folders here, and name each with --disk NODE=FOLDER"
            )
    elif not disks:
        return cluster.data_folders()
    known = node_names(cluster.folder)  # also nodes that were replaced
    for node in disks:
        if node not in known:
            raise ClusterError(f"--disk: there is no node {node!r}; there are: {', '.join(known)}")
    return {node: copy or cluster.node_folder(node) / "data" for node, copy in disks.items()}


def _read_disks(cluster: ClusterFolder, folders: Mapping[str, Path]) -> tuple[list[salvage.Remains], dict[str, str]]:
    """Return what the usable disks contain, and node -> why its disk cannot be used."""
    remains: list[salvage.Remains] = []
    lost: dict[str, str] = {}
    with tempfile.TemporaryDirectory(prefix="ridethrough-survey-") as copies:
        for node, data in folders.items():
            if not data.is_dir():
                lost[node] = "there is no data folder"
                continue
            try:
                if Control(cluster.folder).running:
                    operate.copy_folder(data, Path(copies) / node)
                    data = Path(copies) / node
                remains.append(salvage.read(ReadOnlyDisk(data), Identity(cluster.cluster, node)))
            except (JournalError, SnapshotError, DiskError, OSError, ValueError) as error:
                lost[node] = str(error).split(". ")[0]  # the rest is advice for a node that is to be started
    return remains, lost


def _peculiarities(cluster: Cluster | Deployment, members: Membership) -> list[str]:
    """Describe what belongs to single nodes or to the authority of a cluster. A recovered cluster has new ones."""
    if isinstance(cluster, Deployment):
        usual_clients = [DEFAULT_CLIENT, OPERATOR, PROBE]
        witnesses = [name for name in _names(cluster) if _is_witness(cluster, name)]
        local_only = {}
    else:
        usual_clients = [DEFAULT_CLIENT]
        witnesses = [place.id for place in cluster.nodes if place.witness]
        local_only = {
            "the network ({}); the new cluster uses the relay": [] if cluster.network == RELAY else [cluster.network],
            **{f"edits of nodes/{one.id}/config.toml ({{}})": layout.edited_keys(cluster, one) for one in cluster.nodes},
        }
    clients = sorted(path.name for path in (cluster.folder / "clients").glob("*") if path.name not in usual_clients)
    lists = {
        "witnesses ({}); `add --witness` adds one": witnesses,
        "learners ({}); `add --learner` adds one": [one.name for one in members.members if one.stage == LEARNER],
        "members with several votes ({}); `add --votes` adds one": [one.name for one in members.members if one.votes > 1],
        "certificates of clients ({}); the new cluster has a client of its own": clients,
        **local_only,
    }
    return [text.format(", ".join(names)) for text, names in lists.items() if names]


def _is_witness(cluster: Deployment, node: str) -> bool:
    try:
        return bool(config_file.parse(cluster.node_folder(node) / CONFIG).get("witness"))
    except ConfigError:
        return False  # the operator has not kept this folder


def _rebuild(remains: salvage.Remains, machine: str) -> ReplicatedState:
    try:
        return salvage.rebuild(remains, make_machine(machine))
    except (ValueError, ApplyFailed) as error:
        raise ClusterError(f"the state of {remains.node} cannot be rebuilt: {error}", FAILED) from None


# New clusters


def settings_for(found: Survey, domains: int) -> tuple[Tables, list[str]]:
    """Return the settings of a recovered cluster with this many power domains, and what it does not keep, in words."""
    storage = found.settings.get("storage", {})
    before = storage.get("commit_domains")
    if not isinstance(before, int) or before <= domains:
        return found.settings, found.not_kept
    lowered = (
        f"storage.commit_domains = {before}; it is {domains} now, because the new cluster has no more power domains (--domains)"
    )
    return {**found.settings, "storage": {**storage, "commit_domains": domains}}, [lowered, *found.not_kept]


def recover(found: Survey, target: Path, nodes: int, domains: int) -> Cluster:
    """Create a new local cluster in the folder `target`, whose nodes begin with the surveyed state. Its settings are those of
    `settings_for`. Raises ClusterError."""
    settings = _new_settings(found, domains)
    return layout.create(target, nodes, domains, found.machine, settings=settings, add_state=partial(_add_state, found.state))


def recover_deployment(found: Survey, target: Path, members: Sequence[Member], http_port: int) -> tuple[Deployment, list[str]]:
    """Like `recover`, for hosts with systemd. Also returns the warnings of `node.admin.deployment.create`."""
    return deployment.create(
        target,
        members,
        systemd.Systemd(),
        machine=found.machine,
        http_port=http_port,
        settings=_new_settings(found, len({member.domain for member in members})),
        add_state=partial(_add_state, found.state),
    )


def _new_settings(found: Survey, domains: int) -> Tables:
    # The state has the model. A cluster without the table `ranking` must not get the one of new clusters, even if it is empty.
    old_model = {"ranking": {MODEL_KEY: 1}} if found.machine == "ranking" else {}
    return {**old_model, **settings_for(found, domains)[0]}


def _add_state(state: ReplicatedState, cluster: Cluster | Deployment) -> Origin:
    """Write the state as a snapshot beside the empty journal of each node. Raises ClusterError."""
    names = _names(cluster)
    manifest, chunks = salvage.snapshot_of(state, Identity(cluster.cluster, names[0]), names)
    for name in names:
        home = cluster.node_folder(name)
        with _opened(home / "data", home / "platter" if isinstance(cluster, Cluster) else None) as disk:
            disk.perform(snapshot.write_ops(manifest, chunks))
            # The node reserves space when it starts. Until then, the journal is small to copy.
            journal, _ = Journal.open(disk, Identity(cluster.cluster, name), reserve=0)
            disk.perform(journal.append(salvage.first_records(state))[0])
    return Origin(state.applied_index, state.chain.hex())


@contextlib.contextmanager
def _opened(folder: Path, durability_record: Path | None = None) -> Iterator[FileDisk]:
    """Open a data folder for writing. Raises ClusterError if the disk fails, also in the `with` block."""
    try:
        with contextlib.closing(FileDisk(folder, durability_record)) as disk:
            yield disk
    except DiskError as error:
        raise ClusterError(f"{error}; nothing was written", FAILED) from None
