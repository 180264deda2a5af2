"""One run of a grid: here, or on a worker that sends its folder back."""

import io
import tempfile
import zipfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from node.admin.errors import ClusterError
from node.io import private_files
from node.storage import journal, snapshot
from sim import invocation
from sim.check.history import HistoryError
from sim.check.reasons import in_words
from sim.check.run.decision import decision_of
from sim.drill.run import DrillOptions, prepare
from sim.drill.untested import made_in, untested_in
from sim.grid.cells import SCENARIO_FILE, Cell
from sim.grid.limits import describe_missed, limits_of
from sim.grid.phases import DURING, LOAD, Phase, read_phases
from sim.grid.results import ERROR, GridRun
from sim.local.network.links import LinksError
from sim.report.run_folder import RunFolderError, read_verdict
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import ScenarioError
from sim.systems.system import SystemUnavailable
from sim.workload.stream import DataError
lazy from sim.drill.real_worlds import in_isolation

FINISHED: Final = "report.html"
"""A drill writes this file last."""
RUN_ERRORS: Final = (ClusterError, DataError, HistoryError, LinksError, OSError, ScenarioError, SystemUnavailable)
"""One of these ends its run, but not the grid."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Task:
    """A run that belongs to a grid."""

    cell: Cell
    seed: int
    options: DrillOptions
    folder: Path
    command: str

    @property
    def is_finished(self) -> bool:
        return (self.folder / FINISHED).is_file()


def task_of(cell: Cell, seed: int, options: DrillOptions, grid: Path, system_name: str | None) -> Task:
    """Returns the run of a cell in the grid whose folder is `grid`."""
    folder = grid / cell.folder_name / f"seed-{seed}"
    words = ["run", str(folder / SCENARIO_FILE), "--seed", str(seed), *replace(options, system=system_name).arguments()]
    command = invocation.line("drill", *words)
    return Task(cell=cell, seed=seed, options=options, folder=folder, command=command)


def carry_out(task: Task) -> str:
    """Run a drill. Returns why that was not possible, or an empty text."""
    try:
        private_files.make_folder(task.folder.parent)
        if task.options.system is None:
            _drill(task)
        else:
            in_isolation(lambda _: _drill(task))
    except RUN_ERRORS as error:
        return str(error) or type(error).__name__
    return ""


def _drill(task: Task) -> None:
    with tempfile.TemporaryDirectory(prefix="ridethrough-grid-") as scratch:
        path = Path(scratch, SCENARIO_FILE)
        path.write_text(task.cell.text, encoding="utf-8")
        drill = prepare(str(path), task.options, task.seed, task.folder)
    replace(drill, command=task.command).run()
    # Each node reserves 32 MiB of zeros against a full disk, which is many times all other files of a short run.
    for name in (journal.SPARE, snapshot.SPARE):
        for reserve in task.folder.glob(f"cluster/nodes/*/data/{name}"):
            reserve.unlink()


def carry_out_here(task: Task) -> tuple[str, bytes]:
    """Like `carry_out_remotely`, for a process of this machine, which writes the folder itself."""
    return carry_out(task), b""


def carry_out_remotely(task: Task) -> tuple[str, bytes]:
    """Like `carry_out`, for a worker that may not see the grid's folder. Also returns the run's folder, for `unpack`."""
    packed = io.BytesIO()
    with tempfile.TemporaryDirectory(prefix="ridethrough-grid-") as scratch:
        error = carry_out(replace(task, folder=Path(scratch)))
        with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            # In this order, an interrupted `unpack` leaves no folder that looks finished.
            for path in sorted(Path(scratch).rglob("*"), key=lambda path: path.name == FINISHED):
                archive.write(path, path.relative_to(scratch))
    return error, packed.getvalue()


def unpack(task: Task, packed: bytes) -> None:
    """Write the folder that a worker has sent."""
    private_files.make_folder(task.folder.parent)
    private_files.make_folder(task.folder)
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        archive.extractall(task.folder)


def read_run(task: Task, error: str = "") -> GridRun:
    """Returns the verdict and the figures of a run that has ended. `error`: why it was not possible."""
    phases = [Phase(event=LOAD, what="", phase=DURING)]
    run = GridRun(
        cell=task.cell, seed=task.seed, verdict=ERROR, reason=error, folder=task.folder, command=task.command, phases=phases
    )
    try:
        return run if error else _read(task, run)
    except (HistoryError, OSError, RunFolderError, ScenarioError) as unreadable:
        return replace(run, reason=str(unreadable))


def _read(task: Task, run: GridRun) -> GridRun:
    scenario = scenarios.load(str(task.folder / SCENARIO_FILE))
    phases = read_phases(task.folder, task.cell.numbers, scenario)
    verdict = read_verdict(task.folder)
    decision = decision_of(verdict, limits_of(verdict, scenario, task.cell.stated))
    failures = [f"{check.name}: {check.detail}" for check in decision.failed]
    return replace(
        run,
        verdict=decision.outcome,
        reason="; ".join(failures or map(in_words, decision.void)),
        phases=phases,
        missed=tuple(map(describe_missed, decision.waived)),
        untested=untested_in(decision),
        made=made_in(decision),
        beyond_promise=verdict.get("lack_of_quorum", ""),
        write_limit_ms=scenario.require.max_write_ms,
    )
