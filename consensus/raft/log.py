"""The part of a server's log that is in memory. A snapshot covers all earlier entries.

Entries are stored encoded. Two more lists contain their terms and a running total of their sizes. So the term of an entry, or
how many entries fit into a message, can be looked up without decoding anything. Both lists begin one entry earlier, with the last
one that was dropped, because the consistency check needs its term.

Some entries contain a *membership*: the members of the cluster from that entry on. The log keeps a list of all memberships. If an
entry with a membership is truncated, the previous membership applies again.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from consensus.core import ENTRY_HEADER_SIZE, EntryKind, entry_payload
from consensus.raft.membership import Membership, decode

_KIND: Final = ENTRY_HEADER_SIZE - 1
"""Position of the kind in an encoded entry."""
_MEMBERS: Final = EntryKind.MEMBERS


class Log:
    """Encoded entries `base_index + 1` to `last_index`. Earlier entries have been dropped."""

    __slots__ = (
        "_entries",
        "_memberships",
        "_terms",
        "_totals",
        "base_index",
        "last_index",
        "last_term",
        "membership",
        "membership_index",
    )

    def __init__(self, membership: Membership) -> None:
        """An empty log. `membership`: the members before the first entry."""
        self.base_index = 0
        self._entries: list[bytes] = []
        self._terms = [0]
        self._totals = [0]
        self.last_index = 0
        """Index of the last entry, or `base_index` if there are no entries."""
        self.last_term = 0
        """Term of the entry at `last_index`."""
        self.membership = membership
        """The latest membership in the log."""
        self.membership_index = 0
        """Index of the entry with `membership`, or `base_index` if there is no such entry in memory."""
        self._memberships: list[tuple[int, Membership]] = [(0, membership)]
        """(index, membership) of each entry with a membership. The first one is the membership at `base_index`."""

    @property
    def base_term(self) -> int:
        """Term of the entry at `base_index`."""
        return self._terms[0]

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`. Raises IndexError unless `index` is between `base_index` and `last_index`."""
        if not self.base_index <= index <= self.last_index:
            raise IndexError(f"entry {index} is not in memory ({self.base_index + 1}..{self.last_index})")
        return self._terms[index - self.base_index]

    def agrees(self, index: int, term: int) -> bool:
        """Return whether the entry at `index` has this term. False if that entry is neither in memory nor at `base_index`."""
        return self.base_index <= index <= self.last_index and self._terms[index - self.base_index] == term

    def membership_at(self, index: int) -> Membership:
        """Return the membership after the entry at `index`, which must not be below `base_index`."""
        return next(membership for start, membership in reversed(self._memberships) if start <= index)

    def append(self, entry: bytes, term: int) -> None:
        """Append an entry. `term` must be the one in its header. Raises ValueError if it has an invalid membership."""
        if entry[_KIND] == _MEMBERS:
            self._memberships.append((self.last_index + 1, decode(entry_payload(entry))))
            self.membership_index, self.membership = self._memberships[-1]
        self._entries.append(entry)
        self._terms.append(term)
        self._totals.append(self._totals[-1] + len(entry))
        self.last_index += 1
        self.last_term = term

    def truncate(self, last: int) -> None:
        """Drop all entries after `last`."""
        place = last - self.base_index
        del self._entries[place:], self._terms[place + 1 :], self._totals[place + 1 :]
        self.last_index = self.base_index + len(self._entries)
        self.last_term = self._terms[-1]
        if self.membership_index > last:
            self._memberships = [(index, membership) for index, membership in self._memberships if index <= last]
            self.membership_index, self.membership = self._memberships[-1]

    def slice(self, first: int, last: int) -> list[bytes]:
        """Return the entries from `first` to `last`, both included."""
        return self._entries[first - self.base_index - 1 : last - self.base_index]

    def bytes_between(self, after: int, last: int) -> int:
        """Return the total size of the entries with `after` < index <= `last`, in bytes. They must be in memory."""
        return self._totals[last - self.base_index] - self._totals[after - self.base_index]

    def last_within(self, after: int, size: int) -> int:
        """Return the highest index up to which the entries from `after` + 1 on have at most `size` bytes in total. The first of
        these entries is included whatever its size. Returns `after` if there are none."""
        place = bisect_right(self._totals, self._totals[after - self.base_index] + size) - 1
        return min(max(self.base_index + place, after + 1), self.last_index)

    def first_with_tail(self, last: int, size: int) -> int:
        """Return the lowest index such that the entries after it, up to and including `last`, have at most `size` bytes."""
        start = self._totals[last - self.base_index] - size
        return self.base_index + bisect_left(self._totals, start)

    def highest_with_term_at_most(self, index: int, term: int) -> int:
        """Return the highest index <= `index` whose term is <= `term`, or `base_index` if there is none. Terms never
        decrease along the log."""
        index = min(index, self.last_index)
        place = bisect_right(self._terms, term, 0, max(index - self.base_index, 0) + 1) - 1
        return self.base_index + max(place, 0)  # `place` is -1 if even `base_term` is later

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which becomes `base_index`. Does nothing if they have been dropped already."""
        place = index - self.base_index
        if place <= 0:
            return
        self._memberships = [(index, self.membership_at(index)), *[later for later in self._memberships if later[0] > index]]
        self.membership_index = self._memberships[-1][0]
        self.base_index = index
        del self._entries[:place], self._terms[:place], self._totals[:place]

    def restart(self, index: int, term: int, membership: Membership) -> None:
        """Drop all entries. `index` becomes `base_index`, `term` its term, and `membership` the members at that entry."""
        self._entries, self._terms, self._totals = [], [term], [0]
        self.base_index = self.last_index = self.membership_index = index
        self.last_term = term
        self.membership = membership
        self._memberships = [(index, membership)]
