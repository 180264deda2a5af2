"""The oracle that bounds the time in which a BFT member catches up.

The checks of liveness at the end of a run do not: they begin when the Byzantine members have stopped, or are not needed.
"""

from dataclasses import dataclass
from typing import Any, ClassVar, Final

from consensus.bft.messages import BatchRequest, BlockRequest
from consensus.bft.storage.sync import MAX_DOUBLINGS
from consensus.bft.timing import Timing
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle

BASE_US: Final = 3_500_000
"""Part of the limit: the time for a state that nobody sends (3 s), and for all that correct peers send in a simulated run."""
TIMEOUTS_A_MEMBER: Final = 2
"""The other part: for each member, this many requests may stay unanswered."""


@dataclass(slots=True)
class _CatchUp:
    """A member has been sending requests from `since` to `asked_at`. All correct peers had committed `height` at the start."""

    life: int
    since: int
    asked_at: int
    height: int


class CatchingUp(Oracle):
    """A member that fetches blocks, batches or a state reaches the height of its correct peers within a limit, whatever the
    Byzantine members do. The limit does not depend on how much it has missed, because correct peers send that in milliseconds.
    So only times without other faults are judged, and only in runs with quick links.

    Counts a *timed catch-up* when it begins to judge a member that is behind."""

    name = "catching up"
    listens: ClassVar[tuple[type, ...]] = (BlockRequest, BatchRequest)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        plan, usual = world.plan, Timing()
        self._resend = plan.timing.get("resend", usual.resend)
        self._limit = BASE_US + TIMEOUTS_A_MEMBER * plan.nodes * self._resend
        unthrottled = plan.timing.get("served_bytes", usual.served_bytes) >= usual.served_bytes
        links = plan.weather
        quick = links.low + links.spread <= 5_000 and links.bulk <= 1_000 and links.loss <= 0.01
        self._applies = unthrottled and quick and not plan.over_budget and not plan.changes_committee
        self._running: dict[str, _CatchUp] = {}

    def said(self, host: Host, dest: str, message: Any) -> None:
        if not self._applies:
            return
        if not self._is_calm():
            self._running.clear()
            return
        now, began = self.world.timeline.now, self._running.get(host.name)
        # A member that lacks something repeats its request within this time. So after a longer pause, it lacked nothing.
        longest_pause = self._resend + (self._resend << MAX_DOUBLINGS)
        if began is not None and began.life == host.life and now - began.asked_at <= longest_pause:
            began.asked_at = now
            if now - began.since <= self._limit:
                return
            if _height(host) < began.height:
                self.violated(
                    f"{host.name} has been fetching for {(now - began.since) / 1e6:.1f} s without a fault besides Byzantine "
                    f"members, and is at height {_height(host)}; all its correct peers were at {began.height} or above before",
                    host.name,
                )
        peers = [peer for peer in self.world.hosts.values() if peer is not host and peer.running and not peer.lied]
        height = min([_height(peer) for peer in peers], default=0)
        self._running[host.name] = _CatchUp(host.life, now, now, height)
        if _height(host) < height:
            self.world.count("timed catch-ups")

    def _is_calm(self) -> bool:
        """Whether Byzantine members are the only fault at present."""
        world = self.world
        if world.phase != "faults" or world.damage.diverged:
            return False
        if any(kind != "byzantine" for kind in world.unplanned_faults.values()):
            return False
        return all(running.course is None or running.fault.kind == "byzantine" for running in world.running)


def _height(host: Host) -> int:
    """Returns the height of the last block that a running node has committed."""
    assert host.replica is not None
    height: int = host.replica.core.observe().facts["committed_height"]
    return height
