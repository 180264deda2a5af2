"""Chooses how a client's writes reach the leader of a Raft cluster: directly, or in a tunnel through a follower.

One rule decides: leave a route that is lost, or much slower than another one. Routes are compared by pings, never by writes, so
trying one delays nothing. Distance and an overloaded leader slow down all routes alike, and so change nothing.

A change of the route sends all unanswered commands again, and a backlog delays the pings of whichever route carries it. So a
route that works gets as much extra time as its pings are late. By then, a backlog has drained."""

import math
from collections.abc import Callable
from typing import Final

from node.io.client.link import Channel, Links, Sender
from node.io.client.tunnel import Tunnel
from node.io.client.types import Settings

MARGIN_S: Final = 0.05
"""A route is much slower than another one if its round trip takes twice as long, plus this."""
PATIENCE_S: Final = 0.25
"""The direct route must look much slower for this long before tunnels are opened, and for as long again before one is used.
If all nodes answer unevenly, the time by which that has stretched `Settings.silence_ms` is added."""
NEGLECTED_S: Final = 5.0
"""Tunnels are closed when they have not been checked for this long, well before the leader forgets them."""
FIRST_STAY_S: Final = 1.0
LONGEST_STAY_S: Final = 64.0
"""A tunnel that works is left only when another route has been better for some time. That time grows fourfold from the first to
the longest with each move into a tunnel, because a narrow or lossy link can look good until it is used."""


def _much_slower(delay_s: float, other_s: float) -> bool:
    return delay_s > 2 * other_s + MARGIN_S


class Routes:
    """The routes of one client to the leader. `lost(tunnel, reason)` is called when a tunnel has ended, and `moved(why)` when
    `channel_to` has a new result."""

    def __init__(
        self, settings: Settings, sender: Sender, links: Links, lost: Callable[[Channel, str], None], moved: Callable[[str], None]
    ) -> None:
        self.tunnels: dict[Channel, Tunnel] = {}
        """Connection to a follower -> the tunnel through it. Empty while the direct route is good."""
        self._settings = settings
        self._sender = sender
        self._links = links
        self._lost = lost
        self._moved = moved
        self._leader: str | None = None
        self._used: Tunnel | None = None
        self._opened = 0
        self._open_at = 0.0
        """No tunnel is opened before this time."""
        self._doubted_since = math.inf
        """Since when the direct route has been much slower than the connection to some follower."""
        self._beaten_since = math.inf
        """Since when another route has been better than the one in use."""
        self._drain_s = 0.0
        """The delay of the route in use at that time."""
        self._stay_s = 0.0
        self._tunnel_used_at = -math.inf
        self._checked_at = 0.0

    def channel_to(self, leader: str) -> Channel | None:
        """Return the connection for writes to `leader`, or None if there is none."""
        used = self._used
        return used if used is not None and used.node == leader else self._links.channel_of(leader)

    def check(self, leader: str | None, now: float) -> None:
        """Measure the routes, and change to a better one. Called regularly while commands are unsettled."""
        self._checked_at = now
        if leader != self._leader:
            self._leader = leader
            self._stay_s = 0.0
            self._doubted_since = math.inf
            self._close_all("it no longer leads")
        if leader is None:
            return
        if self._needs_tunnels(leader, now):
            self._keep_tunnels(leader, now)
            self._choose(now)
        elif self.tunnels:
            self._close_all("it is reachable directly")

    def close_neglected(self, now: float) -> None:
        """Close the tunnels after a time without writes, in which they were not pinged. They may have ended unnoticed. A command
        that is sent into such a tunnel has an unknown outcome, and so fails if its session has expired as well."""
        if now - self._checked_at > NEGLECTED_S:
            self._doubted_since = math.inf
            self._close_all("there was nothing to write")

    def _choose(self, now: float) -> None:
        """Change the route if another one has been better for long enough."""
        used = self._used
        direct_s = self._direct_delay_s(self._leader or "", now)
        current_s = direct_s if used is None else used.delay_s(now)
        best: Tunnel | None = None
        best_s = direct_s - MARGIN_S / 2  # the direct route spares the nodes work
        for tunnel in self.tunnels.values():
            if tunnel.delay_s(now) < best_s:
                best, best_s = tunnel, tunnel.delay_s(now)
        is_better = best_s < math.inf if best is None else _much_slower(current_s, best_s)
        if best is used or not is_better:
            self._beaten_since = math.inf
            return
        is_lost = current_s == math.inf
        if self._beaten_since == math.inf:
            self._beaten_since = now
            self._drain_s = 0.0 if is_lost else current_s
        if now - self._beaten_since >= self._wait_s(is_lost):
            self._use(best, now)

    def _wait_s(self, is_lost: bool) -> float:
        """Return for how long another route must be better than the one in use."""
        if self._used is None:
            return 0.0 if is_lost else self._patience_s() + self._drain_s
        # After a pause of the leader all tunnels are silent, and an unused one answers first.
        return self._patience_s() if is_lost else self._stay_s + self._drain_s

    def _patience_s(self) -> float:
        return PATIENCE_S + max(0.0, self._links.silence_s(1) - self._settings.silence_ms / 1000)

    def close(self, carrier: Channel, reason: str) -> None:
        """End the tunnel through this connection, if there is one."""
        tunnel = self.tunnels.pop(carrier, None)
        if tunnel is None:
            return
        was_used = tunnel is self._used
        if was_used:
            self._used = None
            self._beaten_since = math.inf
        self._lost(tunnel, f"through {carrier.node}: {reason}")
        if was_used:
            self._moved(f"the route through {carrier.node} has ended")

    def _use(self, tunnel: Tunnel | None, now: float) -> None:
        if tunnel is not None:
            is_relapse = now - self._tunnel_used_at < LONGEST_STAY_S
            self._stay_s = min(max(FIRST_STAY_S, 4 * self._stay_s), LONGEST_STAY_S) if is_relapse else FIRST_STAY_S
        self._tunnel_used_at = now
        self._used = tunnel
        self._beaten_since = math.inf
        route = "directly" if tunnel is None else f"through {tunnel.carrier.node}"
        self._moved(f"writes go to {self._leader} {route}")

    def _direct_delay_s(self, node: str, now: float) -> float:
        channel = self._links.channel_of(node)
        if channel is None:
            return math.inf
        link = channel.link
        overdue_s = 0.0 if link.slow else now - link.heard - self._settings.ping_ms / 1000
        return max(link.round_trip, overdue_s)

    def _needs_tunnels(self, leader: str, now: float) -> bool:
        direct_s = self._direct_delay_s(leader, now)
        if self._used is not None or direct_s == math.inf:
            return True
        # No tunnel is faster than the connection to its follower.
        if direct_s > MARGIN_S and any(_much_slower(direct_s, self._direct_delay_s(node, now)) for node in self._links.by_name):
            self._doubted_since = min(self._doubted_since, now)
        else:
            self._doubted_since = math.inf
        return now - self._doubted_since >= PATIENCE_S

    def _keep_tunnels(self, leader: str, now: float) -> None:
        if now >= self._open_at:
            self._open_at = now + self._settings.ping_ms / 1000
            for carrier in self._links.channels():
                if carrier.node != leader and carrier not in self.tunnels:
                    self._opened += 1
                    self.tunnels[carrier] = Tunnel(carrier, leader, self._opened, self._settings, self._sender)
        for tunnel in list(self.tunnels.values()):
            tunnel.keep_alive(now)
            if tunnel.end_reason:
                self.close(tunnel.carrier, tunnel.end_reason)

    def _close_all(self, reason: str) -> None:
        self._beaten_since = math.inf
        for carrier in list(self.tunnels):
            self.close(carrier, reason)
