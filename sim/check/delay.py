"""A check of real time says when the run was late, as a list of delays (`sim.check.verdict.Check.delays`).
`sim.check.run.stalls` compares these with the stalls of the machine."""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass

from sim.check.history import Operation


@dataclass(slots=True, frozen=True)
class Delay:
    """A time in which something was awaited for longer than a check allows."""

    begin_us: int
    end_us: int
    limit_us: int
    ended: bool = True
    """False if what was awaited never came, as with a request that timed out. Then nobody knows how much time was lacking."""

    @property
    def since_us(self) -> int:
        """From when on stalls count. A request that is refused at once has no duration, but suffers from what came before."""
        return min(self.begin_us, self.end_us - self.limit_us)


def delay_of(operation: Operation, limit_us: int, answered: bool) -> Delay:
    """Return the delay of a request that is known to be late."""
    end_us = operation.invoke + limit_us if operation.returned is None else operation.returned
    return Delay(operation.invoke, end_us, limit_us, ended=answered)


def is_in_time(operation: Operation, limit_us: int) -> bool:
    """Return whether a request succeeded within `limit_us`."""
    return operation.outcome == "ok" and (operation.returned or 0) - operation.invoke <= limit_us


def late_requests(operations: Iterable[Operation], limit_us: int) -> list[Delay]:
    """Return a delay for each request that did not succeed within `limit_us`."""
    return [delay_of(o, limit_us, answered=o.outcome == "ok") for o in operations if not is_in_time(o, limit_us)]


def allowed_misses(count: int, share: float) -> int:
    """Return how many of `count` requests may be late if `share` of them must be in time."""
    # Rounding up `count * share` can be off by one: 100 * 0.07 is a little more than 7.
    return count - bisect_left(range(count), share, key=lambda in_time: in_time / count)
