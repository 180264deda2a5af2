"""When data arrives over a link with delays, rate limits and packet loss. The relay and virtual drills both use this model.

Delays add up, and of several rate limits the lowest holds.

A program that uses TCP never sees a lost packet. It sees a stream that stalls until the packet has been sent again. So each
packet is lost with the given probability, and its stream then stalls for a retransmission timeout. If the retransmission is lost
too, the timeout doubles (RFC 6298, section 5). What is written during a stall arrives at its end.

The model has no fast retransmit, no congestion window and no lost acknowledgements. docs/reference/faults.md says what follows.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from sim.faults.fault_keys import FaultKeys

SEGMENT_BYTES: Final = 1448
"""The data in a full TCP packet on Ethernet."""
MIN_RTO_US: Final = 200_000
"""On a steady link, Linux retransmits after a round trip plus this time (TCP_RTO_MIN). RFC 6298 recommends a second."""
MAX_RTO_US: Final = 120_000_000
"""The timeout stops doubling here (TCP_RTO_MAX)."""


class Loss:
    """The packet loss of one fault in one direction."""

    def __init__(self, share: float, rng: Random) -> None:
        """Raises ValueError unless the share of lost packets is between 0 and 1."""
        check_loss(share)
        self._share, self._rng = share, rng

    def stall_us(self, size: int, round_trip_us: int) -> int:
        """Draw for how long `size` bytes wait for retransmissions. Returns 0 if none of their packets is lost."""
        packets = max(1, -(-size // SEGMENT_BYTES))
        lost = any(self._rng.random() < self._share for _ in range(packets))
        stall_us, timeout_us = 0, round_trip_us + MIN_RTO_US
        while lost:
            stall_us += timeout_us
            timeout_us = min(2 * timeout_us, MAX_RTO_US)
            lost = self._rng.random() < self._share
        return stall_us


def check_loss(share: float) -> None:
    """Raises ValueError unless a link can lose this share of its packets."""
    if not 0 < share < 1:
        raise ValueError(f"the share of lost packets must be above 0 and below 1, not {share}; a partition stops all data")


@dataclass(slots=True, frozen=True)
class Rise:
    """The time in which a delay grows evenly from 0 to its full length."""

    begin_us: int = 0
    duration_us: int = 0

    def reached_us(self, delay_us: int, now: int) -> int:
        """Return how much of the delay applies now."""
        elapsed_us = max(0, now - self.begin_us)
        return delay_us if elapsed_us >= self.duration_us else delay_us * elapsed_us // self.duration_us


AT_ONCE: Final = Rise()

Stalls = dict[Loss, int]
"""The state of one stream: until when each loss has stalled it."""


class Shaper:
    """The delays, rate limits and losses of one direction, each under the label of its fault. All connections in this direction
    share it. Times are microseconds."""

    def __init__(self, count: Callable[[str, int], None], *, counts_only_queued: bool = False) -> None:
        """`count` is called with a label and a number of bytes that this fault has held back. `counts_only_queued`: a rate limit
        counts only the bytes that wait behind others."""
        self._count, self._counts_only_queued = count, counts_only_queued
        self._delays: dict[str, tuple[int, Callable[[], int], Rise]] = {}
        self._rates: dict[str, int] = {}
        self._losses: dict[str, Loss] = {}
        self._free_at = 0
        """When all earlier data has passed the rate limit."""

    @property
    def active(self) -> bool:
        """Whether the direction has any of these faults."""
        return bool(self._delays) or self.queues

    @property
    def queues(self) -> bool:
        """Whether a backlog can build up, behind a rate limit or a lost packet."""
        return bool(self._rates or self._losses)

    def delay_us(self, now: int) -> int:
        """The sum of the delays, without their jitter."""
        return sum(rise.reached_us(delay_us, now) for delay_us, _, rise in self._delays.values())

    @property
    def bytes_per_s(self) -> int | None:
        """The rate limit that holds, if there is one."""
        return min(self._rates.values(), default=None)

    def takes_us(self, size: int) -> int:
        """How long `size` bytes take to pass the rate limit, without their wait for it."""
        bytes_per_s = self.bytes_per_s
        return 0 if bytes_per_s is None else size * 1_000_000 // bytes_per_s

    def busy_us(self, now: int) -> int:
        """How long the data so far still needs to pass the rate limit."""
        return max(0, self._free_at - now)

    def delay(self, label: str, delay_us: int, draw_jitter_us: Callable[[], int], rise: Rise = AT_ONCE) -> None:
        """Delay each piece of data by `delay_us` plus a drawn time."""
        self._delays[label] = delay_us, draw_jitter_us, rise

    def limit(self, label: str, bytes_per_s: int) -> None:
        """Limit the rate of all connections together."""
        self._rates[label] = bytes_per_s

    def lose(self, label: str, loss: Loss) -> None:
        """Let packets be lost."""
        self._losses[label] = loss

    def lift(self, label: str) -> bool:
        """End a fault. Returns whether the caller must plan the waiting data anew, with `due_again`. Otherwise the backlog of a
        rate limit or a loss would outlast its fault."""
        rate_before = self.bytes_per_s
        self._delays.pop(label, None)
        self._rates.pop(label, None)
        if self._losses.pop(label, None) is None and self.bytes_per_s == rate_before:
            return False
        self.forget_backlog()
        return True

    def forget_backlog(self) -> None:
        """Note that no data waits for the rate limit any more."""
        self._free_at = 0

    def due(self, size: int, now: int, stalls: Stalls, back: Shaper | None) -> int:
        """Return when `size` bytes that are sent now arrive, and count the effects. The caller keeps its stream in order.
        `stalls`: the state of that stream. `back`: the opposite direction, whose delay is part of a round trip."""
        is_queued = self._free_at > now
        sent_at = self._pass_limit(size, now)
        if sent_at > now and (is_queued or not self._counts_only_queued):
            self._count(min(self._rates, key=self._rates.__getitem__), size)
        at = sent_at
        for label, loss in self._losses.items():
            if stalls.get(loss, 0) <= sent_at:
                stalls[loss] = sent_at + loss.stall_us(size, self.delay_us(now) + (back.delay_us(now) if back else 0))
            if stalls[loss] > sent_at:
                self._count(label, size)
                at = max(at, stalls[loss])
        for label, (delay_us, draw_jitter_us, rise) in self._delays.items():
            at += rise.reached_us(delay_us, now) + draw_jitter_us()
            self._count(label, size)
        return at

    def due_again(self, size: int, now: int, stalls: Stalls) -> int:
        """Return when waiting data arrives at the latest, under the faults that `lift` has left."""
        for loss in [loss for loss in stalls if loss not in self._losses.values()]:
            del stalls[loss]
        sent_at = self._pass_limit(size, now)
        for loss, until in stalls.items():
            # A stall that was planned far back in the old queue moves up with its data.
            stalls[loss] = min(until, sent_at + self.delay_us(now) + MIN_RTO_US)
        return max([sent_at, *stalls.values()]) + self.delay_us(now)

    def _pass_limit(self, size: int, now: int) -> int:
        bytes_per_s = self.bytes_per_s
        if bytes_per_s is None:
            return now
        self._free_at = max(now, self._free_at) + size * 1_000_000 // bytes_per_s
        return self._free_at


# The faults of scenarios and scripts


@dataclass(slots=True, frozen=True, kw_only=True)
class ShapedDirection:
    """One direction of a link, at the moment when a fault begins on it."""

    shaper: Shaper
    label: str
    """`Shaper.lift` ends the fault with this label."""
    rng: Random
    now_us: int


def _delay(direction: ShapedDirection, keys: FaultKeys) -> None:
    draw_jitter_us = partial(direction.rng.randint, 0, int(keys.jitter_ms * 1000))
    rise = Rise(direction.now_us, int(keys.rise_s * 1e6))
    direction.shaper.delay(direction.label, int(keys.delay_ms * 1000), draw_jitter_us, rise)


def _rate(direction: ShapedDirection, keys: FaultKeys) -> None:
    direction.shaper.limit(direction.label, keys.bytes_per_s)


def _loss(direction: ShapedDirection, keys: FaultKeys) -> None:
    direction.shaper.lose(direction.label, Loss(keys.share, direction.rng))


BEGIN: Final[Mapping[str, Callable[[ShapedDirection, FaultKeys], None]]] = {"delay": _delay, "rate": _rate, "loss": _loss}
"""Kind of fault that slows down links -> what begins it, both in the relay and on virtual time."""
