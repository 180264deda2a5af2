"""Tests of statistics, targets, comparison and output of benchmark results."""

from __future__ import annotations

import csv
import json
from dataclasses import asdict, replace
from math import inf
from pathlib import Path

import pytest
from click.testing import CliRunner
from pyarrow import parquet

from node.admin.table_files import write_table
from sim.bench import page
from sim.bench.loads import Load, LoadRecorder, Usage
from sim.bench.page import plot
from sim.bench.results import Run, Setting, compare, figures, parse_runs, summarise
from sim.bench.statistics import mean_interval, paired_ratio, percentile, ratio
from sim.bench.systems.system import BenchError, Measured
from sim.bench.targets import ALONE, MANY_UPDATES, TARGETS, Target
from sim.cli.bench import command

SETTING = Setting("raft", "0.1.0", 3, 256, 2, 1)
USAGE = Usage(0.2, (0.5, 0.3, 0.3), 0.6)


def make_run(system: str = "raft", load: Load = MANY_UPDATES, repetition: int = 1, per_s: float = 50_000.0) -> Run:
    recorder = LoadRecorder(load, 0.0, 0.0, 1.0)
    recorder.due(0.0)
    for number in range(100):
        recorder.finish(0.0, (number + 1) / 1000)
    run = summarise(replace(SETTING, system=system), load, repetition, 1.0, Measured(recorder, USAGE))
    return replace(run, per_s=per_s, p99_ms=1e6 / per_s, p50_ms=1e5 / per_s)


def make_runs(system: str, *speeds: float, load: Load = MANY_UPDATES) -> list[Run]:
    return [make_run(system, load, number, speed) for number, speed in enumerate(speeds, 1)]


def test_intervals_match_known_values() -> None:
    found = mean_interval([10.0, 12.0, 14.0])
    assert (found.middle, found.repetitions) == (12.0, 3)
    assert found.high == pytest.approx(12 + 4.303 * 2 / 3**0.5)
    assert mean_interval([5.0]).high == inf
    same = paired_ratio([10.0, 20.0, 40.0], [5.0, 10.0, 20.0])  # the machine's speed cancels out
    assert (same.low, same.high) == pytest.approx((2.0, 2.0))
    assert ratio([10.0, 20.0, 40.0], [5.0, 10.0, 20.0]).low < 1.0
    assert ratio([3.0], [1.0, 1.0]).high == inf
    assert [percentile(range(1, 101), share) for share in (0.5, 0.99, 0.999, 1.0)] == [50, 99, 100, 100]


def test_a_run_without_an_acknowledgement_is_an_error_with_the_reason() -> None:
    recorder = LoadRecorder(Load(1), 0.0, 0.0, 1.0)
    recorder.finish(0.0, 0.5, "no leader")
    with pytest.raises(BenchError, match="within 1 s; 1 times: no leader"):
        summarise(SETTING, Load(1), 1, 1.0, Measured(recorder, USAGE))


def test_a_summary_contains_percentiles_and_the_processor_time_of_client_servers_and_others() -> None:
    run = make_run()
    assert (run.p10_ms, run.p90_ms, run.max_ms) == (10.0, 90.0, 100.0)
    assert (run.client_cores, run.server_cores, run.other_cores) == (0.2, 1.1, 0.1)


@pytest.mark.parametrize(
    ("own", "result"), [((70_000.0, 71_000.0), "met"), ((32_500.0, 32_500.0), "missed by 50%"), ((), "not measured")]
)
def test_a_target_says_met_or_by_how_much_it_was_missed(own: tuple[float, ...], result: str) -> None:
    runs = [*make_runs("raft", *own), *make_runs("etcd", 10_000.0, 10_000.0)]
    assert TARGETS[0].verdict(runs)[2] == result


def test_targets_compare_the_same_repetitions_and_leave_void_ones_out() -> None:
    runs = [*make_runs("raft", 70_000.0, 35_000.0, 1.0), *make_runs("etcd", 10_000.0, 5_000.0, 10_000.0)]
    runs[2].void = "the client was the bottleneck"
    found = TARGETS[0].measure(runs)
    assert found is not None
    assert (found.middle, found.repetitions) == (pytest.approx(7.0), 2)
    median = Target("", "p50_ms", "raft", ALONE, 8.0, " ms")
    assert median.verdict(make_runs("raft", 10_000.0, load=ALONE)) == ("10 ms", "below 8 ms", "missed by 25%")


def test_for_a_missed_target_the_limit_from_processor_time_is_reported() -> None:
    runs = make_runs("raft", 10_000.0, load=ALONE)
    for run in runs:
        run.client_cores, run.server_cores, run.per_s = 0.5, 1.5, 10_000.0
    missed = Target("", "per_s", "raft", ALONE, 20_000, "/s", at_least=True)
    assert missed.limit(runs, 4).startswith("an operation takes 200 us of CPU time")
    assert "4 cores allow at most 20,000/s" in missed.limit(runs, 4)
    assert Target("", "per_s", "raft", ALONE, 9_000, "/s", at_least=True).limit(runs, 4) == ""
    assert "2 cores need at least 0.10 ms for 1 in flight" in Target("", "p50_ms", "raft", ALONE, 8.0, " ms").limit(runs, 2)
    assert missed.limit(runs, 2).endswith("The target allows at most 100 us")
    signed = Target("", "p50_ms", "raft", ALONE, 8.0, " ms", verifications=31).limit(runs, 2, 150)
    assert signed.endswith("at most 16,000 us. Verifying signatures alone takes 31 x 150 us = 4,650 us")


def test_a_change_counts_as_slower_only_if_it_exceeds_threshold_and_noise() -> None:
    old = make_runs("raft", 50_000.0, 50_100.0, 49_900.0)
    worse = make_runs("raft", 40_000.0, 40_100.0, 39_900.0)
    noisy = make_runs("raft", 60_000.0, 20_000.0, 40_000.0)
    assert [change.slower for change in compare(old, worse, 0.05)] == [True, True, True]
    assert not any(change.slower for change in compare(old, worse, 0.3))
    assert not any(change.slower for change in compare(old, noisy, 0.05))
    assert not any(change.slower for change in compare(worse, old, 0.05))
    assert not any(change.slower for change in compare(old[:1], worse[:1], 0.05))


def test_the_command_compares_two_files(tmp_path: Path) -> None:
    for name, speed in (("old", 50_000.0), ("new", 40_000.0)):
        runs = make_runs("raft", speed, speed + 10, speed - 10)
        (tmp_path / name).write_text(json.dumps({"runs": [asdict(run) for run in runs]}))
    old, new = str(tmp_path / "old"), str(tmp_path / "new")
    done = CliRunner().invoke(command.main, ["compare", old, new])
    assert (done.exit_code, done.output.count("SLOWER")) == (1, 3)
    assert "-20.0%" in done.output
    assert CliRunner().invoke(command.main, ["compare", old, new, "--threshold", "30"]).exit_code == 0
    (tmp_path / "new").write_text('{"runs": [{}]}')
    done = CliRunner().invoke(command.main, ["compare", old, new])
    assert done.exit_code == 2
    assert "is not a result" in done.stderr


def test_runs_can_be_written_to_json_csv_and_parquet_and_read_back(tmp_path: Path) -> None:
    runs = make_runs("raft", 50_000.0, 51_000.0)
    assert parse_runs(json.loads(json.dumps([asdict(run) for run in runs]))) == runs
    write_table(Run, runs, tmp_path / "runs.csv")
    with (tmp_path / "runs.csv").open() as file:
        assert [float(row["per_s"]) for row in csv.DictReader(file)] == [50_000.0, 51_000.0]
    write_table(Run, runs, tmp_path / "runs.parquet")
    assert parse_runs(parquet.read_table(tmp_path / "runs.parquet").to_pylist()) == runs


@pytest.mark.simulation
def test_the_page_and_its_plots_show_all_systems(tmp_path: Path) -> None:
    runs = [*make_runs("raft", 50_000.0, 51_000.0), *make_runs("etcd", 10_000.0, 10_100.0)]
    result = {"environment": {"cores": 2}, "settings": {"seconds": 1}, "missing": {}, "problems": ["no power"]}
    text = page.render(result, runs, ["../images/benchmarks.svg"])
    assert "| raft, 3 nodes | 1,000 updates in flight | 50,500 ± " in text
    assert "- no power" in text
    for name in ("plot.svg", "plot.pdf"):
        plot(runs, tmp_path / name, page.caption(result, runs))
    drawn = (tmp_path / "plot.svg").read_text()
    assert "etcd, 3 nodes" in drawn
    assert "Settings: seconds 1." in drawn
    plot(runs, tmp_path / "again.svg", page.caption(result, runs))
    assert (tmp_path / "again.svg").read_text() == drawn
    assert [len(figure.runs) for figure in figures(runs)] == [2, 2]


def test_a_tool_replaces_only_its_own_section_of_a_page(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    for tool, section in (("one", "old"), ("other", "kept")):
        path.write_text(page.with_section(path, tool, section) + f"\nby hand after {tool}\n")
    assert path.read_text().startswith("# Benchmarks\n\n<!-- begin: one -->\n\nold\n\n<!-- end: one -->\n\nby hand after one\n")
    assert page.with_section(path, "one", "new\n") == path.read_text().replace("old", "new")


def test_a_page_that_an_earlier_release_wrote_keeps_no_old_figures(tmp_path: Path) -> None:
    (tmp_path / "old.md").write_text("# Benchmarks\n\n`make bench` measures these figures and writes this page. More\n")
    assert page.with_section(tmp_path / "old.md", "one", "new") == page.with_section(tmp_path / "missing.md", "one", "new")


@pytest.mark.parametrize("markers", ["begin", "end", "end begin", "begin end begin end"])
def test_a_page_whose_markers_are_not_one_pair_is_refused(tmp_path: Path, markers: str) -> None:
    (tmp_path / "page.md").write_text("".join(f"<!-- {marker}: one -->\ntext\n" for marker in markers.split()))
    with pytest.raises(ValueError, match="once each"):
        page.with_section(tmp_path / "page.md", "one", "new")
