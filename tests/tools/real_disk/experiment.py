"""Records what ext4 writes while files change, cuts the power at random moments, and checks what is left."""

import contextlib
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import as_completed
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final

from node.disk import Append, Create, DiskError, NoSpace, Rename, Sync, SyncDirectory
from node.io.disk.file_disk import FileDisk
from node.storage.journal import segment_numbers
from node.storage.snapshot import snapshot_indexes
from sim.engine import processes
from sim.foreign.recorded_disk.device import Device, device
from sim.foreign.recorded_disk.recording import Cut, Recording
from sim.foreign.sandbox import scratch
from sim.system_calls import end_with_parent
from tests.tools.real_disk.losses import DiskOperation, ExpectedFiles, Files, Loss, ObservedDisk, SyncedDataLost
from tests.tools.real_disk.neighbours import Neighbour, RandomFiles
from tests.tools.real_disk.node_files import BrokenPromise, NodeFiles, Promise

NODE, RANDOM = "node", "random"
"""The folders on the disk: one for the files of the node, one for those of `RandomFiles`."""
FIRST_STEPS, MORE_STEPS = 400, 40
"""How many steps the node performs on the new disk, and after a restart. The power is cut at random moments of these steps."""
WORKS_ON: Final = 0.2
"""The share of power cuts after which the node not only recovers, but also continues to work."""
MORE_CUTS: Final = 3
"""How often the power is then cut again, at random moments of this recovery and work."""
TRIES: Final = 2000
"""Maximum number of power cuts of the simulated disk for each cut of the real disk and each folder. There are fewer if the
simulated disk has shown the same losses before."""


@dataclass(slots=True)
class CutResults:
    """What a number of power cuts has shown."""

    cuts: int = 0
    again: int = 0
    """Cuts during or shortly after the recovery from another one."""
    work: Counter[str] = field(default_factory=Counter)
    """What the nodes did, and how often."""
    losses: Counter[Loss] = field(default_factory=Counter)
    """How often each loss was seen. It counts once for each power cut and folder."""
    simulated: set[Loss] = field(default_factory=set)
    """The losses that the simulated disk showed when its power was cut at the same moments."""
    broken: list[str] = field(default_factory=list)
    """One text for each cut after which acknowledged data was missing, or the files could not be used."""

    def add(self, other: CutResults) -> None:
        self.cuts += other.cuts
        self.again += other.again
        self.work += other.work
        self.losses += other.losses
        self.simulated |= other.simulated
        self.broken += other.broken


@dataclass(slots=True)
class Life:
    """What happened between two power cuts."""

    recording: Recording
    before: dict[str, Files]
    """Folder -> its files at the beginning."""
    steps: dict[str, list[DiskOperation]]
    """Folder -> the operations on its files."""
    promises: list[tuple[int, Promise]]
    """(position in the recording, promise), in the order of time. The promise says what must exist if the power is cut between
    this position and the next one in the list."""


class Experiment:
    """Cuts the power of one disk many times."""

    def __init__(self, device: Device, seed: int, cuts: int, syncs: bool) -> None:
        """`device`: a new one. `cuts`: how often the power is cut. `syncs`: if false, the node does not call fdatasync."""
        self.result = CutResults()
        self._device = device
        self._rng = Random(seed)
        self._cuts = cuts
        self._syncs = syncs
        self._lives = 0

    def run(self) -> CutResults:
        """Let the node work on an empty disk, and cut the power at random moments of this work. Raises OSError if the file system
        cannot be mounted."""
        life = self._live(bytes(self._device.content), Promise(), FIRST_STEPS, set_up=True)
        ready = life.promises[1][0]  # from this position on, the node is set up
        # Draw one moment at a time. Cuts during recoveries count, too. So if many moments were drawn and sorted by time, the
        # requested number of cuts would be reached before the last ones.
        while self.result.cuts < self._cuts:
            self._cut(life, 1, ready)
        return self.result

    def _cut(self, life: Life, count: int, ready: int = 0) -> None:
        """Cut the power at `count` random moments of a recording. `ready`: the position at which the node was set up; all cuts
        are later. It is 0 if the recording begins with the recovery from another cut."""
        for cut in life.recording.disks(life.recording.draw(self._rng, count, ready), self._rng, self._device.content):
            if self.result.cuts == self._cuts:
                return
            self.result.cuts += 1
            self.result.again += not ready
            promise = [promise for since, promise in life.promises if since <= cut.position][-1]
            more = ready > 0 and self._rng.random() < WORKS_ON
            before = bytes(self._device.content) if more else b""
            try:
                after = self._live(before, promise, MORE_STEPS if more else 0, cut=(life, cut))
            except (BrokenPromise, SyncedDataLost, DiskError, OSError) as error:  # the last two: ext4 cannot be used
                self.result.broken.append(f"{cut}: {error}")
                continue
            if more:
                self._cut(after, MORE_CUTS)

    def _live(
        self, before: bytes, promise: Promise, steps: int, set_up: bool = False, cut: tuple[Life, Cut] | None = None
    ) -> Life:
        """Mount the disk, check the files, and let the node work. `before`: the content of the disk. `promise`: what the node
        must find. `steps`: how many steps the node performs after its start; with 0, nothing is recorded, and `before` is not
        needed. `set_up`: create the node's files first. `cut`: the `Life` that the last power cut has ended, and this cut; None
        for a new disk. Raises BrokenPromise, SyncedDataLost, DiskError and OSError."""
        device, rng = self._device, self._rng
        self._lives += 1
        disks: dict[str, ObservedDisk] = {}
        # If nothing is recorded, nobody cuts the power again, and syncs would only take time.
        without: tuple[type, ...] = ()
        if not steps:
            without = (Sync, SyncDirectory)
        elif not self._syncs:
            without = (Sync,)
        with device.mounted(record=steps > 0), contextlib.ExitStack() as stack:
            found: dict[str, Files] = {name: _files(device.folder / name) for name in (NODE, RANDOM)}
            if cut is not None:
                self._compare(*cut, found)
            for name in found:
                disks[name] = ObservedDisk(FileDisk(device.folder / name), device.position, without)
                stack.callback(disks[name].close)
            if set_up:
                NodeFiles.create(disks[NODE])
            neighbour = Neighbour(device.folder, rng)
            try:
                node = NodeFiles(disks[NODE], device.position, rng, promise, self._lives)
            except NoSpace:  # docs/explanation/durability.md: it can only start when there is space again
                self.result.work["starts that had to wait for disk space"] += 1
                neighbour.free_space()
                node = NodeFiles(disks[NODE], device.position, rng, promise, self._lives)
            others = neighbour, RandomFiles(disks[RANDOM], rng)
            for _ in range(steps):
                node.step()
                if rng.random() < 0.3:
                    rng.choice(others).step()
            end = device.position()
        self._count(disks[NODE])
        recording = Recording(before, device.log(end) if steps else b"")
        return Life(recording, found, {name: disk.steps for name, disk in disks.items()}, node.promises)

    def _compare(self, life: Life, cut: Cut, found: dict[str, Files]) -> None:
        """Count each kind of loss, and see whether the simulated disk can lose the same. Raises SyncedDataLost."""
        for name in found:
            expected = ExpectedFiles(life.before[name], life.steps[name], cut.position)
            losses = set(expected.losses(found[name]))
            self.result.losses.update(losses)
            tries = 0
            while tries < TRIES and not losses <= self.result.simulated:
                self.result.simulated.update(expected.simulate(self._rng))
                tries += 1

    def _count(self, disk: ObservedDisk) -> None:
        """Count in `CutResults.work` what a node did."""
        ops = [step.op for step in disk.steps]
        self.result.work.update(
            {
                "writes": sum(isinstance(op, Append) for op in ops),
                "snapshots": len(snapshot_indexes(op.new for op in ops if isinstance(op, Rename))),
                "new segments": len(segment_numbers((op.name for op in ops if isinstance(op, Create)), "journal")),
                "operations on a full disk": disk.refused,
            }
        )


def _files(folder: Path) -> Files:
    return {path.name: path.read_bytes() for path in folder.iterdir()} if folder.exists() else {}


# -------------------------------------------------------------------------------------------------------- several disks at once

ROUND: Final = 100
"""Power cuts of one disk. Then a new disk is made."""


def run(cuts: int, seed: int, jobs: int, syncs: bool) -> Iterator[CutResults]:
    """Cut the power `cuts` times, in rounds of up to `ROUND` cuts of one disk. `seed`: the seed of the first round; each further
    round has the next number. `syncs`: if false, the node does not call fdatasync. Yields the result so far after each round.
    Raises Unsupported or OSError if this machine cannot mount such disks, and BrokenProcessPool if a worker process was killed.

    No mount and no loop device is left, even if a process is killed: see `system_calls.private_mounts`."""
    total = CutResults()
    rounds = [(seed + number, min(ROUND, cuts - done)) for number, done in enumerate(range(0, cuts, ROUND))]
    with scratch() as folder, processes(min(jobs, len(rounds)), end_with_parent) as engine:
        for task in as_completed([engine.executor.submit(_round, folder, number, count, syncs) for number, count in rounds]):
            total.add(task.result())
            yield total


def _round(folder: Path, seed: int, cuts: int, syncs: bool) -> CutResults:
    with tempfile.TemporaryDirectory(dir=folder) as own, device(Path(own)) as disk:
        result = Experiment(disk, seed, cuts, syncs).run()
    result.broken = [f"seed {seed}, {text}" for text in result.broken]
    return result
