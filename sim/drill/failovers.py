"""Watches whether another node takes over when a cut or fault takes the leader away, and prolongs the fault until one has."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

import trio

from sim.check.history import Operation
from sim.check.records import FailoverRecord
from sim.drill.live import Live
from sim.drill.world import DrillWorld
from sim.faults.shapes import Pair, Role, reach
from sim.scenario.scenario import ClusterShape, PowerCut, ScenarioFault, plugin_of
from sim.scenario.targets import stopped_by_partition

POLL_S: Final = 0.05


@dataclass(slots=True, eq=False, kw_only=True)
class Disturbance:
    """A cut or fault that is active."""

    plan: PowerCut | ScenarioFault
    label: str
    """Such as `cut 1` or `fault 2`."""
    at_us: int
    leader: str | None
    """The node that led when it began."""
    down: Collection[str] = ()
    """The nodes that it has stopped, or cut off from everybody."""
    cut: Collection[Pair] = ()
    """The directions that it blocks."""
    successor: str | None = None
    """The node that has taken over."""
    taken_over_us: int = 0
    """When that node was first seen to acknowledge a write."""

    @property
    def planned_s(self) -> float:
        """How long it lasts if it is not prolonged."""
        return self.plan.dark_s if isinstance(self.plan, PowerCut) else self.plan.for_s

    @property
    def aims_at(self) -> Role:
        """The role by which the scenario names its target."""
        if isinstance(self.plan, PowerCut):
            return "leader" if self.plan.domain == "leader" else ""
        return self.plan.aims_at

    def separates(self, one: str | None, other: str) -> bool:
        """Return whether it blocks a direction between two nodes."""
        return (one, other) in self.cut or (other, one) in self.cut


class Failovers(ABC):
    """A subclass says what a failover looks like from outside."""

    def __init__(self, world: DrillWorld, live: Live) -> None:
        self.records: list[FailoverRecord] = []
        """One for each cut or fault that has taken the leader away, or was meant to."""
        self._now = world.now
        self._live = live
        self._nodes = [node.id for node in world.nodes]
        self._active: list[Disturbance] = []

    @abstractmethod
    def add(self, operation: Operation) -> None:
        """Take a finished operation into account."""

    @abstractmethod
    def _has_failed_over(self, disturbance: Disturbance) -> bool:
        """Return whether another node has taken over since the cut or fault began."""

    @abstractmethod
    def _obstacle(self, disturbance: Disturbance, active: Collection[Disturbance]) -> str:
        """Return why no node can replace the leader of `disturbance` during those that are `active`; empty if one may."""

    @property
    def operator_is_busy(self) -> bool:
        """Whether an operator is mending what an earlier fault did. The next one waits for that."""
        return False

    def start_operator(self, nursery: trio.Nursery) -> None:  # noqa: B027 - optional
        """Start a task that plays the operator, if the nodes need one. It may raise ClusterError."""

    async def hold(self, disturbance: Disturbance) -> bool:
        """Wait for the planned time of a cut or fault, and then for a failover if its plan says so. Returns whether it was
        prolonged."""
        self._active.append(disturbance)
        try:
            await trio.sleep(disturbance.planned_s)
            # Faults that overlap on purpose may leave no majority. Nobody expects a failover then.
            hindrance = self._obstacle(disturbance, self._active)
            prolonged_us = await self._prolong(disturbance)
            self._record(disturbance, prolonged_us, hindrance)
        finally:
            self._active.remove(disturbance)
        return prolonged_us > 0

    async def _prolong(self, disturbance: Disturbance) -> int:
        limit_s, began_us = disturbance.plan.wait_for_failover_s, self._now()
        if not limit_s or not self._is_worth_waiting(disturbance):
            return 0
        if disturbance.successor is None:
            self._live.note(began_us, f"{disturbance.label} goes on until another node takes over, for at most {limit_s:g} s")
        with trio.move_on_after(limit_s):
            while self._is_worth_waiting(disturbance):
                await trio.sleep(POLL_S)
        return self._now() - began_us

    def _is_worth_waiting(self, disturbance: Disturbance) -> bool:
        if not self._takes_leader(disturbance) or self._has_failed_over(disturbance):
            return False
        return not self._obstacle(disturbance, self._active)

    def _takes_leader(self, disturbance: Disturbance) -> bool:
        """Return whether the leader is down, or reaches no majority."""
        leader = disturbance.leader
        if leader is None or leader in disturbance.down:
            return leader is not None
        # Of two nodes, an isolated follower leaves the leader without a majority too. It is not meant to take over.
        if not disturbance.cut or disturbance.aims_at == "follower":
            return False
        members = self._members()
        return 2 * sum(not disturbance.separates(leader, node) for node in members) <= len(members)

    def _members(self) -> list[str]:
        return [node for node in self._nodes if node not in self._live.outside]

    def _candidates(self, disturbance: Disturbance, active: Collection[Disturbance]) -> list[str]:
        """Return the nodes that run during those that are `active`, without the old leader."""
        lost = {disturbance.leader, *(node for other in active for node in other.down)}
        return [node for node in self._nodes if node not in lost and not self._live.is_gone(node)]

    def _lack_of_majority(self, disturbance: Disturbance, active: Collection[Disturbance]) -> str:
        cut = {*other.cut for other in active}
        if 2 * reach(self._candidates(disturbance, active), cut) > len(self._members()):
            return ""
        return "the other nodes were no majority"

    def _record(self, disturbance: Disturbance, prolonged_us: int, hindrance: str) -> None:
        """`hindrance`: the obstacle at its planned end."""
        leader, awaited = disturbance.leader, bool(disturbance.plan.wait_for_failover_s)
        required = disturbance.aims_at == "leader"
        if leader is None:
            obstacle = "no node was known to lead"
        elif not self._takes_leader(disturbance):
            obstacle, required = f"{leader} led, and still reached a majority", required and awaited
        elif not self._candidates(disturbance, [disturbance]):
            obstacle, required = "there was no other node", False
        elif obstacle := self._obstacle(disturbance, [disturbance]):
            required = required or awaited
        elif hindrance:
            obstacle, required = f"{hindrance}, because of another cut or fault", False
        else:
            required = required or awaited
        if not (required or awaited or self._takes_leader(disturbance)):
            return
        self.records.append(self._new_record(disturbance, prolonged_us, required, obstacle))

    def _new_record(self, disturbance: Disturbance, prolonged_us: int, required: bool, obstacle: str) -> FailoverRecord:
        return FailoverRecord(
            label=disturbance.label,
            leader=disturbance.leader,
            successor=disturbance.successor,
            took_us=None if disturbance.successor is None else disturbance.taken_over_us - disturbance.at_us,
            lasted_us=self._now() - disturbance.at_us,
            prolonged_us=prolonged_us,
            awaited=bool(disturbance.plan.wait_for_failover_s),
            required=required,
            obstacle=obstacle,
        )


class OwnFailovers(Failovers):
    """Those of Ridethrough's nodes, which acknowledge no write without a quorum. So no write can be the old leader's."""

    def __init__(self, world: DrillWorld, live: Live, shape: ClusterShape, leader: Callable[[], str | None]) -> None:
        """`leader` returns the leader that a client knows."""
        super().__init__(world, live)
        self._shape = shape
        self._leader = leader
        self._latest_write_us = 0
        """When the latest acknowledged write was sent."""

    def add(self, operation: Operation) -> None:
        """Note acknowledged writes."""
        if operation.op == "write" and operation.outcome == "ok":
            self._latest_write_us = max(self._latest_write_us, operation.invoke)

    def _has_failed_over(self, disturbance: Disturbance) -> bool:
        # A new leader is enough, because the training data of a ranking model may have run out.
        return self._latest_write_us > disturbance.at_us or self._leader() not in (None, disturbance.leader)

    def _obstacle(self, disturbance: Disturbance, active: Collection[Disturbance]) -> str:
        if self._shape.committee is not None:
            return "the leader changes with every block"
        if protocol := plugin_of(self._shape):
            down = [*other.down for other in active]
            cut = [*other.cut for other in active]
            return protocol.stopped_without(self._nodes, down) or stopped_by_partition(protocol, self._nodes, cut)
        return self._lack_of_majority(disturbance, active)
