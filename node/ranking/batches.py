"""Divides many rows into commands that are small enough for a node."""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from node.ranking.commands import MAX_BIAS, MAX_ROWS, CommandError, observe, set_factors, show
from node.ranking.ids import Id
from node.ranking.settings import ONE

MAX_BYTES: Final = 60_000
"""Maximum size of a command with several rows. Nodes accept 64 KiB by default (`limits.max_command_bytes`)."""
LARGEST_FACTOR: Final = MAX_BIAS // ONE


def batches(count: int, encode: Callable[[int, int], bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield commands that together contain all `count` rows, as pairs (stop, command). `stop`: number of rows in this command and
    all earlier ones. `encode(start, stop)` returns a command for the rows [start:stop]."""
    start = 0
    while start < count:
        stop = min(count, start + MAX_ROWS)
        command = encode(start, stop)
        while len(command) > MAX_BYTES and stop - start > 1:
            stop = (start + stop) // 2
            command = encode(start, stop)
        yield stop, command
        start = stop


def observe_batches(interactions: Sequence[tuple[Id, Id] | tuple[Id, Id, int]]) -> list[bytes]:
    """Return OBSERVE commands for any number of interactions. Raises CommandError like `node.ranking.commands.observe`."""
    return [command for _, command in batches(len(interactions), lambda start, stop: observe(interactions[start:stop]))]


def factor_batches(table: str, rows: Mapping[Id, Sequence[float]]) -> list[bytes]:
    """Return SET commands for any number of rows: id -> factors, which are rounded to multiples of 2**-16. Raises CommandError if
    the rows differ in length, or if a factor is no number from -256 to 256."""
    ids, values = list(rows), [in_q16(identity, row) for identity, row in rows.items()]
    if len(set(map(len, values))) > 1:
        raise CommandError("all rows need the same number of factors")
    return [
        command for _, command in batches(len(ids), lambda start, stop: set_factors(table, ids[start:stop], values[start:stop]))
    ]


def in_q16(identity: Id, row: Sequence[float]) -> list[int]:
    """Return the factors of a user or an item as the model stores them. Raises CommandError."""
    with contextlib.suppress(TypeError, ValueError, OverflowError):
        if all(abs(value) <= LARGEST_FACTOR for value in row):
            return [round(float(value) * ONE) for value in row]
    raise CommandError(f"the factors of {show(identity)} must be a list of numbers from -{LARGEST_FACTOR} to {LARGEST_FACTOR}")
