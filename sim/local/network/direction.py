"""Silences, delays or limits what one endpoint sends to another. An endpoint is a node, or `outside` for all clients. This
module is a part of the relay (`sim.local.network.relay`), which forwards all network traffic of a local cluster."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Final

from sim.local.network.links import Ledger, Pair

if TYPE_CHECKING:
    from sim.local.network.flow import Flow

SLICES_PER_S: Final = 50
"""With a rate limit, data is sent in pieces that take at most 1/50 second each at this rate, so that it flows evenly."""
SMALLEST_PIECE: Final = 64
"""Bytes. Data is not divided into smaller pieces, however low the limit is."""


@dataclass(slots=True)
class _Delay:
    delay_us: int
    jitter_us: int
    rng: Random


class Direction:
    """Controls all bytes that `sender` sends to `receiver`, on all connections between them. Each fault has a label, and several
    faults can affect a direction at the same time. `ledger` counts the effects of each fault."""

    __slots__ = ("_causes", "_delays", "_flows", "_free_at", "_rates", "ledger", "pair", "receiver", "sender")

    def __init__(self, sender: str, receiver: str, ledger: Ledger) -> None:
        self.sender = sender
        self.receiver = receiver
        self.pair: Pair = (sender, receiver)
        self.ledger = ledger
        self._causes: dict[str, None] = {}
        self._delays: dict[str, _Delay] = {}
        self._rates: dict[str, int] = {}
        self._free_at = 0
        """Time (as `now_us`) at which the newest piece may be sent under the rate limit. Later pieces are sent after it."""
        self._flows: dict[Flow, None] = {}

    # Silence

    @property
    def silent(self) -> bool:
        """True while at least one fault silences this direction."""
        return bool(self._causes)

    @property
    def cause(self) -> str | None:
        """Label of the oldest fault that silences this direction, or None. New connections that fail are counted for this
        fault."""
        return next(iter(self._causes), None)

    def silence(self, cause: str) -> None:
        """Silence this direction because of the fault `cause`. Existing connections never transmit in this direction again."""
        self._causes[cause] = None
        toll = self.ledger.toll(cause, self.pair)
        for flow in list(self._flows):
            toll.connections_killed += flow.die(cause)
        self._free_at = 0  # all data that was waiting for its turn is lost

    def restore(self, cause: str) -> None:
        """Remove one cause of silence. New connections work again when no cause is left."""
        self._causes.pop(cause, None)

    def silenced_by(self, cause: str) -> bool:
        """Return whether the fault `cause` silences this direction."""
        return cause in self._causes

    def enter(self, flow: Flow) -> None:
        """Add a connection that sends in this direction."""
        self._flows[flow] = None

    def leave(self, flow: Flow) -> None:
        """Remove a connection that has ended in this direction."""
        self._flows.pop(flow, None)

    # Delay and rate limit

    @property
    def shaped(self) -> bool:
        """True while a delay or a rate limit is active."""
        return bool(self._delays or self._rates)

    def delay(self, label: str, delay_us: int, jitter_us: int, seed: int) -> None:
        """Delay every piece by `delay_us` plus a random time up to `jitter_us`."""
        rng = Random(f"{seed}/{label}/{self.sender}>{self.receiver}")
        self._delays[label] = _Delay(delay_us, jitter_us, rng)

    def limit(self, label: str, bytes_per_s: int) -> None:
        """Limit the rate of all connections together."""
        self._rates[label] = bytes_per_s

    def remove_shaping(self, label: str) -> None:
        """Remove the delays and rate limits of a label. Data that is already buffered is still sent at its planned time."""
        self._delays.pop(label, None)
        self._rates.pop(label, None)
        if not self._rates:
            self._free_at = 0

    def piece_size(self) -> int | None:
        """Return the largest size of a piece in bytes. Without a rate limit, any size is allowed, and the result is None."""
        if not self._rates:
            return None
        return max(SMALLEST_PIECE, min(self._rates.values()) // SLICES_PER_S)

    def due(self, size: int, now: int) -> int:
        """Return the time at which `size` bytes that arrived now must be sent.

        Also counts the bytes in `ledger` as delayed: for every delay, and for the lowest rate limit if they have to wait for
        earlier bytes.
        """
        at = now
        if self._rates:
            slowest = min(self._rates, key=lambda label: self._rates[label])
            if self._free_at > now:
                self.ledger.toll(slowest, self.pair).delayed_bytes += size
            at = self._free_at = max(now, self._free_at) + size * 1_000_000 // self._rates[slowest]
        for label, delay in self._delays.items():
            at += delay.delay_us + delay.rng.randint(0, delay.jitter_us)
            self.ledger.toll(label, self.pair).delayed_bytes += size
        return at
