"""Limits how many requests of one kind are handled at once. A request needs a slot; if none is free, it waits in a short queue.

Under overload, the queue is last-in-first-out for each client: its newest request gets a slot first, and its oldest is refused
first when the queue is full. With a first-in-first-out queue, every request would then wait for a long time, and the node would
work mostly on requests whose clients have already given up.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from node.io.http.connection import Disconnected

OVERFLOW_S: Final = 1.0
"""For so long after the queue was full, the newest request gets the next slot, because the oldest would be too late. At other
times the oldest gets it. A few clients that keep asking would otherwise overtake the same requests until their time is up."""


class Busy(Exception):
    """The request gets no slot. The text says which limit is reached."""


@dataclass(slots=True, eq=False)
class _Waiter:
    """A request in the queue."""

    has_disconnected: Callable[[], bool]
    decided: trio.Event = field(default_factory=trio.Event)
    """Set when the request has left the queue."""
    error: Exception | None = None
    """After `decided` is set: why the request was refused, or None if it got a slot."""


class RequestSlots:
    """Slots for requests of one kind.

    A caller is the name in a client's certificate. It is "" for all clients of plain HTTP, which has no certificates."""

    def __init__(self, limit: int, what: str, *, per_caller: int = 0, queue: int = 0, queue_s: float = 0.0) -> None:
        """`limit`: number of slots. `what`: what these requests are called in error messages. `per_caller`: maximum number of
        slots for one caller with a certificate (0: no such limit), only for slots without a queue. `queue`: how many requests may
        wait for a slot, each for at most `queue_s`."""
        self.limit = limit
        self.taken = 0
        """Number of slots in use."""
        self.waiting = 0
        """Number of requests in the queue."""
        self._what = what
        self._per_caller = per_caller or limit
        self._queue = queue
        self._queue_s = queue_s
        self._taken_by: dict[str, int] = {}  # caller -> number of its slots
        self._queues: dict[str, list[_Waiter]] = {}  # caller -> its waiting requests, oldest first
        self._full_at = -math.inf

    @property
    def free(self) -> int:
        """How many more requests can get a slot or wait for one."""
        return self.limit - self.taken + self._queue - self.waiting

    def owes(self, caller: str) -> bool:
        """Whether another caller has at least two requests more than this one, in slots and in the queue."""
        own = self._requests_of(caller)
        return any(self._requests_of(name) > own + 1 for name in {**self._taken_by, **self._queues})

    def _requests_of(self, caller: str) -> int:
        return self._taken_by.get(caller, 0) + len(self._queues.get(caller, ()))

    def take(self, caller: str) -> None:
        """Take a slot without waiting. Raises Busy if none is free, or if the caller has reached its own limit."""
        own = self._taken_by.get(caller, 0)
        if caller and own >= self._per_caller:
            raise Busy(f"{own} {self._what} of {caller} are in progress here, which is the limit for one client")
        if self.taken >= self.limit:
            raise self.busy_error()
        self._taken_by[caller] = own + 1
        self.taken += 1

    async def enter(self, caller: str, has_disconnected: Callable[[], bool]) -> None:
        """Take a slot, or wait for one. Raises Busy if the request gets none in time, and Disconnected if the client closes the
        connection while the request waits. `has_disconnected` returns whether it has."""
        if self.taken < self.limit or not self._queue:
            self.take(caller)
            return
        if self.waiting >= self._queue:
            # Refuse the oldest waiting request of the caller that has the most requests.
            self._decide(max(self._queues, key=self._requests_of), 0, self.busy_error())
        waiter = _Waiter(has_disconnected)
        self._queues.setdefault(caller, []).append(waiter)
        self.waiting += 1
        if self.waiting >= self._queue:
            self._full_at = trio.current_time()
        try:
            with trio.move_on_after(self._queue_s):
                await waiter.decided.wait()
        except trio.Cancelled:
            # The request may have got a slot at the same moment: release it.
            if not self._withdraw(caller, waiter) and waiter.error is None:
                self.leave(caller)
            raise
        self._withdraw(caller, waiter)
        if waiter.error is not None:
            raise waiter.error

    def leave(self, caller: str) -> None:
        """Release a slot. It goes to a waiting request of the caller that has the fewest slots."""
        self.taken -= 1
        self._taken_by[caller] -= 1
        if not self._taken_by[caller]:
            del self._taken_by[caller]
        while self._queues and self.taken < self.limit:
            name = min(self._queues, key=lambda name: self._taken_by.get(name, 0))
            position = -1 if trio.current_time() < self._full_at + OVERFLOW_S else 0
            if self._queues[name][position].has_disconnected():
                self._decide(name, position, Disconnected())
            else:
                self.taken += 1
                self._taken_by[name] = self._taken_by.get(name, 0) + 1
                self._decide(name, position, None)

    def _withdraw(self, caller: str, waiter: _Waiter) -> bool:
        """Remove a request from the queue because it stops waiting. Returns False if it had already got a slot or been
        refused."""
        if waiter.decided.is_set():
            return False
        self._decide(caller, self._queues[caller].index(waiter), self.busy_error())
        return True

    def _decide(self, caller: str, position: int, error: Exception | None) -> None:
        """Remove the request at `position` from the caller's queue, and wake its task. `error`: see `_Waiter.error`."""
        queue = self._queues[caller]
        waiter = queue.pop(position)
        if not queue:
            del self._queues[caller]
        self.waiting -= 1
        waiter.error = error
        waiter.decided.set()

    def busy_error(self) -> Busy:
        """Returns the error for a request that gets no slot."""
        return Busy(f"{self.limit} {self._what} are in progress here; try again later, or another node")
