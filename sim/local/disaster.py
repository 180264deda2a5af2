"""Backups of a local cluster, and recovery after nodes are lost for good: `ridethrough cluster backup` and `ridethrough cluster
recover`.

Both rebuild the state from the nodes' disks (`node.replica.salvage`). A recovery creates a new cluster with this state. Raft
only: a new BFT committee would have to trust a state that no quorum of the old one has signed."""

from __future__ import annotations

import dataclasses
import shutil
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from consensus.hashing import SHA256
from consensus.quorum import is_quorum
from consensus.raft.membership import LEARNER, Membership, read_texts
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import DEFAULT_CLIENT, all_or_nothing, write_text
from node.disk import DiskError
from node.io import documents
from node.io.config.config import RAFT
from node.io.disk.file_disk import FileDisk
from node.io.documents import read_toml
from node.io.server.recovery import make_machine
from node.machine import ApplyFailed
from node.ranking.switching import MODEL_KEY
from node.replica import salvage
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import JournalError
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotError
from sim.check.audit.folders import ReadOnlyDisk
from sim.local import operate
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, SETTINGS, Cluster, Origin
from sim.local.supervisor.control import Control

BACKUP_FILE: Final = "backup.toml"
VERSION: Final = 1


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
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The settings in the cluster's cluster.toml."""
    not_kept: list[str] = field(default_factory=list)
    """What else the cluster had that a recovered one does not get, in words."""


def backup(folder: Path, target: Path) -> dict[str, Any]:
    """Write the state of a cluster to a new folder, `target`. The cluster may be running. Returns the contents of
    `backup.toml`. Raises ClusterError, also if too many disks are unreadable for a complete backup."""
    if target.exists():
        raise ClusterError(f"{target} exists already; give a new folder")
    cluster = layout.load(folder)
    found = survey(folder)
    if not found.complete:
        raise ClusterError(
            f"{folder}: {', '.join(found.lost)}: unreadable, so a backup could lack acknowledged writes; see `recover`", FAILED
        )
    state = found.state
    about = {
        "version": VERSION,
        "cluster": cluster.cluster,
        "machine": cluster.machine,
        "index": state.applied_index,
        "term": state.applied_term,
        "chain": state.chain.hex(),
        "nodes": len(cluster.nodes),
        "taken": time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime()),
        "not_kept": found.not_kept,
        **{name: dict(table) for name, table in found.settings.items()},
    }
    with all_or_nothing(target) as unfinished:
        _perform(unfinished, None, state, Identity(cluster.cluster, "backup"), [place.id for place in cluster.nodes])
        write_text(unfinished / BACKUP_FILE, documents.dump(about))
    return about


def survey(source: Path) -> Survey:
    """Read a backup, or the disks of a cluster. Raises ClusterError if nothing can be used."""
    if (source / BACKUP_FILE).is_file():
        return _read_backup(source)
    cluster = layout.load(source)
    if cluster.protocol != RAFT:
        raise ClusterError(f"{source}: only Raft clusters can be backed up and recovered, not {cluster.protocol}")
    remains: list[salvage.Remains] = []
    lost: dict[str, str] = {}
    with tempfile.TemporaryDirectory(prefix="ridethrough-survey-") as copies:
        for node, data in cluster.data_folders().items():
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
    if not remains:
        reasons = "; ".join(f"{node}: {reason}" for node, reason in lost.items())
        raise ClusterError(f"{source}: no node's disk can be used: {reasons}", FAILED)
    best = salvage.most_up_to_date(remains)
    found = {one.node: one.log.last_index for one in remains}
    # Count only nodes that vote. The log names them if the members have ever changed. Otherwise, they are the founders.
    founders = cluster.founders or tuple(place.id for place in cluster.nodes)
    members = best.log.membership if best.log.membership.voters else read_texts(founders)
    # A cluster.toml without a hash function means SHA-256, but a new cluster would get another one.
    settings = {**cluster.settings, "storage": {"hash": SHA256, **cluster.settings.get("storage", {})}}
    state = _rebuild(best, cluster.machine)
    complete = is_quorum(members.quorums, found)
    return Survey(
        machine=cluster.machine,
        complete=complete,
        found=found,
        lost=lost,
        source=best.node,
        state=state,
        settings=settings,
        not_kept=_peculiarities(cluster, members),
    )


def _peculiarities(cluster: Cluster, members: Membership) -> list[str]:
    """Describe what belongs to single nodes or to the authority of a cluster. A recovered cluster has new ones."""
    clients = sorted(path.name for path in (cluster.folder / "clients").glob("*") if path.name != DEFAULT_CLIENT)
    lists = {
        "witnesses ({}); `add --witness` adds one": [place.id for place in cluster.nodes if place.witness],
        "learners ({}); `add --learner` adds one": [one.name for one in members.members if one.stage == LEARNER],
        "members with several votes ({}); `add --votes` adds one": [one.name for one in members.members if one.votes > 1],
        "certificates of clients ({}); `certificates client` issues new ones": clients,
        "the network ({}); the new cluster uses the relay": [] if cluster.network == RELAY else [cluster.network],
        **{f"edits of nodes/{place.id}/config.toml ({{}})": layout.edited_keys(cluster, place) for place in cluster.nodes},
    }
    return [text.format(", ".join(names)) for text, names in lists.items() if names]


def _read_backup(folder: Path) -> Survey:
    path = folder / BACKUP_FILE
    try:
        about = read_toml(path)
        if about.get("version") != VERSION:
            raise ClusterError(f"{path}: version {about.get('version')}; this program reads version {VERSION}")
        machine, cluster = str(about["machine"]), str(about["cluster"])
        newest = snapshot.newest(ReadOnlyDisk(folder), Identity(cluster, "backup"))
        if newest is None:
            raise ClusterError(f"{folder}: the backup has no snapshot file", FAILED)
        state = ReplicatedState(make_machine(machine))
        state.restore(newest[1])
        settings: dict[str, dict[str, Any]] = {name: dict(about[name]) for name in SETTINGS if name in about}
        unknown = (
            "the settings in cluster.toml, such as storage.commit_domains: this backup is from a version that did not save them"
        )
        not_kept = [str(text) for text in about.get("not_kept", [unknown])]
    except (KeyError, TypeError, ValueError, OSError, SnapshotError) as error:
        raise ClusterError(f"{folder}: the backup is damaged: {str(error) or type(error).__name__}", FAILED) from None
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


def _rebuild(remains: salvage.Remains, machine: str) -> ReplicatedState:
    try:
        return salvage.rebuild(remains, make_machine(machine))
    except (ValueError, ApplyFailed) as error:
        raise ClusterError(f"the state of {remains.node} cannot be rebuilt: {error}", FAILED) from None


def settings_for(found: Survey, domains: int) -> tuple[Mapping[str, Mapping[str, Any]], list[str]]:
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
    """Create a new cluster in the folder `target`, whose nodes begin with the surveyed state. Its settings are those of
    `settings_for`. Raises ClusterError."""
    # The state has the model. A cluster without the table `ranking` must not get the one of new clusters, even if it is empty.
    old_model = {"ranking": {MODEL_KEY: 1}} if found.machine == "ranking" else {}
    cluster = layout.create(target, nodes, domains, found.machine, settings={**old_model, **settings_for(found, domains)[0]})
    try:
        names = [place.id for place in cluster.nodes]
        for name in names:
            home = cluster.node_folder(name)
            _perform(home / "data", home / "platter", found.state, Identity(cluster.cluster, name), names)
        state = found.state
        layout.write_configs(dataclasses.replace(cluster, origin=Origin(state.applied_index, state.chain.hex())))
    except BaseException:
        shutil.rmtree(target, ignore_errors=True)
        raise
    return layout.load(target)


def _perform(
    folder: Path, durability_record: Path | None, state: ReplicatedState, identity: Identity, members: list[str]
) -> None:
    """Write the state as a snapshot into a data folder. Raises ClusterError."""
    try:
        disk = FileDisk(folder, durability_record)
        try:
            disk.perform(salvage.snapshot_ops(state, identity, members))
        finally:
            disk.close()
    except DiskError as error:
        raise ClusterError(f"{folder}: {error}", FAILED) from None
