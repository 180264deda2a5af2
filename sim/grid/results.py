"""The results of a grid: its runs, a table with a row for each phase of each run, and a table of the means over seeds."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, make_dataclass
from pathlib import Path
from statistics import fmean
from typing import Any, Final, get_type_hints

from node.admin.tables import table_files
from node.admin.tables.table_files import TableWriter
from node.io import private_files
from sim.bench.statistics import mean_interval
from sim.check.assertable import Assertable
from sim.check.reasons import Reason
from sim.drill.run import VIRTUAL
from sim.drill.untested import never_tested
from sim.grid.axes import Axis, text_of
from sim.grid.cells import Cell
from sim.grid.phases import AFTER, FIGURES, PHASES, SHARES, Phase, PhaseColumns

JSON: Final = "json"
FORMATS: Final = (*table_files.FORMATS, JSON)
PASSED: Final = "passed"
FAILED: Final = "failed"
VOID: Final = "void"
ERROR: Final = "error"
"""The run was not possible, so it has no verdict and no figures."""
EXIT_CODES: Final = {FAILED: 1, ERROR: 3, VOID: 4}
"""Those of a drill. The first verdict here that any run has decides."""
MOST: Final = 0.9
"""The share of an outage that one phase must have. Many begin just before their cut, with a write that is under way."""


@dataclass(slots=True, frozen=True, kw_only=True, repr=False)
class GridRun(Assertable):
    """One finished run."""

    cell: Cell
    seed: int
    verdict: str
    """`passed`, `failed`, `void` or `error`."""
    reason: str
    """Why it has not passed."""
    folder: Path
    command: str
    """The shell command that repeats it."""
    phases: Sequence[Phase] = field(repr=False)
    missed: Sequence[str] = ()
    """The limits that it has missed, but that were not applied, because the user has not stated them."""
    untested: Mapping[str, Reason] = field(default_factory=dict, repr=False)
    made: Sequence[str] = field(default=(), repr=False)
    """The checks that it has not made, and those that it has (`sim.drill.untested`)."""
    beyond_promise: str = ""
    """What the cluster lacked, if its cuts and faults were more than it promises to serve through."""
    write_limit_ms: float = 0.0
    """A write counts as served if it is acknowledged within this time."""

    def phase(self, event: str, phase: str) -> Phase | None:
        return next((one for one in self.phases if (one.event, one.phase) == (event, phase)), None)

    @property
    def has_divided_outage(self) -> bool:
        """Whether its longest outage began in one phase and ended in another, so that no phase has most of it."""
        whole, *parts = (phase.write_outage_ms or 0.0 for phase in self.phases)
        return bool(parts) and max(parts) < MOST * whole

    @property
    def ends_in_outage(self) -> bool:
        """Whether writes were tried after its last cut, or its last fault, and none was acknowledged any more."""
        last = {phase.event.split()[0]: phase for phase in self.phases if phase.phase == AFTER}
        return bool(last) and all(phase.write_outage_ms and not phase.goodput_per_s for phase in last.values())

    @property
    def passed(self) -> bool:
        return self.verdict == PASSED

    def _explain(self) -> str:
        return f"{self.verdict.upper()}: {self.reason or 'no check failed'}; see {self.folder}"


@dataclass(slots=True, frozen=True, kw_only=True)
class ResultRow(PhaseColumns):
    """A row of the table `results`, without the columns of the varied keys."""

    seed: int
    verdict: str
    reason: str
    folder: str
    missed: str
    world: str
    beyond_promise: str
    at_deadline: str


@dataclass(slots=True, frozen=True, kw_only=True)
class Mean:
    """A figure of a phase over the seeds of a cell. A row of the table `summary`, without the columns of the varied keys."""

    event: str
    phase: str
    figure: str
    mean: float | None
    low: float | None
    high: float | None
    runs: int
    left_out: int
    world: str
    beyond_promise: int
    mean_within_promise: float | None
    at_deadline: int


@dataclass(slots=True, frozen=True, kw_only=True, repr=False)
class GridResult(Assertable):
    """The finished runs of a grid. It is true if all have passed."""

    scenario: str
    world: str
    """`virtual`, `local`, or the name of another system."""
    axes: Sequence[Axis] = field(repr=False)
    cells: Sequence[Cell] = field(repr=False)
    seeds: int
    runs: Sequence[GridRun] = field(repr=False)
    folder: Path
    warnings: Sequence[str] = field(default=(), repr=False)
    """What was known before the first run, such as a key without an effect."""

    @property
    def is_simulated(self) -> bool:
        return self.world == VIRTUAL

    @property
    def missing(self) -> int:
        """How many runs were not made, because the grid was interrupted."""
        return len(self.cells) * self.seeds - len(self.runs)

    @property
    def not_passed(self) -> list[GridRun]:
        """The runs that failed, are void or were not possible. No mean includes them."""
        return [run for run in self.runs if run.verdict != PASSED]

    @property
    def not_tested(self) -> list[str]:
        """A sentence for each thing that a reader might take for tested, and that no run has tested."""
        sentences = never_tested([run.untested for run in self.runs], {*run.made for run in self.runs})
        if not any(numbers for cell in self.cells for numbers in cell.numbers.values()):
            sentences.append("Not tested: any failure, because no run had a cut, a fault or a Byzantine node.")
        return sentences

    @property
    def beyond_promise(self) -> list[str]:
        """A sentence for each cell with runs that went beyond the promise."""
        sentences = []
        for cell in self.cells:
            runs = self.runs_of(cell)
            if beyond := [run for run in runs if run.beyond_promise]:
                lacks = "; ".join(dict.fromkeys(run.beyond_promise for run in beyond))
                sentences.append(f"Beyond the promise in {len(beyond)} of {len(runs)} runs of {cell.label}: {lacks}.")
        return sentences

    @property
    def passed(self) -> bool:
        """Every run was made and has passed."""
        return not self.missing and not self.not_passed

    @property
    def exit_code(self) -> int:
        verdicts = {run.verdict for run in self.runs} | ({ERROR} if self.missing else set())
        return next((code for verdict, code in EXIT_CODES.items() if verdict in verdicts), 0)

    @property
    def counts(self) -> dict[str, int]:
        """Verdict -> number of runs."""
        return {verdict: sum(run.verdict == verdict for run in self.runs) for verdict in (PASSED, *EXIT_CODES)}

    @property
    def rows(self) -> list[dict[str, Any]]:
        """The table `results` (docs/reference/tables.md), as `pandas.DataFrame` takes it."""
        keys = self._key_columns()
        return [
            {**keys[run.cell.label], **asdict(row)}
            for cell in self.cells
            for run in self.runs_of(cell)
            for row in _rows(run, self.world)
        ]

    @property
    def summary(self) -> list[dict[str, Any]]:
        """The table `summary`, likewise."""
        keys = self._key_columns()
        return [{**keys[cell.label], **asdict(mean)} for cell in self.cells for mean in self.means(cell).values()]

    @property
    def events(self) -> dict[str, list[str]]:
        """The load, and the cuts and faults that happened in any run -> their phases."""
        found = dict.fromkeys((phase.event, phase.phase) for run in self.runs for phase in run.phases)
        return {event: [phase for phase in PHASES if (event, phase) in found] for event, _ in found}

    def runs_of(self, cell: Cell) -> list[GridRun]:
        return sorted((run for run in self.runs if run.cell is cell), key=lambda run: run.seed)

    def kinds_of(self, cell: Cell) -> list[list[GridRun]]:
        """Returns the runs of a cell that were within the promise, and those beyond it, as far as there are any. A mean of both
        kinds would describe no run."""
        kinds = ([run for run in self.runs_of(cell) if bool(run.beyond_promise) == beyond] for beyond in (False, True))
        return [runs for runs in kinds if runs]

    def means(self, cell: Cell) -> dict[tuple[str, str, str], Mean]:
        """Returns (event, phase, figure) -> its mean over the runs of a cell that have passed."""
        return self.means_of(self.runs_of(cell))

    def means_of(self, runs: Sequence[GridRun]) -> dict[tuple[str, str, str], Mean]:
        """Like `means`, for some runs."""
        phases = dict.fromkeys((phase.event, phase.phase) for run in runs for phase in run.phases)
        return {(*phase, figure): _mean(runs, *phase, figure, self.world) for phase in phases for figure in FIGURES}

    def _key_columns(self) -> dict[str, dict[str, Any]]:
        """Returns the label of a cell -> its values in the columns of the varied keys."""
        kinds = self.key_types()
        return {
            cell.label: {column_of(key): _as(kinds[column_of(key)], value) for key, value in cell.values.items()}
            for cell in self.cells
        }

    def key_types(self) -> dict[str, type]:
        """Returns the columns of the varied keys with their types."""
        return {column_of(key): _common_type([cell.values[key] for cell in self.cells]) for key in self.cells[0].values}

    def _explain(self) -> str:
        for verdict in EXIT_CODES:
            if runs := [run for run in self.runs if run.verdict == verdict]:
                return f"{verdict.upper()}: {len(runs)} of {len(self.runs)} runs; the first: {runs[0].reason}"
        return f"INTERRUPTED: {self.missing} of the runs were not made" if self.missing else "PASSED: every run passed"


def column_of(key: str) -> str:
    """A name without dots needs no quotes in SQL, or in the formulas of pandas."""
    return key.replace(".", "_")


def _common_type(values: Sequence[Any]) -> type:
    kinds = {type(value) for value in values if value is not None}
    if kinds in ({int}, {bool}):
        return kinds.pop()
    return float if kinds and kinds <= {int, float} else str


def _as(kind: type, value: Any) -> Any:
    if kind is str:
        return text_of(value)
    return None if value is None else kind(value)


def _rows(run: GridRun, world: str) -> Iterator[ResultRow]:
    for phase in run.phases:
        yield ResultRow(
            **{column.name: getattr(phase, column.name) for column in fields(PhaseColumns)},
            seed=run.seed,
            verdict=run.verdict,
            reason=run.reason,
            folder=str(run.folder),
            missed="; ".join(run.missed),
            world=world,
            beyond_promise=run.beyond_promise,
            at_deadline=";".join(phase.given_up_ms),
        )


def _mean(runs: Sequence[GridRun], event: str, phase: str, figure: str, world: str) -> Mean:
    phases = [(run, found) for run in runs if run.passed and (found := run.phase(event, phase))]
    measured = [(run, value) for run, found in phases if (value := getattr(found, figure)) is not None]
    values = [value for _, value in measured]
    within = [value for run, value in measured if not run.beyond_promise]

    interval = mean_interval(values).as_json() if values else dict.fromkeys(("mean", "low", "high"))
    low, high = interval["low"], interval["high"]
    is_share = figure in SHARES or figure.endswith("_share")
    return Mean(
        event=event,
        phase=phase,
        figure=figure,
        mean=interval["mean"],
        low=None if low is None else max(0.0, low),
        high=min(1.0, high) if high is not None and is_share else high,
        runs=len(values),
        left_out=len(runs) - len(values),
        world=world,
        beyond_promise=sum(bool(run.beyond_promise) for run in runs),
        mean_within_promise=round(fmean(within), 4) if within else None,
        at_deadline=sum(figure in found.given_up_ms for _, found in phases),
    )


def check_formats(formats: Sequence[str]) -> None:
    """Raises TableError if the tables could not be written in these formats."""
    if not formats or not set(formats) <= set(FORMATS):
        raise table_files.TableError(f"the formats are some of {', '.join(FORMATS)}, not {formats!r}")
    table_files.check_formats(formats)


def write_tables(result: GridResult, to: Path, formats: Sequence[str]) -> None:
    """Write both tables to a folder. Raises OSError and TableError."""
    keys = {column: kind | None for column, kind in result.key_types().items()}
    _write(result.rows, keys | get_type_hints(ResultRow), to / "results", formats)
    _write(result.summary, keys | get_type_hints(Mean), to / "summary", formats)


def _write(rows: Sequence[Mapping[str, Any]], columns: Mapping[str, Any], stem: Path, formats: Sequence[str]) -> None:
    if JSON in formats:
        private_files.write_text(stem.with_suffix(".json"), json.dumps(rows) + "\n")
    if paths := [stem.with_suffix(f".{kind}") for kind in formats if kind != JSON]:
        row_type: type[Any] = make_dataclass("Row", columns.items())
        with TableWriter(row_type, paths) as table:
            for row in rows:
                table.add(row_type(**row))
