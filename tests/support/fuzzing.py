"""Seeded damage to valid input, for tests of parsers.

`FUZZ_ROUNDS=100 pytest tests/node -k fuzz` runs 100 times as many cases."""

import os
from collections.abc import Iterator, Sequence
from itertools import pairwise
from random import Random
from typing import Any

_EDGES = [sign * (1 << bits) + step for bits in (0, 8, 16, 31, 32, 53, 63) for sign in (1, -1) for step in (0, 1)]
VALUES: list[Any] = [
    *_EDGES, (1 << 63) - 1, (1 << 64) - 1, None, True, False, 0.5, 1.0, 1e300, float("inf"), float("nan"),
    "", "0", "42", "\0", "é", "a" * 300, "a" * 3000, [], [[]], {}, {"": 0}, [1] * 3000,
]  # fmt: skip
"""Values that both JSON and msgpack can encode."""


def seeded(count: int) -> Iterator[Random]:
    """Yields a random stream for each case. The seed is printed if the test fails."""
    seed = 0
    try:
        for seed in range(count * int(os.environ.get("FUZZ_ROUNDS", "1"))):
            yield Random(seed)
    finally:
        print(f"last seed: {seed}")


def damage_value(rng: Random, value: Any, others: Sequence[Any]) -> Any:
    """Returns a copy of nested lists and dictionaries with one change. `others`: values to put in."""
    if isinstance(value, list | dict) and value and rng.random() < 0.8:
        copy = value.copy()
        key = rng.choice(list(value)) if isinstance(value, dict) else rng.randrange(len(value))
        if rng.random() < 0.85:
            copy[key] = damage_value(rng, value[key], others)
        elif rng.random() < 0.5:
            del copy[key]
        elif isinstance(copy, list):
            copy.append(value[key])
        else:
            copy[str(rng.choice(others))] = value[key]
        return copy
    if rng.random() < 0.8:
        return rng.choice([[], [[]], [None], [{}]] if isinstance(value, list) and rng.random() < 0.5 else others)
    for _ in range(rng.choice((1, 1, 2, 4, 200))):
        value = [value]
    return value


def damage_bytes(rng: Random, data: bytes, words: Sequence[bytes]) -> bytes:
    """Returns the data with up to three changes. `words`: bytes that mean something in its format."""
    for _ in range(rng.randint(1, 3)):
        start = rng.randint(0, len(data))
        end = start + rng.choice((0, 0, 1, 1, 1, 2, 8, len(data)))
        new = rng.choice((b"", rng.randbytes(1), data[start:end] * 2, rng.choice(words), rng.choice(words)))
        data = data[:start] + new + data[end:]
    return data


def pieces(rng: Random, data: bytes) -> list[bytes]:
    """Returns the data as a network may deliver it."""
    cuts = sorted({0, len(data), *(rng.randint(0, len(data)) for _ in range(rng.randint(1, 6)))})
    return [data[start:end] for start, end in pairwise(cuts)]
