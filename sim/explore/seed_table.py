"""Writes the table of a campaign, with one row for each seed, while the campaign runs."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from node.admin.tables.table_files import TableError, TableWriter
from sim.explore.coverage import without_direction
from sim.virtual.records.result import RunResult

NAME: Final = "seeds"
"""Name of the files, without their endings."""


@dataclass(slots=True, frozen=True, kw_only=True)
class SeedRow:
    """The run of one seed. docs/reference/tables.md describes every column."""

    seed: int
    protocol: str
    machine: str
    nodes: int
    clients: int
    outcome: str
    oracle: str | None
    virtual_us: int
    operations: int
    acknowledged: int
    messages: int
    dropped: int
    turns: int
    recovery_us: int | None
    elections: int
    nodes_lost: int
    faults_scheduled: int
    faults_effective: int
    faults: str
    delay_us: int
    loss: float
    trace_hash: str


def row_of(result: RunResult) -> SeedRow:
    plan = result.plan
    effective = dict.fromkeys(without_direction(name) for name, count in result.bites.items() if count)
    return SeedRow(
        seed=plan.seed,
        protocol=plan.protocol,
        machine=plan.machine,
        nodes=plan.nodes,
        clients=plan.clients,
        outcome=result.outcome,
        oracle=result.oracle or None,
        virtual_us=result.at,
        operations=result.operations,
        acknowledged=result.acknowledged,
        messages=result.messages,
        dropped=result.dropped,
        turns=result.turns,
        recovery_us=result.recovery_us or None,
        elections=result.notes.get("leaders", 0),
        nodes_lost=len(result.lost),
        faults_scheduled=len(plan.schedule),
        faults_effective=sum(count > 0 for count in result.by_number.values()),
        faults=";".join(sorted(effective)),
        delay_us=plan.weather.low + plan.weather.spread // 2,
        loss=plan.weather.loss,
        trace_hash=result.trace_hash,
    )


@contextlib.contextmanager
def seed_table(folder: Path | None, formats: Sequence[str], warn: Callable[[str], None]) -> Iterator[Callable[[RunResult], None]]:
    """Write the table to `folder` during the `with` block, or nothing if `folder` is None. Provides a function to call with each
    result.

    Raises OSError or TableError if the files cannot be created. Later errors do not end a campaign that may have run for hours:
    the table then ends early, and `warn` is called with the reason."""
    if folder is None:
        yield lambda result: None
        return
    table = TableWriter(SeedRow, [folder / f"{NAME}.{kind}" for kind in formats])
    incomplete = False

    def attempt(write: Callable[[], None]) -> None:
        nonlocal incomplete
        try:
            write()
        except (OSError, TableError) as error:
            if not incomplete:
                warn(f"the table of seeds is incomplete: {error}")
            incomplete = True

    def add(result: RunResult) -> None:
        if not incomplete:
            attempt(lambda: table.add(row_of(result)))

    try:
        yield add
    finally:
        attempt(table.close)
