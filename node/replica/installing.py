"""Reports new snapshots to the protocol core, and restores the state from those that were fetched from a peer."""

from __future__ import annotations

from consensus.marks import sometimes
from node.effects import Effects
from node.replica.core_driver import CoreDriver
from node.replica.digest_marks import DigestMarks
from node.replica.repair import Repair
from node.storage.compaction import Compaction


class Installer:
    """Does the work that follows when a snapshot is durable, whether this node has taken it or fetched it from a peer."""

    def __init__(self, driver: CoreDriver, compaction: Compaction, repair: Repair, marks: DigestMarks) -> None:
        self._driver = driver
        self._compaction = compaction
        self._repair = repair
        self._marks = marks

    def job_done(self, number: int, now: int, effects: Effects) -> None:
        """Handle the end of disk job `number`, one of the jobs for snapshots (`node.disk.SNAPSHOT`). Does nothing if the job
        wrote no snapshot."""
        written = self._compaction.done(number)
        if written is None:
            return
        core, out = self._driver.core, self._driver.out
        meta = written.meta
        diverged = self._repair.halted
        fetched = () if diverged else self._compaction.fetched_by_peers(now)
        if self._driver.abilities.transfers is not None:
            self._driver.abilities.transfers.snapshots_in_transfer(fetched)
        if written.chunks is not None and meta.index > self._repair.reached:
            try:
                delivered = self._repair.restore(meta.index, written.chunks, meta.chain)
            except ValueError as error:
                # The peer may be Byzantine. With this file on its disk, the node could not start any more.
                effects.events.append(("bad_snapshot", {"index": meta.index, "reason": str(error)}))
                self._compaction.remove(meta.index, effects)
                return
            if delivered:
                core.snapshot_taken(meta, now, out)
            else:
                core.snapshot_installed(meta, now, out)
            if diverged:
                self._marks.end_repair(now, effects)
            effects.events.append(("installed", {"index": meta.index, "bytes": meta.size}))
        else:
            if written.chunks is not None:
                sometimes("a fetched snapshot is overtaken by the log while it is written")
            # The state needs no change: this node took the snapshot itself, or it has meanwhile received all entries that a
            # fetched snapshot covers, and applies them itself.
            core.snapshot_taken(meta, now, out)
        self._driver.carry_out(now, effects)
        certified = core.observe().certified_snapshot
        self._compaction.settle(meta, certified, fetched, effects, distrusted=diverged and not self._repair.halted)
        # Another snapshot may have been fetched completely while this one was being written.
        self._compaction.install(self._repair.reached, effects)
