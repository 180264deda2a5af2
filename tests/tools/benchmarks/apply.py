"""Benchmark: how fast one core trains the ranking model, ranks items and computes digests, without log or network."""

import statistics
from dataclasses import asdict, dataclass
from time import perf_counter_ns
from typing import Any, Final, TypedDict

from node import ranking
from node.ranking import ModelSettings, RankingSettings, commands, queries
from sim.bench.machine import HostDescription, environment
from sim.workload.stream import Stream
from sim.workload.synthetic import synthetic

_RANKS: Final = 300
"""Number of measured queries of each kind."""
_DIGEST_EVERY: Final = 1000
"""Interactions that are applied before each measured digest, rounded down to whole commands."""


@dataclass(slots=True, kw_only=True)
class ApplyFigures:
    """Results of `measure_apply`."""

    model: int
    interactions: int
    batch: int
    """Interactions per OBSERVE command."""
    group: int
    """Commands per call of `apply`."""
    users: int
    items: int
    seconds: float
    interactions_per_second: float
    commands_per_second: float
    bytes_per_interaction: float
    """Length of the encoded commands divided by interactions."""
    rank_all_us: float
    """Median time, in microseconds, of a RANK query for the best 10 of all items."""
    rank_100_us: float
    """The same for the best 10 of 100 given items."""
    digest_ms: float
    """Median time of `digest` in milliseconds. Each call comes after about 1,000 further interactions."""
    snapshot_ms: float
    restore_ms: float
    snapshot_bytes: int
    digest: str
    """Digest of the final state. The same arguments give the same digest on every computer."""


def measure_apply(
    interactions: int = 100_000, batch: int = 4, seed: int = 1, *, group: int = 16, stream: Stream | None = None, model: int = 3
) -> ApplyFigures:
    """Apply interactions to the ranking machine, then rank, digest, snapshot and restore. Returns the times.

    The interactions come from `stream`, or from a synthetic stream with about as many items as MovieLens ml-latest-small. The
    stream's catalogue, the list of all its items, is loaded first. An OBSERVE command holds `batch` interactions, and one call of
    `apply` takes `group` commands. Raises ValueError for sizes out of range."""
    if interactions < 1 or not 1 <= batch <= commands.MAX_ROWS or group < 1:
        raise ValueError(f"need interactions >= 1, batch 1 to {commands.MAX_ROWS}, group >= 1")
    if stream is None:
        users = max(671, interactions // 500)
        stream = synthetic(users, 9066, interactions, seed=seed)
    stream = stream.head(interactions)
    machine = ranking.RankingMachine(RankingSettings(seed=seed))
    if model > 1:
        machine.apply([commands.configure(ModelSettings(seed=seed), model=model)])
    encoded = [commands.observe(pairs) for pairs in stream.batches(batch)]
    machine.apply(stream.catalogue_commands())
    machine.digest()

    began = perf_counter_ns()
    for start in range(0, len(encoded), group):
        machine.apply(encoded[start : start + group])
    seconds = (perf_counter_ns() - began) / 1e9

    takers = sorted(set(stream.users))
    catalogue = [item for item, _ in stream.catalogue]
    every = [_timed(machine, queries.rank(takers[i % len(takers)], 10)) for i in range(_RANKS)]
    some = [_timed(machine, queries.rank(takers[i % len(takers)], 10, catalogue[:100])) for i in range(_RANKS)]
    snapshot_ms, chunks = _snapshot(machine)
    restored = ranking.RankingMachine(machine.settings)
    began = perf_counter_ns()
    restored.restore(chunks)
    restore_ms = (perf_counter_ns() - began) / 1e6
    final = machine.digest().hex()
    return ApplyFigures(
        model=model,
        interactions=len(stream),
        batch=batch,
        group=group,
        users=len(takers),
        items=len(catalogue),
        seconds=seconds,
        interactions_per_second=len(stream) / seconds,
        commands_per_second=len(encoded) / seconds,
        bytes_per_interaction=sum(map(len, encoded)) / len(stream),
        rank_all_us=statistics.median(every),
        rank_100_us=statistics.median(some),
        digest_ms=_digest_ms(machine, encoded, batch),
        snapshot_ms=snapshot_ms,
        restore_ms=restore_ms,
        snapshot_bytes=sum(map(len, chunks)),
        digest=final,
    )


def _timed(machine: ranking.RankingMachine, query: bytes) -> float:
    """Returns the microseconds that a query takes."""
    began = perf_counter_ns()
    machine.query(query)
    return (perf_counter_ns() - began) / 1e3


def _snapshot(machine: ranking.RankingMachine) -> tuple[float, list[bytes]]:
    began = perf_counter_ns()
    chunks = machine.snapshot()
    return (perf_counter_ns() - began) / 1e6, chunks


def _digest_ms(machine: ranking.RankingMachine, encoded: list[bytes], batch: int) -> float:
    """Returns the median time of `digest` in milliseconds. Before each measurement it applies the last commands again (about
    1,000 interactions); their content does not matter."""
    times = []
    size = max(1, _DIGEST_EVERY // batch)
    for _ in range(5):
        machine.apply(encoded[-size:])
        began = perf_counter_ns()
        machine.digest()
        times.append((perf_counter_ns() - began) / 1e6)
    return statistics.median(times)


class ApplyResult(TypedDict):
    environment: HostDescription
    apply: list[dict[str, Any]]
    """The fields of an `ApplyFigures` for each batch size."""


def run(interactions: int = 100_000, batches: tuple[int, ...] = (4, 16, 64, 256), seed: int = 1, model: int = 3) -> ApplyResult:
    """Returns the results for each batch size (interactions per command), and the environment."""
    figures = [asdict(measure_apply(interactions, batch, seed, model=model)) for batch in batches]
    return {"environment": environment(), "apply": figures}
