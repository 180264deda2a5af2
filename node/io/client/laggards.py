"""Remembers which nodes lag behind the others, so that a client asks them last.

A node that is cut off from its peers, or far behind them, still answers a client's heartbeats at once. Only queries show the
problem: their answers are stale, or they wait for a quorum until another node has answered. So now and then, one query tries
such a node again. Times are in seconds.
"""

from typing import Final

from node.protocol import Consistency

RETRY_S: Final = {Consistency.ANY: 1.0, Consistency.BOUNDED: 3.0, Consistency.LINEARIZABLE: 3.0}
"""The time between two such attempts. A stale answer comes at once, but waiting for a quorum in vain costs a query `hedge_ms`."""


class Laggards:
    """One client's record. It is kept for each consistency, because a node may be fresh and still be slow to reach a quorum."""

    def __init__(self) -> None:
        self._retry_at: dict[Consistency, dict[str, float]] = {level: {} for level in Consistency}

    def lags(self, node: str, consistency: Consistency, now: float) -> bool:
        """Whether a query should ask other nodes first. A node that fails the weakest consistency would fail all."""
        return now < self._retry_at[consistency].get(node, now) or now < self._retry_at[Consistency.ANY].get(node, now)

    def lagged(self, node: str, consistency: Consistency, now: float) -> None:
        """Note that a node's answer was stale, or has not come in time."""
        self._retry_at[consistency][node] = now + RETRY_S[consistency]

    def asked(self, node: str, consistency: Consistency, now: float) -> None:
        """Note a request. If it tries a laggard again, other queries need not."""
        if node in self._retry_at[consistency]:
            self.lagged(node, consistency, now)

    def kept_up(self, node: str, consistency: Consistency) -> None:
        """Note a fresh answer that came in time."""
        if node in self._retry_at[consistency]:
            # An outage may have ended for the others, too. The first node that is seen to recover must not get the whole load.
            self._retry_at[consistency].clear()
