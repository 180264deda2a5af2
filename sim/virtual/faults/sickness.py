"""Lasting faults that leave nodes working, but slowly. `sim.virtual.phases.sick_rounds` applies them.

Links are slowed down as in a drill (`sim.faults.shaping`), so a narrow link counts bytes, and a lost packet stalls its stream.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from sim.faults.shaping import Loss, Shaper
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import TURN_US
from sim.virtual.net.network import Link

LATE: Final = "late links"
NARROW: Final = "narrow links"
LOSSY: Final = "lossy links"
SLOW_DISK: Final = "slow disk"
SLOW_CPU: Final = "slow CPU"
STEADY: Final = (LATE, SLOW_DISK, SLOW_CPU)
"""These delay everything by about the same time, and by too little for an election timeout. So plain Raft keeps its leader."""
SICKNESSES: Final = (*STEADY, NARROW, LOSSY)

COST_US: Final = (45_000, 60_000)
"""The range of what a steady sickness adds to a round trip, a sync or a turn."""
NARROW_BYTES_PER_S: Final = 1_200
"""The rate of a narrow link. It carries a heartbeat in time, but not all that a leader sends."""
LOSS: Final = 0.3
"""The share of packets that a lossy link loses."""
_UNLIMITED_BYTES_PER_S: Final = 1_000_000
"""At this rate a byte takes a microsecond, so a shaper counts all data, and hardly delays it."""
_LABEL: Final = "sickness"


class Sickness:
    """Makes nodes slow, until `cure` is called."""

    def __init__(self, world: BaseWorld, rng: Random, cost_us: int = 0) -> None:
        """`cost_us`: what a steady sickness adds. If it is 0, it is drawn from `COST_US`."""
        self._world = world
        self._rng = rng
        self._cost_us = cost_us or rng.randint(*COST_US)
        self._shaped: list[tuple[Link, Shaper]] = []
        self._counted_bytes = 0

    def infect(self, kind: str, nodes: Sequence[str]) -> None:
        """Give these nodes one of `SICKNESSES`."""
        hosts = [self._world.hosts[name] for name in nodes]
        if kind == SLOW_DISK:
            for host in hosts:
                host.sync_delay_us = self._cost_us
        elif kind == SLOW_CPU:
            for host in hosts:
                host.turn_cost = self._cost_us
        elif kind == NARROW:
            self.limit(nodes, NARROW_BYTES_PER_S)
        else:
            for link in self._world.network.peer_links():
                if link.source in nodes or link.dest in nodes:
                    self._shape(link, self._shaper_for(kind))

    def limit(self, nodes: Sequence[str], bytes_per_s: int) -> None:
        """Limit the rate of each link from these nodes to their peers."""
        for name in nodes:
            for link in self._world.hosts[name].sender.links.values():
                self._limit(link, bytes_per_s)

    def limit_towards(self, name: str) -> None:
        """Make the links from its peers to a node narrow."""
        for link in self._world.network.peer_links():
            if link.dest == name:
                self._limit(link, NARROW_BYTES_PER_S)

    def _limit(self, link: Link, bytes_per_s: int) -> None:
        shaper = Shaper(self._count)
        shaper.limit(_LABEL, bytes_per_s)
        self._shape(link, shaper)

    def measure_bytes_per_s(self, name: str, duration_us: int) -> int:
        """Let a healthy cluster run for a while, and return the mean rate of the links from a node to its peers."""
        self._counted_bytes = 0
        self.limit([name], _UNLIMITED_BYTES_PER_S)
        self._world.timeline.run(self._world.timeline.now + duration_us)
        self.cure()
        return self._counted_bytes * 1_000_000 // duration_us // (len(self._world.names) - 1)

    def cure(self) -> None:
        """Make all nodes healthy. Messages and syncs that were held back go on at once."""
        for link, shaper in self._shaped:
            shaper.lift(_LABEL)
            link.shape(shaper, shaper, plan_again=True)
        self._shaped = []
        for host in self._world.hosts.values():
            host.turn_cost = TURN_US
            host.lanes.end_delay()

    def _shaper_for(self, kind: str) -> Shaper:
        shaper = Shaper(self._count)
        if kind == LOSSY:
            shaper.lose(_LABEL, Loss(LOSS, self._rng))
        else:
            shaper.delay(_LABEL, self._cost_us // 2, lambda: 0)
        return shaper

    def _shape(self, link: Link, shaper: Shaper) -> None:
        link.shape(shaper, back=shaper)  # both directions have the same delay
        self._shaped.append((link, shaper))

    def _count(self, label: str, size: int) -> None:
        self._counted_bytes += size
