"""Finds out what is left of a cluster: reads a backup, or the disks of its nodes (`node.replica.salvage`).

With BFT, no single node is trusted. A backup has a snapshot that a quorum has signed and the final blocks after it, and whoever
reads it computes the state (`node.admin.backup.bft_backup`)."""

import re
import textwrap
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from consensus.bft.committee import Committee
from consensus.quorum import is_quorum
from consensus.raft.membership import read_texts
from node import escape
from node.admin.backup import bft_backup
from node.admin.backup.bft_backup import Description
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.disks import folders_to_read, read_bft_disks, read_disks
from node.admin.backup.source import Loader, Source, Tables, load_deployed
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import SETTINGS
from node.formats import NewerFormat
from node.io.config.config import BFT
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.documents import read_toml
from node.io.file_lookup import explain, glob, is_dir, is_file
from node.io.schema import shown
from node.io.server.machines import code_of, make_machine
from node.machine import ApplyFailed, NewerCommand
from node.replica import salvage
from node.state.state import ReplicatedState
from node.storage import first_state, snapshot
from node.storage.snapshot import SnapshotError, SnapshotVersion

BACKUP_FILE: Final = "backup.toml"
VERSION: Final = 2
"""The format of a backup with handovers, from a BFT cluster whose committee has changed."""
PLAIN_VERSION: Final = 1
"""The format of all other backups."""
_TAKEN: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9:]{8} UTC")
_MAX_NOTE_CHARACTERS: Final = 1000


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
    """The newest known committee of the old cluster. None with Raft."""
    first_state: bytes = b""
    """BFT only: the file with which each new node begins (`node.storage.first_state`). `state` is then before entry 1."""
    old_index: int = 0
    """BFT only: see `index`."""
    description: Description | None = None
    """BFT only: the old cluster, as the operator's own folder or fingerprint confirms it."""
    doubt: str = ""
    """Why older copies of disks, or a change of a BFT committee, make this state doubtful, in words. If that is why it is not
    `complete`, it may lack writes. Otherwise it comes from a backup of a committee that has ended."""

    @property
    def index(self) -> int:
        """The last entry of the old cluster's log that the state contains."""
        return self.state.applied_index if self.committee is None else self.old_index

    @property
    def meets_every_quorum(self) -> bool:
        """BFT only: whether every quorum has one of the disks that were found. Each acknowledged write is then on one of them,
        unless that disk is an older copy or its member is Byzantine."""
        committee = self.committee
        return committee is not None and committee.count(self.found) + committee.quorum > len(committee.members)


def survey(
    source: Path, disks: Mapping[str, Path | None] | None = None, *, trust: str | Path | None = None, load: Loader = load_deployed
) -> Survey:
    """Read a backup, or the disks of a cluster. Raises ClusterError if nothing can be used.

    `disks`: read only these nodes. Each has a copy of its data folder, or None for the one in a local cluster's folder.
    `trust`: for the backup of a BFT cluster, its fingerprint or the cluster's folder (`node.admin.backup.bft_backup`).
    `load` reads the folder of a cluster."""
    if is_file(source / BACKUP_FILE):
        if disks:
            raise ClusterError(f"{source} is a backup; --disk is for the folder of a cluster")
        return _read_backup(source, None if trust is None else _read_trust(trust, load))
    if trust is not None:
        raise ClusterError(f"{source} has no {BACKUP_FILE}; --trust is for the backup of a BFT cluster")
    if any(glob(source, name) for name in ("snapshot-*.snap", "journal-*.seg", bft_backup.BLOCKS_FILE)):
        raise ClusterError(
            f"{source} has no {BACKUP_FILE}. If it is a backup, use another copy of it. If it is a node's data folder, give the"
            f" cluster's folder, and add --disk NODE={source}"
        )
    return survey_disks(load(source), disks or {})


def survey_disks(cluster: Source, disks: Mapping[str, Path | None], *, may_run: bool = False) -> Survey:
    """Like `survey`, for a cluster whose folder has been read. `may_run`: whether its nodes may go on while the disks are read,
    so that the first ones seem to be older copies."""
    folders = folders_to_read(cluster, disks)
    if (description := cluster.description) is not None:
        return _survey_bft_disks(cluster, description, folders)
    with read_disks(cluster.files, folders, salvage.read) as (usable, lost, _):
        remains = list(usable.values())
    best = salvage.most_up_to_date(remains)
    found = {one.node: one.log.last_index for one in remains}
    # Count only nodes that vote. The log names them if the members have ever changed. Otherwise, they are the founders.
    members = best.log.membership if best.log.membership.voters else read_texts(cluster.founders or cluster.names)
    not_kept = [
        f"writes that {one.node} has committed and {best.node} lacks; to get them, recover with --disk {one.node} alone"
        for one in remains
        if salvage.has_lost_entries(one, best)
    ]
    not_kept += cluster.peculiarities(members)
    state = _rebuild(best, cluster.machine)
    older = [one.node for one in remains if salvage.is_older_copy(one, [] if may_run else remains)]
    complete = is_quorum(members.quorums, [node for node in found if node not in older])
    doubt = f"some are older copies ({', '.join(older)}), and the others are no majority"
    return Survey(
        machine=cluster.machine,
        complete=complete,
        doubt=doubt if older and not complete else "",
        found=found,
        lost=lost,
        source=best.node,
        state=state,
        settings=cluster.settings,
        not_kept=not_kept,
    )


def _survey_bft_disks(cluster: Source, description: Description, folders: Mapping[str, Path]) -> Survey:
    history, signed, _, found, lost = read_bft_disks(cluster, description, folders)
    description = replace(description, signers=PublicKeys.of(history.signers.lineage))
    chunks = signed[1] if signed else bft_backup.first_chunks(cluster.files, description)
    try:
        # A write may have been acknowledged although the certificate that made it final has reached no disk.
        state = bft_backup.rebuild(description, chunks, history, also_certified=True)
    except (ValueError, ApplyFailed) as error:
        raise ClusterError(f"{cluster.files.folder}: the state cannot be rebuilt: {error}", FAILED) from None
    survey = _bft_survey(description, state, ", ".join(found), found)
    survey.doubt = _doubt_about_disks(history, description.signers.committee, survey.index, found)
    survey.complete = description.signers.committee.is_quorum(found) and not survey.doubt
    survey.lost = lost
    survey.not_kept = cluster.peculiarities(read_texts(()))
    return survey


def _doubt_about_disks(history: History, newest: Committee, index: int, found: Collection[str]) -> str:
    """Return why disks whose log ends at `index` may lack the writes of a later committee, or an empty string."""
    if index < newest.start_index:
        return f"no disk has the state at entry {newest.start_index}, with which the committee of epoch {newest.epoch} has begun"
    successor = history.successor
    if successor is not None and not successor.committee(newest.cluster).is_quorum(found) and successor.epoch > newest.epoch:
        return f"the committee was handing over to {', '.join(successor.names)}, and there are no disks of a quorum of them"
    return ""


def _rebuild(remains: salvage.Remains, machine: str) -> ReplicatedState:
    try:
        made = make_machine(machine)
        return salvage.rebuild(remains, made, code_of(made))
    except (ValueError, ApplyFailed) as error:
        raise ClusterError(f"the state of {remains.node} cannot be rebuilt: {error}", FAILED) from None


def _read_trust(trust: str | Path, load: Loader) -> str | Description:
    if isinstance(trust, str) and bft_backup.is_fingerprint(trust):
        return trust
    if not is_dir(Path(trust)) or (description := load(Path(trust)).description) is None:
        raise ClusterError(f"--trust {trust}: neither a fingerprint (64 hexadecimal digits) nor the folder of a BFT cluster")
    return description


def _read_backup(folder: Path, trust: str | Description | None) -> Survey:
    """Read a backup, and check every byte of its state. Raises ClusterError."""
    path = folder / BACKUP_FILE
    try:
        about = read_toml(path)
        if about.get("version") not in (PLAIN_VERSION, VERSION):
            raise ClusterError(f"{path}: version {shown(about.get('version'))}; this program reads versions up to {VERSION}")
        if "committee" in about or about.get("protocol") == BFT:
            return _read_bft_backup(folder, about, trust)
        if trust is not None:
            # Otherwise a forger could avoid all checks.
            raise ClusterError(f"{folder}: --trust is for backups of BFT clusters; this one is of Raft, and has no signatures")
        machine = str(about["machine"])
        name = snapshot.snapshot_name(about["index"])
        if not is_file(folder / name):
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
    except (NewerFormat, NewerCommand, SnapshotVersion) as error:
        raise ClusterError(f"{folder}: {error}") from None
    except OSError as error:
        raise ClusterError(f"the backup cannot be read: {explain(error)}", FAILED) from None
    except (KeyError, TypeError, ValueError, SnapshotError, ApplyFailed) as error:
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
    claimed = bft_backup.read_description(about, bft_backup.read_handovers(folder) if about["version"] == VERSION else ())
    description = bft_backup.trusted(claimed, trust, folder)
    signers = PublicKeys.of(description.signers.lineage, claimed.signers.committee.epoch)
    state = bft_backup.read_state(folder, description, signers)
    if state.applied_index != about["index"]:
        raise ValueError(f"its blocks end at entry {state.applied_index}, but {BACKUP_FILE} says {about['index']}")
    found = _bft_survey(description, state, _backup_name(about), {"backup": state.applied_index})
    found.not_kept = _notes(about["not_kept"])
    if signers.ended_at is not None:
        found.doubt = (
            f"the committee of epoch {signers.committee.epoch}, which has signed this backup, has ended at entry"
            f" {signers.ended_at}. The backup lacks all later writes, and members who have left could have forged it"
        )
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
