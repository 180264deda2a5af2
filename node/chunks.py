"""Sequences for snapshots that are too large to be held in memory beside the state."""

from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final

from node import system

REST: Final[ContextVar[Callable[[], None]]] = ContextVar("rest", default=lambda: None)
"""What `rest` calls in this thread."""


def rest() -> None:
    """To be called between portions of long work on a snapshot. A thread that works beside a node's main loop may pause here."""
    REST.get()()


class Lazy[Element](Sequence[Element]):
    """`count` elements, each of which is made by `make(number)` whenever it is asked for."""

    def __init__(self, count: int, make: Callable[[int], Element]) -> None:
        self._numbers = range(count)
        self._make = make

    def __len__(self) -> int:
        return len(self._numbers)

    def __iter__(self) -> Iterator[Element]:
        return map(self.__getitem__, range(len(self)))

    def __getitem__(self, place: Any) -> Any:
        numbers = self._numbers[place]
        if isinstance(numbers, range):
            return Lazy(len(numbers), lambda number: self._make(numbers[number]))
        rest()
        return self._make(numbers)


def joined[Element](first: Sequence[Element], second: Sequence[Element]) -> Sequence[Element]:
    """Return the elements of `first` and then those of `second`. If one of them is `Lazy`, so is the result."""
    if not isinstance(first, Lazy) and not isinstance(second, Lazy):
        return [*first, *second]
    count = len(first)
    return Lazy(count + len(second), lambda number: first[number] if number < count else second[number - count])


class ChunkBuffer:
    """Chunks of `size` bytes in total, in memory that returns to the system when they are dropped. The allocator would keep that
    of single chunks, and the state that is restored from them would come on top."""

    def __init__(self, size: int) -> None:
        self._memory = system.zeroed_memory(max(1, size))
        self._starts = [0]

    def append(self, chunk: bytes) -> None:
        self._memory.write(chunk)
        self._starts.append(self._memory.tell())

    def chunks(self) -> Sequence[bytes]:
        """Return those that have been appended so far."""
        return Lazy(len(self._starts) - 1, lambda number: self._memory[self._starts[number] : self._starts[number + 1]])
