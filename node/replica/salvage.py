"""Rebuilds the state of a Raft cluster from its nodes' disks: for backups, and after a disaster that took a majority of them.

Of any majority of the nodes, the one with the most up-to-date log has every acknowledged write (Raft paper, section 5.4.1). So
with a majority of the disks nothing is lost. With fewer disks, the result is the best that is left.

Nothing on the disks is changed. The rebuilt state becomes the first snapshot of a *new* cluster. The old nodes cannot join that
one, because it has another id. If they could, two majorities might exist."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from consensus.core import NodeId
from consensus.raft.log import Log
from consensus.raft.membership import of_names
from consensus.raft.persistent import PersistentState
from node.disk import Disk, Op
from node.machine import Machine
from node.replica import repair
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.journal import choose_segment
from node.storage.segment import Identity


@dataclass(slots=True)
class Remains:
    """What the disk of one node contains: its newest snapshot, as chunks (none if there is no snapshot), and the log after it."""

    node: NodeId
    chunks: list[bytes]
    log: Log


def read(disk: Disk, identity: Identity) -> Remains:
    """Read the disk of a stopped node, or a copy of its files. Raises JournalError, SnapshotError, DiskError or OSError if it
    cannot be used. Raises ValueError if journal and snapshot contradict each other, if entries are missing after an earlier
    damage, or if the node was quarantined, because its snapshots may contain a wrong state."""
    if repair.FILE in disk.names():
        raise ValueError("the node was in quarantine, because its state differed from that of the majority")
    segment, _, _ = choose_segment(disk, disk.names(), identity)
    newest = snapshot.newest(disk, identity)
    state = PersistentState(identity.node, of_names(()))
    state.recover([record for batch in segment.batches for record in batch.records], newest[0] if newest else None)
    if state.lost != (0, 0):
        raise ValueError(f"entries up to {state.lost[1]} were lost with a damaged snapshot, and not all had been sent again")
    return Remains(identity.node, newest[1] if newest else [], state.log)


def most_up_to_date(remains: Sequence[Remains]) -> Remains:
    """Return the disk whose log ends in the latest term; of several, the one with the longest log."""
    return max(remains, key=lambda one: (one.log.last_term, one.log.last_index))


def rebuild(remains: Remains, machine: Machine) -> ReplicatedState:
    """Return the state after the last entry of the log. `machine`: a new state machine of the cluster's kind. Raises ValueError
    if the snapshot is not one of this machine, and ApplyFailed if the machine fails on an entry."""
    state = ReplicatedState(machine)
    if remains.chunks:
        state.restore(remains.chunks)
    for entry in remains.log.slice(state.applied_index + 1, remains.log.last_index):
        state.apply(entry, compare=False)
    return state


def snapshot_ops(state: ReplicatedState, identity: Identity, members: Sequence[NodeId]) -> list[Op]:
    """Return the operations that write this state as a snapshot into the data folder of a new node."""
    chunks = state.snapshot()
    manifest = snapshot.make_manifest(identity, state.applied_index, state.applied_term, state.chain, members, chunks)
    return list(snapshot.write_ops(manifest, chunks))
