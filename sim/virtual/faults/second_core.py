"""The second instance of a member that runs twice: a bare core, without a disk or clients of its own."""

from random import Random
from typing import Any

from consensus.bft.core import BftCore
from consensus.core import NEVER, Core, CoreView, Out
from node.disk import DiskError
from node.storage.disk_contents import read_disk
from node.storage.journal import JournalError
from node.storage.snapshot import SnapshotError
from sim.faults.byzantine.base import Send
from sim.virtual.context import RunFailed
from sim.virtual.hosts.disk.memory_disk import MemoryDisk
from sim.virtual.hosts.host import Host
from sim.virtual.hosts.recovery import RESERVE_BYTES


class SecondCore:
    """Lets a new core recover from a copy of the host's disk. If that disk is damaged, the core does not run."""

    def __init__(self, host: Host, core: Core, rng: Random) -> None:
        self._host, self._core = host, core
        self._out = Out()
        self.is_running = True
        if isinstance(core, BftCore):
            core.notices_rollback = False  # it would fall silent at the first signature of the other instance
        copy = MemoryDisk()
        copy.restore(host.disk.image())
        try:
            found = read_disk(copy, host.identity, core, archive=False, reserve=RESERVE_BYTES, entropy=rng.randbytes)
            core.recover(found.recovered.records, found.newest[0] if found.newest else None)
        except DiskError, JournalError, SnapshotError, ValueError:
            self.is_running = False
        except Exception as error:
            self._stop(error)

    @property
    def deadline(self) -> int:
        """When the core wants `timeout` to be called, by the host's clock."""
        return self._core.deadline if self.is_running else NEVER

    def observe(self) -> CoreView | None:
        return self._core.observe() if self.is_running else None

    def give(self, method: str, *arguments: Any) -> list[Send]:
        """Call a method of the core, and return the messages that it sends. Its records count as durable at once."""
        if not self.is_running:
            return []
        core, out = self._core, self._out
        local = self._host.clock.read(self._host.world.timeline.now)
        try:
            getattr(core, method)(*arguments, local, out)
            while out.records:
                out.records.clear()
                core.persisted(out.ticket, local, out)
        except RunFailed:
            raise
        except Exception as error:
            self._stop(error)
            return []
        sent = [*out.now, *out.wait]
        out.clear()
        return sent

    def _stop(self, error: Exception) -> None:
        # A protocol may rightly raise when it meets its own signature on something that it has never signed. That is no
        # failure, but the node has no twin from then on, so the run's notes say it.
        self._host.world.count(f"twins that stopped with {type(error).__name__}")
        self.is_running = False
