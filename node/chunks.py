"""The chunks of a snapshot that is too large to be held in memory beside the state."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any


class LazyChunks(Sequence[bytes]):
    """`count` chunks, each of which is made by `make(number)` whenever it is asked for."""

    def __init__(self, count: int, make: Callable[[int], bytes]) -> None:
        self._numbers = range(count)
        self._make = make

    def __len__(self) -> int:
        return len(self._numbers)

    def __iter__(self) -> Iterator[bytes]:
        return map(self._make, self._numbers)

    def __getitem__(self, place: Any) -> Any:
        numbers = self._numbers[place]
        if isinstance(numbers, range):
            return LazyChunks(len(numbers), lambda number: self._make(numbers[number]))
        return self._make(numbers)


def joined(first: Sequence[bytes], second: Sequence[bytes]) -> Sequence[bytes]:
    """Return the chunks of `first` and then those of `second`, without asking for any of them."""
    count = len(first)
    return LazyChunks(count + len(second), lambda number: first[number] if number < count else second[number - count])
