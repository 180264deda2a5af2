"""Creates the replica of a starting node (its protocol, journal and replicated state) from the files on its disk."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from consensus.core import Record
from node.replica.replica import Replica
from node.state.state import ReplicatedState, WatchedState
from node.storage.disk_contents import read_disk
from sim.virtual.instrumented import WatchedJournal

if TYPE_CHECKING:
    from sim.virtual.host import Host

RESERVE: Final = 16384
"""Bytes of disk space that are reserved for each segment, that is, for each file of the journal."""


def recover(host: Host) -> tuple[Replica, list[Record], list[str]]:
    """Returns the new replica, the records in its journal, and notes about what was repaired. If a part of the journal or the
    newest snapshot is damaged, the records describe the state that the protocol could recover. Raises DiskError if the disk
    fails, and JournalError, SnapshotError or ValueError if files are missing, or damaged in such a way that the node cannot
    start."""
    world = host.world
    rng = world.streams.fresh(f"core/{host.name}/{host.life}")
    core = world.protocol.core(host.name, world.first_members, rng, world.plan)
    found = read_disk(host.disk, host.identity, core, archive=True, reserve=RESERVE)
    machine = world.machine.make()
    if world.observers.entered:
        hooks = [partial(hook, host) for hook in world.observers.entered]
        state: ReplicatedState = WatchedState(machine, world.first_limits, hooks, host.settings.witness)
    else:
        state = ReplicatedState(machine, world.first_limits, host.settings.witness)
    extra: dict[str, Any] = {}
    if world.protocol.requests is not None:
        extra["requests"] = world.protocol.requests(world.plan)
    replica = Replica(
        host.name, host.identity, core, WatchedJournal(host, found.journal), found.recovered, state, host.disk, found.newest,
        host.settings, **extra,
    )  # fmt: skip
    host.healing = bool(found.recovered.after_damage)
    return replica, core.state_records() if host.healing else found.recovered.records, found.notes
