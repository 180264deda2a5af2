"""Results of loads: one `Run` for each load, system and repetition; figures with confidence intervals, and how they
differ between two results."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from typing import Any, Final, NotRequired, TypedDict

from sim.bench.loads import Load, why_void
from sim.bench.machine import HostDescription
from sim.bench.statistics import Interval, mean_interval, percentile, ratio
from sim.bench.systems.system import BenchError, LoadResults

FORMAT: Final = 1
"""Version of a result in JSON, under the key `format`. A result without it has version 1."""
SHARES: Final = {
    "p10_ms": 0.1,
    "p25_ms": 0.25,
    "p50_ms": 0.5,
    "p75_ms": 0.75,
    "p90_ms": 0.9,
    "p95_ms": 0.95,
    "p99_ms": 0.99,
    "p999_ms": 0.999,
    "max_ms": 1.0,
}
"""Field of `Run` -> the percentile of the latencies that it contains, as a share."""
OUTAGE_GOES_ON: Final = "the outage had not ended when the load did, so it is longer than `gap ms`; use more --seconds"
Group = tuple[str, int, int, str]
"""What repetitions have in common: system, nodes, size of the values, load."""


@dataclass(slots=True, kw_only=True)
class Run:
    """One repetition of one load. All fields are plain values, so that a run is a row of a table."""

    system: str
    version: str
    nodes: int
    value_bytes: int
    load: str
    """The load in words. Runs of one system with the same words, nodes and size are repetitions of each other."""
    repetition: int
    seconds: float
    acknowledged: int
    per_s: float
    p10_ms: float
    p25_ms: float
    p50_ms: float
    p75_ms: float
    p90_ms: float
    p95_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float
    longest_gap_ms: float
    """Longest time without an acknowledgement."""
    failed: int
    error: str
    """`OUTAGE_GOES_ON`, or else the most frequent error; empty if there was none."""
    void: str
    """Why the figures say nothing about the system; empty if they are valid."""
    client_cores: float
    server_cores: float
    """CPU cores that all servers together used."""
    other_cores: float
    """Cores that other programs of this machine used."""
    journal_bytes_per_update: float = 0.0
    """Bytes that one node wrote to its journal for each update. 0 if not measured: for reads, for competitors, and if the leader
    was killed."""
    updates_per_entry: float = 0.0
    """Updates in one log entry; 0 if not measured. For a competitor that got batches, it is their size."""
    updates_per_signature: float = 0.0
    """BFT only: updates that the client signed together; 0 if not measured."""
    machine: str = ""
    """Name of the machine on which it was measured."""

    @property
    def cores_used(self) -> float:
        """CPU cores that the client and all servers used together."""
        return self.client_cores + self.server_cores

    @property
    def group(self) -> Group:
        return (self.system, self.nodes, self.value_bytes, self.load)


class BenchResult(TypedDict):
    """What a command that measures clusters prints as JSON."""

    format: int
    latency: str
    """The definition of latency."""
    environment: HostDescription
    """The first of `machines`."""
    machines: dict[str, HostDescription]
    settings: dict[str, object]
    runs: list[dict[str, Any]]
    """The fields of each `Run`."""
    figures: list[dict[str, Any]]
    missing: dict[str, str]
    problems: list[str]
    simulated: NotRequired[list[dict[str, Any]]]
    """From `throughput --simulated-nodes`: the fields of each `sim.bench.scale.Scale`."""
    ratios: NotRequired[list[dict[str, Any]]]
    """Our figures divided by those of each competitor."""
    batch_trials: NotRequired[list[dict[str, Any]]]
    """The fields of each `sim.bench.batches.Trial`."""
    warnings: NotRequired[list[str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """The system that was measured, and its machine."""

    system: str
    version: str
    nodes: int
    value_bytes: int
    cores: int
    """CPU cores of the machine."""
    cores_per_server: int
    """How many of them one server process can use."""
    machine: str = ""
    """The machine's name."""


def summarise(setting: Setting, load: Load, repetition: int, seconds: float, measured: LoadResults) -> Run:
    """Returns the results of one load. Raises BenchError with the errors if nothing was acknowledged."""
    recorder, usage = measured.recorder, measured.usage
    errors = recorder.errors.most_common(3)
    if not recorder.latencies or not recorder.acknowledged:
        told = "; ".join(f"{count} times: {error}" for error, count in errors) or "there was no error"
        raise BenchError(f"nothing was acknowledged within {seconds:g} s; {told}")
    ordered = sorted(recorder.latencies)
    late = percentile(sorted(recorder.late), 0.99) if recorder.late else 0.0
    servers = sum(usage.servers)
    more = {"updates_per_entry": float(load.batch)} if load.batch > 1 else measured.more
    if load.failover and recorder.gap_is_open:
        error = OUTAGE_GOES_ON
    elif errors:
        error = errors[0][0]
    else:
        error = ""
    return Run(
        system=setting.system,
        version=setting.version,
        nodes=setting.nodes,
        value_bytes=setting.value_bytes,
        load=str(load),
        repetition=repetition,
        seconds=seconds,
        acknowledged=recorder.acknowledged,
        per_s=round(recorder.acknowledged / seconds, 1),
        **{name: round(percentile(ordered, share) * 1000, 4) for name, share in SHARES.items()},
        longest_gap_ms=round(recorder.longest_gap * 1000, 3),
        failed=recorder.errors.total(),
        error=error,
        void=why_void(usage, setting.cores_per_server, late),
        client_cores=round(usage.client, 3),
        server_cores=round(servers, 3),
        other_cores=round(usage.others(setting.cores), 3),
        machine=setting.machine,
        **{name: round(value, 2) for name, value in more.items()},
    )


def name_of(group: Group) -> str:
    """Returns the system with its number of nodes, and the size of the values if it is not the usual 256 bytes."""
    system, nodes, size, _ = group
    return f"{system}, {nodes} nodes" + (f", {size:,} bytes" if size != 256 else "")


@dataclass(slots=True)
class Figure:
    """All valid repetitions of one load on one system."""

    runs: list[Run]

    @property
    def name(self) -> str:
        return name_of(self.runs[0].group)

    def interval(self, name: str) -> Interval:
        """Returns the mean of a field of `Run` with its confidence interval."""
        return mean_interval([getattr(run, name) for run in self.runs])


def figures(runs: Iterable[Run]) -> list[Figure]:
    """Returns one figure for each load of each system, in the order of the first runs. Void runs are left out."""
    groups: dict[Group, list[Run]] = {}
    for run in runs:
        if not run.void:
            groups.setdefault(run.group, []).append(run)
    return [Figure(found) for found in groups.values()]


def parse_runs(rows: Any) -> list[Run]:
    """Returns the runs from a result in JSON. Raises ValueError if the rows are not runs. `machine` may be missing."""
    names = {field.name for field in fields(Run)}
    if not isinstance(rows, list) or not all(isinstance(row, dict) and {*row, "machine"} == names for row in rows):
        raise ValueError("it has no list `runs` with the fields of this version")
    return [Run(**row) for row in rows]


HIGHER_IS_BETTER: Final = {"per_s": True, "p50_ms": False, "p99_ms": False}
"""The compared figures (fields of `Run`) -> whether a higher value is better."""


@dataclass(slots=True)
class Change:
    """How much a figure has changed."""

    system: str
    load: str
    figure: str
    ratio: Interval
    """New value divided by old value."""
    slower: bool
    """Whether it is worse by more than the threshold, even at the better end of the confidence interval."""


def compare(old: Sequence[Run], new: Sequence[Run], threshold: float) -> list[Change]:
    """Returns the changes of all figures that both results have. `threshold`: the relative loss that is still accepted, such as
    0.05."""
    before = {figure.runs[0].group: figure for figure in figures(old)}
    changes = []
    for figure in figures(new):
        group = figure.runs[0].group
        if group not in before:
            continue
        for name, higher in HIGHER_IS_BETTER.items():
            change = ratio([getattr(run, name) for run in figure.runs], [getattr(run, name) for run in before[group].runs])
            slower = change.high < 1 - threshold if higher else change.low > 1 + threshold
            changes.append(Change(figure.name, figure.runs[0].load, name, change, slower))
    return changes
