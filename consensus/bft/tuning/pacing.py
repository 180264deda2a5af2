"""Lets a leader collect batches for a moment, so that a steady stream of writes does not cause as many blocks as the CPUs allow.

P1  While writes overlap and pauses are useful (`pauses`), a leader waits before it proposes.
P2  The leader after it proposes an empty block at once. That commits the batches, and newer ones wait for the next pause.
P3  No batch is left out of a block if the previous leader could have ordered it.

Times are multiples of the *commit time*, which is how long a block has recently taken from its arrival to its commit. So the
latency grows by the same factor on a fast and on a slow machine. All of this is a leader's own decision: it may always take a
part of its round, and choose its batches.
"""

from collections import deque
from typing import Final

from consensus.bft.block import Block
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.ledger import Ledger
from consensus.bft.tuning.pauses import FULL_BYTES, Pauses
from consensus.marks import sometimes

PAUSE: Final = 4
"""Length of a pause, in commit times."""
SHORTEST_PAUSE: Final = 3
"""If `Timing.pause` is less than this many commit times, nobody pauses. Blocks are rare enough on such a network."""
ANSWERED: Final = 2
"""After this many commit times of a pause, clients that only waited for an answer have sent their next write."""
_SAMPLES: Final = 5


class Pacing:
    """See the module docstring. Times in microseconds."""

    def __init__(self, ledger: Ledger, pacemaker: Pacemaker) -> None:
        self._members = ledger.committee.members
        self._payloads = ledger.payloads
        self._pacemaker = pacemaker
        self._longest = min(ledger.timing.pause, ledger.timing.round // 4)
        self._pauses = Pauses()
        self._lone_blocks = 0
        self._uncommitted: deque[tuple[int, int]] = deque(maxlen=_SAMPLES)
        """(round, time of arrival) of the latest uncommitted blocks with batches."""
        self._commit_times: deque[int] = deque(maxlen=_SAMPLES)
        self._commit_time = 0
        """The median of `_commit_times`; 0 while they are too few."""
        self._collected_round = 0
        self._collected_at = 0
        """The round of the latest block that seems to have followed a pause, and when it arrived."""
        self._planned_round = 0
        self._pause = 0
        """The latest round for which this node has decided whether to pause, and the length of that pause; 0 for none."""

    def saw_own_writes(self) -> None:
        """Call this before batches of this node's clients are queued. This node sees them overlap before the chain shows it."""
        self._pauses.saw_writes(1 if self._payloads.waiting else 0)

    def saw_block(self, block: Block, parent: Block, now: int) -> None:
        """Note a proposed block, also one of this node."""
        batches = len(block.payload)
        if not batches or block.round != self._pacemaker.round:
            return
        # A write that waited for the answer to another is neither in the same block nor in its child.
        overlapping = batches if parent.payload else batches - 1
        if not overlapping:
            self._lone_blocks += 1
        # Writes may overlap without the chain showing it. Lone blocks count less than this node's own writes, of which it may see
        # only its share.
        if overlapping or self._lone_blocks % len(self._members) == 0:
            self._pauses.saw_writes(overlapping)
        self._uncommitted.append((block.round, now))
        if batches > 1 and now - self._pacemaker.entered >= ANSWERED * self._commit_time:
            self._collected_round, self._collected_at = block.round, now

    def committed(self, round: int, now: int) -> None:
        """Note that the block of `round` is committed."""
        uncommitted, times = self._uncommitted, self._commit_times
        while uncommitted and uncommitted[0][0] <= round:
            times.append(now - uncommitted.popleft()[1])
            if len(times) == _SAMPLES:
                self._commit_time = sorted(times)[_SAMPLES // 2]

    def expected_pause(self) -> int:
        """Return for how long another leader may be pausing at present, as far as this node can tell."""
        if not self._pauses.writes_overlap or self._commit_time > self._longest:
            return 0
        return min(PAUSE * self._commit_time, self._longest)

    def propose_at(self, parent: Block, now: int) -> int:
        """Return when this node, which leads the current round, should propose its child of `parent` (P1)."""
        round, entered = self._pacemaker.round, self._pacemaker.entered
        if not self._applies(parent) or parent.round == self._collected_round:
            self._pause = 0
        elif round != self._planned_round:
            self._planned_round = round
            pause = min(PAUSE * self._commit_time, self._longest)
            self._pause = pause if now < entered + pause and self._pauses.take_chance() else 0
        return entered + self._pause

    def choose(self, parent: Block, batches: list[tuple[bytes, int]]) -> list[tuple[bytes, int]]:
        """Return the batches for the child of `parent` that this node proposes now: all of `batches`, or none (P2)."""
        arrivals = [self._payloads.arrived(digest) for digest, _ in batches]
        if self._pause and self._planned_round == self._pacemaker.round:
            sometimes("a leader pauses to collect batches")
            answered = self._pacemaker.entered + ANSWERED * self._commit_time
            self._pauses.ended(len(arrivals) > 1 and max(arrivals) >= answered)
            return batches
        if not arrivals or parent.round != self._collected_round or not self._applies(parent):
            return batches
        if min(arrivals) < self._collected_at - self._commit_time:
            return batches  # P3: a Byzantine leader must not keep its successor from ordering what it has left out itself
        sometimes("a leader leaves new batches for the block after the next pause")
        return []

    def _applies(self, parent: Block) -> bool:
        """Whether the load is light, writes overlap, and rounds are quick and succeed."""
        if not self._pauses.writes_overlap or parent.round + 1 != self._pacemaker.round:
            return False
        if not 0 < SHORTEST_PAUSE * self._commit_time <= self._longest:
            return False
        return sum([self._payloads.charged(member) for member in self._members]) < FULL_BYTES
