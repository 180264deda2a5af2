"""Writes the tables of a finished drill (a run with planned power cuts and faults) from the files in its folder.

docs/reference/tables.md describes every table and column.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Final

from node.admin.tables.table_files import TableWriter, check_formats
from node.io.durable_file import new_files
from sim.check.history import Operation, iterate_history
from sim.check.records import TOOK_EFFECT, nodes_of
from sim.check.verdict import RunVerdict
from sim.report.figures import RunFigures, figures_of
from sim.report.run_folder import RunFolderError, iterate_metrics, read_facts, read_verdict

REPORT_EVERY: Final = 50_000
"""The progress of a table is reported after this many rows."""


@dataclass(slots=True, frozen=True)
class CheckRow:
    name: str
    passed: bool
    counted: int
    needs_count: bool
    detail: str


@dataclass(slots=True, frozen=True, kw_only=True)
class CutRow:
    """One power cut, and for how long it stopped writes."""

    number: int
    domain: str
    nodes: str
    leader_domain: bool
    between_write_and_fsync: bool
    at_us: int
    restored_at_us: int | None
    unsynced_bytes_dropped: int | None
    torn_files: int
    write_outage_us: int
    write_outage_ended: bool
    offered_per_s: float


@dataclass(slots=True, frozen=True, kw_only=True)
class FaultRow:
    """One network or process fault."""

    number: int
    label: str
    kind: str
    what: str
    leader: str | None
    node: str | None
    at_us: int
    until_us: int
    had_effect: bool
    counts: str


@dataclass(slots=True, frozen=True, kw_only=True)
class OperationRow:
    op: str
    client: str
    invoke_us: int
    return_us: int | None
    latency_us: int | None
    outcome: str
    node: str | None
    domain: str | None
    consistency: str | None
    tier: str | None
    source: str | None
    age_us: int | None
    max_age_us: int | None
    index: int | None
    place: int | None
    session: int | None
    seq: int | None
    attempts: int
    hedged: bool
    error: str | None


@dataclass(slots=True, frozen=True)
class SampleRow:
    """The state of one node at one time."""

    t_us: int
    node: str
    domain: str | None
    power: str | None
    role: str | None
    term: int | None
    commit: int | None
    applied: int | None
    age_us: int | None
    tier: str | None


@dataclass(slots=True, frozen=True, kw_only=True)
class EventRow:
    """Something that happened to a node, a power domain (nodes with a common power supply), a link or a client."""

    t_us: int
    event: str
    node: str | None
    domain: str | None
    role: str | None
    term: int | None
    alarm: str | None
    raised: bool | None
    label: str | None
    details: str | None


@dataclass(slots=True, frozen=True)
class _Files:
    """The folder of a run, and the contents of its verdict.json and run.json, from which the tables are made."""

    folder: Path
    verdict: RunVerdict
    facts: Mapping[str, Any]


def _run(files: _Files) -> Iterator[RunFigures]:
    yield figures_of(files.verdict, files.facts)


def _checks(files: _Files) -> Iterator[CheckRow]:
    for check in files.verdict["checks"]:
        yield CheckRow(check["name"], check["passed"], check["counted"], check["needs_count"], check["detail"])


def _cuts(files: _Files) -> Iterator[CutRow]:
    cuts, outages = files.verdict["cuts"], files.verdict["write_outages"]
    for number, (cut, outage) in enumerate(zip(cuts, outages, strict=True), 1):
        yield CutRow(
            number=number,
            domain=cut["domain"],
            nodes=";".join(cut["nodes"]),
            leader_domain=cut["leader_domain"],
            between_write_and_fsync=cut["between_write_and_fsync"],
            at_us=cut["at_us"],
            restored_at_us=cut["restored_at_us"],
            unsynced_bytes_dropped=cut["unsynced_bytes_dropped"],
            torn_files=cut["torn"],
            write_outage_us=outage["gap_us"],
            write_outage_ended=outage["ended"],
            offered_per_s=float(outage["offered_per_s"]),
        )


def _faults(files: _Files) -> Iterator[FaultRow]:
    for fault in files.verdict.get("faults", ()):
        yield FaultRow(
            number=fault["number"],
            label=fault["label"],
            kind=fault["kind"],
            what=fault["what"],
            leader=fault.get("leader"),
            node=", ".join(nodes_of(fault)) or None,
            at_us=fault["at_us"],
            until_us=fault["until_us"],
            had_effect=fault[TOOK_EFFECT],
            counts=json.dumps(fault["counts"]),
        )


def _operations(files: _Files) -> Iterator[OperationRow]:
    domains = {node: place["domain"] for node, place in files.facts["nodes"].items()}
    return (_operation(one, domains) for one in iterate_history(files.folder / "history.jsonl"))


def _operation(one: Operation, domains: Mapping[str, str]) -> OperationRow:
    latency = None if one.returned is None else one.returned - one.invoke
    return OperationRow(
        op=one.op,
        client=one.client,
        invoke_us=one.invoke,
        return_us=one.returned,
        latency_us=latency,
        outcome=one.outcome,
        node=one.node,
        domain=domains.get(one.node or ""),
        consistency=one.consistency,
        tier=one.tier,
        source=one.source,
        age_us=one.age_us,
        max_age_us=one.max_age_us,
        index=one.index,
        place=one.place,
        session=one.session,
        seq=one.seq,
        attempts=one.attempts,
        hedged=one.hedged,
        error=one.error,
    )


def _samples(files: _Files) -> Iterator[SampleRow]:
    names = ("domain", "power", "role", "term", "commit", "applied", "age_us", "tier")
    for row in iterate_metrics(files.folder):
        if "event" not in row and "node" in row:
            yield SampleRow(row["t"], row["node"], *(row.get(name) for name in names))


def _events(files: _Files) -> Iterator[EventRow]:
    own = {"t", *(field.name for field in fields(EventRow))}
    for row in iterate_metrics(files.folder):
        if "event" in row:
            rest = {name: value for name, value in row.items() if name not in own}
            yield EventRow(
                t_us=row["t"],
                event=row["event"],
                node=row.get("node"),
                domain=row.get("domain"),
                role=row.get("role"),
                term=row.get("term"),
                alarm=row.get("alarm"),
                raised=row.get("raised"),
                label=row.get("label"),
                details=json.dumps(rest) if rest else None,
            )


TABLES: Final[Mapping[str, tuple[type[Any], Callable[[_Files], Iterable[Any]]]]] = {
    "run": (RunFigures, _run),
    "checks": (CheckRow, _checks),
    "cuts": (CutRow, _cuts),
    "faults": (FaultRow, _faults),
    "operations": (OperationRow, _operations),
    "samples": (SampleRow, _samples),
    "events": (EventRow, _events),
}
"""Name of a table -> the dataclass of its rows, and the function that reads them."""


def export(
    folder: Path | str,
    to: Path | str,
    formats: Sequence[str],
    say: Callable[[str], None] = lambda message: None,
    *,
    exact: bool = False,
) -> dict[str, int]:
    """Write all tables of a finished run to the folder `to`, which is created if necessary. Older tables there are replaced,
    but only when all new ones are durable.

    `formats`: some of `table_files.FORMATS`. `say` is called with the progress. `exact`: see `TableWriter`. Returns table ->
    number of its rows. Raises RunFolderError, HistoryError, TableError or OSError."""
    folder, to, formats = Path(folder), Path(to), [formats] if isinstance(formats, str) else formats
    check_formats(formats)
    files = _Files(folder, read_verdict(folder), read_facts(folder))
    with new_files(to) as unfinished:
        return _write_tables(files, unfinished, formats, say, exact)


def _write_tables(files: _Files, to: Path, formats: Sequence[str], say: Callable[[str], None], exact: bool) -> dict[str, int]:
    counts = {}
    for name, (row, read) in TABLES.items():
        say(name)
        with TableWriter(row, [to / f"{name}.{kind}" for kind in formats], exact=exact) as table:
            try:
                for one in read(files):
                    table.add(one)
                    if table.count % REPORT_EVERY == 0:
                        say(f"{name}: {table.count:,} rows")
            except KeyError as error:
                raise RunFolderError(
                    f"{files.folder} has no {error} for the table {name}; was it made by an older version?"
                ) from None
        counts[name] = table.count
    return counts
