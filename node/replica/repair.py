"""Repair of a replica whose state differs from the majority's.

Such a replica is put into *quarantine*: it answers no requests and applies no entries. It fetches a snapshot from a peer,
replaces its state, and applies the log after the snapshot. At the next digest entry, a majority must confirm the new state. Then
the replica serves again. A file on its disk records the quarantine, because after a restart the node would load the wrong state
again.

A replica whose replay contradicts its checks is quarantined, too (`node.replica.replay`). It writes that file only when a peer's
snapshot arrives. Until then its disk is right, and a start with the earlier code must simply work."""

from collections.abc import Sequence
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.marks import sometimes
from node.disk import Create, Disk, Remove, SyncDirectory
from node.effects import Effects
from node.protocol import DigestReport, StateWanted
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.snapshots import PACE_US, SnapshotSearch
from node.state.state import PreparedSnapshot
from node.storage.compaction import Compaction

FILE: Final = "quarantine"


class Repair:
    """The quarantine of a replica. `reason` says why the replica does not serve; it is empty if it does."""

    def __init__(
        self, disk: Disk, digests: DigestWatch, backlog: Backlog, compaction: Compaction, search: SnapshotSearch
    ) -> None:
        """Reads from the disk whether this replica was in quarantine before a restart. Raises DiskError."""
        self.reason = ""
        self.halted = False
        """Whether no entries may be applied, because the state is wrong and has not been replaced yet."""
        self.stale_to = 0
        """Digest comparisons up to this index are ignored for this node, because its state of that time has been replaced."""
        self.report: DigestReport | None = None
        """This node's newest digest since the state was replaced. A majority must confirm it. None until there is one."""
        self.deadline = NEVER
        """When `seek` is due."""
        self.forked = False
        """Whether the quarantine began in this process, because the majority has another log."""
        self._least_index = 0  # this node's code gives the entries up to here another meaning, so a snapshot must cover them
        self._digests = digests
        self._backlog = backlog
        self._compaction = compaction
        self._search = search
        # A witness keeps no state that could be wrong. The file stays for the day it becomes a full member.
        self._on_disk = FILE in disk.names() and not backlog.state.witness
        if self._on_disk:
            sometimes("a replica comes back that had been quarantined")
            self.reason = "quarantined before a restart"
            self.halted = True
            self.deadline = 0

    @property
    def reached(self) -> int:
        """Snapshots up to this index are useless. Normally this is the last committed entry. While the state is wrong, an older
        snapshot is useful, too, if this node still has all committed entries after it. A witness needs snapshots only to shorten
        its journal, so any that is newer than its last one is useful."""
        backlog = self._backlog
        if backlog.state.witness:
            return self._compaction.index
        if not self.halted:
            return backlog.last_index
        return max(backlog.last_index - len(backlog.entries), self._least_index) - 1

    def begin(self, reason: str, now: int, effects: Effects) -> None:
        """Begin a quarantine. No more entries are applied until the state is replaced, even after a restart. `reason`: a text for
        operators and clients."""
        self._halt(reason, now)
        self.record(effects)

    def begin_after_replay(self, reason: str, least_index: int, now: int) -> None:
        """Like `begin`, but a restart ends this quarantine. `least_index`: the entry up to which a snapshot must reach."""
        self._least_index = least_index
        self._halt(reason, now)

    def _halt(self, reason: str, now: int) -> None:
        self.reason, self.halted = reason, True
        self.stale_to, self.report = self._backlog.state.applied_index, None
        self.deadline = now
        self._backlog.take_back()

    def record(self, effects: Effects) -> None:
        """Let the quarantine outlast a restart. Must precede the write of a peer's snapshot, which nobody has confirmed yet."""
        if not self._on_disk:
            self._on_disk = True
            # The file is empty, because writing to a full disk would wait for space. The new snapshot, which is written by the
            # same queue of jobs, would then wait, too.
            self._compaction.perform([Create(FILE), SyncDirectory()], effects)

    def seek(self, now: int, leader: NodeId | None, effects: Effects) -> None:
        """Do the next step of the repair. If the state is wrong: rebuild it from the log if no entry is missing, else ask a peer
        for a snapshot. If the state has been replaced: ask the leader for a comparison of all states."""
        if self.halted and self._backlog.holds_whole_log and not self._least_index:
            sometimes("a state that had diverged is made anew from the whole log")
            size = self._backlog.reset()
            self._replaced(0)
            effects.events.append(("installed", {"index": 0, "bytes": size}))
            return
        self.deadline = now + PACE_US
        if self.halted:
            self._search.ask_in_turn(self.reached, leader, now, effects)
        elif leader in self._search.peers:
            effects.peers.append((leader, StateWanted(0)))

    def abandon(self, effects: Effects) -> None:
        """Do no further step, because the others have lost entries that this node has committed. If that explains the
        quarantine, the state is not wrong, and the file must not keep `node.replica.salvage` from reading it."""
        self.deadline = NEVER
        if self.forked and self._on_disk:
            self._on_disk = False
            self._compaction.perform([Remove(FILE), SyncDirectory()], effects)

    def restore(self, index: int, chunks: Sequence[bytes] | PreparedSnapshot, chain: bytes) -> bool:
        """Replace the state by a snapshot of entry `index`. `chain`: the expected hash of the log up to there. Returns whether
        the core had already reported that entry as committed. Raises ValueError if the snapshot is not what was announced; the
        old state then stays."""
        delivered = self._backlog.restore(index, chunks, chain)
        if self.halted:
            self._replaced(index)
            state = self._backlog.state
            self.report = DigestReport(index, state.digest(), state.chain)
        return delivered

    def _replaced(self, index: int) -> None:
        """Note that the state is now that of entry `index`. Later entries can be applied, but no requests are served yet."""
        self.halted = False
        self._least_index = 0
        self.stale_to = max(self.stale_to, index)
        self._search.stop()

    def end_if_confirmed(self, effects: Effects) -> bool:
        """End the quarantine if a majority has confirmed the new state. Returns whether it ended."""
        if self.report is None or not self._digests.confirms(self.report):
            return False
        sometimes("a replica that had diverged is right again and serves")
        effects.events.append(("repaired", {"index": self._backlog.state.applied_index}))
        self.reason, self.report = "", None
        self.deadline = NEVER
        self._search.begin_with_leader()
        self._on_disk = False
        self._compaction.perform([Remove(FILE), SyncDirectory()], effects)
        return True
