"""Compares this replica's state with those of the other members at every digest mark, and stops serving if it has diverged.

A digest mark is a log entry that the leader appends at regular intervals. Each replica that applies it sends a hash of its state,
the digest, to all members. `node.replica.digests` finds out which replica has diverged, and `node.replica.repair` replaces that
replica's state.
"""

from __future__ import annotations

from typing import Final

from consensus.core import NodeId
from consensus.marks import sometimes
from node.effects import Effects
from node.protocol import Code, DigestReport
from node.replica.clients import Clients
from node.replica.core_driver import CoreDriver
from node.replica.digests import DigestWatch
from node.replica.repair import Repair
from node.replica.snapshot_schedule import SnapshotSchedule
from node.state.state import DigestDue

PART: Final = 300
"""After a mark, wait at least this many microseconds for each part of the state that was hashed. Hashing a part takes about 3, so
digests take about 1 % of the time."""
LONGEST: Final = 5
"""But do not wait longer than this many intervals: a replica that has diverged must be found soon."""
PORTION_PAUSE: Final = 30
"""A large state is hashed in portions. The next one begins after this many microseconds, times `Settings.digest_parts`. All
replicas hash at the same time. Without pauses, writes would be slow until they have finished."""


class DigestMarks:
    """Reports this replica's digests and compares those of all members."""

    def __init__(
        self,
        interval: int,
        driver: CoreDriver,
        digests: DigestWatch,
        repair: Repair,
        snapshots: SnapshotSchedule,
        clients: Clients,
    ) -> None:
        """`interval`: microseconds between two digest marks."""
        self.deadline = 0
        """When the leader proposes the next mark, if entries have been applied since `compared_index`."""
        self.compared_index = -1
        """Log index of the newest mark that was applied. A leader proposes no further mark while this is also the last entry that
        was applied. It is -1 after the start, and after a member has asked for a comparison of all states. The next mark is then
        proposed in any case."""
        self.portion_at = 0
        """When the next portion of an unfinished digest is hashed."""
        self._interval = interval
        self._driver = driver
        self._digests = digests
        self._repair = repair
        self._snapshots = snapshots
        self._clients = clients

    def postpone(self, now: int, parts: int = 0) -> None:
        """Let the next mark be proposed one interval from now, or later if `parts` parts of the state were hashed for the last
        one. Called when a mark is proposed or applied."""
        self.deadline = now + min(max(self._interval, PART * parts), LONGEST * self._interval)

    def hasten(self, now: int) -> None:
        """Let the next mark be proposed after one interval at the latest, even if nothing has been written since the last one."""
        self.compared_index = -1
        self.deadline = min(self.deadline, now + self._interval)

    def applied(self, item: DigestDue, now: int, effects: Effects) -> None:
        """Report this replica's digest to all members, because it has applied the mark `item`. If the mark is a checkpoint, also
        take a snapshot."""
        if self._repair.halted:
            return  # it was computed in portions, and meanwhile another one has shown that the state is wrong
        if item.snapshot is not None and not self._repair.reason:
            self._snapshots.take_at_checkpoint(item.snapshot, effects)
        self.compared_index = item.index
        self.postpone(now, item.parts)
        report = DigestReport(item.index, item.digest, item.chain)
        node = self._digests.node
        effects.peers += [(peer, report) for peer in self._digests.members if peer != node]
        if self._repair.reason:
            self._repair.report = report
        else:
            self._driver.core.applied(item.index, item.digest, now, self._driver.out)
            self._driver.carry_out(now, effects)
        self.compare(node, report, now, effects)

    def compare(self, sender: NodeId, report: DigestReport, now: int, effects: Effects) -> None:
        """Add the digest reported by `sender` (which may be this node), and compare it with those of the others. This may begin
        or end a quarantine of this replica. A replica in quarantine serves nobody."""
        node = self._digests.node
        for finding in self._digests.add(sender, report):
            if finding.node == node and finding.index <= self._repair.stale_to:
                continue  # the finding is about an old state, which has been replaced since
            fields = {"node": finding.node, "index": finding.index, "forked": finding.forked}
            effects.events.append(("diverged", fields))
            if finding.node == node and not self._repair.halted:
                self._quarantine(f"quarantined: {finding}", now, effects)
        self.end_repair(now, effects)

    def _quarantine(self, reason: str, now: int, effects: Effects) -> None:
        """Stop serving and leading until the state has been replaced. Only the state is wrong, not the log, so this node
        continues to vote and to append entries."""
        sometimes("a replica has diverged and serves no more")
        self._repair.begin(reason, now, effects)
        self._driver.core.resign(now, self._driver.out)
        self._driver.carry_out(now, effects)
        self._clients.refuse_waiting(Code.QUARANTINED, reason, effects)
        self._clients.forget_outcomes()

    def end_repair(self, now: int, effects: Effects) -> None:
        """Serve again if a majority has confirmed the digest of the new state. Else do nothing."""
        if self._repair.end_if_confirmed(effects):
            self._clients.forget_age()
            if not self._clients.stopping:
                self._driver.core.rejoin(now, self._driver.out)
                self._driver.carry_out(now, effects)
