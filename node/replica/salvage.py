"""Rebuilds the state of a Raft cluster from its nodes' disks: for backups, and after a disaster that took a majority of them.

Of any majority of the nodes, the one with the most up-to-date log has every acknowledged write (Raft paper, section 5.4.1). So
with a majority of the disks nothing is lost, unless some are older copies. With fewer, the result is the best that is left.

Nothing on the disks is changed. The rebuilt state becomes the first snapshot of a *new* cluster. The old nodes cannot join that
one, because it has another id. If they could, two majorities might exist."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from consensus.core import NodeId, Record, entry_kind
from consensus.hashing import has_commands
from consensus.raft import records, recovery
from consensus.raft.extensions.stamps import DiskHistory
from consensus.raft.log import Log
from consensus.raft.membership import of_names
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Stamp
from node.disk import Disk
from node.machine import Machine
from node.replica import repair
from node.replica.replay import apply_checked
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import choose_segment
from node.storage.replay_checks import NO_CODE, NO_STATE, Check, CheckTable
from node.storage.segment import Identity
from node.storage.snapshot import Manifest


@dataclass(slots=True)
class Remains:
    """What the disk of one node contains: its newest snapshot, as chunks (none if there is no snapshot), and the log after it."""

    node: NodeId
    chunks: list[bytes]
    log: Log
    history: DiskHistory
    stamps: list[Stamp]
    """What the node remembered of its peers' disks."""
    forgot: bool
    """Whether the node had found out that this disk is an older copy, and had not rejoined yet."""
    commit_index: int = 0
    """Up to where the node had written down that its log is committed."""
    conflict_index: int = 0
    """Not 0 if the node has found that the others have lost entries which it has committed."""
    checks: dict[int, Check] = field(default_factory=dict)
    """Index -> what that entry has meant on this node, if its machine is a user's."""


def read(disk: Disk, identity: Identity) -> Remains:
    """Read the disk of a stopped node, or a copy of its files. Raises JournalError, SnapshotError, DiskError or OSError if it
    cannot be used. Raises ValueError if journal and snapshot contradict each other, if entries are missing after an earlier
    damage, or if the node was quarantined, because its snapshots may contain a wrong state."""
    if repair.FILE in disk.names():
        raise ValueError("the node was in quarantine, because its state differed from that of the majority")
    segment, _, _ = choose_segment(disk, disk.names(), identity)
    newest = snapshot.newest(disk, identity)
    state = PersistentState(identity.node, of_names(()))
    journal = [*batch.records for batch in segment.batches]
    recovery.recover(state, journal, newest[0] if newest else None)
    if state.lost != (0, 0):
        raise ValueError(f"entries up to {state.lost[1]} were lost with a damaged snapshot, and not all had been sent again")
    history = DiskHistory(state)
    history.recover(journal, is_damaged=bool(segment.later))
    return Remains(
        node=identity.node,
        chunks=newest[1] if newest else [],
        log=state.log,
        history=history,
        stamps=records.last_stamps(journal),
        forgot=state.forgot,
        commit_index=state.commit_index,
        conflict_index=state.conflict_index,
        checks=CheckTable(data for batch in segment.batches for data in batch.own).by_index,
    )


def is_older_copy(one: Remains, others: Sequence[Remains]) -> bool:
    """Return whether the disk `one` is known to lack something that its node once had. `others` must not have been read later
    than it while their nodes ran."""
    stamps = [stamp for other in others for stamp in other.stamps if stamp.member == one.node]
    return one.forgot or not all(map(one.history.includes, stamps))


def most_up_to_date(remains: Sequence[Remains]) -> Remains:
    """Return the disk whose log ends in the latest term; of several, the one with the longest log. A disk with a conflict
    comes last, because the cluster has gone on without it."""
    return max(remains, key=lambda one: (not one.conflict_index, one.log.last_term, one.log.last_index))


def has_lost_entries(one: Remains, best: Remains) -> bool:
    """Return whether the disk `one` is seen to have committed entries that the log of `best` lacks. Raft rules that out, unless a
    node has run on an older copy of its disk."""
    if one.conflict_index and not best.conflict_index:
        return True
    index = one.commit_index
    if index > best.log.last_index:
        return True
    comparable = index > 0 and index >= max(one.log.base_index, best.log.base_index)
    return comparable and not best.log.agrees(index, one.log.term_at(index))


def rebuild(remains: Remains, machine: Machine, code: bytes = NO_CODE) -> ReplicatedState:
    """Return the state after the last entry of the log. `machine`: a new state machine of the cluster's kind. Raises ValueError
    if the snapshot is not one of this machine, and ApplyFailed if the machine fails on an entry, or gives it another meaning
    than the node did. `code`: as in `Settings`, for the text of that error."""
    state = ReplicatedState(machine)
    if remains.chunks:
        state.restore(remains.chunks)
    last_hashed = max((check.index for check in remains.checks.values() if check.state != NO_STATE), default=0)
    for entry in remains.log.slice(state.applied_index + 1, remains.log.last_index):
        check = remains.checks.get(state.applied_index + 1)
        if check is not None and has_commands(entry_kind(entry)):
            apply_checked(state, entry, check, code, with_state=check.index == last_hashed)
        else:
            state.apply(entry, compare=False)
    return state


def first_records(state: ReplicatedState) -> list[Record]:
    """Return the journal records of a new node that begins with a snapshot of this state. With them, the node refuses to start
    if the snapshot is missing, as after an interrupted copy. It would otherwise begin with an empty state."""
    return [records.hard_state(state.applied_term, None), records.base(state.applied_index, state.applied_term)]


def snapshot_of(state: ReplicatedState, identity: Identity, members: Sequence[NodeId]) -> tuple[Manifest, Sequence[bytes]]:
    """Return the manifest and the chunks of a snapshot of this state, for a backup or for the nodes of a new cluster."""
    chunks = state.snapshot()
    return snapshot.make_manifest(identity, state.applied_index, state.applied_term, state.chain, members, chunks), chunks
