"""Oracles for a crash-tolerant protocol whose records and messages we cannot read. They know it only by its contract."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from consensus.core import CoreView, Record, entry_payload, entry_position
from node.storage.disk_contents import read_disk
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from sim.virtual.hosts.host import Host
from sim.virtual.hosts.recovery import RESERVE_BYTES
from sim.virtual.oracles.oracle import JournalOracle
from sim.virtual.records.chronicle import Chronicle, Commit
from sim.virtual.records.votes import KEPT_PROMISES, Votes, casts_vote
from sim.virtual.walks import survival
from sim.virtual.walks.rules import Fork
from sim.virtual.walks.walk import Walk

RECENT_WRITES: Final = 64
"""An entry is looked for in this many of a node's latest writes. It is nearly always in the last few."""
MAX_INQUIRIES: Final = 20
"""How often the disks of one run are recovered, which takes as long as a restart of the cluster."""


def _view(host: Host) -> CoreView:
    assert host.replica is not None
    return host.replica.core.observe()


class KeptPromises(JournalOracle):
    """A node never votes for two candidates in one term, not even if it restarts in between. For a protocol of your own."""

    name = KEPT_PROMISES

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._votes = Votes()
        self._views: dict[str, CoreView] = {}
        """Running node -> its view at its start or at its latest write."""

    def changed(self, host: Host, view: CoreView) -> None:
        self._views.setdefault(host.name, view)

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        view = _view(host)
        before, self._views[host.name] = self._views.get(host.name, view), view
        if casts_vote(before, view) and host.name not in self.world.damage.excused:
            if breach := self._votes.breach(view):
                self.violated(breach, host.name)
            self.store(host, [view])

    def durable(self, host: Host, records: list[CoreView]) -> None:
        for vote in records:
            self._votes.bind(vote)

    def went_down(self, host: Host) -> None:
        super().went_down(host)
        self._views.pop(host.name, None)


@dataclass(slots=True)
class Written:
    """Records, and where the log of their core ended when it wrote them."""

    records: Sequence[Any]
    last_index: int


class DurableCommits(JournalOracle):
    """A committed entry survives the loss of any nodes that the protocol tolerates. If too few disks seem to have it, new cores
    recover from copies of the other disks, and the run fails if they commit another entry in its place. For a protocol of your
    own."""

    name = "durable commits"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self.needed = min(world.budget, len(world.names) - world.quorum) + 1
        """On how many disks an entry must be, so that one is left after the worst tolerated loss."""
        self.too_few: dict[int, list[str]] = {}
        """Index -> the only nodes that had the entry on disk at its commit, although its loss could not be shown."""
        self.unknown: set[int] = set()
        """The indexes of the entries whose copies could not be counted."""
        self._chronicle = Chronicle()
        self._recent: dict[str, deque[Written]] = {name: deque(maxlen=RECENT_WRITES) for name in world.names}
        self._inquiries = 0

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self._recent[host.name].append(Written(list(records), last_index=0))

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        self.store(host, [Written(list(records), _view(host).last_index)])

    def durable(self, host: Host, records: list[Written]) -> None:
        self._recent[host.name].extend(records)

    def entered(self, host: Host, entry: bytes) -> None:
        index, payload = entry_position(entry)[0], entry_payload(entry)
        if index != len(self._chronicle.commits) + 1:
            return
        self._chronicle.commits.append(Commit(self.world.timeline.now, host.name, _view(host).term, entry))
        if not payload:
            return  # no client is told of it
        holders = self._apparent_holders(index, payload)
        members = _view(host).members
        if len(holders) >= self._needed_of(len(members)):
            return
        # A disk that a fault has damaged may have had the entry when the leader counted it.
        if self.world.damage.excused or self._inquiries == MAX_INQUIRIES:
            self.unknown.add(index)
        else:
            self._inquiries += 1
            self._inquire(host, index, holders)

    def _needed_of(self, members: int) -> int:
        """Like `needed`, for the present number of members."""
        protocol = self.world.protocol
        if members in (0, len(self.world.names)):
            return self.needed
        return min(protocol.budget(members), members - protocol.quorum(members)) + 1

    def _apparent_holders(self, index: int, payload: bytes) -> list[str]:
        """Returns the nodes that have synced the payload. If a protocol encodes its payloads, their log's length must do."""
        holders = [name for name, writes in self._recent.items() if _contains(writes, payload)]
        return holders or [name for name, writes in self._recent.items() if writes and writes[-1].last_index >= index]

    def _inquire(self, committer: Host, index: int, holders: list[str]) -> None:
        world = self.world
        expendable = world.names[world.protocol.vital :]
        survivors = [name for name in world.names if name not in holders or name not in expendable]
        try:
            walk = self._after_blackout()
            reaching = [name for name, host in walk.hosts.items() if host.view.last_index >= index]
            survival.recover_with(walk, survivors)
        except Fork as fork:
            places = f"only on the disks of {', '.join(holders)}" if holders else "on no disk"
            self.violated(
                f"{committer.name} commits entry {index} in term {_view(committer).term} while it is {places}. If the power "
                f"failed now and {', '.join(survivors)} came back, they would commit another entry at index {fork.index}",
                committer.name,
            )
        except Exception:  # whatever else goes wrong with the copies has not happened in this run
            self.unknown.add(index)
            return
        if len(reaching) < self.needed:
            self.too_few[index] = reaching
        elif holders and holders != reaching:
            self.unknown.add(index)

    def _after_blackout(self) -> Walk:
        """Returns a walk with what a power cut would now leave on the disks."""
        world = self.world
        walk = Walk(world.plan, self._chronicle.copy())
        for name, host in world.hosts.items():
            rng, disk = Random(0), MemoryDisk()
            disk.restore(host.disk.image())
            disk.cut(rng)
            core = world.protocol.core(name, world.names, rng, world.plan)
            found = read_disk(disk, host.identity, core, archive=True, reserve=RESERVE_BYTES, entropy=rng.randbytes)
            copy = walk.hosts[name]
            copy.disk = found.recovered.records
            copy.snapshot = found.newest[0] if found.newest else None
            core.recover(copy.disk.copy(), copy.snapshot)
            copy.view = core.observe()
        return walk


def _contains(writes: deque[Written], payload: bytes) -> bool:
    # A core may also hand over a memoryview, in which `in` finds only single bytes.
    return any(payload in bytes(data) for write in reversed(writes) for _, data in write.records)
