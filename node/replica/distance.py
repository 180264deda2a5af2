"""Notices that the disks or the links of every quorum are slow, and says which settings do not suit the distance.

Other causes of long round trips need other remedies, so they must not lead to this advice. One sick peer is not needed for a
quorum. A node that is sick itself is called slow by the protocol. And under overload, round trips are sometimes short, or they
keep growing, whereas a distance stays the same.
"""

import math
from collections.abc import Mapping
from typing import Any, Final

from consensus import quorum
from consensus.core import NEVER, CoreView
from node.effects import Effects
from node.settings import Settings

LOOK_US: Final = 1_000_000
LOOKS: Final = 6
"""A slowness must be seen this many times in a row. That takes longer than a hiccup, and than finding a slow node."""
DISK_LOOKS: Final = 30
"""Only a write shows how slow a disk is. Where writes are rare, those of this many looks count."""
SLOW_SYNC_US: Final = 100_000
"""A healthy disk is several times as quick as this, even one that spins."""
SPREAD: Final = 1.5
"""The longest of these round trips may be this many times the shortest."""
NEAR_US: Final = 100_000
"""The default settings suit round trips up to this."""
SLACK: Final = 1.1
"""A measured round trip includes the work of two nodes, so it may be this many times the network's."""
STEP_MS: Final = 50
"""Advice is for a multiple of this round trip, so that nodes usually name the same values."""
ROUND_TRIPS: Final = {"election_ms": (1.2, 2), "round_ms": (1.2, 3), "fresh_ms": (10.0, 10)}
"""Key of [timing] -> how many round trips it must cover, and how many are advised. A read barrier takes up to three and a half.
The state is two barriers old just before the second returns, and `StateGrowsOld` is raised at three quarters of `fresh_ms`."""
REQUEST_ROUND_TRIPS: Final = 12
"""The longest request is a caller's first write over HTTP, for which the node must connect and open a session."""


def round_trip_to_quorum(view: CoreView, quorum_size: int | None) -> int:
    """Return the microseconds until a quorum has answered this node, or NEVER. `quorum_size`: None if majorities decide."""
    times = {member: 0 if member == view.node else view.round_trips.get(member, NEVER) for member in view.members}
    if quorum_size:
        return sorted(times.values())[quorum_size - 1]
    return quorum.time_of_quickest(view.quorums or (view.members,), times)


def advice_text(round_trip_us: int, advice: Mapping[str, int]) -> str:
    """Return the advice as sentences for the operator."""
    values = " and ".join(f"{key} = {value}" for key, value in advice.items())
    request_ms = REQUEST_ROUND_TRIPS * _rounded_ms(round_trip_us)
    return (
        f"a round trip to a quorum takes {round_trip_us // 1000} ms. Set {values} under [timing] on every node. "
        f"Allow linearizable queries (patience_ms) and HTTP writes (deadline_ms) {request_ms} ms"
    )


def slowness_text(status: Mapping[str, Any]) -> str:
    """Return the figures of a node's status that show how slow the cluster is, as a sentence for the operator."""
    parts = []
    if status.get("slow_disks") and status.get("sync_us"):
        parts.append(f"a write to disk takes {status['sync_us'] // 1000} ms")
    if status.get("slow_links") and (status.get("round_trip_us") or 0) > NEAR_US:
        parts.append(f"a round trip takes {status['round_trip_us'] // 1000} ms")
    if status.get("timeout_us"):
        parts.append(f"the time-out for a leader is {status['timeout_us'] // 1000} ms")
    return f"At present, {', and '.join(parts)}." if parts else ""


def _rounded_ms(round_trip_us: int) -> int:
    return math.ceil(round_trip_us * SLACK / 1000 / STEP_MS) * STEP_MS


class DistanceWatch:
    """What one node has found out about the disks and links of a quorum."""

    def __init__(self, settings: Settings, quorum_size: int | None) -> None:
        self._timeout_key = "round_ms" if quorum_size else "election_ms"
        self._configured_us = settings.round if quorum_size else settings.election
        self._fresh_us = settings.fresh
        self.quorum_size = quorum_size
        self._round_trips: list[int] = []
        self._syncs: list[int] = []
        self._narrow_looks = 0  # how many in a row have found the links full
        self.due = 0 if self._configured_us else NEVER
        """From when on `look` should be called."""
        self.round_trip_us: int | None = None
        """The shortest recent round trip to a quorum. None if none has answered, or this node is slow."""
        self.advice: dict[str, int] = {}
        """Key of [timing] -> the value to which it should be raised."""
        self.slow_disks: bool | None = None
        """Whether even the quickest quorum has slow disks. None if no write was measured lately."""

    @property
    def slow_links(self) -> bool | None:
        """Whether a quorum is farther from this node than `fresh_ms` provides for. So an operator who intends the distance, and
        has followed the advice, is left in peace. Also true if all links are too narrow for the load. None if there is no
        round trip."""
        if self._narrow_looks >= LOOKS:
            return True
        return None if self.round_trip_us is None else "fresh_ms" in self.advice

    def look(self, view: CoreView, is_slow: bool, now: int, effects: Effects) -> None:
        """Update the findings, and log the advice when it begins or rises."""
        self.due = now + LOOK_US
        self._look_at_disks(view)
        # With Raft, only the leader's links queue, so a follower's round trip to a quorum does not show that links are narrow.
        is_narrow = view.narrow_links and view.round_trips.get(view.leader or "", 0) > NEAR_US
        self._narrow_looks = self._narrow_looks + 1 if is_narrow else 0
        self._round_trips.append(NEVER if is_slow else round_trip_to_quorum(view, self.quorum_size))
        del self._round_trips[:-LOOKS]
        shortest = min(self._round_trips)
        self.round_trip_us = None if shortest == NEVER else shortest

        advice = self._advice_for(shortest, max(view.timeout, self._configured_us))
        self.advice = {key: value for key, value in self.advice.items() if key in advice}
        is_steady = len(self._round_trips) == LOOKS and max(self._round_trips) <= SPREAD * shortest
        if is_steady and any(value > self.advice.get(key, 0) for key, value in advice.items()):
            self.advice = advice
            effects.events.append(("timeouts_too_short", {"advice": advice_text(shortest, advice)}))

    def _look_at_disks(self, view: CoreView) -> None:
        self._syncs.append(view.sync_time)
        del self._syncs[:-DISK_LOOKS]
        latest = [sync_us for sync_us in self._syncs if sync_us][-LOOKS:]
        self.slow_disks = (len(latest) == LOOKS and min(latest) >= SLOW_SYNC_US) if latest else None

    def _advice_for(self, round_trip_us: int, timeout_us: int) -> dict[str, int]:
        """`timeout_us`: the present time-out. It grows by itself, so it is too short only if `longest_ms` holds it back."""
        if round_trip_us == NEVER or round_trip_us <= NEAR_US * SLACK:
            return {}
        advice = {}
        for key, present_us in ((self._timeout_key, timeout_us), ("fresh_ms", self._fresh_us)):
            needed, advised = ROUND_TRIPS[key]
            if present_us * SLACK < needed * round_trip_us:
                advice[key] = advised * _rounded_ms(round_trip_us)
        return advice
