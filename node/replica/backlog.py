"""The queue of committed log entries that are not applied yet. It is adjusted when a snapshot replaces the state."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from consensus.core import EntryKind, entry_kind, entry_position
from consensus.marks import sometimes
from node.replica.digests import DigestWatch
from node.state.state import PreparedSnapshot, ReplicatedState

LONG_ENTRY_BYTES: Final = 16 << 10
"""From this many bytes on, applying an entry takes much longer than another turn of the main loop."""
BUSY_COMMANDS: Final = 2000
MAX_SKIPPED: Final = 3
"""In a BFT log, digest entries follow each other after a fixed number of blocks. Under load, hashing what has changed each time
would take a sixth of the CPU time. So a digest entry after `BUSY_COMMANDS` commands or more is skipped, up to `MAX_SKIPPED` in a
row."""
QUIET_ROUNDS: Final = 2
"""If the last entry is more rounds before a digest entry, writes have stopped. That one is not skipped, because none may follow
it."""

_DIGEST: Final = int(EntryKind.DIGEST)
_CHECKPOINT: Final = int(EntryKind.CHECKPOINT)


class Backlog:
    """The committed entries that `state` has yet to apply."""

    def __init__(
        self, state: ReplicatedState, beginning: list[bytes], digests: DigestWatch, replay_to: int, bft: bool = False
    ) -> None:
        """`beginning`: a snapshot of the state before entry 1. Empty if this node started from a later snapshot. `digests`: the
        digests that members have reported. `replay_to`: the last index of the log when this node started. Entries up to there are
        applied again, and with Raft, digest entries among them may be skipped. `bft`: whether this is a BFT log."""
        self.state = state
        self.entries: deque[bytes] = deque()
        """Oldest first."""
        self.last_index = state.applied_index
        """Index of the newest entry that the core has delivered."""
        self.since_checkpoint: list[bytes] = []
        """Entries applied since the last checkpoint, an entry at which all replicas take a snapshot. Only used in a BFT log."""
        self.waits = False
        """Whether the next entry waits for the checks of peers (`node.replica.peer_checks`)."""
        self.unchecked_to = 0
        """The last entry that this node had applied before its start, if it has a check of it (`node.replica.replay`)."""
        self._checkpoint = (state.applied_index, state.applied_term)
        """Index and round of that checkpoint."""
        self._replay_to = replay_to
        self._bft = bft
        self._digests = digests
        self._beginning = beginning
        self._commands_at_digest = state.commands_applied
        self._skipped = 0
        self._gave_way = False

    @property
    def is_checked(self) -> bool:
        """Whether the replay has passed all its checks. Until then the state may be wrong, and no snapshot may preserve it."""
        return self.state.applied_index >= self.unchecked_to

    def gives_way(self) -> bool:
        """Return whether the next entry should wait for one turn, because there is something to send or to write first. Other
        nodes and the disk can then work while it is applied. That pays only for long entries, and none waits twice."""
        if self._gave_way or len(self.entries[0]) < LONG_ENTRY_BYTES:
            return False
        self._gave_way = True
        return True

    def note_next(self, entry: bytes) -> bool:
        """Note that `entry` is applied next. Returns False if it is a digest entry at which no digest is computed."""
        self._gave_way = False
        if self._bft:
            return self._note_bft_entry(entry)
        if self.state.abilities.lazy_snapshots is not None:
            # A new member that hashed a large state at every old digest entry would hardly catch up.
            return not self.can_skip_digest(entry)
        return self.state.applied_index >= self._replay_to or not self.can_skip_digest(entry)

    def _note_bft_entry(self, entry: bytes) -> bool:
        # All replicas skip the same digest entries, because they count from the last checkpoint, which is also where they
        # restart.
        self.since_checkpoint.append(entry)
        _, round, kind = entry_position(entry)
        if kind != _DIGEST and kind != _CHECKPOINT:
            return True
        goes_on = round - self.state.applied_term <= QUIET_ROUNDS
        busy = goes_on and self.state.commands_applied - self._commands_at_digest >= BUSY_COMMANDS
        self._count_again(self._skipped + 1 if kind == _DIGEST and busy and self._skipped < MAX_SKIPPED else 0)
        return self._skipped == 0

    def _count_again(self, skipped: int) -> None:
        self._commands_at_digest, self._skipped = self.state.commands_applied, skipped

    def can_skip_digest(self, entry: bytes) -> bool:
        """Return whether `entry`, the next one to apply, is a digest entry whose digest is useless: a later one is already
        committed, and no member has reported a digest for this one. Such an entry is skipped while old entries are applied again
        after a start, and always if the state may be large."""
        if entry_kind(entry) != _DIGEST or self._digests.knows(self.state.applied_index + 1):
            return False
        if any(entry_kind(later) == _DIGEST for later in self.entries):
            sometimes("a digest mark is skipped, because a later one follows")
            return True
        return False

    @property
    def holds_whole_log(self) -> bool:
        """Whether the queue holds every entry of the log from entry 1 on. The state can then be rebuilt without a snapshot."""
        return self.last_index == len(self.entries)

    def allows_snapshot_at(self, index: int, term: int) -> bool:
        """Return whether a peer can have a snapshot of this entry, as far as the delivered entries show. In a BFT log, it must be
        a checkpoint of that round. A liar's snapshot of another entry might match no block of the journal, and this node could
        then not start again."""
        if not self._bft:
            return index <= self.last_index
        if (index, term) == self._checkpoint:
            return True
        place = index - (self.last_index - len(self.entries) + 1)
        return 0 <= place < len(self.entries) and entry_position(self.entries[place]) == (index, term, _CHECKPOINT)

    def forget_up_to(self, checkpoint: int, term: int) -> None:
        """Drop the applied entries up to the index `checkpoint`, because a snapshot is taken there. `term`: that entry's."""
        self._checkpoint = (checkpoint, term)
        later = self.state.applied_index - checkpoint
        del self.since_checkpoint[: len(self.since_checkpoint) - later]

    def take_back(self) -> None:
        """Put the entries applied since the last checkpoint back into the queue. The state will be replaced by a peer's snapshot,
        which may be as old as that checkpoint. These entries must then be applied again."""
        self.entries.extendleft(reversed(self.since_checkpoint))
        self.since_checkpoint.clear()

    def reset(self) -> int:
        """Reset the state to the beginning of the log. Returns the size of the restored snapshot in bytes."""
        self.state.restore(self._beginning)
        self._count_again(0)
        return sum(map(len, self._beginning))

    def restore(self, index: int, chunks: Sequence[bytes] | PreparedSnapshot, chain: bytes | None = None) -> bool:
        """Replace the state by a snapshot that was taken after entry `index`, and drop the entries that it covers. Returns
        whether the core had delivered that entry before. `chain`: the expected hash of all entries up to `index`. Raises
        ValueError, and changes nothing, if the snapshot is malformed or does not match `index` and `chain` (`chain` None: neither
        is checked)."""
        self.state.restore(chunks, None if chain is None else (index, chain))
        self._count_again(0)
        self._checkpoint = (index, self.state.applied_term)
        ahead = self.last_index - index
        while len(self.entries) > max(0, ahead):
            self.entries.popleft()
        self.since_checkpoint.clear()  # the snapshot covers these entries
        if ahead < 0:
            sometimes("a fetched snapshot replaces the state")
            self.last_index = index
            return False
        sometimes("a fetched snapshot replaces a diverged state, and the log continues after it")
        return True
