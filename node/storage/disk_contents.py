"""Reads the journal and the newest snapshot when a node starts.

If a part of them is damaged, a Raft node can usually start nevertheless. The journal repeats in each batch what the node has
promised (`consensus.raft.records.PROMISE`), and the leader sends the lost log entries again. If the core cannot do that
(`consensus.core.RecoversFromDamage`), the node does not start. The exception is a BFT member: it gives up its files
(`node.storage.forgetting`), and fetches the state from the others."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import Core, CoreAbilities, Record, SnapshotMeta
from consensus.marks import sometimes
from node.disk import Disk, Reload
from node.storage import forgetting, snapshot
from node.storage.journal import ADVICE, SPARE, Journal, JournalCorrupt, JournalMissing, RecoveredJournal
from node.storage.segment import Identity
from node.storage.snapshot import SnapshotCorrupt
lazy from consensus.bft.block import decode_block
lazy from consensus.bft.storage.records import BASE, forgotten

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
    forgot: bool = False
    """Whether a BFT member has given up its files at this start. The other fields then describe its new journal."""


def read_disk(
    disk: Disk, identity: Identity, core: Core, archive: bool, reserve: int, entropy: Callable[[int], bytes]
) -> DiskContents:
    """Read the files of a node, and remove an incomplete write at the end of the journal. `core`: the core that will use them.
    `archive`, `reserve`: see `Journal.open`. `entropy(n)` returns n random bytes, for the salt of a new journal.
    Raises JournalError, SnapshotError or DiskError if the files cannot be used."""
    abilities = CoreAbilities(core)
    rejoins = abilities.snapshots_at_checkpoints and hasattr(core, "forget")
    if not rejoins:
        if forgetting.is_declared(disk.names()):
            raise JournalCorrupt("the data folder is declared lost, but only a BFT member can rejoin", ADVICE)
        return _read(disk, identity, archive, reserve, heals=abilities.healing is not None)
    cause = "the operator or an earlier start has declared this disk lost"
    if not forgetting.is_declared(disk.names()):
        found = _read_or_explain(disk, identity, archive, reserve)
        if isinstance(found, DiskContents):
            return found
        sometimes("recovery: a BFT member finds damage, and gives up its files")
        forgetting.declare_lost(disk)
        cause = found
    consequence = forgetting.start_anew(disk, identity, [forgotten()], salt=int.from_bytes(entropy(4), "little"))
    anew = _read(disk, identity, archive, reserve, heals=False)
    anew.notes.append(f"{cause}; {consequence}")
    anew.forgot = True
    return anew


def _reload(disk: Disk) -> None:
    # The last process may have ended at a failed fsync. If this one believed the kernel's cache, it would acknowledge writes
    # behind a hole.
    disk.perform([Reload(name) for name in disk.names() if name.startswith(_IN_USE)])


def _read(disk: Disk, identity: Identity, archive: bool, reserve: int, *, heals: bool) -> DiskContents:
    """`heals`: whether the core can recover from damage."""
    _reload(disk)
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


def _read_or_explain(disk: Disk, identity: Identity, archive: bool, reserve: int) -> DiskContents | str:
    """Read the files of a BFT member. If they are too damaged to be used, returns what is wrong."""
    _reload(disk)
    try:
        journal, recovered = Journal.open(disk, identity, archive, reserve)
    except JournalCorrupt as error:
        return error.problem
    except JournalMissing:
        # This may be a volume that is not mounted, or a second process with the same key. Only the operator can know.
        raise JournalMissing(
            f"no journal segment (journal-*.seg) in the data folder of node {identity.node!r}",
            f"If its disk was wiped, {declare_advice(identity.node)}",
        ) from None
    notes: list[str] = []
    try:
        newest = snapshot.newest(disk, identity, notes)
    except SnapshotCorrupt:
        newest = None
    # If the journal still has all entries after an older snapshot, nothing is lost, and the member may go on signing.
    if notes and _base_index(recovered.records) > (newest[0].index if newest else 0):
        return f"{notes[0]}, but the journal begins later"
    return DiskContents(journal, recovered, newest, [*recovered.notes, *notes])


def _base_index(records: Sequence[Record]) -> int:
    """Return the last entry that a BFT journal leaves to a snapshot."""
    return max((decode_block(data).index for kind, data in records if kind == BASE), default=0)


def declare_advice(node: str) -> str:
    """Return the end of a sentence that tells the operator how a BFT member gets rid of its files."""
    return (
        f"let it rejoin: `ridethrough cluster replace {node}`, or on its own machine `python -m node.io --config FILE "
        "--declare-lost` before the next start"
    )
