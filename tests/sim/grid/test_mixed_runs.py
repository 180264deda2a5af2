"""A grid must not hide that some of its runs had no quorum, or that a latency is only the deadline."""

import json
import re
from dataclasses import replace

import pytest
from click.testing import CliRunner
from matplotlib.figure import Figure

from sim.cli.drill.grid import grid as command
from sim.grid.run import run_grid
from sim.grid.series import GIVEN_UP, Series
from sim.grid.single_plot import Panel

pytestmark = [pytest.mark.medium, pytest.mark.simulation]

SCENARIO = """
seconds = 5
cluster = { nodes = 3, domains = 3 }
workload = { machine = "kv", clients = 2, per_s = 6, read = 0, deadline_s = 0.5 }
cuts = [{ at_s = 1, dark_s = 3, domain = "A", after_recovery = false }]
faults = [{ at_s = 1, for_s = 3, kind = "pause", node = "n2" }]
"""
SEEDS = 3


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("mixed")
    (folder / "scenario.toml").write_text(SCENARIO)
    return folder


@pytest.fixture(scope="module")
def grid(folder):
    """A grid with one cell, of whose runs the first is said to have had a quorum."""
    result = run_grid(folder / "scenario.toml", {"seconds": [5]}, seeds=SEEDS, jobs=1, out=folder / "grid")
    assert all(run.beyond_promise.startswith("no quorum was left") for run in result.runs)

    first = result.runs_of(result.cells[0])[0]
    path = first.folder / "verdict.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"lack_of_quorum": ""}))
    return replace(result, runs=[replace(run, beyond_promise="") if run is first else run for run in result.runs])


def run(folder, *more):
    words = [str(folder / "scenario.toml"), "--vary", "seconds=5", "--seeds", str(SEEDS), "--out", str(folder / "grid")]
    return CliRunner().invoke(command, [*words, *more]).stdout


def test_the_text_keeps_the_two_kinds_of_runs_apart(grid, folder):
    shown = run(folder)
    assert "Beyond the promise in 2 of 3 runs of seconds=5: no quorum was left (" in shown
    rows = [line.split()[3:6] for line in shown.splitlines() if line.startswith("cut 1")]
    assert rows == [["1", "within", "1/1"], ["2", "beyond", "2/2"]]
    assert re.search(r"\nduring .* beyond .* > ", shown)
    assert "A latency marked with >" in shown


def test_the_json_counts_them(grid, folder):
    answer = json.loads(run(folder, "--json"))
    (mean,) = (row for row in answer["summary"] if [*row.values()][1:4] == ["load", "during", "goodput_per_s"])
    first = next(row for row in answer["results"] if row["event"] == "load")
    assert (mean["beyond_promise"], mean["mean_within_promise"]) == (2, first["goodput_per_s"])
    assert len(answer["beyond_promise"]) == 1


def marks(grid, figure):
    axes = Figure().subplots()
    Series(grid, []).draw(axes, Panel("cut 1", "during", figure))
    return [(line.get_marker(), line.get_markerfacecolor() == "none", value) for line in axes.lines for value in line.get_ydata()]


def test_a_plot_has_a_dot_for_each_run_and_averages_only_those_within_the_promise(grid):
    *dots, (_, _, mean) = marks(grid, "write_outage_ms")
    values = [run.phase("cut 1", "during").write_outage_ms for run in grid.runs_of(grid.cells[0])]
    assert dots == list(zip("ooo", [False, True, True], values, strict=True))
    assert mean == pytest.approx(values[0])


def test_a_latency_that_is_only_the_deadline_is_marked_and_has_no_mean(grid):
    drawn = [(marker, value) for marker, _, value in marks(grid, "write_p99_ms")]
    assert drawn == [(GIVEN_UP, pytest.approx(500, abs=30))] * 3


def test_a_cell_without_the_cut_is_drawn_as_the_baseline(folder):
    result = run_grid(folder / "scenario.toml", {"cuts.1.domain": [None, "A"]}, seeds=1, jobs=1, out=folder / "baseline")
    without = result.runs_of(result.cells[0])[0]
    assert marks(result, "goodput_per_s")[0][2] == without.phase("load", "during").goodput_per_s


def test_joined_figures_share_a_plot_that_explains_its_marks(grid, folder):
    run(folder, "--plot", "write_availability+write_p99_ms")
    drawing = (folder / "grid/results/write_availability+write_p99_ms-cut-1-during.svg").read_text()
    words = " ".join(re.findall(r"<text[^>]*>([^<]*)", drawing))
    assert all(part in words for part in ("within 500 ms", "p99", "Hollow", "Triangles"))
