"""Asks the nodes of a system whether they serve, and who leads."""

import contextlib
from collections.abc import AsyncIterator
from typing import Final

import trio

from node.admin.errors import ClusterError
from sim.drill.systems.adapter_errors import AdapterErrors
from sim.drill.systems.connection import LONG_S, CallFailed, NodeConnection
from sim.drill.systems.world import SystemDrillWorld
from sim.systems.system import Node, offers

POLL_S: Final = 0.2
START_S: Final = 60.0
"""Longest wait for a new system to serve, unless it may need longer for a recovery."""
RECOVERY_S: Final = 60.0
"""Longest wait for a recovery, unless the system states its own (`System.recovery_s`)."""
SERVED_US: Final = 1_000_000
"""A system has recovered when it has acknowledged writes for this long. The next cut then finds recent writes to lose."""
FIRST_WRITE_US: Final = 5_000_000
"""How long cuts wait for the first acknowledged write."""


class Observer:
    """Tells a drill about a system what Ridethrough's client tells it about Ridethrough."""

    def __init__(self, world: SystemDrillWorld) -> None:
        self.world = world
        self.errors: dict[str, str] = {}
        """Node -> why it was last found not ready."""
        self._system = world.subject.system
        self.adapter_errors = AdapterErrors(self._system)
        self.recovery_s = self._system.recovery_s or RECOVERY_S
        """How long to wait for a recovery."""
        self._has_followers = False
        """Whether a node has ever said that it does not lead. In some systems, all nodes lead."""
        self._ready: dict[str, int] = {}
        """Node that is ready -> when it was asked."""
        self._leads: dict[str, bool] = {}
        """The answers of the nodes that gave one, in the order in which they changed."""
        self._prepared_us = world.now()
        self._acknowledged: list[int] = []
        """When writes were acknowledged: the first since a node was last started, and the latest."""
        self._last_write_us = 0

    def connect(self, node: Node) -> NodeConnection:
        """Return a new connection whose errors the verdict will show."""
        return NodeConnection(self._system, node, self.adapter_errors)

    @contextlib.asynccontextmanager
    async def polling(self) -> AsyncIterator[Observer]:
        """Ask all nodes again and again."""
        async with trio.open_nursery() as nursery:
            for node in self.world.places:
                nursery.start_soon(self._poll_ready, node)
                if offers(self._system, "leads"):
                    nursery.start_soon(self._poll_leads, node)
            yield self
            nursery.cancel_scope.cancel()

    async def _poll_ready(self, node: Node) -> None:
        with contextlib.closing(self.connect(node)) as connection:
            while True:
                asked = self.world.now()
                try:
                    if not await connection.call(self._system.ready, method="ready"):
                        raise CallFailed("`ready` returns no true value")
                    self._ready[node.name] = asked
                except CallFailed as error:
                    self._ready.pop(node.name, None)
                    self.errors[node.name] = str(error)
                await self._pause(node)

    async def _poll_leads(self, node: Node) -> None:
        with contextlib.closing(self.connect(node)) as connection:
            while True:
                try:
                    leads = await connection.leads()
                    self._has_followers |= not leads
                    if self._leads.get(node.name) != leads:
                        self._leads.pop(node.name, None)
                        self._leads[node.name] = leads
                except CallFailed:
                    self._leads.pop(node.name, None)
                await self._pause(node)

    async def _pause(self, node: Node) -> None:
        await trio.sleep(POLL_S)
        while node.name not in self.world.started_us:
            self._leads.pop(node.name, None)
            await trio.sleep(POLL_S)

    def serves(self, node: str) -> bool:
        """Return whether a node's present process was found ready."""
        return node in self.world.started_us and self._ready.get(node, 0) >= self.world.started_us[node]

    def role(self, node: str) -> str | None:
        """Return `leader` or `follower`; `serving` if the system does not tell; None if the node does not answer."""
        if not offers(self._system, "leads"):
            return "serving" if self.serves(node) else None
        if node not in self._leads or node not in self.world.started_us:
            return None
        return "leader" if self._leads[node] else "follower"

    @property
    def leader(self) -> str | None:
        """The only node, or the one that was the last to claim the lead: an isolated leader may not know that it is replaced."""
        if len(self.world.places) == 1:
            return self.world.places[0].name
        return next((node for node in reversed(self._leads) if self.role(node) == "leader"), None)

    @property
    def rival_leaders(self) -> list[str]:
        """The nodes that claim the lead, if there are several and the system should have one."""
        leaders = sorted(node for node in self._leads if self.role(node) == "leader")
        return leaders if self._has_followers and len(leaders) > 1 else []

    def acknowledged(self, invoked_us: int) -> None:
        """Note that a write was acknowledged."""
        self._last_write_us = self.world.now()
        since = max(self.world.started_us.values(), default=0)
        if invoked_us >= since:
            first = self._acknowledged[0] if self._acknowledged and self._acknowledged[0] >= since else invoked_us
            self._acknowledged = [first, invoked_us]

    @property
    def recovered(self) -> bool:
        """Whether all nodes with intact files serve and writes succeed again. Also true if waiting for that is in vain, as when
        no write has ever succeeded."""
        if self.world.will_not_recover or not self._acknowledged:
            return self.world.will_not_recover or self.world.now() - self._prepared_us > FIRST_WRITE_US
        first, latest = self._acknowledged
        ready = all(self.serves(node.name) for node in self.world.places if node.name not in self.world.damaged)
        return ready and first >= max(self.world.started_us.values()) and latest - first >= SERVED_US

    @property
    def takes_writes(self) -> bool:
        """Whether a write was acknowledged just now, or waiting for one is in vain. After a partition, nodes may call themselves
        ready long before."""
        return self.world.will_not_recover or not self._acknowledged or self.world.now() - self._last_write_us < SERVED_US

    async def prepare(self) -> None:
        """Let a new system create what it needs, wait until all nodes serve, and sync their disks. Raises ClusterError."""
        world, first = self.world, self.world.places[0]
        created, node, why = False, first.name, "no answer"
        limit_s = max(START_S, self.recovery_s)
        with trio.move_on_after(limit_s) as starting, contextlib.closing(self.connect(first)) as connection:
            while not world.ended:
                try:
                    if not created:
                        await connection.call(lambda made: self._system.create(made, world.places), LONG_S, method="create")
                        created = True
                    waiting = [place.name for place in world.places if not self.serves(place.name)]
                    if not waiting:
                        await world.sync()
                        self._prepared_us = world.now()
                        return
                    if waiting[0] in world.to_follow:  # all nodes before it serve
                        with trio.CancelScope(shield=True):
                            await world.follow(waiting[0])
                        starting.deadline = trio.current_time() + limit_s
                    node, why = waiting[0], self.errors.get(waiting[0], "no answer")
                except CallFailed as error:
                    why = str(error) if not error.sent else f"create: {error}"
                await trio.sleep(0.1)
        node = next(iter(world.ended), node)
        problem = world.ended.get(node, f"is not ready after {limit_s:g} s ({why})")
        raise ClusterError(f"{world.subject.name} does not start: {node} {problem}; {world.log_end(node)}")
