"""Tests of statistics, targets, comparison and output of benchmark results."""

import csv
import json
from dataclasses import asdict, replace
from math import inf
from pathlib import Path

import pytest
from bench_results import MACHINE, SETTINGS
from click.testing import CliRunner
from pyarrow import parquet

from node.admin.tables.table_files import write_table
from sim.bench import page
from sim.bench.loads import Load, LoadRecorder, Usage
from sim.bench.page import plot
from sim.bench.results import Run, Setting, compare, figures, parse_runs, summarise
from sim.bench.statistics import mean_interval, paired_ratio, percentile, ratio
from sim.bench.systems import system
from sim.bench.systems.system import BenchError, LoadResults
from sim.cli.bench import command
from tests.tools.benchmarks import targets_section
from tests.tools.benchmarks.targets import ALONE, BUNDLED_DARK, MANY_UPDATES, TARGETS, Target, bft_costs
from tests.tools.benchmarks.targets_command import bft_row, target_rows, targets

SETTING = Setting(system="raft", version="0.1.0", nodes=3, value_bytes=256, cores=2, cores_per_server=1)
USAGE = Usage(0.2, (0.5, 0.3, 0.3), 0.6)


def make_run(system: str = "raft", load: Load = MANY_UPDATES, repetition: int = 1, per_s: float = 50_000.0) -> Run:
    recorder = LoadRecorder(load, 0.0, 0.0, 1.0)
    recorder.due(0.0)
    for number in range(100):
        recorder.finish(0.0, (number + 1) / 1000)
    run = summarise(replace(SETTING, system=system), load, repetition, 1.0, LoadResults(recorder, USAGE))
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
        summarise(SETTING, Load(1), 1, 1.0, LoadResults(recorder, USAGE))


def test_a_summary_contains_percentiles_and_the_processor_time_of_client_servers_and_others() -> None:
    run = make_run()
    assert (run.p10_ms, run.p90_ms, run.max_ms) == (10.0, 90.0, 100.0)
    assert (run.client_cores, run.server_cores, run.other_cores) == (0.2, 1.1, 0.1)


def test_the_meter_counts_the_time_of_the_kernel_threads(monkeypatch) -> None:
    used_s = {1: 0.0, 20: 0.0, 30: 0.0}
    monkeypatch.setattr(system, "_used", used_s.__getitem__)
    monkeypatch.setattr(system, "_kernel_threads", lambda: [30])
    meter = system.Meter(client=1, servers=[20])
    used_s.update({20: 1.0, 30: 2.0})
    usage = meter.read()
    assert usage.client == 0
    assert usage.kernel == 2 * usage.servers[0] > 0


def test_the_kernel_threads_that_serve_the_syncs_are_no_other_programs() -> None:
    busy = Usage(client=0.1, servers=(0.4, 0.4, 0.4), idle=0.3)
    assert page.noise([busy.others(cores=2)])
    assert not page.noise([replace(busy, kernel=0.35).others(cores=2)])


@pytest.mark.parametrize(
    ("own", "result"), [((101_000.0, 102_000.0), "met"), ((50_000.0, 50_000.0), "missed by 50%"), ((), "not measured")]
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
    alone = [*make_runs("raft", 8_000.0, load=ALONE), *make_runs("etcd", 10_000.0, load=ALONE)]
    assert Target(text="", field="p50_ms", load=ALONE, bound=1).verdict(alone) == (
        "1.25 times etcd's",
        "below 1 times etcd's",
        "missed by 25%",
    )


def test_large_values_have_a_target_of_their_own() -> None:
    small = [*make_runs("raft", 110_000.0), *make_runs("etcd", 10_000.0)]
    large = [replace(run, value_bytes=4096) for run in (*make_runs("raft", 6_000.0), *make_runs("etcd", 4_000.0))]
    assert [row[3] for row in target_rows([*small, *large])[:2]] == ["met", "missed by 50%"]


def test_a_missed_target_comes_with_its_arithmetic() -> None:
    runs = [*make_runs("raft", 26_000.0), *make_runs("etcd", 10_000.0)]  # each uses 1.3 cores
    assert Target(text="", field="per_s", load=MANY_UPDATES, bound=4, at_least=True).limit(runs, 2) == (
        "an operation takes 50.0 us of CPU time in all processes together (etcd: 130.0 us), and they use 1.30 of 2 cores. "
        "The target is 40,000/s, which leaves 50.0 us on all cores"
    )
    assert Target(text="", field="per_s", load=MANY_UPDATES, bound=2, at_least=True).limit(runs, 2) == ""
    assert (
        Target(text="", field="p99_ms", load=MANY_UPDATES, bound=0.2)
        .limit(runs, 2)
        .endswith("20.00 ms; the CPU time of 1,000 in flight is 50.00 ms")
    )


def test_our_figures_are_divided_by_those_of_each_competitor_with_the_same_load() -> None:
    runs = [*make_runs("raft", 40_000.0), *make_runs("etcd", 10_000.0), *make_runs("nats", 80_000.0)]
    runs += [*make_runs("raft", 1_000.0, load=ALONE), replace(make_run("etcd", ALONE), value_bytes=4096)]
    assert [row[2:] for row in page.ratio_rows(runs)] == [("etcd", "4", "0.25", "0.25"), ("nats", "0.5", "2", "2")]


def test_bft_is_compared_with_raft_and_with_its_verifications() -> None:
    alone = replace(make_run("bft", ALONE, per_s=200.0), nodes=4, updates_per_signature=1.0)
    dark = replace(make_run("bft", BUNDLED_DARK, per_s=10_000.0), nodes=4, updates_per_signature=25.0)
    one, many = bft_costs([alone, dark, make_run("raft", ALONE, per_s=1_000.0)], {"": {"cores": 2, "verify_us": 50.0}})
    assert bft_row(one)[2:] == ("0.2", "5", "20", "2,000", "0.1")
    assert (many.raft, many.verifications) == (None, pytest.approx(3 / 25 + 3 * 4 / 1000))


@pytest.mark.parametrize(("version", "old"), [("3.4.23", True), ("3.5.16", False), ("3.10.0", False), ("4.0.0", False)])
def test_an_etcd_past_its_end_of_life_is_named(version: str, old: bool) -> None:
    runs = [replace(run, version=version) for run in make_runs("etcd", 1.0, 2.0)]
    assert sum("end of life" in line for line in page.warnings(runs)) == old


@pytest.mark.parametrize(("last", "warned"), [(0.5, True), (0.99, False)])
def test_an_outage_that_outlasts_its_load_is_named(last: float, warned: bool) -> None:
    load = Load(rate=10, failover=True)
    recorder = LoadRecorder(load, 0.0, 0.0, 1.0)
    for now in (0.1, 0.2, 0.3, 0.4, last):
        recorder.finish(0.0, now)
    run = summarise(SETTING, load, 1, 1.0, LoadResults(recorder, USAGE))
    assert any("had not ended" in line for line in page.warnings([run])) is warned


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


@pytest.mark.medium
@pytest.mark.simulation
def test_the_page_and_its_plots_show_all_systems(tmp_path: Path) -> None:
    runs = [*make_runs("raft", 50_000.0, 51_000.0), *make_runs("etcd", 10_000.0, 10_100.0)]
    problems = ["on host-1: etcd, 1 update in flight: code=400. Last log lines: n1: Traceback"]
    result = {"environment": MACHINE, "settings": SETTINGS, "machines": {}, "missing": {}, "problems": problems}
    text = targets_section.render(result, runs, ["../images/benchmarks.svg"])
    assert "| 1,000 updates in flight | our Raft | 50,500 ± 6,400 |" in text
    assert "could not be made, of: etcd, 1 update in flight." in text
    assert "code=400" not in text
    assert "Traceback" not in text
    for name in ("plot.svg", "plot.pdf"):
        plot(runs, tmp_path / name, page.caption(result, runs))
    drawn = (tmp_path / "plot.svg").read_text()
    assert "etcd, 3 nodes" in drawn
    assert MACHINE["date"] in drawn
    plot(runs, tmp_path / "again.svg", page.caption(result, runs))
    assert (tmp_path / "again.svg").read_text() == drawn
    assert [len(figure.runs) for figure in figures(runs)] == [2, 2]


@pytest.mark.simulation
def test_the_page_is_written_again_from_stored_results(tmp_path: Path) -> None:
    for folder in ("reference", "images"):
        (tmp_path / folder).mkdir()
    runs = [asdict(run) for run in (*make_runs("raft", 50_000.0, load=ALONE), *make_runs("nats", 10_000.0, load=ALONE))]
    result = {"environment": MACHINE, "machines": {}, "settings": SETTINGS, "missing": {}, "problems": [], "runs": runs}
    (stored := tmp_path / "stored.json").write_text(json.dumps(result))
    arguments = ["--from", str(stored), "--page", str(tmp_path / "reference/page.md"), "--json"]
    done = CliRunner().invoke(targets, arguments)
    assert done.exit_code == 0, done.output
    assert [(one["beside"], one["per_s"]["mean"]) for one in json.loads(done.stdout)["ratios"]] == [("nats", 5.0)]
    text = (tmp_path / "reference/page.md").read_text()
    assert "| NATS | 10,000 | 5 | 10.0 | 0.2 |" in text
    assert (tmp_path / "images/benchmarks.svg").exists()
    for wrong in ([], {"runs": runs}, {**result, "missing": 1}, {**result, "runs": [{**runs[0], "per_s": "x"}]}):
        stored.write_text(json.dumps(wrong))
        done = CliRunner().invoke(targets, arguments)
        assert (done.exit_code, "is not a result" in done.stderr) == (2, True)


def test_a_tool_replaces_only_its_own_section_of_a_page(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    for tool, section in (("one", "old"), ("other", "kept")):
        path.write_text(page.with_section(path, tool, section) + f"\nby hand after {tool}\n")
    assert path.read_text().startswith("# Benchmarks\n\n<!-- begin: one -->\n\nold\n\n<!-- end: one -->\n\nby hand after one\n")
    assert page.with_section(path, "one", "new\n") == path.read_text().replace("old", "new")


@pytest.mark.parametrize("markers", ["begin", "end", "end begin", "begin end begin end"])
def test_a_page_whose_markers_are_not_one_pair_is_refused(tmp_path: Path, markers: str) -> None:
    (tmp_path / "page.md").write_text("".join(f"<!-- {marker}: one -->\ntext\n" for marker in markers.split()))
    with pytest.raises(ValueError, match="once each"):
        page.with_section(tmp_path / "page.md", "one", "new")
