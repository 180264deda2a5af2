"""Recognizes the failovers of another program, and plays its operator if it needs one."""

import contextlib
from collections.abc import Collection, Sequence
from typing import Final

import trio

from node.admin.errors import ClusterError
from sim.check.history import Operation
from sim.drill.failovers import POLL_S, Disturbance, Failovers
from sim.drill.live import Live
from sim.drill.systems.connection import CallFailed
from sim.drill.systems.observer import Observer
from sim.drill.systems.reads import cut_off
from sim.systems.system import offers

SERVED_US: Final = 2_000_000
"""A prolonged fault goes on for this long after a new leader's first write, so that both sides have something to lose."""
NOTICE_US: Final = 1_000_000
"""An operator promotes a node when the leader has been away for this long."""
PROMOTE_S: Final = 60.0
"""Time limit of `System.promote`."""
SERVE_S: Final = 20.0
"""Longest wait of an operator for a node to serve."""


class SystemFailovers(Failovers):
    """A node has taken over when it says that it leads, and then acknowledges a write.

    An acknowledgement alone would prove nothing: a follower, or its client's library, may pass writes on to the old leader."""

    def __init__(self, observer: Observer, live: Live) -> None:
        super().__init__(observer.world, live)
        self.records = observer.world.failovers
        self._observer = observer
        self._world = observer.world
        self._system = observer.world.subject.system
        self._leads_since_us: dict[str, int] = {}
        """Node that says that it leads -> when that was first seen."""
        self._any_write = False
        self._promoted_for: list[Disturbance] = []
        self._in_step = False

    def add(self, operation: Operation) -> None:
        """Look whether an operation is the first write of a new leader."""
        leading = [node for node in self._nodes if self._observer.role(node) == "leader"]
        self._leads_since_us = {node: self._leads_since_us.get(node, self._now()) for node in leading}
        if operation.op != "write" or operation.outcome != "ok":
            return
        self._any_write = True
        for disturbance in self._active:
            if disturbance.successor is None and self._is_by_successor(operation, disturbance):
                disturbance.successor, disturbance.taken_over_us = operation.node, self._now()
                self._live.note(self._now(), self._announcement(disturbance))

    def _announcement(self, disturbance: Disturbance) -> str:
        return f"{disturbance.successor} has taken over from {disturbance.leader}"

    def _is_by_successor(self, write: Operation, disturbance: Disturbance) -> bool:
        node = write.node or ""
        if node not in self._leads_since_us or write.invoke < max(self._leads_since_us[node], disturbance.at_us):
            return False
        if not self._takes_leader(disturbance) or node not in self._candidates(disturbance, [disturbance]):
            return False
        # A node that already claimed the lead is left over from an earlier failover, unless all nodes lead all the time.
        is_new = self._leads_since_us[node] > disturbance.at_us
        others = self._candidates(disturbance, [disturbance])
        return is_new or all(other in self._leads_since_us for other in others)

    def _has_failed_over(self, disturbance: Disturbance) -> bool:
        return disturbance.successor is not None and self._now() - disturbance.taken_over_us >= SERVED_US

    def _obstacle(self, disturbance: Disturbance, active: Collection[Disturbance]) -> str:
        if not self._any_write:
            return "the system had acknowledged no write"
        if self._world.will_not_recover:
            return "the process of a node had ended by itself"
        if offers(self._system, "promote"):
            return "" if self._candidates(disturbance, active) else "no other node ran"
        return self._lack_of_majority(disturbance, active)

    # The operator

    @property
    def operator_is_busy(self) -> bool:
        """Whether a step of the operator runs, or is due."""
        return self._in_step or bool(self._due_to_follow())

    def start_operator(self, nursery: trio.Nursery) -> None:
        """A system with the method `promote` needs one."""
        if offers(self._system, "promote"):
            nursery.start_soon(self._operate)

    async def _operate(self) -> None:
        """Promote a node when the leader is away. When all faults are over, let those that were left behind follow it."""
        while True:
            await trio.sleep(POLL_S)
            # A step is not left half done when the load ends: the nodes are still to be read.
            with trio.CancelScope(shield=True):
                self._in_step = True
                for disturbance in list(self._active):
                    if survivors := self._due_for_promotion(disturbance):
                        self._promoted_for.append(disturbance)
                        await self._promote(survivors)
                while due := self._due_to_follow():
                    await self._follow(due[0])
                self._in_step = False

    def _due_for_promotion(self, disturbance: Disturbance) -> list[str]:
        """Return the nodes of which the operator promotes one now; none if it is not the time for that."""
        if disturbance in self._promoted_for or disturbance not in self._active or not self._takes_leader(disturbance):
            return []
        if self._now() - disturbance.at_us < NOTICE_US or disturbance.leader in self._world.to_follow:
            return []
        nodes = [node for node in self._candidates(disturbance, self._active) if node not in self._world.to_follow]
        if disturbance.cut:
            nodes = [node for node in nodes if disturbance.separates(disturbance.leader, node)]
        return [node for node in nodes if self._observer.serves(node)]

    async def _promote(self, names: Sequence[str]) -> None:
        world, system = self._world, self._system
        survivors, method = [world.place_of(name) for name in names], f"{type(system).__name__}.promote"
        # The connection provides a thread in the clients' network, and a time limit.
        with contextlib.closing(self._observer.connect(survivors[0])) as connection:
            try:
                leader = await connection.call(
                    lambda _: system.promote(tuple(survivors), world.places), PROMOTE_S, method="promote"
                )
            except CallFailed as error:
                raise ClusterError(f"{method}: {error}") from None
        if leader not in survivors:
            raise ClusterError(f"{method} must return the one of `survivors` that now leads, not {leader!r:.80}")
        self._live.note(self._now(), f"the operator has promoted {leader.name}")
        if offers(system, "follow"):
            world.to_follow = {node: leader for node in self._nodes if node not in names}

    def _due_to_follow(self) -> list[str]:
        if self._live.dark or self._live.faults:
            return []
        return [node for node, leader in self._world.to_follow.items() if leader.name in self._world.started_us]

    async def _follow(self, node: str) -> None:
        leader = self._world.to_follow[node].name
        if node in self._world.started_us:
            await self._world.kill(node)  # at once, because it may still act as a leader
        await self._wait_until_it_serves(leader)
        self._live.note(self._now(), f"the operator makes {node} a replica of {leader}")
        await self._world.follow(node)
        await self._wait_until_it_serves(node)

    async def _wait_until_it_serves(self, node: str) -> None:
        with trio.move_on_after(SERVE_S):
            while node in self._world.started_us and not self._observer.serves(node):
                await trio.sleep(POLL_S)


class LeaderlessFailovers(SystemFailovers):
    """Those of a program that has no leader, or does not say which it is.

    Any node that is away may have led, and the others may wait for its time-out. So a cut or fault that waits for a failover goes
    on until one of the others has acknowledged a write."""

    def _away(self, disturbance: Disturbance) -> list[str]:
        return [*disturbance.down, *cut_off(self._nodes, [f"{sender}>{receiver}" for sender, receiver in disturbance.cut])]

    def _takes_leader(self, disturbance: Disturbance) -> bool:
        return bool(disturbance.plan.wait_for_failover_s and self._away(disturbance))

    def _is_by_successor(self, write: Operation, disturbance: Disturbance) -> bool:
        return self._takes_leader(disturbance) and write.invoke > disturbance.at_us and write.node not in self._away(disturbance)

    def _announcement(self, disturbance: Disturbance) -> str:
        return f"{disturbance.successor} acknowledges writes without {', '.join(self._away(disturbance))}"

    def _record(self, disturbance: Disturbance, prolonged_us: int, hindrance: str) -> None:
        if self._takes_leader(disturbance):
            record = self._new_record(disturbance, prolonged_us, required=False, obstacle=hindrance)
            record["without"] = self._away(disturbance)
            self.records.append(record)
        else:
            super()._record(disturbance, prolonged_us, hindrance)
