"""Fair sharing of limited resources: places in a queue, connections, memory.

There is no fixed limit for each owner: a single owner may use everything while nobody else needs it. When nothing is left, the
owner with the most must give some back to those with less. So a client that asks for too much is refused, and the others are
served."""

from collections import deque
from collections.abc import Callable


class Shares:
    """How much of a resource each owner has. An owner is the `role/name` of a certificate."""

    __slots__ = ("held", "total")

    def __init__(self) -> None:
        self.held: dict[str, int] = {}
        self.total = 0

    def take(self, owner: str, amount: int = 1) -> None:
        """Add `amount` to the share of `owner`."""
        self.total += amount
        self.held[owner] = self.held.get(owner, 0) + amount

    def give(self, owner: str, amount: int = 1) -> None:
        """Subtract `amount` from the share of `owner`."""
        self.total -= amount
        left = self.held[owner] - amount
        if left:
            self.held[owner] = left
        else:
            del self.held[owner]

    def greediest(self) -> str:
        """Return the owner with the largest share. Of several, the one that has had a share for the longest time. Raises
        ValueError if there are no owners."""
        held = self.held
        return max(held, key=held.__getitem__)

    def gives_way(self, owner: str) -> str | None:
        """Decide who gives way when nothing is left and `owner` wants one more. Returns the owner that must give one back, or
        None if `owner` must be refused.

        An owner with at least the average share is refused without a search for the largest one, because refusals must be cheap
        during a flood of requests."""
        own = self.held.get(owner, 0)
        if own * len(self.held) >= self.total:
            return None
        greediest = self.greediest()
        return greediest if self.held[greediest] > own + 1 else None


class FairQueue[T]:
    """A queue with a separate line for each owner. Each line is first in, first out, and the lines take turns."""

    __slots__ = ("_lines", "shares")

    def __init__(self) -> None:
        self._lines: dict[str, deque[T]] = {}  # the owner whose turn is next comes first
        self.shares = Shares()

    def __len__(self) -> int:
        return self.shares.total

    def put(self, owner: str, item: T) -> None:
        """Add an item to the end of its owner's line."""
        line = self._lines.get(owner)
        if line is None:
            line = self._lines[owner] = deque()
        line.append(item)
        self.shares.take(owner)

    def take(self) -> T:
        """Remove and return the next item. Raises StopIteration if the queue is empty."""
        owner = next(iter(self._lines))
        line = self._lines[owner]
        item = line.popleft()
        if not line or len(self._lines) > 1:
            del self._lines[owner]
            if line:
                self._lines[owner] = line  # now it is the last
        self.shares.give(owner)
        return item

    def remove(self, owner: str, item: T) -> None:
        """Remove an item from its owner's line. Raises KeyError or ValueError if it is not there."""
        line = self._lines[owner]
        line.remove(item)
        if not line:
            del self._lines[owner]
        self.shares.give(owner)

    def drop_last(self, owner: str) -> T:
        """Remove and return the newest item of an owner. Raises KeyError if it has none."""
        line = self._lines[owner]
        item = line.pop()
        if not line:
            del self._lines[owner]
        self.shares.give(owner)
        return item

    def clear(self, gone: Callable[[T], bool] = lambda item: True) -> list[T]:
        """Remove and return the items for which `gone` returns True, by default all."""
        removed: list[T] = []
        lines, self._lines, self.shares = self._lines, {}, Shares()
        for owner, line in lines.items():
            for item in line:
                if gone(item):
                    removed.append(item)
                else:
                    self.put(owner, item)
        return removed
