"""A dry run of the handover, with which the members prove that they could finish a change before they consent to it (`change`).

Once an epoch has ended, writes wait until a quorum has signed the same snapshot. If there is no such quorum, they wait for ever.
So the members first hash a snapshot at a common entry, without storing it, and report the hashes in the roll call.

No block says which entry that is. The caller of the roll names a height a few blocks ahead, and each member takes the last entry
of the next block whose height is a multiple of its *stride*. Callers that begin at about the same time thus share one dry run. If
the members choose different entries all the same, the caller asks again.

`DryRuns` is the part of a member that answers the roll call, and `Proof` that of the caller. Times are in microseconds.
"""

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from struct import Struct
from typing import Final

from consensus.bft import disagreement
from consensus.bft.disagreement import DryRunResult, Hashes
from consensus.bft.messages import Rejected
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId
from consensus.marks import sometimes

LEAD_BLOCKS: Final = 4
"""How far ahead the height is that a caller names, so that its call arrives before that block is committed. It is also the
usual stride."""
KEPT_RESULTS: Final = 16
"""A member reports this many of its latest results. A quick member may have had several dry runs while a slow one had one."""
FIRST_PAUSE_US: Final = 300_000
LONGEST_PAUSE_US: Final = 60_000_000
"""The pause between two attempts to get a proof doubles, because a request may hold for a day, and each costs a snapshot."""
_STRIDE_LASTS: Final = 8
"""A longer stride holds for this many times the duration of the dry run that has caused it."""
_RESULT: Final = Struct(">qq33p33p")
"""Each hash has 32 bytes or none, and its length before it."""


def encode_results(results: Iterable[DryRunResult]) -> bytes:
    """A node refuses long messages with nested lists (`consensus.wire`), so the results travel as bytes."""
    return b"".join([_RESULT.pack(one.height, one.index, one.digest, one.root) for one in results])


def decode_results(data: bytes) -> list[DryRunResult]:
    """Raises Rejected if the bytes are not from `encode_results`, or have too many results."""
    if len(data) % _RESULT.size or len(data) > KEPT_RESULTS * _RESULT.size:
        raise Rejected("malformed results of dry runs")
    return [DryRunResult(height, index, digest, root) for height, index, digest, root in _RESULT.iter_unpack(data)]


class DryRuns:
    """Chooses the entries at which this member hashes a snapshot, and keeps the results."""

    def __init__(self, ledger: Ledger) -> None:
        self._tree = ledger.tree
        self.results: deque[DryRunResult] = deque(maxlen=KEPT_RESULTS)
        self.index = NEVER
        """The entry at which the replica is to hash a snapshot now; NEVER if there is none."""
        self._height = NEVER
        """The block at which the next dry run is due, or the present one has begun."""
        self._began_at = 0
        self._stride = LEAD_BLOCKS
        self._stride_ends = 0

    def ask(self, since: int, height: int, now: int) -> None:
        """Plan a dry run at `height` or soon after it, unless there has been one at the height `since` or later."""
        if self.index != NEVER or (self.results and self.results[-1].height >= since):
            return
        stride = self._stride if now < self._stride_ends else LEAD_BLOCKS
        earliest = max(height, self._tree.committed.block.height + 1)
        self._height = min(self._height, (earliest + stride - 1) // stride * stride)

    def committed(self, now: int) -> None:
        """Begin the planned dry run if its block is committed. The replica has not applied any later entry yet."""
        placed = self._tree.committed
        if placed.block.ending is not None:
            self.index = self._height = NEVER  # the real snapshot must not wait for this one
        if placed.block.height < self._height or self.index != NEVER:
            return

        while placed.block.height > self._height and placed.parent is not None:
            placed = placed.parent
        self.index, self._height, self._began_at = placed.block.index, placed.block.height, now

    def finished(self, index: int, hashes: Hashes | None, now: int) -> None:
        """Note the result of the dry run at entry `index`. None: the replica has missed that entry."""
        if index != self.index:
            return
        if hashes is not None:
            self.results.append(DryRunResult(self._height, index, hashes[0], hashes[1]))

        # A Byzantine caller could keep each member busy at the entry that the others choose. With a stride that is longer than
        # a dry run, a member misses no multiple of it. All strides are powers of two, so the members meet at the longest one.
        blocks = max(self._tree.committed.block.height - self._height, 0)
        self._stride = max(LEAD_BLOCKS, 1 << (2 * blocks).bit_length())
        self._stride_ends = now + _STRIDE_LASTS * (now - self._began_at)
        self.index = self._height = NEVER


class Proof:
    """Judges the results that the members have reported. Only dry runs at the height `since` or later count."""

    def __init__(self, quorum: int, since: int) -> None:
        self.holds = False
        """Whether a quorum of the members that still answer has had the same result."""
        self.disagreement = ""
        """Why the proof does not hold, if all members that answer have reported a result for the same entry."""
        self.unequal_snapshots_at = -1
        """That entry, if the members' states were equal there; else -1."""
        self.asks_since = since
        """The members that have had no dry run at this height or later are asked for one."""
        self._quorum = quorum
        self._since = since
        self._results: dict[NodeId, Sequence[DryRunResult]] = {}
        self._pause = FIRST_PAUSE_US
        self._retry_at = NEVER

    def note(self, member: NodeId, results: Sequence[DryRunResult]) -> None:
        """Note a member's answer to the roll call."""
        self._results[member] = results

    def judge(self, present: Collection[NodeId], committed_height: int, now: int) -> None:
        """Update the verdict. `present`: the members that have answered lately."""
        by_index = self._by_index(present, self._since)
        agreeing = max([len(disagreement.largest_group(hashes)) for hashes in by_index.values()], default=0)
        self.holds = agreeing >= self._quorum
        self.disagreement, self.unequal_snapshots_at = "", -1
        if self.holds:
            self._pause, self._retry_at = FIRST_PAUSE_US, NEVER
            return

        complete = [index for index, hashes in by_index.items() if len(hashes) == len(present) >= self._quorum]
        if complete:
            sometimes("a dry run shows that the handover would fail")
            index = max(complete)
            self.disagreement = disagreement.explain(index, by_index[index], self._quorum)
            self.unequal_snapshots_at = index if disagreement.has_equal_states(by_index[index]) else -1

        done = {member for hashes in self._by_index(present, self.asks_since).values() for member in hashes}
        if now >= self._retry_at:
            sometimes("a dry run of the handover is repeated")
            # All members must take part. If those with a recent result sat out, they and the others could take turns for ever.
            self.asks_since, self._retry_at = committed_height + 1, NEVER
        elif self._retry_at == NEVER and len(done) >= self._quorum:
            self._retry_at = now + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE_US)

    def _by_index(self, members: Collection[NodeId], since: int) -> dict[int, dict[NodeId, Hashes]]:
        found: dict[int, dict[NodeId, Hashes]] = {}
        for member in members:
            for result in self._results.get(member, ()):
                if result.height >= since:
                    found.setdefault(result.index, {})[member] = (result.digest, result.root)
        return found
