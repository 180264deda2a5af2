"""A hostile client that attacks after the scheduled faults have ended. Nodes must still answer the other clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.check.history import Operation

if TYPE_CHECKING:
    from sim.virtual.world import World

ATTACK_SHARE: Final = 0.6
"""Share of the runs with hostile clients in which one of them attacks again after the scheduled faults."""
QUERY_WAIT: Final = 100_000
"""Microseconds without an answer after which a query is repeated."""
HEAD_START: Final = 500_000
"""Microseconds between the start of the attack and the first query."""


class LastingAttack:
    """Starts one of the run's hostile clients again, and lets other clients query every node except witnesses, which have no
    state. The queries have the consistency `any`: a node answers them from its current state without asking other nodes. So each
    queried node must answer, even if it is disconnected from its peers. Does nothing in runs without a hostile client. Of the
    other runs, only a share has such an attack (`ATTACK_SHARE`). It lasts until `Healing.heal` ends it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = rng = world.streams.of("siege")
        hostile = [running for running in world.running if running.fault.kind == "hostile client"]
        # Only one: if the nodes allow few client sessions, there is room for only one client besides the normal ones.
        attack = rng.choice(hostile) if hostile and rng.random() < ATTACK_SHARE else None
        if attack is not None:
            world.start(attack)
        self._silent: dict[str, Operation | None] = dict.fromkeys(
            [name for name in world.names if name not in world.witnesses] if attack else ()
        )
        """Nodes that have not answered yet -> the latest query to them."""
        self._asks_from = world.timeline.now + HEAD_START

    def silent(self) -> list[str]:
        """Returns the nodes that could answer a query but have not answered any yet. Sends them another one if it is time."""
        world = self._world
        now = world.timeline.now
        found = []
        for name, asked in list(self._silent.items()):
            host = world.hosts[name]
            if asked is not None and asked.outcome == "ok":
                del self._silent[name]
                continue
            replica = host.replica
            if replica is None or replica.quarantined or host.paused_until > now or name in world.liars or name in world.diverged:
                continue
            found.append(name)
            if now >= self._asks_from and (asked is None or now - asked.invoke > QUERY_WAIT):
                self._silent[name] = self._rng.choice(world.clients).ask(name)
        return found
