"""One client session: which commands have taken effect, and their results.

A client numbers the commands of its session. The results are remembered, so that a retried command is answered and not applied
again. `node.state.sessions` contains the table of all sessions."""

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final

from node.state.blocks import PACKER

SHORT: Final = 64
"""A result of up to this many bytes counts as `node.state.sessions.ROW` bytes of memory. For longer ones, the excess is added."""
_PAGE: Final = 8
"""Results are hashed in pages of 2 ** 8 sequence numbers. Only changed pages are hashed again."""

Owner = str | bytes
"""The name in the client's certificate, or the client's public key if requests are signed."""
Row = tuple[int, int, int, bytes, bytes]
"""An applied command: (number, log index, position in the entry, hash of the log up to that entry, result). Snapshots contain
these tuples."""
_Group = tuple[list[int], int, list[int], bytes, list[bytes]]
"""Commands of one log entry: (numbers, log index, positions in the entry, hash of the log, results)."""


class Session:
    """The replicated state of one session."""

    __slots__ = (
        "_done", "_groups", "chain", "changed_pages", "excess", "hashed_low", "high", "last_index", "low", "nonce", "owner",
        "pages", "rows",
    )  # fmt: skip

    def __init__(self, last_index: int, owner: Owner = "", nonce: int = 0, chain: bytes = b"") -> None:
        """`last_index`: log index at which the session was last used. `nonce`: number of the signed request that opened the
        session; 0 if it was not signed."""
        self.owner = owner
        self.nonce = nonce
        self.chain = chain
        """Only for sessions opened with a signed request: the chain value (a hash of the log) at the entry that opened the
        session. It is part of the answer, and a repeated request must get the same answer."""
        self.low = 0
        """Every command number up to this one is settled: the client will not retry it, and its result is forgotten."""
        self.high = 0
        """The highest command number that was applied or settled."""
        self.last_index = last_index
        self._done: dict[int, Row] = {}
        self._groups: list[_Group] = []
        """The newest results, in ascending order, as `remember` got them. Most results are forgotten (`settle`) before anybody
        asks for them, so they are moved to `_done` only when needed."""
        self.rows = 0
        """Number of remembered results."""
        self.excess = 0
        """Total of `excess_of` for all remembered results."""
        self.pages: dict[int, bytes] = {}
        """Page number -> hash of that page of `done`. The hashes of the pages in `changed_pages` are out of date."""
        self.changed_pages: dict[int, None] = {}
        self.hashed_low = 0
        """The value of `low` when the session was last hashed."""

    @property
    def done(self) -> dict[int, Row]:
        """Command number -> its row, for every applied command above `low`."""
        self._split_groups(len(self._groups))
        return self._done

    def _split_groups(self, count: int) -> None:
        """Move the first `count` groups of results to `_done`."""
        for seqs, index, places, chain, results in self._groups[:count]:
            for seq, where, result in zip(seqs, places, results, strict=True):
                self._done[seq] = (seq, index, where, chain, result)
        del self._groups[:count]

    def hash(self, name: int) -> bytes:
        """Return a 32-byte hash of the whole session, whose number is `name`. Only pages that changed since the last call are
        hashed again."""
        first = self.low >> _PAGE
        if self.low != self.hashed_low:
            for page in [page for page in self.pages if page < first]:
                del self.pages[page]
            self.changed_pages[first] = None
            self.hashed_low = self.low
        done = self.done
        for page in self.changed_pages:
            if page < first:
                continue  # everything in it is settled
            rows = [done[seq] for seq in range(page << _PAGE, (page + 1) << _PAGE) if seq in done]
            if rows:
                self.pages[page] = sha256(PACKER.pack(rows)).digest()
            else:
                self.pages.pop(page, None)
        self.changed_pages = {}
        pages = sorted(self.pages)
        head = [name, self.owner, self.low, self.high, self.last_index, self.nonce, self.chain, pages]
        return sha256(b"".join([PACKER.pack(head), *map(self.pages.__getitem__, pages)])).digest()

    def remember(self, seqs: list[int], index: int, places: list[int], chain: bytes, results: list[bytes]) -> int:
        """Store the results of new commands, whose numbers `seqs` are ascending. Returns by how much `excess` has grown.
        Raises ValueError unless there is one result for each command."""
        if len(results) != len(seqs):
            raise ValueError(f"{len(results)} results of {len(seqs)} commands")
        if seqs[0] <= self.high:
            self._split_groups(len(self._groups))  # the groups must stay in ascending order
        self._groups.append((seqs.copy(), index, places.copy(), chain, list(results)))
        self.rows += len(seqs)
        excess = 0
        for result in results:
            if len(result) > SHORT:
                excess += len(result) - SHORT
        self.excess += excess
        self.high = max(self.high, seqs[-1])
        first, last = seqs[0] >> _PAGE, seqs[-1] >> _PAGE
        if last - first < len(seqs):
            for page in range(first, last + 1):
                self.changed_pages[page] = None
        else:  # the numbers are far apart
            self.changed_pages.update({seq >> _PAGE: None for seq in seqs})
        return excess

    def settle(self, low: int) -> int:
        """Forget the results of all numbers up to `low`. Returns by how much `excess` has shrunk."""
        if self.excess:
            self._split_groups(len(self._groups))
        self._settle_groups(low)
        done = self._done
        others = self.rows - len(done)
        few = low - self.low <= len(done)
        freed = 0
        if few and not self.excess:
            for seq in range(self.low + 1, low + 1):
                done.pop(seq, None)
        else:
            gone = range(self.low + 1, low + 1) if few else [seq for seq in done if seq <= low]
            rows = [done.pop(seq) for seq in gone if seq in done]
            freed = sum(excess_of(row[4]) for row in rows)
            self.excess -= freed
        self.rows = others + len(done)
        self.low = low
        self.high = max(self.high, low)
        return freed

    def _settle_groups(self, low: int) -> None:
        """Forget the groups that have no number above `low`. A group with numbers on both sides of it is moved to `_done`."""
        groups, settled = self._groups, 0
        while settled < len(groups) and groups[settled][0][-1] <= low:
            self.rows -= len(groups[settled][0])
            settled += 1
        del groups[:settled]
        if groups and groups[0][0][0] <= low:
            self._split_groups(1)

    def restore(self, low: int, high: int, done: list[list[Any]]) -> None:
        """Set the fields from a snapshot. `done`: the rows of the property `done`."""
        self.low, self.high = low, high
        self._done = {row[0]: (row[0], row[1], row[2], row[3], row[4]) for row in done}
        self._groups, self.rows = [], len(self._done)
        self.excess = sum(excess_of(row[4]) for row in done)
        self.changed_pages = {row[0] >> _PAGE: None for row in done}


def excess_of(result: bytes) -> int:
    """Return the number of bytes of a result above `SHORT`."""
    return max(0, len(result) - SHORT)
