"""Whole grids on virtual time: their tables, plots and exit codes, and what is left after an interruption."""

import contextlib
import csv
import json
import re
import shlex
import shutil
from collections.abc import Iterator
from concurrent.futures import Executor, Future
from dataclasses import replace
from io import StringIO
from pathlib import Path
from statistics import fmean
from typing import Any

import pytest
from click.testing import CliRunner
from pyarrow import parquet

from node.admin.errors import ClusterError
from sim.cli.drill.command import main
from sim.dashboard.recording import play_back
from sim.engine import Engine
from sim.grid import GridResult, one_run, plot, run_grid
from sim.report import html, simulated
from sim.scenario.scenario import ScenarioError

pytestmark = pytest.mark.simulation

SCENARIO = """
seconds = 1.5
cluster = { nodes = 3, domains = 3 }
workload = { machine = "kv", clients = 2, per_s = 40 }
faults = [{ at_s = 0.8, for_s = 0.5, kind = "delay", delay_ms = 5, progress = false }]
require = { max_progress_ms = 300 }
"""
VARY = {"faults.1.delay_ms": [5, 20]}


@pytest.fixture(scope="module")
def scenario(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("scenario") / "slow-links.toml"
    path.write_text(SCENARIO)
    return path


@pytest.fixture(scope="module")
def grid(scenario: Path) -> GridResult:
    return run_grid(scenario, VARY, seeds=2, jobs=2, formats=("csv", "parquet", "json"), out=scenario.parent / "grid")


@pytest.fixture
def copy(grid: GridResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of `grid`, to be continued. That draws no plots, which take longer than the runs."""
    monkeypatch.setattr(plot, "draw_all", lambda result, to: None)
    monkeypatch.setattr("sim.cli.command_line.interrupt_on_sigterm", lambda: None)
    return Path(shutil.copytree(grid.folder, tmp_path / "copy"))


def figures(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [{name: value for name, value in row.items() if name != "folder"} for row in rows]


def command(scenario: Path, out: Path, *more: str) -> Any:
    return CliRunner().invoke(main, ["grid", str(scenario), "--vary", "faults.1.delay_ms=5,20", "--out", str(out), *more])


@pytest.mark.medium
def test_a_varied_key_shows_in_the_phase_that_it_acts_on_and_in_no_other(grid: GridResult) -> None:
    assert grid
    median = {(row["faults_1_delay_ms"], row["phase"]): row for row in grid.summary if row["figure"] == "write_p50_ms"}
    for delay_ms in (5, 20):
        assert 2 * delay_ms < median[delay_ms, "during"]["mean"] < 2 * delay_ms + 10
        assert median[delay_ms, "after"]["mean"] < 10
    assert median[5, "before"]["mean"] == median[20, "before"]["mean"] < 10
    runs = [row for row in grid.rows if (row["faults_1_delay_ms"], row["event"], row["phase"]) == (20, "fault 1", "during")]
    found = median[20, "during"]
    assert [row["seed"] for row in runs] == [1, 2]
    assert found["mean"] == pytest.approx(fmean(row["write_p50_ms"] for row in runs))
    assert found["low"] < found["mean"] < found["high"]


@pytest.mark.medium
def test_all_formats_have_the_same_rows_and_each_event_has_a_plot(grid: GridResult) -> None:
    results = grid.folder / "results"
    for name, rows in (("results", grid.rows), ("summary", grid.summary)):
        assert json.loads((results / f"{name}.json").read_text()) == rows
        assert parquet.read_table(results / f"{name}.parquet").to_pylist() == rows
        as_text = [{column: "" if value is None else str(value) for column, value in row.items()} for row in rows]
        assert list(csv.DictReader(StringIO((results / f"{name}.csv").read_text()))) == as_text
    assert "during fault 1" in (results / "fault-1.svg").read_text()
    assert {path.name for path in results.glob("*.pdf")} == {"fault-1.pdf", "load.pdf"}
    assert not list(grid.folder.rglob("for-next-*"))


@pytest.mark.medium
def test_plots_and_tables_say_that_the_runs_were_simulated(grid, scenario, copy):
    shown = command(scenario, copy, "--seeds", "2").stdout

    assert {row["world"] for row in (*grid.rows, *grid.summary)} == {"virtual"}
    assert "(simulated)" in (grid.folder / "results" / "load.svg").read_text()
    assert "(simulated)" in shown
    assert simulated.NOTE in shown


@pytest.mark.medium
@pytest.mark.parametrize("links", ["virtual", "relay"])
def test_a_report_and_a_comparison_say_whether_a_run_was_simulated(copy, links):
    path = next(copy.glob("*/seed-1/verdict.json"))
    for file in (path, path.with_name("run.json")):
        file.write_text(json.dumps(json.loads(file.read_text()) | {"links": links}))

    page = html.render(path.parent).read_text()
    compared = CliRunner().invoke(main, ["compare", str(path.parent), str(path.parent)]).stdout

    title, heading = (re.search(f"<{tag}.*?</{tag}>", page)[0] for tag in ("title", "h1"))
    for text in (title, heading, compared):
        assert ("simulated" in text.lower()) == (links == "virtual")
    assert (simulated.NOTE in page) == (links == "virtual")
    assert ("simulated" in play_back(path.parent).info) == (links == "virtual")


@pytest.mark.medium
def test_the_command_of_a_run_repeats_it(grid: GridResult, tmp_path: Path) -> None:
    run = grid.runs[-1]
    assert json.loads((run.folder / "verdict.json").read_text())["command"] == run.command
    words = shlex.split(run.command)
    assert CliRunner().invoke(main, [*words[words.index("run") :], "--out", str(tmp_path)]).exit_code == 0
    assert (tmp_path / "history.jsonl").read_bytes() == (run.folder / "history.jsonl").read_bytes()


@pytest.mark.medium
def test_an_interrupted_grid_has_tables_of_its_finished_runs_and_goes_on(grid: GridResult, scenario: Path, copy: Path) -> None:
    for marker in copy.glob("*/seed-2/report.html"):
        marker.unlink()

    def interrupt(line: str) -> None:
        if line.startswith("3/4"):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_grid(scenario, VARY, seeds=2, jobs=1, formats=["json"], out=copy, progress=interrupt)
    finished = len(list(copy.glob("*/seed-*/report.html")))  # the worker may have been quick enough for the fourth
    assert len({row["folder"] for row in json.loads((copy / "results/results.json").read_text())}) == finished >= 3
    assert not (copy / "results/results.csv").exists()
    lines: list[str] = []
    assert figures(run_grid(scenario, VARY, seeds=2, out=copy, progress=lines.append).rows) == figures(grid.rows)
    assert f"{finished} of them were finished earlier" in lines


@pytest.mark.medium
def test_runs_of_another_world_or_other_code_are_not_mixed_in(
    scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ScenarioError, match="differ from these in: world;"):
        run_grid(scenario, VARY, world="local", out=copy)
    monkeypatch.setattr("sim.engine.sources.LOADED", "edited")
    with pytest.raises(ScenarioError, match="differ from these in: code;"):
        run_grid(scenario, VARY, out=copy)


@pytest.mark.parametrize(("verdict", "code"), [("void", 4), ("failed", 1)])
def test_a_run_that_did_not_pass_is_shown_and_is_in_no_mean(scenario: Path, copy: Path, verdict: str, code: int) -> None:
    (path,) = copy.glob("20-*/seed-2/verdict.json")
    changed = json.loads(path.read_text()) | {"void": True, "void_reasons": ["no effect"]}
    changed["checks"][0]["passed"] = verdict == "void"
    path.write_text(json.dumps(changed))
    done = command(scenario, copy, "--seeds", "2", "--json")
    answer = json.loads(done.stdout)
    assert (done.exit_code, answer["exit_code"], answer["passed"], answer["runs"][verdict]) == (code, code, False, 1)
    passed, other = (row for row in answer["results"] if (row["faults_1_delay_ms"], row["event"]) == (20, "load"))
    (mean,) = (row for row in answer["summary"] if [*row.values()][:4] == [20, "load", "during", "write_p99_ms"])
    assert other["verdict"] == verdict
    assert mean["mean"] == passed["write_p99_ms"] != other["write_p99_ms"]
    assert (mean["runs"], mean["left_out"], mean["high"]) == (1, 1, None)
    shown = command(scenario, copy, "--seeds", "2").stdout
    assert f"{verdict.upper()}  faults.1.delay_ms=20 seed 2: " in shown
    assert f"runs: 3 passed, 1 {verdict}" in shown


@pytest.mark.medium
def test_a_plot_says_that_runs_are_left_out(grid: GridResult, tmp_path: Path) -> None:
    result = replace(grid, runs=[replace(grid.runs[0], verdict="failed"), *grid.runs[1:]])
    plot.draw(result, "load", tmp_path / "load.svg")
    assert "crosses" in (tmp_path / "load.svg").read_text()
    assert "crosses" not in (grid.folder / "results/load.svg").read_text()


def edit_verdicts(folder: Path, pattern: str, **changes: Any) -> None:
    for path in folder.glob(f"{pattern}/verdict.json"):
        path.write_text(json.dumps(json.loads(path.read_text()) | changes))


@pytest.mark.medium
def test_what_no_run_has_tested_is_said(scenario: Path, copy: Path) -> None:
    edit_verdicts(copy, "*/*", not_made=[{"name": "failed_over", "reason": "the fault was too short"}])
    shown = command(scenario, copy, "--seeds", "2").stdout
    assert "Not tested: whether a failover works, because the fault was too short." in shown
    assert json.loads(command(scenario, copy, "--seeds", "2", "--json").stdout)["not_tested"]


@pytest.mark.medium
@pytest.mark.parametrize("high", [19.0, 21.0])
def test_more_seeds_are_suggested_if_an_interval_is_wider_than_its_mean(
    scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch, high: float
) -> None:
    means = GridResult.means_of

    def with_interval(result: GridResult, runs: Any) -> dict[Any, Any]:
        return {key: replace(mean, mean=10.0, low=20 - high, high=high) for key, mean in means(result, runs).items()}

    monkeypatch.setattr(GridResult, "means_of", with_interval)
    assert (f"more --seeds and --out {copy}" in command(scenario, copy, "--seeds", "2").stdout) == (high > 20)


@pytest.mark.medium
def test_a_failure_that_was_not_reported_yet_survives_an_interruption(
    scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = {"name": "writes_in_log", "passed": False, "detail": "a write is gone", "counted": 1, "needs_count": True}
    edit_verdicts(copy, "20-*/seed-2", checks=[lost])

    def interrupt(*arguments: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("sim.grid.run.PreparedGrid._complete", interrupt)
    done = command(scenario, copy, "--seeds", "3")
    assert done.exit_code == 1
    assert "FAILED  faults.1.delay_ms=20 seed 2: writes_in_log: a write is gone" in done.stdout


@pytest.mark.medium
def test_a_single_figure_of_a_finished_grid_is_only_drawn(scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("sim.grid.run.PreparedGrid._carry_out")
    assert command(scenario, copy, "--seeds", "2", "--plot", "write_p50_ms").exit_code == 0
    drawn = copy / "results/write_p50_ms-fault-1-during.svg"
    assert drawn.read_text().count('<g id="axes_') == 1
    assert ">Delay (ms)<" in drawn.read_text()
    assert ">Median write latency (ms)<" in drawn.read_text()
    assert drawn.with_suffix(".pdf").read_bytes().startswith(b"%PDF")


def test_a_run_that_is_not_possible_does_not_end_the_grid(scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(task: one_run.Task) -> None:
        raise ClusterError("no node has started")

    monkeypatch.setattr(one_run, "_drill", refuse)
    done = command(scenario, copy, "--seeds", "3")
    assert done.exit_code == 3
    assert done.stdout.count("seed 3: no node has started") == 2
    assert (copy / "results/results.csv").read_text().count(",3,error,no node has started,") == 2


@pytest.mark.medium
def test_a_worker_on_another_machine_sends_the_whole_folder(
    grid: GridResult, scenario: Path, copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = grid.runs[0]
    folder = copy / run.folder.relative_to(grid.folder)
    shutil.rmtree(folder)

    class Elsewhere(Executor):
        def submit(self, work: Any, /, *arguments: Any, **keywords: Any) -> Future[Any]:
            future: Future[Any] = Future()
            future.set_result(work(*arguments))
            assert not folder.exists()
            return future

    @contextlib.contextmanager
    def connected(address: str, modules: object) -> Iterator[Engine]:
        yield Engine(Elsewhere(), 1, "", lambda: None, address)

    monkeypatch.setattr("sim.engine.connected", connected)
    assert figures(run_grid(scenario, VARY, seeds=2, engine="somewhere", out=copy).rows) == figures(grid.rows)
    assert {path.relative_to(folder) for path in folder.rglob("*")} == {
        path.relative_to(run.folder) for path in run.folder.rglob("*")
    }
