"""Runs a grid: checks all its scenarios, makes the runs that its folder does not have yet, and writes tables and plots."""

import contextlib
import json
import shutil
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from concurrent.futures import as_completed
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

from node import ranking
from node.io import durable_file
from node.io.documents import read_json
from node.wording import time_left
from sim import engine as engines
from sim.drill.run import LOCAL, MAX_SEED, VIRTUAL, DrillOptions, make_folder
from sim.engine.pool import MAX_JOBS
from sim.engine.sources import fingerprint
from sim.grid import cells, one_run, plot, results
from sim.grid.axes import Axis, axes_of
from sim.grid.cells import Cell, Checked
from sim.grid.one_run import Task
from sim.grid.results import GridResult, GridRun
from sim.grid.single_plot import Panel, panels_of
from sim.scenario.from_python import AnyScenario
from sim.scenario.scenario import ScenarioError, name_or_tables
from sim.systems import lookup
from sim.systems.system import System
from sim.values import listed_seeds, plain, whole_number

SEEDS: Final = 3
SETTINGS_FILE: Final = "grid.json"
"""What all runs in the folder of a grid have in common."""
FORMAT: Final = 1
RESULTS: Final = "results"
"""The folder of the tables and plots."""

Progress = Callable[[str], None]


def run_grid(
    scenario: AnyScenario,
    vary: Mapping[str, Iterable[Any]],
    *,
    seeds: int | Iterable[int] = SEEDS,
    world: Literal["local", "virtual"] | None = None,
    system: str | System | type[System] | None = None,
    allow_stale_reads: bool = False,
    jobs: int | None = None,
    engine: str | None = None,
    formats: Sequence[str] = ("csv",),
    out: str | Path | None = None,
    progress: Progress = lambda line: None,
    plots: Sequence[str] = (),
) -> GridResult:
    """Run a scenario with every combination of some values, each with the seeds 1 to `seeds`, and write tables and plots. The
    arguments are the options of `ridethrough drill grid`.

    `scenario`: as for `run_drill`. `seeds` may also be the seeds themselves, such as `range(10, 20)`.
    `vary`: key -> its values, as in `{"cluster.nodes": [4, 7]}`. None leaves a key out. Keys that vary together are joined with
    `+`, and take one value for all, or a tuple. `plots`: figures to draw alone, as in `["write_p99_ms:cut-1:during"]`.
    `progress`, such as `print`, receives a line for each warning and each run.

    A run that fails, is void or is not possible is a result, not an exception. Raises ScenarioError, TableError or
    SystemUnavailable for bad input, before any run; EngineError or BrokenProcessPool if the workers fail; OSError. After any
    exception, `out` has the results of the finished runs, and a call with the same `out` makes the others."""
    grid = prepare_grid(
        scenario, vary, seeds=seeds, world=world, system=system, allow_stale_reads=allow_stale_reads, jobs=jobs,
        engine=engine, formats=formats, plots=plots, out=None if out is None else Path(out),
    )  # fmt: skip
    return grid.run(progress)


@dataclass(slots=True, kw_only=True)
class PreparedGrid:
    """A grid whose input is checked and whose folder exists."""

    name: str
    axes: Sequence[Axis]
    cells: Sequence[Cell]
    seeds: Sequence[int]
    options: DrillOptions
    system_name: str | None
    checked: Checked
    jobs: int | None
    engine: str | None
    formats: Sequence[str]
    panels: Sequence[Sequence[Panel]]
    folder: Path
    finished: list[GridRun] = field(default_factory=list)

    @property
    def result(self) -> GridResult:
        """The runs that have ended so far."""
        return GridResult(
            scenario=self.name,
            world=self.system_name or self.options.world,
            axes=self.axes,
            cells=self.cells,
            seeds=len(self.seeds),
            runs=tuple(self.finished),
            folder=self.folder,
            warnings=self.checked.warnings,
        )

    def run(self, progress: Progress) -> GridResult:
        """Make the runs and write the results, also after an exception. See `run_grid`."""
        # Seed by seed: an interrupted grid has all cells, and a machine that gets slower does not look like an effect of a key.
        tasks = [
            one_run.task_of(cell, seed, self.options, self.folder, self.system_name) for seed in self.seeds for cell in self.cells
        ]
        progress(f"{len(tasks)} runs of {self.name} ({self.result.world}); results go to {self.folder}")
        for warning in self.checked.warnings:
            progress(warning)
        with durable_file.exclusive(self.folder):
            try:
                self._complete(tasks, progress)
            finally:
                self._take_finished(tasks)  # also those that ended just before an interruption
                self._write_results()
        return self.result

    def _take_finished(self, tasks: Sequence[Task]) -> None:
        known = {run.folder for run in self.finished}
        self.finished.extend(one_run.read_run(task) for task in tasks if task.is_finished and task.folder not in known)

    def _complete(self, tasks: Sequence[Task], progress: Progress) -> None:
        self._take_finished(tasks)
        waiting = [task for task in tasks if not task.is_finished]
        for task in waiting:
            shutil.rmtree(task.folder, ignore_errors=True)  # what an interrupted run has left
        if self.finished:
            progress(f"{len(self.finished)} of them were finished earlier")
        if not waiting:
            return
        began = time.monotonic()
        with contextlib.closing(self._carry_out(waiting)) as ended:
            for done, run in enumerate(ended, 1):
                self.finished.append(run)
                left_s = (time.monotonic() - began) / done * (len(waiting) - done)
                estimate = f"; about {time_left(left_s)} left" if done < len(waiting) else ""
                verdict = f"{run.verdict} (missed a limit that is not applied)" if run.missed else run.verdict
                progress(f"{len(self.finished)}/{len(tasks)}  {run.cell.label} seed {run.seed}: {verdict}{estimate}")

    def _carry_out(self, tasks: Sequence[Task]) -> Generator[GridRun]:
        """Yield each run when it has ended."""
        if self.options.world != VIRTUAL:
            # Clusters that run at the same time would measure each other.
            for task in tasks:
                yield one_run.read_run(task, one_run.carry_out(task))
            return
        if self.engine is not None:
            workers, work = engines.connected(self.engine, modules=self.checked.modules), one_run.carry_out_remotely
        else:
            if self.checked.needs_model:
                ranking.warm()  # here, so that only one process compiles it
            jobs = min(self.jobs or engines.cores(), len(tasks))
            workers, work = engines.processes(jobs, modules=self.checked.modules), one_run.carry_out_here
        with workers as engine:
            futures = {engine.executor.submit(work, task): task for task in tasks}
            for future in as_completed(futures):
                task = futures.pop(future)  # so that the packed folder is freed
                error, packed = future.result()
                if packed:
                    one_run.unpack(task, packed)
                yield one_run.read_run(task, error)

    def _write_results(self) -> None:
        if not self.finished:
            return
        # Older tables and plots go, also in other formats, because they would show other runs.
        to = self.folder / RESULTS
        shutil.rmtree(to, ignore_errors=True)
        with durable_file.new_folder(to, keeps_mode=True) as unfinished:
            results.write_tables(self.result, unfinished, self.formats)
            plot.draw_all(self.result, unfinished)
            for panels in self.panels:
                plot.draw_single(self.result, panels, unfinished)


def prepare_grid(
    scenario: AnyScenario,
    vary: Mapping[str, Iterable[Any]],
    *,
    seeds: int | Iterable[int],
    world: str | None,
    system: str | System | type[System] | None,
    allow_stale_reads: bool,
    jobs: int | None,
    engine: str | None,
    formats: Sequence[str],
    plots: Sequence[str],
    out: Path | None,
) -> PreparedGrid:
    """Check the input, and make the folder. For arguments and exceptions, see `run_grid`."""
    if world is None:
        world = VIRTUAL if system is None else LOCAL
    if world != VIRTUAL and (jobs is not None or engine is not None):
        raise ScenarioError("real processes run one drill at a time, on this machine; leave out --jobs and --engine")
    if jobs is not None and (jobs < 1 or engine is not None):
        raise ScenarioError("--jobs is the number of local processes: at least 1, and not with --engine")
    jobs = None if jobs is None else whole_number(jobs, "jobs", 1, MAX_JOBS, ScenarioError)
    formats = [formats] if isinstance(formats, str) else plain(formats)
    results.check_formats(formats)
    options = DrillOptions(world=world, system=system, allow_stale_reads=allow_stale_reads)
    other_processes = world == LOCAL or engine is not None
    scenario = name_or_tables(scenario, other_processes=other_processes)
    base = cells.base_of(scenario, options)
    axes = axes_of(vary, base, other_processes=other_processes)
    listed = listed_seeds(seeds, cells.MAX_RUNS, MAX_SEED, ScenarioError) if isinstance(seeds, Iterable) else ()
    count = len(listed) or whole_number(seeds, "seeds", 0, MAX_SEED, ScenarioError)
    combinations = cells.cells_of(base, axes, count, shipped=cells.is_shipped(scenario))
    panels = [panels_of(text, combinations) for text in ([plots] if isinstance(plots, str) else plots)]
    checked = cells.check(combinations, options)
    system_name, modules = None, checked.modules
    if system is not None:
        system_name, found = lookup.named(system)
        modules = (type(found).__module__,)
    settings = {
        "format": FORMAT,
        "world": world,
        "system": system_name,
        "allow_stale_reads": allow_stale_reads,
        "code": fingerprint(modules),
    }
    return PreparedGrid(
        name=base["name"],
        axes=axes,
        cells=combinations,
        seeds=listed or range(1, count + 1),
        options=options,
        system_name=system_name,
        checked=checked,
        jobs=jobs,
        engine=engine,
        formats=formats,
        panels=panels,
        folder=_open_folder(out, f"grid-{base['name']}", settings),
    )


def _open_folder(out: Path | None, label: str, settings: Mapping[str, object]) -> Path:
    """Returns a new folder, or that of an earlier grid whose runs are comparable. Raises ScenarioError."""
    if out is None or not (out / SETTINGS_FILE).is_file():
        return make_folder(out, label, {SETTINGS_FILE: json.dumps(settings) + "\n"})
    try:
        earlier = dict(read_json(out / SETTINGS_FILE))
    except TypeError, ValueError:
        raise ScenarioError(f"{out / SETTINGS_FILE} is damaged; give another --out") from None
    if differing := [key for key, value in settings.items() if earlier.get(key) != value]:
        raise ScenarioError(f"the runs in {out} differ from these in: {', '.join(differing)}; give another --out")
    return out
