"""A soak test: a cluster under full load for a long time, with regular power cuts of one domain.
Memory, open files and disk use must not keep growing, and the cluster must keep working.

A power cut ends a process, and with it every leak. So the first domain never loses power. When it is its turn, it loses its
network instead."""

import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median_low
from typing import Final

import trio

from node.io.client.client import Client, open_client
from node.io.client.types import ClientError, Settings
from node.kv import put
from sim.bench.loads import Load, LoadRecorder
from sim.bench.systems.cluster import drive
from sim.bench.systems.system import START_S, BenchError, data_folder, key, keys_for
from sim.exception_groups import first
from sim.local.folder import layout
from sim.local.operate import address_of
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor
from sim.report import plots

FULL_LOAD: Final = 1000
"""Updates in flight."""
VALUE_BYTES: Final = 256
DARK_S: Final = 2.0
"""How long a domain has no power."""
SAMPLE_S: Final = 1.0
MAX_SAMPLES: Final = 3600
"""For each process. A longer test takes them less often, because they would make its own memory grow."""
MAX_GROWTH: Final = 1.2
"""Limit for a value in the last quarter of the test, as a multiple of that in the second quarter. The first quarter is ignored,
because caches and journals fill up then."""
LONGEST_GAP_S: Final = 5.0
"""Limit for the time without any acknowledged update. It is far more than an election takes."""
SETTLE_S: Final = 30.0
"""After the load, all nodes must have applied the same log within this time."""
FIGURES: Final = ("memory_bytes", "open_files", "disk_bytes")
CLIENT: Final = "client"
"""The name of this process in the samples."""


@dataclass(frozen=True, slots=True)
class Sample:
    """What one node, or the client, used at one moment."""

    at_s: float
    """Seconds since the beginning of the load."""
    node: str
    memory_bytes: int
    open_files: int
    disk_bytes: int


@dataclass(frozen=True, slots=True)
class Growth:
    """A figure in the second and in the last quarter of the test. `what`: which figure, and whose."""

    what: str
    second: int
    last: int


@dataclass(slots=True, kw_only=True)
class Soak:
    """The result of a soak test."""

    seconds: float
    samples: list[Sample] = field(default_factory=list)
    power_cuts: int = 0
    network_cuts: int = 0
    acknowledged: int = 0
    errors: dict[str, int] = field(default_factory=dict)
    """Error -> number of updates that failed with it."""
    longest_gap_s: float = 0.0
    disagreement: str = ""
    """How the nodes differed after the load. Empty if they did not."""

    def growth(self) -> list[Growth]:
        """Returns for each figure the median of each process, and the highest value of any node. Raises BenchError if the test
        was too short for samples in both quarters."""
        names = sorted({sample.node for sample in self.samples} | {CLIENT})
        found = []
        for figure in FIGURES:
            title = figure.replace("_", " ")
            nodes = [name for name in names if name != CLIENT]
            for name in nodes if figure == "disk_bytes" else names:
                found.append(Growth(f"{title} of {name}, median", *map(median_low, self._quarters(figure, [name]))))
            found.append(Growth(f"{title} of any node, highest", *map(max, self._quarters(figure, nodes))))
        return found

    def _quarters(self, figure: str, names: Sequence[str]) -> list[list[int]]:
        """Returns the values of these processes in the second and in the last quarter."""
        chosen = [sample for sample in self.samples if sample.node in names]
        quarters = [
            [getattr(sample, figure) for sample in chosen if quarter <= 4 * sample.at_s / self.seconds < quarter + 1]
            for quarter in (1, 3)
        ]
        if not all(quarters):
            raise BenchError(
                f"{', '.join(names)} did not run in the second or the last quarter; if the test was short, prolong it"
            )
        return quarters

    def problems(self) -> list[str]:
        """Returns what kept growing. A cluster that stands still would not grow either, so its failures are problems, too."""
        found = [
            f"{one.what}: grew from {one.second:,} to {one.last:,}" for one in self.growth() if one.last > MAX_GROWTH * one.second
        ]
        found += [f"{count:,} updates failed: {error}" for error, count in self.errors.items()]
        if self.longest_gap_s > LONGEST_GAP_S:
            found.append(f"no update was acknowledged for {self.longest_gap_s:.1f} s")
        return [*found, self.disagreement] if self.disagreement else found


def run(seconds: float, every_s: float, folder: Path | None, say: Callable[[str], None]) -> Soak:
    """Put a cluster of three nodes in three power domains under full load, and cut the power of one domain after the other.
    `every_s`: seconds from the return of power until the next cut. Raises ClusterError if the cluster does not start or stop.
    Errors during the test are raised as they are, not in an exception group. `say` receives progress messages."""
    with data_folder(folder) as home:
        # No check reads the log afterwards, so it needs no archive.
        made = layout.create(home / "cluster", 3, 3, "kv", settings={"storage": {"archive": False}})
        control.start(made.folder, die_with_parent=True)
        supervisor = Control(made.folder)
        try:
            return trio.run(_soak, made, supervisor, seconds, every_s, say)
        except BaseExceptionGroup as group:
            raise first(group) from group
        finally:
            supervisor.down()


async def _soak(
    made: layout.LocalClusterFolder, supervisor: Control, seconds: float, every_s: float, say: Callable[[str], None]
) -> Soak:
    value = os.urandom(VALUE_BYTES)
    commands = [put(key(number), value) for number in range(keys_for(VALUE_BYTES))]
    soak = Soak(seconds=seconds)
    async with (
        open_client(address_of(made), name="soak", settings=Settings(window=8192)) as client,
        trio.open_nursery() as nursery,
    ):
        await client.wait_connected(leader=True, timeout_s=START_S)
        recorder = LoadRecorder(Load(FULL_LOAD), time.perf_counter(), 0.0, seconds)
        nursery.start_soon(_cut, supervisor, [place.domain for place in made.nodes], every_s, seconds, soak)
        nursery.start_soon(_sample, made, supervisor, recorder, soak, say)
        await drive(client, recorder, commands, client.leader or made.nodes[0].id)
        soak.disagreement = await _compare_nodes(client, [place.id for place in made.nodes])
        nursery.cancel_scope.cancel()
    soak.acknowledged, soak.errors, soak.longest_gap_s = recorder.acknowledged, dict(recorder.errors), recorder.longest_gap
    return soak


async def _cut(supervisor: Control, domains: Sequence[str], every_s: float, seconds: float, soak: Soak) -> None:
    """Cut and restore one domain after the other. No cut begins shortly before the end of the test, which lasts `seconds`."""
    end = trio.current_time() + seconds - 2 * DARK_S
    while trio.current_time() + every_s < end:
        await trio.sleep(every_s)
        domain = domains[(1 + soak.power_cuts + soak.network_cuts) % len(domains)]
        with trio.CancelScope(shield=True):
            if domain == domains[0]:
                await supervisor.aask(Supervisor.silence, domain=domain)
                await trio.sleep(DARK_S)
                await supervisor.aask(Supervisor.unsilence, domain=domain)
                soak.network_cuts += 1
            else:
                await supervisor.aask(Supervisor.cut, domain=domain, trap=False, seed=soak.power_cuts)
                await trio.sleep(DARK_S)
                await supervisor.aask(Supervisor.restore, domain=domain)
                soak.power_cuts += 1


async def _compare_nodes(client: Client, nodes: Sequence[str]) -> str:
    """Wait until all nodes have applied the same log, and none has found its state to be wrong. Returns an empty string, or what
    was still different after `SETTLE_S`."""
    difference = "they did not answer"
    with trio.move_on_after(SETTLE_S):
        while True:
            try:
                states = [await client.status(node) for node in nodes]
            except ClientError as error:
                difference = str(error)
            else:
                if len({state["chain"] for state in states}) == 1 and not any(state["quarantined"] for state in states):
                    return ""
                difference = "; ".join(
                    f"{state['node']} is at entry {state['applied_index']} ({state['chain']:.8})"
                    + (f" and quarantined: {state['quarantined']}" if state["quarantined"] else "")
                    for state in states
                )
            await trio.sleep(SAMPLE_S / 4)
    return f"the nodes did not agree {SETTLE_S:g} s after the load: {difference}"


async def _sample(
    made: layout.LocalClusterFolder, supervisor: Control, recorder: LoadRecorder, soak: Soak, say: Callable[[str], None]
) -> None:
    """Record what the processes use, and report progress every minute. Raises BenchError if a node has ended by itself."""
    began = trio.current_time()
    folders = made.data_folders()
    minutes, due_s = 0, 0.0
    while True:
        await trio.sleep(SAMPLE_S)
        del recorder.latencies[:]  # nobody reads them, and in a long test they would fill the memory
        at_s = trio.current_time() - began
        nodes = (await supervisor.aask(Supervisor.status)).nodes
        for node, state in nodes.items():
            # The next power cut would hide an exit, because the node then starts again.
            if state.phase == "exited" and state.last_exit is not None:
                raise BenchError(f"after {at_s:.0f} s, node {node} {state.last_exit.describe()}")
        if at_s < due_s:
            continue
        due_s = at_s + soak.seconds / MAX_SAMPLES - SAMPLE_S / 2
        for node, pid in [(CLIENT, os.getpid()), *((node, state.pid) for node, state in nodes.items())]:
            if pid is not None and (used := _used(pid, folders.get(node))) is not None:
                soak.samples.append(Sample(round(at_s, 1), node, *used))
        if at_s >= 60 * (minutes + 1):
            minutes += 1
            most = max((sample.memory_bytes for sample in soak.samples[-len(nodes) :] if sample.node != CLIENT), default=0)
            say(
                f"{minutes} min: {recorder.acknowledged:,} updates, {soak.power_cuts} power cuts, at most {most >> 20} MiB a node"
            )


def _used(pid: int, data: Path | None) -> tuple[int, int, int] | None:
    """Returns (bytes of memory, open files, bytes on disk) of a process, or None if it has just ended. `data`: its folder."""
    try:
        status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
        memory = int(status.partition("VmRSS:")[2].split()[0]) << 10
        open_files = len(os.listdir(f"/proc/{pid}/fd"))
        disk = sum(512 * entry.stat().st_blocks for entry in os.scandir(data) if entry.is_file()) if data else 0
    except OSError, IndexError:
        return None
    return memory, open_files, disk


def plot(soak: Soak, path: Path, caption: str) -> None:
    """Draw the highest value of each figure and process in each hundredth of the test. Raises OSError."""
    step = max(SAMPLE_S, soak.seconds / 100)
    with plots.plotting(path, 6.5, 2.6, caption) as canvas:
        for axes, figure in zip(canvas.subplots(1, len(FIGURES)), FIGURES, strict=True):
            unit = 1 << 20 if figure.endswith("_bytes") else 1
            highest: dict[str, dict[float, float]] = {}
            for sample in soak.samples:
                line, minute = highest.setdefault(sample.node, {}), sample.at_s // step * step / 60
                line[minute] = max(line.get(minute, 0.0), getattr(sample, figure) / unit)
            for name, line in sorted(highest.items()):
                axes.plot(list(line), list(line.values()), label=name)
            axes.set(xlabel="minutes", ylabel=figure.replace("_bytes", ", MiB").replace("_", " "), ylim=(0, None))
        plots.legend(canvas, axes, len(highest))
