"""Oracle for the alarms that Raft nodes raise about older copies of disks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from consensus.raft import Timing
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.observers import Forgotten
from sim.virtual.oracles.oracle import Oracle

HEARTBEATS: Final = 16
"""A node must notice its older disk within this many heartbeats in which nothing disturbs it, its leader or their links. One is
enough, but a fault that has just ended may still delay messages."""
_LOOKS: Final = 5
"""How often the oracle looks during a heartbeat."""


@dataclass(slots=True)
class _Rollback:
    host: Host
    leader: Host
    term: int
    index: int
    noticed: bool = False
    undisturbed: int = 0
    """Looks in a row at which the node could have noticed."""


class RollbackAlarms(Oracle):
    """A node on an older copy of its disk reports `rolled_back` if the leader with its acknowledgements reaches it, and gets its
    entries back. No other node reports that. No node reports `log_conflict`, because no fault may lose a committed entry."""

    name = "rollback alarms"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._rollbacks: dict[str, _Rollback] = {}
        self._interval = 1 + world.plan.timing.get("heartbeat", Timing().heartbeat) // _LOOKS

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        if forgotten is None:
            del self._rollbacks[host.name]
            return
        leader, term, index = forgotten
        self._rollbacks[host.name] = rollback = _Rollback(host, self.world.hosts[leader], term, index)
        self._look(rollback)

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "log_conflict":
            self.violated(f"{host.name} reports that a leader contradicts its committed entry {fields['index']}", host.name)
        if name == "rolled_back":
            rollback = self._rollbacks.get(host.name)
            if rollback is None or fields["index"] > rollback.index:
                self.violated(f"{host.name} reports that an older disk took entry {fields['index']} from it; none did", host.name)
            rollback.noticed = True

    def _look(self, rollback: _Rollback) -> None:
        host, leader = rollback.host, rollback.leader
        # `Host.view` would not show that the leader has forgotten a removed member, and with it its acknowledgements.
        view = leader.replica.core.observe() if leader.replica is not None else None
        if rollback.noticed or self._rollbacks.get(host.name) is not rollback:
            return
        if view is None or view.role != "leader" or view.term != rollback.term or host.name not in view.match_index:
            return
        undisturbed = self._can_send(host, leader) and self._can_send(leader, host)
        idle = host.replica is not None and not host.replica.busy  # its replies wait for its disk
        rollback.undisturbed = rollback.undisturbed + 1 if undisturbed and idle else 0
        if rollback.undisturbed > HEARTBEATS * _LOOKS:
            self.violated(
                f"{host.name} runs on an older copy of its disk, without entry {rollback.index}, which it had acknowledged to "
                f"{leader.name}. It has raised no alarm after {HEARTBEATS} heartbeats of that leader",
                host.name,
                leader.name,
            )
        self.world.timeline.after(self._interval, self._look, rollback)

    def _can_send(self, source: Host, dest: Host) -> bool:
        link = self.world.network.links[source.name, dest.name]
        prompt = source.turn_cost <= self._interval and source.paused_until <= self.world.timeline.now
        return prompt and not (link.cuts or link.conditions)

    def finished(self) -> None:
        if self.world.phase != "healed":
            return  # too many nodes are lost
        for name, rollback in self._rollbacks.items():
            core = self.world.core(name)
            if core is not None and core.observe().lost_up_to:
                self.violated(f"{name} still waits for entry {rollback.index}, which its older disk lacked", name)
