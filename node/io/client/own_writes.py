"""What a feed remembers of its own writes, so that its rankings include them while that is possible.

A write is acknowledged before all nodes have applied it. If the others lose power just then, the remaining node lacks it until
they are back. So a ranking waits for writes only briefly, and later rankings do not wait for them again. What the feed has
removed must not come back even then, so the feed leaves that out by itself.

This module does no I/O and reads no clock. Times are in seconds.
"""

from collections import OrderedDict, deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from node.ranking.ids import Id

OTHERS_WAIT_S: Final = 0.06
"""A ranking waits this long for writes that concern only other users, plus the time to ask a distant node. A healthy node has
them within milliseconds."""
OWN_WAIT_S: Final = 0.3
"""It waits this long for its own user's writes, and for those that concern all. That is enough for an election, and leaves time
for an answer within the half second that drills demand."""
OWN_WAIT_WRITES: Final = 4
"""That wait is longer by the time of so many writes, which shows how slow links and disks are. An election has three rounds like
that of a write, and the query is a fourth."""
TIMED_WRITES: Final = 3
"""The quickest of so many recent writes counts. The others may have waited for the end of an outage."""
REST_S: Final = 1.0
"""After a wait in vain, rankings do not wait for other users' writes for this long. Each would ask an overloaded node twice."""
MAX_USERS: Final = 10_000
"""The latest write of so many users is remembered. Older writes count as those of other users."""
MAX_USERS_OF_A_WRITE: Final = 256
"""A write about more users than this concerns all."""
MAX_REMOVED: Final = 100_000
"""So many hidden items, deleted items and forgotten users are remembered, each."""


@dataclass(frozen=True, slots=True)
class Wait:
    """Wait for a node that has the log entry `index`, until `seconds` after the beginning of the ranking."""

    index: int
    seconds: float
    is_for_others: bool


class _Latest:
    """The ids that were written last, each with the index of that write. The oldest come first."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._indexes: OrderedDict[Id, int] = OrderedDict()
        self.dropped_index = 0
        """The highest index of an id for which there was no room any more."""

    def add(self, ids: Iterable[Id], index: int) -> None:
        for one in ids:
            self._indexes[one] = max(index, self._indexes.pop(one, 0))
        while len(self._indexes) > self._capacity:
            _, dropped = self._indexes.popitem(last=False)
            self.dropped_index = max(self.dropped_index, dropped)

    def discard(self, ids: Iterable[Id]) -> None:
        for one in ids:
            self._indexes.pop(one, None)

    def index_of(self, one: Id | None) -> int:
        """Return 0 for an id that is not known."""
        return 0 if one is None else self._indexes.get(one, 0)

    def after(self, index: int) -> Iterator[Id]:
        """Yield the ids that were written after a log entry, the latest first."""
        for one, written in reversed(self._indexes.items()):
            if written <= index:
                return
            yield one


class OwnWrites:
    """The acknowledged writes of one feed. All ids must be in their stored form (`node.ranking.ids`)."""

    def __init__(self) -> None:
        self.latest = 0
        """The log entry of the latest write."""
        self.lagging_index: int | None = None
        """The state of the last answer that showed something removed, as long as answers lack writes."""
        self._for_all = 0
        """The log entry of the latest write that concerns all users."""
        self._observed = _Latest(MAX_USERS)
        self._hidden = _Latest(MAX_REMOVED)
        self._deleted = _Latest(MAX_REMOVED)
        self._forgotten = _Latest(MAX_REMOVED)
        self._write_times_s: deque[float] = deque(maxlen=TIMED_WRITES)
        self._others_given_up = 0
        self._own_given_up = 0
        """Up to these entries, each kind of wait has been in vain."""
        self._given_up_at: float | None = None

    # Writes

    def timed(self, seconds: float) -> None:
        """Note how long a write took."""
        self._write_times_s.append(seconds)

    def changed_model(self, index: int) -> None:
        """Note a write that concerns all users."""
        self.latest = max(self.latest, index)
        self._for_all = max(self._for_all, index)

    def observed(self, users: Collection[Id] | None, index: int) -> None:
        """Note interactions of some users. None: of more than `MAX_USERS_OF_A_WRITE`."""
        if users is None:
            self.changed_model(index)
        else:
            self.latest = max(self.latest, index)
            self._observed.add(users, index)

    def hid(self, items: Collection[Id], index: int) -> None:
        self.changed_model(index)
        self._hidden.add(items, index)

    def unhid(self, items: Collection[Id], index: int) -> None:
        self.changed_model(index)
        self._hidden.discard([item for item in items if self._hidden.index_of(item) <= index])

    def deleted(self, items: Collection[Id], index: int) -> None:
        self.changed_model(index)
        self._deleted.add(items, index)

    def forgot(self, users: Collection[Id], index: int) -> None:
        self.latest = max(self.latest, index)
        self._observed.discard(users)
        self._forgotten.add(users, index)

    # Waiting for them

    def waits(self, user: Id | None, now: float, asking_s: float) -> list[Wait]:
        """Return what a ranking for this user should wait for. It needs a later wait only if the earlier one was in vain.
        `asking_s`: how long a query may take because of distance."""
        own = max(self._for_all, self._observed.index_of(user), self._forgotten.index_of(user))
        waits = []
        if self.latest > max(own, self._others_given_up) and not self._rests(now):
            waits.append(Wait(self.latest, OTHERS_WAIT_S + asking_s, is_for_others=True))
        if own > self._own_given_up:
            waits.append(self._long_wait(own))
        return waits

    def waits_for_all(self) -> list[Wait]:
        """Like `waits`, for a ranking that may depend on any write."""
        return [self._long_wait(self.latest)] if self.latest > self._own_given_up else []

    def _long_wait(self, index: int) -> Wait:
        return Wait(index, OWN_WAIT_S + OWN_WAIT_WRITES * self._write_s(), is_for_others=False)

    def _write_s(self) -> float:
        return min(self._write_times_s, default=0.0)

    @property
    def has_given_up(self) -> bool:
        """Whether a long wait was in vain, and no node has shown since that it has those writes."""
        return self._own_given_up > 0

    def give_up(self, wait: Wait, latest: int, now: float) -> None:
        """Note that a wait was in vain. `latest`: the latest write when the ranking began."""
        self._given_up_at = now
        self._others_given_up = max(self._others_given_up, latest)
        if not wait.is_for_others:
            self._own_given_up = max(self._own_given_up, latest)

    def answered(self, index: int, now: float) -> None:
        """Note an answer from the state after this log entry."""
        if index >= self.latest:
            self.lagging_index = None
        if index >= self._others_given_up and not self._rests(now):
            self._others_given_up = self._own_given_up = 0

    def _rests(self, now: float) -> bool:
        # A forked child has another clock, so the difference may be negative.
        return self._given_up_at is not None and 0 <= now - self._given_up_at < REST_S

    # Doing without them

    @property
    def oldest_usable(self) -> int:
        """A state before this log entry may have something removed that the feed no longer remembers."""
        return max(self._hidden.dropped_index, self._deleted.dropped_index, self._forgotten.dropped_index)

    def has_observed(self, user: Id | None) -> bool:
        return self._observed.index_of(user) > 0

    def is_forgotten_after(self, user: Id | None, index: int) -> bool:
        """Return whether the state after this log entry still knows a user whom the feed has forgotten."""
        return self._forgotten.index_of(user) > index

    def is_withdrawn_after(self, item: Id, index: int) -> bool:
        """Return whether the state after this log entry still ranks an item that the feed has hidden or deleted."""
        return max(self._hidden.index_of(item), self._deleted.index_of(item)) > index

    def withdrawn_after(self, index: int) -> Iterator[Id]:
        """Yield all such items."""
        yield from self._hidden.after(index)
        yield from self._deleted.after(index)
