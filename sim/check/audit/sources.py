"""Chooses how the log in a node's data folder is read. That depends on the protocol: each has its own journal records."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import sha256
from pathlib import Path

from consensus.core import entry_position
from consensus.formats import NewerFormat
from consensus.raft import records as raft
from node.io.config import plugins
from node.io.config.config import BFT
from node.io.file_lookup import glob
from node.io.server import applied_log
from sim.check.audit.bft_log import translate
from sim.check.audit.folders import Damage, Deleted, Item, Snapshot, Source, read_folder

type AppliedEntries = Callable[[Path], Iterable[tuple[str, bytes]] | None]
"""Returns what `applied_log.read` yields for a node's folder, or None if the node keeps no such record."""


def _read_applied(folder: Path) -> Iterable[tuple[str, bytes]] | None:
    return applied_log.read(folder) if glob(folder / applied_log.FOLDER, "*.log") else None


def source_of(protocol: str, read_journal: Source = read_folder, read_applied: AppliedEntries = _read_applied) -> Source:
    """Returns the function that reads a node's folder. For every protocol, it yields records in the format of a Raft journal.
    `read_journal` yields the records as the protocol has written them."""
    if plugins.is_plugin(protocol):
        return partial(read_applied_folder, read_journal=read_journal, read_applied=read_applied)
    if protocol == BFT:
        return lambda folder: _naming(folder, translate(read_journal(folder)))
    return lambda folder: _naming(folder, _known_to_raft(read_journal(folder)))


def _known_to_raft(items: Iterable[Item]) -> Iterator[Item]:
    """Yield the items of a Raft journal. Raises NewerFormat for a record of an unknown kind, which may have changed the log."""
    for item in items:
        if isinstance(item, tuple):
            segment, (kind, _) = item
            if not 1 <= kind <= raft.LAST_KIND:
                raise NewerFormat(f"{segment}: {raft.unknown_kind(kind)}")
        yield item


def _naming(folder: Path, items: Iterable[Item]) -> Iterator[Item]:
    """Yield the items. If they have a later format, the error names the folder, because segments do not name their node."""
    try:
        yield from items
    except NewerFormat as error:
        raise NewerFormat(f"{folder}: {error}") from None


def read_applied_folder(
    folder: Path, read_journal: Source = read_folder, read_applied: AppliedEntries = _read_applied
) -> Iterator[Item]:
    """Read the folder of a node with a plugin protocol: the entries that the node has applied (`node.io.server.applied_log`), and
    its snapshots and any damage. If the node applied two different entries at the same index, one before and one after a restart,
    it had lost the earlier one. This counts as damage, too. Raises the same errors as `read_folder`."""
    besides_records = [item for item in read_journal(folder) if not isinstance(item, tuple)]
    yield from besides_records
    snapshots = {item.index: item for item in besides_records if isinstance(item, Snapshot)}
    last, seen, name = 0, dict[int, bytes](), applied_log.FOLDER
    applied = read_applied(folder)
    if applied is None:
        yield Damage(name, "corrupt", "there is no record of the applied entries; it needs archive = true in [storage]")
        return
    for name, entry in applied:
        index, _, _ = entry_position(entry)
        # The record is trimmed to a generation even if the journal still has the segments of an earlier release.
        if not last and index - 1 in snapshots and snapshots[index - 1].begins_generation:
            yield Deleted(index - 1)
        if index > last + 1:
            yield name, raft.commit(last)  # otherwise the audit would drop entries before the gap
            yield name, raft.base(index - 1, 0)  # a snapshot covers the missing entries
        digest = sha256(entry).digest()
        if seen.setdefault(index, digest) != digest:
            yield Damage(name, "corrupt", f"entry {index} is not the one that this node had applied at this index before")
        last = index
        yield name, (raft.ENTRY, entry)
    if seen:
        # After a restart, `last` can be lower than before. Entries above it that were not applied again may be lost, so they are
        # not reported as committed.
        yield name, raft.commit(last)
    newest_snapshot = max(snapshots, default=0)
    if newest_snapshot > last:  # the record may have been deleted up to its end
        yield name, raft.base(newest_snapshot, 0)
