"""Named random streams: each name has its own `random.Random`, derived from one seed.

Every part that draws random numbers (a link, a disk, a process, a fault) uses its own stream. So removing one fault from a
schedule does not change what the others draw.
"""

from collections.abc import Sequence
from hashlib import blake2b
from random import Random


def below(rng: Random, bound: int) -> int:
    """Returns the same number as `rng.randrange(bound)`, but in a fifth of the time. Raises ValueError if `bound` is below 1."""
    if bound <= 0:
        raise ValueError(f"cannot draw a number below {bound}; the bound must be at least 1")
    bits = bound.bit_length()
    drawn = rng.getrandbits(bits)
    while drawn >= bound:
        drawn = rng.getrandbits(bits)
    return drawn


def between(rng: Random, ends: tuple[int, int]) -> int:
    """Returns the same number as `rng.randint(*ends)`, but faster."""
    low, high = ends
    return low + below(rng, high - low + 1)


def pick[T](rng: Random, items: Sequence[T]) -> T:
    """Returns the same item as `rng.choice(items)`, but faster."""
    return items[below(rng, len(items))]


class Streams:
    """The random streams of one run."""

    __slots__ = ("_made", "seed")

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._made: dict[str, Random] = {}

    def fresh(self, name: str) -> Random:
        """Returns a new `Random` that draws the numbers of stream `name` from the first on, even if some were already drawn."""
        # `hash` differs between processes, and a string as seed is slower.
        return Random(int.from_bytes(blake2b(f"{self.seed}/{name}".encode(), digest_size=16).digest(), "big"))

    def of(self, name: str) -> Random:
        """Returns the stream for `name`. It continues after the numbers that were drawn before."""
        made = self._made.get(name)
        if made is None:
            made = self._made[name] = self.fresh(name)
        return made
