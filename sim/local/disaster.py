"""Backups of a cluster, and recovery after nodes are lost for good: `ridethrough cluster backup` and `ridethrough cluster
recover`.

The state of a local cluster is rebuilt from the nodes' disks (`node.replica.salvage`). That of a deployed one comes over the
network (`node.admin.backup.download`), or from copies of the disks. A recovery creates a new cluster with this state, a local or
a deployed one.

With BFT, no single node is trusted. A backup has a snapshot that a quorum has signed and the final blocks after it, and whoever
reads it computes the state (`sim.local.bft_backup`). The new cluster begins a new log with it (`node.storage.first_state`).

A backup or a new cluster is written all or nothing (`node.io.durable_file.new_folder`)."""

from __future__ import annotations

import contextlib
import re
import textwrap
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from consensus.bft.block import Block
from consensus.bft.committee import Committee
from consensus.hashing import SHA256
from consensus.quorum import is_quorum
from consensus.raft.membership import LEARNER, Membership, read_texts
from node import escape
from node.admin.backup import bft_download, bft_salvage, download
from node.admin.backup.bft_history import History
from node.admin.backup.bft_salvage import Snapshot
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, review, systemd
from node.admin.deployment.files import OPERATOR, Deployment
from node.admin.deployment.kubernetes import PROBE
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import CONFIG, DEFAULT_CLIENT, PRIVATE, SETTINGS, ClusterFolder, node_names, require_empty
from node.admin.progress import Watch
from node.disk import Disk, DiskError, UnusableData
from node.formats import NewerFormat
from node.io import documents
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.config.abilities import abilities_of
from node.io.config.config import BFT, ConfigError, Member, Timing
from node.io.disk.file_disk import FileDisk
from node.io.disk.frozen_disk import FrozenDisk
from node.io.documents import read_toml
from node.io.durable_file import new_folder
from node.io.schema import shown
from node.io.security import certificates
from node.io.server.recovery import make_machine
from node.machine import ApplyFailed
from node.ranking.commands import RULES_KEY
from node.ranking.switching import MODEL_KEY
from node.replica import salvage
from node.state.state import GENESIS, ReplicatedState
from node.storage import first_state, snapshot
from node.storage.journal import Journal
from node.storage.segment import Identity
from node.storage.snapshot import Manifest, SnapshotError, SnapshotVersion
from sim.check.audit.folders import ReadOnlyDisk
from sim.local import bft_backup, blocking
from sim.local.bft_backup import Description
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, Cluster, Origin
from sim.local.supervisor.control import Control
from sim.scenario.scenario import committee_counts

BACKUP_FILE: Final = "backup.toml"
VERSION: Final = 1
FINALITY_S: Final = 30.0
"""How long a backup of a running local BFT cluster waits until the newest writes are final on the disks."""
READ_ATTEMPTS: Final = 10
"""How often the disks of running nodes are read, if a node removes a snapshot while it is being read."""
_TAKEN: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9:]{8} UTC")
_MAX_NOTE_CHARACTERS: Final = 1000
_DISK_ERRORS: Final = (UnusableData, DiskError, OSError, ValueError)

Tables = Mapping[str, Mapping[str, Any]]
T = TypeVar("T")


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
    committee: Committee | None = None
    """The committee of the old cluster. None with Raft."""
    first_state: bytes = b""
    """BFT only: the file with which each new node begins (`node.storage.first_state`). `state` is then before entry 1."""
    old_index: int = 0
    """BFT only: see `index`."""
    description: Description | None = None
    """BFT only: the old cluster, as the operator's own folder or fingerprint confirms it."""

    @property
    def index(self) -> int:
        """The last entry of the old cluster's log that the state contains."""
        return self.state.applied_index if self.committee is None else self.old_index

    @property
    def meets_every_quorum(self) -> bool:
        """BFT only: whether every quorum has one of the disks that were found. Each acknowledged write is then on one of them,
        unless that disk is an older copy or its member is Byzantine."""
        return self.committee is not None and len(self.found) + self.committee.quorum > len(self.committee.members)


# Backups


def backup(folder: Path, target: Path, progress: Watch = lambda percent, problem: None) -> dict[str, Any]:
    """Write the state of a cluster to `target`, a new or empty folder. A local cluster may be running, and a deployed one must
    be. Returns the contents of `backup.toml`. Raises ClusterError, also if the backup could lack a write that was acknowledged
    before."""
    require_empty(target)
    cluster = _load(folder)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    if (description := _describe(cluster)) is not None:
        return _backup_bft(cluster, description, target, taken, progress)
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
    _write_backup(target, about, (manifest, chunks), {})
    return about


def _backup_bft(
    cluster: Cluster | Deployment, description: Description, target: Path, taken: str, progress: Watch
) -> dict[str, Any]:
    if isinstance(cluster, Deployment):
        where = client_file.load(cluster.client_folder(OPERATOR))
        history, signed = blocking.run(bft_download.fetch, where, description.signers, progress)
    else:
        history, signed = _final_history_from_disks(cluster, description, progress)
    files = {bft_backup.BLOCKS_FILE: history.encode()}
    if signed is None and description.first_root:
        files[first_state.FILE] = first_state.encode(bft_backup.first_chunks(cluster, description))
    about = {
        "version": VERSION,
        "cluster": cluster.cluster,
        "protocol": BFT,
        "machine": cluster.machine,
        "index": history.final_index,
        "nodes": len(description.signers.keys),
        "taken": taken,
        "fingerprint": description.fingerprint,
        "not_kept": _peculiarities(cluster, read_texts(())),
        "committee": description.table(),
        **{name: dict(table) for name, table in description.settings.items()},
    }
    _write_backup(target, about, signed, files)
    return about


def _write_backup(target: Path, about: Mapping[str, Any], state: Snapshot | None, files: Mapping[str, bytes]) -> None:
    try:
        with new_folder(target, last=BACKUP_FILE, mode=PRIVATE) as unfinished:
            if state is not None:
                # `new_folder` has locked its folder, and a disk needs a lock, too.
                data, name = unfinished / "data", snapshot.snapshot_name(state[0].index)
                with _opened(data) as disk:
                    disk.perform(snapshot.write_ops(*state))
                (data / name).rename(unfinished / name)
                data.rmdir()
            for name, contents in files.items():
                (unfinished / name).write_bytes(contents)
            (unfinished / BACKUP_FILE).write_text(documents.dump(about), encoding="utf-8")
            # The folder stays readable for others if it belongs to another user. Some file systems have no permissions.
            with contextlib.suppress(OSError):
                for path in unfinished.iterdir():
                    path.chmod(0o600)
    except OSError as error:
        raise ClusterError(f"{target}: cannot write the backup: {error.strerror or error}", FAILED) from None


def _final_history_from_disks(cluster: Cluster, description: Description, progress: Watch) -> tuple[History, Snapshot | None]:
    """Read the disks until the highest block that was certified at first is final, or has no entries that are not."""
    deadline = time.monotonic() + FINALITY_S
    needed: Block | None = None
    while True:
        history, signed, tip, found, lost = _read_bft_disks(cluster, description, cluster.data_folders())
        if not description.signers.committee.is_quorum(found):
            raise ClusterError(
                f"{cluster.folder}: {', '.join(lost)}: unreadable, so a backup could lack acknowledged writes; see `recover`",
                FAILED,
            )
        needed = needed or tip
        if needed is None or history.final_round >= needed.round or (needed is tip and history.final_index == needed.index):
            return history, signed
        if not Control(cluster.folder).running or time.monotonic() > deadline:
            raise ClusterError(
                f"{cluster.folder}: the disks do not prove that the entries after {history.final_index} are final, but they may"
                " have been acknowledged. Take the backup while a quorum runs, or give this folder to `recover`",
                FAILED,
            )
        progress(0, "the newest writes are not final on the disks yet")
        time.sleep(download.POLL_S)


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


def _read_backup(folder: Path, trust: str | Description | None) -> Survey:
    """Read a backup, and check every byte of its state. Raises ClusterError."""
    path = folder / BACKUP_FILE
    try:
        about = read_toml(path)
        if about.get("version") != VERSION:
            raise ClusterError(f"{path}: version {shown(about.get('version'))}; this program reads version {VERSION}")
        if "committee" in about or about.get("protocol") == BFT:
            return _read_bft_backup(folder, about, trust)
        if trust is not None:
            # Otherwise a forger could avoid all checks.
            raise ClusterError(f"{folder}: --trust is for backups of BFT clusters; this one is of Raft, and has no signatures")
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
        not_kept = _notes(about.get("not_kept", [unknown]))
    except (NewerFormat, SnapshotVersion) as error:
        raise ClusterError(f"{folder}: {error}") from None
    except (KeyError, TypeError, ValueError, OSError, SnapshotError, ApplyFailed) as error:
        reason = f"{BACKUP_FILE} lacks the key {error}" if isinstance(error, KeyError) else str(error)
        raise ClusterError(
            f"{folder}: the backup is damaged: {escape.one_line(reason)}. Use another copy of it, or another backup", FAILED
        ) from None
    return Survey(
        machine=machine,
        complete=True,
        found={"backup": state.applied_index},
        lost={},
        source=_backup_name(about),
        state=state,
        settings=settings,
        not_kept=not_kept,
    )


def _read_bft_backup(folder: Path, about: Mapping[str, Any], trust: str | Description | None) -> Survey:
    description = bft_backup.trusted(bft_backup.read_description(about), trust, folder)
    state = bft_backup.read_state(folder, description)
    if state.applied_index != about["index"]:
        raise ValueError(f"its blocks end at entry {state.applied_index}, but {BACKUP_FILE} says {about['index']}")
    found = _bft_survey(description, state, _backup_name(about), {"backup": state.applied_index})
    found.not_kept = _notes(about["not_kept"])
    return found


def _backup_name(about: Mapping[str, Any]) -> str:
    """No signature or fingerprint covers the time of a backup, so any text but a time is left out."""
    taken = str(about.get("taken"))
    return f"the backup of {taken if _TAKEN.fullmatch(taken) else 'unknown time'}"


def _notes(texts: Sequence[object]) -> list[str]:
    """Return the list `not_kept` of a backup. Whoever hands it over can write anything there, so no text may begin a line of its
    own, neither by a line feed nor by spaces up to the edge of the terminal."""
    return [escape.one_line(textwrap.shorten(str(text), _MAX_NOTE_CHARACTERS, placeholder=" ...")) for text in texts]


def _bft_survey(description: Description, state: ReplicatedState, source: str, found: dict[str, int]) -> Survey:
    old_index = state.applied_index
    state.begin_new_log()
    first = first_state.encode(state.snapshot())
    return Survey(
        machine=description.machine,
        complete=True,
        found=found,
        lost={},
        source=source,
        state=state,
        settings={**description.settings, "first_state": {"root": first_state.root_of(first)}},
        committee=description.signers.committee,
        first_state=first,
        old_index=old_index,
        description=description,
    )


# What is left of a cluster


def survey(source: Path, disks: Mapping[str, Path | None] | None = None, *, trust: str | Path | None = None) -> Survey:
    """Read a backup, or the disks of a cluster. Raises ClusterError if nothing can be used.

    `disks`: read only these nodes. Each has a copy of its data folder, or None for the one in a local cluster's folder.
    `trust`: for the backup of a BFT cluster, its fingerprint or the cluster's folder (`sim.local.bft_backup`)."""
    if (source / BACKUP_FILE).is_file():
        if disks:
            raise ClusterError(f"{source} is a backup; --disk is for the folder of a cluster")
        return _read_backup(source, None if trust is None else _read_trust(trust))
    if trust is not None:
        raise ClusterError(f"{source} has no {BACKUP_FILE}; --trust is for the backup of a BFT cluster")
    if any(any(source.glob(name)) for name in ("snapshot-*.snap", "journal-*.seg", bft_backup.BLOCKS_FILE)):
        raise ClusterError(
            f"{source} has no {BACKUP_FILE}. If it is a backup, use another copy of it. If it is a node's data folder, give the"
            f" cluster's folder, and add --disk NODE={source}"
        )
    cluster = _load(source)
    folders = _data_folders(cluster, disks or {})
    if (description := _describe(cluster)) is not None:
        return _survey_bft_disks(cluster, description, folders)
    with _read_disks(cluster, folders, salvage.read) as (usable, lost, _):
        remains = list(usable.values())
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


def _survey_bft_disks(cluster: Cluster | Deployment, description: Description, folders: Mapping[str, Path]) -> Survey:
    history, signed, _, found, lost = _read_bft_disks(cluster, description, folders)
    chunks = signed[1] if signed else bft_backup.first_chunks(cluster, description)
    try:
        # A write may have been acknowledged although the certificate that made it final has reached no disk.
        state = bft_backup.rebuild(description, chunks, history, also_certified=True)
    except (ValueError, ApplyFailed) as error:
        raise ClusterError(f"{cluster.folder}: the state cannot be rebuilt: {error}", FAILED) from None
    survey = _bft_survey(description, state, ", ".join(found), found)
    survey.complete = description.signers.committee.is_quorum(found)
    survey.lost = lost
    survey.not_kept = _peculiarities(cluster, read_texts(()))
    return survey


def _read_bft_disks(
    cluster: Cluster | Deployment, description: Description, folders: Mapping[str, Path]
) -> tuple[History, Snapshot | None, Block | None, dict[str, int], dict[str, str]]:
    """Return what `bft_salvage.Remains.history` returns, and the fields `found` and `lost` of a `Survey`."""
    for _ in range(READ_ATTEMPTS):
        remains = bft_salvage.Remains(description.signers)
        with _read_disks(cluster, folders, remains.read) as (found, lost, disks):
            try:
                return (*remains.history(), found, lost)
            except ValueError as error:
                problem = str(error)
                if not any(disk.outdated for disk in disks):
                    break
    raise ClusterError(f"{cluster.folder}: {problem}", FAILED)


def _read_trust(trust: str | Path) -> str | Description:
    if isinstance(trust, str) and bft_backup.is_fingerprint(trust):
        return trust
    if not Path(trust).is_dir() or (description := _describe(_load(Path(trust)))) is None:
        raise ClusterError(f"--trust {trust}: neither a fingerprint (64 hexadecimal digits) nor the folder of a BFT cluster")
    return description


def _describe(cluster: Cluster | Deployment) -> Description | None:
    return bft_backup.describe(cluster, _settings_of(cluster))


def _load(folder: Path) -> Cluster | Deployment:
    """Read the folder of a local or a deployed cluster. Raises ClusterError."""
    if (deployed := deployment.load(folder)) is not None:
        return deployed
    cluster = layout.load(folder)
    if not abilities_of(cluster.protocol).has_backups:
        raise ClusterError(
            f"{folder}: only clusters with the protocol raft or bft can be backed up and recovered, not {cluster.protocol}, "
            "whose journal has a format of its own. To keep its data, stop the cluster and copy the whole folder"
        )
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
    # Nodes that were replaced still have a folder. The members of other operators have none.
    known = sorted({*node_names(cluster.folder), *_names(cluster)})
    for node in disks:
        if node not in known:
            raise ClusterError(f"--disk: there is no node {node!r}; there are: {', '.join(known)}")
    return {node: copy or cluster.node_folder(node) / "data" for node, copy in disks.items()}


@contextlib.contextmanager
def _read_disks(
    cluster: ClusterFolder, folders: Mapping[str, Path], read: Callable[[Disk, Identity], T]
) -> Iterator[tuple[dict[str, T], dict[str, str], list[FrozenDisk]]]:
    """Yield node -> what `read` has found on its disk, node -> why its disk cannot be used, and the usable disks. These stay open
    inside the `with` block. The nodes may be running. Raises ClusterError if no disk can be used."""
    usable: dict[str, T] = {}
    lost: dict[str, str] = {}
    disks: list[FrozenDisk] = []
    with contextlib.ExitStack() as stack:
        for node, data in folders.items():
            if not data.is_dir():
                lost[node] = "there is no data folder"
                continue
            try:
                disk, usable[node] = _read_disk(data, Identity(cluster.cluster, node), read)
                disks.append(stack.enter_context(contextlib.closing(disk)))
            except _DISK_ERRORS as error:
                lost[node] = error.problem if isinstance(error, UnusableData) else str(error)
        if not usable:
            reasons = "; ".join(f"{node}: {reason}" for node, reason in lost.items())
            raise ClusterError(f"{cluster.folder}: no node's disk can be used: {reasons}", FAILED)
        yield usable, lost, disks


def _read_disk(data: Path, identity: Identity, read: Callable[[Disk, Identity], T]) -> tuple[FrozenDisk, T]:
    """Return the open disk, and what `read` has found on it. Raises one of `_DISK_ERRORS`."""
    attempts = READ_ATTEMPTS
    while True:
        disk = FrozenDisk(data)
        try:
            return disk, read(disk, identity)
        except _DISK_ERRORS:
            disk.close()
            attempts -= 1
            if not (attempts and disk.outdated):
                raise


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
    return layout.create(
        target,
        nodes,
        domains,
        found.machine,
        settings=new_settings(found, domains),
        add_state=partial(add_state, found),
        **_protocol_options(found, nodes),
    )


def recover_deployment(found: Survey, target: Path, members: Sequence[Member], http_port: int) -> tuple[Deployment, list[str]]:
    """Like `recover`, for hosts with systemd. Also returns the warnings of `node.admin.deployment.files.create`."""
    if found.committee is not None:
        operators.check_tolerance(members, *tolerance_for(found.committee, len(members)))
    return deployment.create(
        target,
        members,
        systemd.Systemd(),
        machine=found.machine,
        http_port=http_port,
        settings=new_settings(found, len({member.domain for member in members})),
        add_state=partial(add_state, found),
        **_protocol_options(found, len(members)),
    )


def recover_own_member(
    found: Survey, target: Path, committee: operators.CommitteeFile, keys_folder: Path, http_port: int
) -> tuple[Deployment, list[str]]:
    """Like `recover_deployment`, for one of several operators. The committee's author is not trusted, so its first state must be
    the one that this operator has computed. The warnings include those of `review_committee`."""
    if found.committee is None:
        raise ClusterError("--committee and --keys are for the protocol bft, and this state is from a Raft cluster")
    if (committee.machine, committee.settings.get("first_state")) != (found.machine, found.settings["first_state"]):
        raise ClusterError(
            f"the committee was not made for this state, which ends at entry {found.index}. All operators need the same backup,"
            " or the same copies of disks, and a committee that was made for that with --backup or --disk"
        )
    made, warnings = operators.deploy(
        target, committee, keys_folder, systemd.Systemd(), http_port=http_port, add_state=partial(add_state, found)
    )
    return made, [*review_committee(found, committee), *warnings]


def review_committee(found: Survey, committee: operators.CommitteeFile) -> list[str]:
    """Return the warnings about a committee that is to continue the surveyed BFT cluster."""
    assert found.description is not None
    signers, deployed = found.description.signers, found.description.deployed
    settings = new_settings(found, len({member.domain for member in committee.members}))
    old = review.OldCluster(
        committee=signers.committee,
        keys=dict(signers.keys),
        settings=deployment.new_settings(settings, found.machine, BFT),
        members=deployed.members if deployed else (),
        authorities=_authorities_of(deployed) if deployed and deployed.own else frozenset(),
    )
    return review.warnings(committee, old)


def _authorities_of(cluster: Deployment) -> frozenset[bytes]:
    try:
        found = certificates.load_certificates(cluster.client_folder(OPERATOR) / cluster.trusted)
    except certificates.CertificateError:
        return frozenset()  # a recovery must also work with an old folder that is incomplete
    return frozenset(map(certificates.public_point, found))


def lost_tolerance(found: Survey, nodes: int) -> list[str]:
    """Return warnings if `recover` or `recover_deployment` makes a BFT cluster that tolerates less than the old one."""
    return [] if found.committee is None else review.lost_tolerance(found.committee, *tolerance_for(found.committee, nodes))


def _protocol_options(found: Survey, nodes: int) -> dict[str, Any]:
    """Return the arguments with which a new cluster gets the old protocol."""
    if found.committee is None:
        return {}
    stop, lie = tolerance_for(found.committee, nodes)
    return {"protocol": BFT, "stop": stop, "lie": lie}


def tolerance_for(old: Committee, nodes: int) -> tuple[int, int]:
    """Return `stop` and `lie` of a recovered BFT cluster: the old ones if it has as many members, and otherwise the defaults."""
    return (old.stop, old.lie) if nodes == len(old.members) else committee_counts(nodes, None, None)


def new_settings(found: Survey, domains: int) -> Tables:
    """Return the tables for the configuration of each recovered node."""
    # The state has the model. A cluster must not get the model or the rules of new clusters, even if it is empty.
    tables = settings_for(found, domains)[0]
    if found.machine != "ranking":
        return tables
    return {**tables, "ranking": {RULES_KEY: 1, **tables.get("ranking", {MODEL_KEY: 1})}}


def add_state(found: Survey, cluster: Cluster | Deployment) -> Origin:
    """Write the surveyed state into the folders of a new cluster's nodes. Raises ClusterError."""
    if found.committee is None:
        return _add_snapshot(found.state, cluster)
    # All signatures of members and clients cover the cluster's id. So with another id, none of the old ones counts.
    if cluster.cluster == found.committee.cluster:
        raise ClusterError("the new cluster would have the id of the old one, whose signatures would count in it; make new keys")
    for name in node_names(cluster.folder):  # with several operators, only one's own node
        try:
            (cluster.node_folder(name) / first_state.FILE).write_bytes(found.first_state)
        except OSError as error:
            raise ClusterError(
                f"cannot write {first_state.FILE}: {error.strerror or error}; nothing was written", FAILED
            ) from None
    return Origin(0, GENESIS.hex())


def _add_snapshot(state: ReplicatedState, cluster: Cluster | Deployment) -> Origin:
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
