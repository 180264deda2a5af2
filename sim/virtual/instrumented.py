"""A wrapper around a node's journal. It shows every record to the oracles, the checks that watch a simulated run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from consensus.core import Record
from node.disk import Op
from node.storage.journal import Journal

if TYPE_CHECKING:
    from sim.virtual.host import Host


class WatchedJournal:
    """A journal that shows records to the oracles before they are written."""

    def __init__(self, host: Host, journal: Journal) -> None:
        self._host = host
        self._journal = journal
        self.rotate = journal.rotate
        self.mark_synced = journal.mark_synced
        self.reserve = journal.reserve
        self.room = journal.room

    @property
    def size(self) -> int:
        """Bytes in the current file of the journal, without the copy of the core's state that it begins with."""
        return self._journal.size

    def append(self, records: Sequence[Record]) -> tuple[list[Op], int]:
        """Show `records` to the oracles. Returns what `Journal.append` returns."""
        self._host.sender.asserted.clear()
        for hook in self._host.world.observers.recorded:
            hook(self._host, records)
        return self._journal.append(records)
