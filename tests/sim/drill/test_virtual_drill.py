"""Tests of drills on virtual time: the seed determines everything, bugs are detected, and a run that proves nothing is void."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import KV, explained, failed, made, run

from consensus import quorum
from sim.check.verdict import FAILED, PASSED, VOID, exit_code, sentence
from sim.drill.run import LANES
from sim.report.html import render
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.virtual.drills import drill_world
from sim.virtual.net.network import Link
from sim.workload.synthetic import synthetic

pytestmark = pytest.mark.simulation

ROOT = Path(__file__).parents[3]


@pytest.mark.medium
def test_a_fault_without_effect_makes_the_run_void(tmp_path: Path, without_trace: None) -> None:
    free = '[[faults]]\nat_s = 0.2\nfor_s = 0.5\nkind = "rate"\nkbytes_per_s = 1e9\n'
    verdict = run(made(tmp_path, KV.format(nodes=3) + free), tmp_path / "run")
    assert exit_code(verdict) == VOID
    assert "fault 1 (rate all links) had no effect" in verdict["void_reasons"][0]


LOST = (
    KV
    + """
[[faults]]
at_s = 0.5
for_s = 1.6
kind = "partition"
shape = "leader"

[require]
max_progress_ms = 1500
"""
)


@pytest.mark.medium
def test_a_run_is_void_if_its_partition_drops_no_message_even_if_all_checks_pass(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Link, "cut", lambda link, by: None)
    verdict = run(made(tmp_path, LOST.format(nodes=3)), tmp_path / "run")
    assert failed(verdict) == []
    assert exit_code(verdict) == VOID
    assert "fault 1 (partition leader) had no effect" in verdict["void_reasons"][0]


@pytest.fixture(scope="module")
def traced(tmp_path_factory: pytest.TempPathFactory) -> tuple[dict[str, Any], Path]:
    """The verdict and the folder of a run with a partition, whose messages are recorded."""
    base = tmp_path_factory.mktemp("traced")
    return run(made(base, LOST.format(nodes=3)), base / "run", seed=9, command="again"), base / "run"


@pytest.mark.process
def test_a_run_depends_only_on_the_seed_also_in_another_process_and_without_a_trace(
    traced: tuple[dict[str, Any], Path], tmp_path: Path, without_trace: None
) -> None:
    plan = made(tmp_path, LOST.format(nodes=3))
    (tmp_path / "fresh").mkdir()
    run(plan, tmp_path / "run", seed=9, command="again")
    script = (
        "import sys; from pathlib import Path; from sim import scenario; from sim.drill import run as drill\n"
        "from sim.virtual.drills import drill_world\n"
        "drill_world.SHORT_S = 0.0\n"
        "drill.run(scenario.load(sys.argv[1]), 9, Path(sys.argv[2]), world='virtual', command='again')"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "77", "PYTHONPATH": str(ROOT)}
    arguments = [sys.executable, "-c", script, str(tmp_path / "made.toml"), str(tmp_path / "fresh")]
    subprocess.run(arguments, env=environment, check=True, timeout=60)
    for name in ("history.jsonl", "metrics.jsonl", "verdict.json"):
        first = (tmp_path / "run" / name).read_bytes()
        assert first == (tmp_path / "fresh" / name).read_bytes(), name
        assert first == (traced[1] / name).read_bytes(), name
    other = run(plan, tmp_path / "other", seed=10)
    assert (tmp_path / "other" / "history.jsonl").read_bytes() != (tmp_path / "run" / "history.jsonl").read_bytes()
    assert exit_code(other) == PASSED


@pytest.mark.medium
def test_the_report_shows_the_partition_and_the_change_of_leader(traced: tuple[dict[str, Any], Path]) -> None:
    verdict, folder = traced
    assert exit_code(verdict) == PASSED, explained(verdict)
    rows = [json.loads(line) for line in (folder / "metrics.jsonl").read_text().splitlines()]
    (fault,) = verdict["faults"]
    leading = [row for row in rows if row.get("role") == "leader"]
    # The isolated leader steps down and another node leads. The lanes show both.
    assert {row["node"] for row in leading if row["t"] < fault["at_us"]} == {fault["leader"]}
    assert {row["node"] for row in leading if row["t"] > fault["at_us"]} > {fault["leader"]}
    page = render(folder).read_text(encoding="utf-8")
    assert all(f">{node}<" in page for node in ("n1", "n2", "n3"))
    assert "partition leader" in page
    lanes = (folder / LANES).read_text(encoding="utf-8")
    assert "partition" in lanes
    assert "AppendEntries" in lanes


def counted_too_early(values: Any) -> int:
    """Replaces `quorum.reached_by_majority`. Returns the highest value that a single member has reached."""
    return sorted(values)[-1]


def test_a_leader_that_commits_without_a_majority_is_caught_by_the_oracles(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quorum, "reached_by_majority", counted_too_early)
    verdict = run(made(tmp_path, LOST.format(nodes=3)), tmp_path / "run")
    assert exit_code(verdict) == FAILED
    assert "oracles_silent" in failed(verdict)


@pytest.mark.medium
def test_such_a_leader_is_also_caught_by_the_checks_for_real_processes_if_there_are_no_oracles(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quorum, "reached_by_majority", counted_too_early)
    monkeypatch.setattr(drill_world, "oracles_of", lambda plan: ())
    verdict = run(made(tmp_path, LOST.format(nodes=3)), tmp_path / "run")
    assert exit_code(verdict) == FAILED
    assert "oracles_silent" not in failed(verdict)
    assert "writes_in_log" in failed(verdict), explained(verdict)


RANKING = """
evaluate_last = 200
seconds = 5

[cluster]
nodes = 3
domains = 3
timing = { heartbeat_ms = 20, election_ms = 100 }

[[cuts]]
at_s = 2
dark_s = 1.5
domain = "leader"
trap = true

[require]
min_cuts = 1
"""


@pytest.mark.medium
def test_a_ranking_machine_learns_and_answers_during_a_power_cut_on_virtual_time(tmp_path: Path) -> None:
    stream = synthetic(users=60, items=400, events=4_400, seed=3)
    verdict = run(made(tmp_path, RANKING), tmp_path / "run", stream=stream)
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["acked_updates"] > 900
    assert verdict["rank_requests"] > 100
    assert verdict["rank_requests_failed"] == 0
    assert verdict["hr_at_10"]["with_cuts"] > 0


def test_a_scenario_that_cannot_run_on_virtual_time_is_refused_with_the_reason(tmp_path: Path) -> None:
    slow = LOST.format(nodes=3).replace("[cluster]", "[cluster]\ntiming = { heartbeat_ms = 200 }")
    plan = made(tmp_path, slow)
    with pytest.raises(ScenarioError, match="the heartbeat must be above 0 and below the timeout"):
        run(plan, tmp_path / "run")
    with pytest.raises(ScenarioError, match="a ranking machine needs training data"):
        run(scenario.load("quick"), tmp_path / "run")


EXPERIMENT = """
seconds = 20
evaluate_last = 100
hypothesis = "Nobody notices."

[cluster]
nodes = 3
domains = 3
rank_per_s = {capacity}

[writes]
per_s = 20

[rank]
per_s = 30
any = 1
bounded = 0
linearizable = 0

[steady]
in_time = 0.99

[stop]
in_time = 0.5
seconds = 1

[[cuts]]
at_s = 6
dark_s = 12
domain = "all"

[require]
min_cuts = 0
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
min_writes_per_s = 0
rank_requests_may_fail = 1000
"""


@pytest.mark.medium
def test_if_too_few_requests_are_answered_the_drill_ends_early_and_restores_the_power(tmp_path: Path) -> None:
    plan = made(tmp_path, EXPERIMENT.format(capacity=0))
    verdict = run(plan, tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert failed(verdict) == ["went_to_its_end"]
    (cut,) = verdict["cuts"]
    # One second until the share falls, one until the first requests have timed out, and one to restore the power.
    assert cut["restored_at_us"] - cut["at_us"] < 3_000_000
    assert sentence(verdict).endswith("The hypothesis is refuted: Nobody notices.")


@pytest.mark.medium
def test_if_the_load_is_not_served_well_before_the_first_cut_there_is_no_cut_and_the_run_is_void(tmp_path: Path) -> None:
    plan = made(tmp_path, EXPERIMENT.format(capacity=2).replace("[steady]", "[protections]\ncheaper = false\n[steady]"))
    verdict = run(plan, tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert not verdict["cuts"]
    assert exit_code(verdict) == VOID, explained(verdict)
    assert any(
        reason.startswith("the load was not served well enough before the first fault") for reason in verdict["void_reasons"]
    )
