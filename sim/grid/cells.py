"""The cells of a grid: an ordinary scenario for each combination of values. All are checked before the first one runs."""

import copy
import hashlib
import itertools
import math
import re
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from node.io.config import plugins
from node.io.documents import parse_toml
from sim.drill.run import SCENARIO_FILE as SCENARIO_FILE
from sim.drill.run import DrillOptions, PreparedDrill, prepare
from sim.drill.systems.plan import TIME_LIMITS
from sim.grid.axes import PLACEMENT, REPEATED, Axis, is_required, label_of, text_of
from sim.grid.effects import OF_VERDICT, why_ignored, why_without_effect
from sim.linux import require_linux
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import ClusterShape, Scenario, ScenarioError
from sim.scenario.writing import to_toml, values_of
lazy from sim.drill.real_worlds import in_isolation

MAX_RUNS: Final = 2000
"""Cells times seeds. Each run keeps a folder of some megabytes."""
DEMANDS_ON_CUTS: Final = ("min_cuts", "leader_cut", "cut_between_write_and_fsync", "unsynced_bytes", "min_writes_per_s")
"""Keys of [require] that a cell with fewer cuts than its scenario may be unable to meet."""


@dataclass(slots=True, frozen=True)
class Cell:
    """One combination of values."""

    steps: tuple[tuple[Any, ...], ...]
    """One of each axis."""
    values: Mapping[str, Any]
    """The same by key."""
    text: str
    """Its scenario file."""
    numbers: Mapping[str, Sequence[int]]
    """For `cuts` and `faults`: the numbers that those of this cell have in the grid's scenario. They differ from their places if
    one is left out."""
    stated: tuple[str, ...] = ()
    """The keys of [require] that the user has stated, in a file or with `--vary`."""

    @property
    def cluster(self) -> ClusterShape:
        return scenarios.from_values(parse_toml(self.text), Path(SCENARIO_FILE)).cluster

    @property
    def label(self) -> str:
        return _describe(self.values)

    @property
    def folder_name(self) -> str:
        """The hash keeps a continued grid from taking the runs of a scenario that has been edited since."""
        readable = re.sub(r"[^A-Za-z0-9.+_-]", "-", "_".join(map(label_of, self.steps)))[:40].lstrip(".-")
        return f"{readable}-{hashlib.sha256((self.label + self.text).encode(errors='replace')).hexdigest()[:8]}"


@dataclass(slots=True, frozen=True)
class Checked:
    """What the check of all cells has found out."""

    warnings: tuple[str, ...]
    modules: tuple[str, ...]
    """The user's modules that the scenarios name."""
    needs_model: bool


def is_shipped(name: str | dict[str, Any]) -> bool:
    """Whether a scenario comes with the project, so that its limits are not the user's."""
    return isinstance(name, str) and scenarios.path_of(name).resolve().parent == scenarios.FOLDER.resolve()


def base_of(name: str | dict[str, Any], options: DrillOptions) -> dict[str, Any]:
    """Returns the tables of the scenario that a grid varies. Raises ScenarioError."""
    scenario, base = scenarios.load(name), values_of(name) if isinstance(name, str) else name
    if options.system is not None and is_shipped(name):
        # They are promises of Ridethrough. In a cell's file, they would count as the user's demands on the other system.
        for key in TIME_LIMITS:
            base.get("require", {}).pop(key, None)
    return {"name": scenario.name, "title": scenario.title, **base}


def cells_of(base: Mapping[str, Any], axes: Sequence[Axis], seeds: int, *, shipped: bool = False) -> list[Cell]:
    """Returns all combinations; the last axis changes fastest. `shipped`: see `is_shipped`. Raises ScenarioError."""
    if seeds < 1:
        raise ScenarioError(f"a grid needs at least 1 seed, not {seeds}")
    count = math.prod(len(axis.steps) for axis in axes)
    if count * seeds > MAX_RUNS:
        raise ScenarioError(
            f"{count:,} combinations with {seeds:,} seeds are {count * seeds:,} runs, and a grid may have {MAX_RUNS:,}; "
            "give fewer values or --seeds, or make several grids"
        )
    return [_cell(base, axes, steps, shipped) for steps in itertools.product(*(axis.steps for axis in axes))]


def _cell(base: Mapping[str, Any], axes: Sequence[Axis], steps: tuple[tuple[Any, ...], ...], shipped: bool) -> Cell:
    values = {key: value for axis, step in zip(axes, steps, strict=True) for key, value in zip(axis.keys, step, strict=True)}
    tables = copy.deepcopy(dict(base))
    # By number, so that a key finds its table also if an earlier one is left out.
    for name in REPEATED:
        tables[name] = {str(number): table for number, table in enumerate(tables.get(name, ()), 1)}
    if values.get(PLACEMENT):
        for name in ("nodes", "domains"):  # they follow from the placement
            tables.get("cluster", {}).pop(name, None)
    for key, value in values.items():
        *path, last = key.split(".")
        table = tables
        for name in path:
            table = table.setdefault(name, {})
        table[last] = value  # None is not written
    given = [key for key, value in tables.get("require", {}).items() if value is not None]
    stated = [key for key in given if not shipped or f"require.{key}" in values]
    for key, value in values.items():
        if value is None and is_required(key):
            name, number, _ = key.split(".")
            tables[name].pop(number, None)
            _fit_requirements(tables, name, values)
    numbers = {name: [int(number) for number in tables[name]] for name in REPEATED}
    for name in REPEATED:
        tables[name] = list(tables[name].values()) or None
    try:
        if shipped:
            _drop_obstacles(tables, [key for key in given if key not in stated])
        return Cell(steps, values, to_toml(tables), numbers, tuple(key for key in stated if key in tables["require"]))
    except ValueError as error:
        raise ScenarioError(f"with {_describe(values)}: {error}") from None


def _fit_requirements(tables: dict[str, Any], left_out: str, varied: Mapping[str, Any]) -> None:
    """Do not demand the effects of a cut or fault that the user has left out. `left_out`: its kind of table."""
    required = tables.setdefault("require", {})
    if left_out == "cuts":
        for key in DEMANDS_ON_CUTS:
            if f"require.{key}" not in varied:
                required.pop(key, None)  # its default follows from the remaining cuts
    if not any(tables[name] for name in REPEATED):
        required.setdefault("min_cuts", 0)  # a run without failures, for comparison


def _drop_obstacles(tables: dict[str, Any], limits: Collection[str]) -> None:
    """Remove these keys of [require] if a drill would refuse the cell. A limit that does not apply must not prevent a run."""
    try:
        scenario = scenarios.from_values(parse_toml(to_toml(tables)), Path(SCENARIO_FILE))
        if not scenarios.why_unsatisfiable(scenario):
            return
    except ScenarioError:
        pass  # if the limits are not to blame, `check` reports it
    for key in limits:
        if (key, tables["require"].get(key)) != ("min_cuts", 0):  # that one allows a run without failures
            tables["require"].pop(key, None)


def _describe(values: Mapping[str, Any]) -> str:
    return " ".join(f"{key}={text_of(value)}" for key, value in values.items())


def check(cells: Sequence[Cell], options: DrillOptions) -> Checked:
    """Make sure that a drill accepts the scenario of each cell. Raises what `prepare` raises."""
    if options.system is None:
        return _check(cells, options)
    require_linux("testing another program")
    return in_isolation(lambda _: _check(cells, options))  # preparing the drill of a system changes the process's namespaces


def _check(cells: Sequence[Cell], options: DrillOptions) -> Checked:
    loaded: list[Scenario] = []
    warned: dict[str, list[Cell]] = {}
    # A single value is a way to state a limit or a title, and is not meant to change the figures.
    compared = {key for key in cells[0].values if any(cell.values[key] != cells[0].values[key] for cell in cells)}
    with tempfile.TemporaryDirectory(prefix="ridethrough-grid-") as scratch:
        path = Path(scratch, SCENARIO_FILE)
        for number, cell in enumerate(cells):
            path.write_text(cell.text, encoding="utf-8", errors="replace")
            try:
                drill = prepare(str(path), options, 1, Path(scratch, str(number)))
            except ScenarioError as error:
                raise ScenarioError(f"with {cell.label}: {str(error).removeprefix(f'{path}: ')}") from None
            loaded.append(drill.scenario)
            for warning in (*drill.warnings, *_idle_keys(cell, drill, compared)):
                warned.setdefault(warning, []).append(cell)
    machines = {scenario.workload.machine for scenario in loaded}
    for key in cells[0].values:
        if reason := why_ignored(key, machines, options.system is not None):
            raise ScenarioError(f"{key} would have no effect: {reason}")
    warnings = [
        text if len(some) == len(cells) else f"with {' and '.join(cell.label for cell in some)}: {text}"
        for text, some in warned.items()
    ]
    warnings += _twins(cells, loaded)
    named = {*machines, *(scenario.cluster.protocol for scenario in loaded)}
    modules = sorted({name.partition(":")[0] for name in named if plugins.is_plugin(name)})
    return Checked(tuple(warnings), tuple(modules), "ranking" in machines)


def _idle_keys(cell: Cell, drill: PreparedDrill, compared: Collection[str]) -> Iterator[str]:
    """Yield a warning for each key without an effect. That is no reason to refuse the grid: the key may matter in other cells."""
    for key in cell.values:
        table, *path = key.split(".")
        if key not in compared and (table in OF_VERDICT or path[-1:] == ["progress"] or cell.values[key] is None):
            continue
        event = None
        if table in ("cuts", "faults"):
            if int(path[0]) not in cell.numbers[table]:
                continue
            event = getattr(drill.scenario, table)[cell.numbers[table].index(int(path[0]))]
        if reason := why_without_effect(key, drill, event):
            yield f"{key} has no effect on the figures: {reason}"


def _twins(cells: Sequence[Cell], loaded: Sequence[Scenario]) -> Iterator[str]:
    """Yield a warning for cells that turn out to be the same scenario, as with a default and `none`."""
    alike: dict[str, list[str]] = {}
    for cell, scenario in zip(cells, loaded, strict=True):
        alike.setdefault(repr(scenario), []).append(cell.label)
    for labels in alike.values():
        if len(labels) > 1:
            yield f"{' and '.join(labels)} give the same scenario, so their difference has no effect"
