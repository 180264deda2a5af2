"""What the crash test writes to a `System`: short values under many keys, and large ones under a few.

The large values fill logs, so that the program rotates them. They replace each other, so that it has something to compact, and
so that little must be read after each cut."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from sim.crash.recording.recorded_run import Write

WRITERS: Final = 4
SHORT_BYTES: Final = 100
"""Every system must take values below this size."""
LARGE_BYTES: Final = 128 << 10
"""The largest value, unless the system names another size."""
BYTES_PER_S: Final = 2 << 20
MAX_TOTAL_BYTES: Final = 128 << 20
_LARGE_KEYS: Final = 3
"""Of each writer."""
_AFTER_RECOVERY: Final = 3
"""How many keys are overwritten after a recovery, and how many are new."""


@dataclass(slots=True, frozen=True)
class LoadSize:
    """The size of the largest value, and of all large values together."""

    value_bytes: int
    total_bytes: int


ONLY_SHORT: Final = LoadSize(0, 0)


def sizes_to_try(total_bytes: int) -> list[LoadSize]:
    """Returns ever smaller loads. Their values stay below common limits: a length of 16 bits, a page, a buffer of 1 KiB."""
    return [
        LoadSize(LARGE_BYTES, total_bytes),
        LoadSize(30_000, min(total_bytes, 1 << 20)),
        LoadSize(3_900, min(total_bytes, 256 << 10)),
        LoadSize(900, min(total_bytes, 96 << 10)),
    ]


def _value(label: str, size: int, rng: Random) -> str:
    """The label makes it unique, and the random digits keep a program from compressing it to nothing."""
    return f"{label}-{rng.randbytes(size // 2 + 1).hex()}"[: max(size, len(label) + 3)]


def _short_size(rng: Random) -> int:
    return rng.randint(8, 80)


class WriteSource:
    """The keys and values of one writer. Each value is unique, and each key has a single writer."""

    def __init__(self, writer: int, size: LoadSize, rng: Random) -> None:
        self._writer = writer
        self._size = size
        self._rng = rng
        self._writes = 0
        self._keys = _LARGE_KEYS
        self._large_bytes = 0

    @property
    def finished(self) -> bool:
        """Whether it has made its share of the large values."""
        return self._large_bytes >= self._size.total_bytes / WRITERS

    def next(self, progress: float) -> tuple[str, str]:
        """Returns a key and a value. `progress`: the share of the large values that may have been made by now."""
        rng = self._rng
        self._writes += 1
        due = self._large_bytes < min(progress, 1) * self._size.total_bytes / WRITERS
        if due and rng.random() < 0.5:
            key, size = rng.randint(1, _LARGE_KEYS), self._large_size()
            self._large_bytes += size
        elif self._keys > _LARGE_KEYS and rng.random() < 0.5:
            key, size = rng.randint(1, self._keys), _short_size(rng)
        else:
            self._keys += 1
            key, size = self._keys, _short_size(rng)
        return f"k{self._writer}-{key}", _value(f"v{self._writer}-{self._writes}", size, rng)

    def _large_size(self) -> int:
        largest = self._size.value_bytes
        if not self._large_bytes:
            return largest
        if self._rng.random() < 0.7:
            return self._rng.randint(largest // 2, largest)
        return round(SHORT_BYTES * math.pow(largest / SHORT_BYTES, self._rng.random()))  # every order of magnitude alike


def after_recovery(writes: Sequence[Write], position: int) -> list[tuple[str, str]]:
    """Returns the keys and values to write after a cut. They are short, so that no limit of a system can refuse them."""
    rng = Random(f"after {position}")
    # The last keys are those that the cut may have torn.
    recent = list(dict.fromkeys(write.key for write in reversed(writes) if write.began <= position))
    new = [f"k{WRITERS + 1}-{number}" for number in range(1, _AFTER_RECOVERY + 1)]
    keys = [*recent[: _AFTER_RECOVERY - 1], *recent[_AFTER_RECOVERY - 1 :][-1:], *new]
    rng.shuffle(keys)
    return [(key, _value(f"v{WRITERS + 1}-{number}", _short_size(rng), rng)) for number, key in enumerate(keys, 1)]
