"""Reads the journal and the newest snapshot when a node starts.

If a part of them is damaged, a Raft node can usually start nevertheless. The journal repeats in each batch what the node has
promised (`consensus.raft.records.PROMISE`), and the leader sends the lost log entries again. If the core cannot do that
(`consensus.core.RecoversFromDamage`), the node does not start."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from consensus.core import Core, CoreAbilities, SnapshotMeta
from node.disk import Disk, Reload
from node.storage import snapshot
from node.storage.journal import SPARE, Journal, RecoveredJournal
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotCorrupt

_IN_USE: Final = ("journal-", "snapshot-", SPARE, snapshot.SPARE)
"""Prefixes of the files whose bytes a node reads or overwrites. Archived segments are not among them."""


@dataclass(slots=True)
class DiskContents:
    """What a node has found on its disk. `newest`: (description, chunks) of the newest intact snapshot, None if there is none.
    `notes`: what was repaired or removed, as sentences for the log."""

    journal: Journal
    recovered: RecoveredJournal
    newest: tuple[SnapshotMeta, list[bytes]] | None
    notes: list[str]


def read_disk(disk: Disk, identity: Identity, core: Core, archive: bool, reserve: int) -> DiskContents:
    """Read the files of a node, and remove an incomplete write at the end of the journal. `core`: the core that will use them.
    `archive`, `reserve`: see `Journal.open`. Raises JournalError, SnapshotError or DiskError if the files cannot be used."""
    # The last process may have ended at a failed fsync. If this one believed the kernel's cache, it would acknowledge writes
    # behind a hole.
    disk.perform([Reload(name) for name in disk.names() if name.startswith(_IN_USE)])
    heals = CoreAbilities(core).healing is not None
    journal, recovered = Journal.open(disk, identity, archive, reserve, heals)
    notes: list[str] = []
    try:
        newest = snapshot.newest(disk, identity, notes)
    except SnapshotCorrupt:
        if not heals:
            raise
        newest = None
    if notes and heals and not recovered.after_damage:
        # The journal continues the log after the damaged snapshot. So all its records come after the damage.
        recovered.after_damage = recovered.records
    return DiskContents(journal, recovered, newest, [*recovered.notes, *notes])
