"""Creates the replica of a host from its disk."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from consensus.core import CoreAbilities, Record
from node.disk import Op
from node.io.config.plugins import is_plugin
from node.replica.output_check import MessageCheck
from node.replica.replica import Replica
from node.state.state import WatchedState
from node.storage.archive import ArchiveSettings
from node.storage.disk_contents import read_disk
from node.storage.journal import Journal
from sim.virtual.hosts.base import BaseHost
from sim.virtual.hosts.sender import WatchedSender

RESERVE_BYTES: Final = 16384
"""Bytes of disk space that are reserved for each segment."""


class WatchedJournal:
    """A journal that shows records to the oracles before they are written."""

    def __init__(self, host: BaseHost, sender: WatchedSender, journal: Journal) -> None:
        self._host = host
        self._sender = sender
        self._journal = journal
        self.append_unsynced = journal.append_unsynced
        self.rotate = journal.rotate
        self.note_synced = journal.note_synced
        self.reserve = journal.reserve
        self.room = journal.room

    @property
    def size(self) -> int:
        """Bytes in the current file of the journal, without the copy of the core's state that it begins with."""
        return self._journal.size

    def append(self, records: Sequence[Record]) -> tuple[list[Op], int]:
        """Show `records` to the oracles. Returns what `Journal.append` returns."""
        self._sender.asserted.clear()
        for hook in self._host.world.observers.recorded:
            hook(self._host, records)
        return self._journal.append(records)


def recover(host: BaseHost, sender: WatchedSender) -> tuple[Replica, list[Record], list[str]]:
    """Returns the new replica, the records in its journal, and notes about what was repaired. If a part of the journal or the
    newest snapshot is damaged, the records describe the state that the protocol could recover. Raises DiskError if the disk
    fails, and JournalError, SnapshotError or ValueError if files are missing, or damaged in such a way that the node cannot
    start."""
    world = host.world
    rng = world.streams.fresh(f"core/{host.name}/{host.life}")
    core = world.protocol.core(host.name, world.first_members, rng, world.plan, host.has_signed)
    changes = CoreAbilities(core).committee_changes
    if changes is not None and world.lineage is not None:
        for handover in world.lineage.handovers[: world.lineage.kept.get(host.name, 0)]:
            changes.lineage.extend(handover)
    found = read_disk(host.disk, host.identity, core, archive=True, reserve=RESERVE_BYTES, entropy=rng.randbytes)
    machine = world.machine.make()
    hooks = [partial(hook, host) for hook in world.observers.entered]
    state = WatchedState(machine, world.first_limits, hooks, host.settings.witness)
    state.outcome_hooks = [partial(hook, host) for hook in world.observers.executed]
    requests = None if world.protocol.requests is None else world.protocol.requests(world.plan)
    message_check = MessageCheck(host.name, world.names, byzantine=world.protocol.byzantine)
    replica = Replica(
        node=host.name,
        identity=host.identity,
        core=core,
        journal=WatchedJournal(host, sender, found.journal),
        recovered=found.recovered,
        state=state,
        disk=host.disk,
        newest=found.newest,
        settings=host.settings,
        requests=requests,
        domains=world.plan.power_domains,
        plugin_check=message_check if is_plugin(world.plan.protocol) else None,
        archive=ArchiveSettings(is_on=True),
    )
    host.started_with_damage = bool(found.recovered.after_damage)
    return replica, core.state_records() if host.started_with_damage else found.recovered.records, found.notes
