"""Tests of the drill's command line: runs that pass, a void run (in which a required fault had no effect), and invalid input. No
process may be left behind."""

import errno
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from real_drills import assert_passed_or_machine_busy
from script_inside import run_inside

from sim.check.verdict import exit_code
from sim.cli.clean import clean
from sim.cli.drill.command import main as drill_command
from sim.drill import run as drills
from sim.script import LocalCluster

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[4]

SMALL = """
title = "one cut, three nodes"
evaluate_last = 1000
seconds = 8

[cluster]
nodes = 3
domains = 3

[writes]
per_s = 220
batch = 4
interactions = 7040

[rank]
per_s = 30

[require]
min_cuts = {cuts}
leader_cut = {bites}
cut_between_write_and_fsync = {bites}
unsynced_bytes = {bites}
max_outage_ms = 5000
max_quality_change = 0.05
rank_requests_may_fail = 5
"""

CUT = """
[[cuts]]
at_s = 2
dark_s = 1.5
domain = "leader"
trap = true
"""


def drill(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "scripts/drill.py", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=120, check=False
    )  # fmt: skip


def left_behind(folder: Path) -> list[str]:
    """Returns the command lines of the processes that name this folder."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = path.read_bytes().decode(errors="replace")
        except OSError:
            continue
        if str(folder) in words and "pytest" not in words:
            found.append(words)
    return found


def verdict_of(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    assert done.stdout.strip(), done.stderr
    verdict: dict[str, Any] = json.loads(done.stdout)
    assert done.returncode == exit_code(verdict), done.stderr
    return verdict


def test_a_drill_with_one_cut_passes_and_leaves_its_evidence_and_no_process(tmp_path: Path) -> None:
    plan = tmp_path / "small.toml"
    plan.write_text(SMALL.format(cuts=1, bites="true") + CUT, encoding="utf-8")
    out = tmp_path / "run"
    done = drill("run", str(plan), "--synthetic", "--seed", "5", "--out", str(out), "--json")
    verdict = verdict_of(done)
    assert_passed_or_machine_busy(verdict)
    assert verdict["acked_updates_lost"] == 0
    assert verdict["linearizable"] is True
    assert verdict["digests_equal"] is True
    if verdict["passed"]:  # on a busy machine, the cut may miss its moment
        assert verdict["acked_updates"] > 900
        assert verdict["unsynced_bytes_dropped"] > 0
        assert verdict["cuts"][0]["leader_domain"] is True
        assert verdict["cuts"][0]["between_write_and_fsync"] is True
    assert len(verdict["write_outage_ms"]) == 1
    for name in ("verdict.json", "history.jsonl", "metrics.jsonl", "report.html", "scenario.toml", "run.json"):
        assert (out / name).stat().st_size > 0, name
    samples = [json.loads(line) for line in (out / "stalls.jsonl").read_text(encoding="utf-8").splitlines()]
    assert any(sample["nodes_us"] for sample in samples) is Path("/proc/self/schedstat").exists()
    assert left_behind(out) == []


def test_a_short_drill_of_real_bft_nodes_passes(tmp_path: Path) -> None:
    plan = tmp_path / "small.toml"
    text = SMALL.format(cuts=1, bites="true").replace("nodes = 3\ndomains = 3", 'protocol = "bft"\nnodes = 4\ndomains = 4')
    plan.write_text(text.replace("three nodes", "four nodes").replace("may_fail = 5", "may_fail = 30") + CUT, encoding="utf-8")
    done = drill("run", str(plan), "--synthetic", "--seed", "5", "--out", str(tmp_path / "run"), "--json")
    verdict = verdict_of(done)
    assert_passed_or_machine_busy(verdict)
    assert verdict["acked_updates"] > 0
    assert (verdict["acked_updates_lost"], verdict["digests_equal"], len(verdict["cuts"])) == (0, True, 1)
    assert verdict["protocol"] == "bft"


@pytest.mark.slow
def test_a_run_whose_fault_had_no_effect_is_void_and_not_passed(tmp_path: Path) -> None:
    plan = tmp_path / "calm.toml"
    cut = '[[cuts]]\nat_s = 1\ndark_s = 2\ndomain = "A"\n'
    pause_in_the_dark = '[[faults]]\nat_s = 2\nfor_s = 0.5\nkind = "pause"\nnode = "n1"\n'
    plan.write_text('[workload]\nmachine = "kv"\n' + cut + pause_in_the_dark, encoding="utf-8")
    done = drill("run", str(plan), "--out", str(tmp_path / "run"), "--json")
    verdict = verdict_of(done)
    assert done.returncode == 4
    assert "its node had no power" in done.stdout
    assert verdict["void"] is True
    assert verdict["passed"] is False


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["run", "nowhere"], "no scenario 'nowhere'"),
        (["run", "quick", "--ratings", "/nonexistent/ratings.csv"], "/nonexistent/ratings.csv"),
        (["run", ""], "no scenario ''"),
        (["run", "quick", "--seed", "-1"], "--seed"),
        (["run", "quick", "--synthetic", "--ratings", "x"], "not both"),
        (["run", "bridge", "--synthetic"], "has no ranking model in this run"),
        (["run", "bridge", "--links", "string"], "--links"),
        (["run", "tiktok-2026", "--protocol", "bft"], "is an incident"),
        (["run", "bridge", "--world", "virtual", "--links", "namespaces"], "--links is only for --world local"),
    ],
)
def test_invalid_arguments_are_reported_and_the_exit_status_is_two(arguments: list[str], words: str) -> None:
    done = run_inside("drill.py", *arguments, "--json")
    assert done.returncode == 2
    assert words in done.stderr
    assert "Traceback" not in done.stderr
    assert words in json.loads(done.stdout)["error"]


def test_an_unusable_output_folder_is_reported_before_anything_starts(tmp_path: Path) -> None:
    letter = tmp_path / "letter.txt"
    letter.write_text("dear")
    for out, words in ((letter, "not a directory"), (letter / "run", "not a directory"), (tmp_path, "not empty")):
        done = CliRunner().invoke(
            drill_command, ["run", "quick", "--synthetic", "--out", str(out), "--json"]
        )  # fmt: skip
        assert done.exit_code == 2, done.output
        assert words in json.loads(done.stdout)["error"]
        assert str(out) in done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["letter.txt"]


def test_a_power_cut_of_an_unknown_domain_is_refused_before_anything_starts(tmp_path: Path) -> None:
    plan, out = tmp_path / "cut.toml", tmp_path / "run"
    plan.write_text(CUT.replace("leader", "Z"), encoding="utf-8")
    done = CliRunner().invoke(
        drill_command, ["run", str(plan), "--synthetic", "--out", str(out), "--json"]
    )  # fmt: skip
    assert done.exit_code == 2, done.output
    assert "domain must be one of" in json.loads(done.stdout)["error"]
    assert not out.exists()


def test_list_names_the_shipped_scenarios() -> None:
    done = run_inside("drill.py", "list", "--json")
    assert done.returncode == 0
    known = {"default", "quick", "blackout", "bridge", "one-way", "majorities-ring"}
    assert known <= set(json.loads(done.stdout))


def test_a_delay_is_refused_for_namespaces_before_anything_starts(tmp_path: Path) -> None:
    plan = tmp_path / "slow.toml"
    plan.write_text(
        '[workload]\nmachine = "kv"\n[[faults]]\nat_s = 1\nfor_s = 4\nkind = "delay"\ndelay_ms = 5\n', encoding="utf-8"
    )
    out = tmp_path / "run"
    done = run_inside("drill.py", "run", str(plan), "--links", "namespaces", "--out", str(out))
    assert done.returncode == 2
    assert "[[faults]] number 1: delay is not possible" in done.stderr
    assert not out.exists()


def test_after_clean_there_is_nothing_left_to_clean(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))  # other tests kill runs meanwhile
    assert CliRunner().invoke(clean).exit_code in (0, 2)  # 2: there are namespaces to remove, but no permission
    done = CliRunner().invoke(clean, ["--json"])
    assert (json.loads(done.stdout) == {"removed": []}) is (done.exit_code == 0)


PARTITION = """
title = "the leader of three is not heard for two seconds"

[cluster]
nodes = 3
domains = 3

[workload]
machine = "kv"
clients = 4

[[faults]]
at_s = 0.5
for_s = 2.2
kind = "partition"
shape = "leader:out"

[require]
max_progress_ms = 2000
"""


def test_a_drill_with_a_partition_counts_the_dropped_bytes_and_is_checked_with_and_without_the_log(tmp_path: Path) -> None:
    plan = tmp_path / "cut.toml"
    plan.write_text(PARTITION, encoding="utf-8")
    out = tmp_path / "run"
    done = drill("run", str(plan), "--seed", "5", "--out", str(out), "--json")
    verdict = verdict_of(done)
    checks = {check["name"]: check for check in verdict["checks"]}
    assert_passed_or_machine_busy(verdict)
    (fault,) = verdict["faults"]
    assert fault["bit"]
    assert fault["counts"]["dropped_bytes"] > 0
    assert fault["pairs"] == [f"{fault['leader']}>n{n}" for n in (1, 2, 3) if f"n{n}" != fault["leader"]]
    dropped = {f"{row['sender']}>{row['receiver']}": row.get("dropped_bytes", 0) for row in fault["by_direction"]}
    assert all(dropped[pair] > 0 for pair in fault["pairs"])
    assert 2_200_000 <= fault["until_us"] - fault["at_us"] < 6_000_000
    if verdict["passed"]:
        assert checks["progress_during_faults"]["counted"] == checks["progress_after_heals"]["counted"] == 1
    assert checks["general_linearizable"]["counted"] > 50
    assert verdict["linearizable"] is verdict["digests_equal"] is True
    assert "dropped bytes" in (out / "report.html").read_text(encoding="utf-8")
    assert left_behind(out) == []


def test_the_same_scenario_runs_on_virtual_time_and_its_folder_can_be_exported_and_compared(tmp_path: Path) -> None:
    plan = tmp_path / "cut.toml"
    plan.write_text(PARTITION, encoding="utf-8")
    out = tmp_path / "run"
    arguments = ["run", str(plan), "--world", "virtual", "--seed", "5", "--out", str(out), "--json"]
    done = CliRunner().invoke(drill_command, arguments)
    assert done.exit_code == 0, done.output
    verdict = json.loads(done.stdout)
    (fault,) = verdict["faults"]
    assert fault["counts"]["dropped_messages"] > 0
    assert {f"{row['sender']}>{row['receiver']}" for row in fault["by_direction"]} == set(fault["pairs"])
    assert verdict["links"] == "virtual"
    assert "messages never arrived" in done.stderr
    assert "dropped messages" in Path(verdict["report"]).read_text(encoding="utf-8")
    assert Path(verdict["lanes"]).read_text(encoding="utf-8").startswith("<!doctype html>")
    exported = CliRunner().invoke(drill_command, ["export", str(out), "--json"])
    rows = json.loads(exported.stdout)["rows"]
    assert (rows["run"], rows["faults"]) == (1, 1)
    assert min(rows["operations"], rows["samples"], rows["events"]) > 10
    compared = CliRunner().invoke(drill_command, ["compare", str(out), str(out), "--json"])
    found = json.loads(compared.stdout)
    assert (found["comparable"], found["settings"], found["checks"]) == (True, [], [])
    assert all(row["values"][0] == row["values"][1] for row in found["figures"])
    alone = CliRunner().invoke(drill_command, ["compare", str(out)])
    assert (alone.exit_code, "at least two runs" in alone.stderr) == (2, True)


def test_a_scenario_that_the_virtual_world_cannot_run_exits_with_two_and_says_why(tmp_path: Path) -> None:
    plan = tmp_path / "reserved.toml"
    plan.write_text(PARTITION.replace("[cluster]", "[cluster]\nstorage = { reserve_bytes = 9 }"), encoding="utf-8")
    done = CliRunner().invoke(drill_command, ["run", str(plan), "--world", "virtual", "--out", str(tmp_path / "run"), "--json"])
    assert done.exit_code == 2
    assert "'reserve_bytes' is no setting of simulated runs; known settings: snapshot_bytes" in done.output


@pytest.mark.parametrize("during", ["run", "checks"])
def test_if_the_disk_fills_up_the_run_was_not_possible(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, during: str) -> None:
    def full(*_: Any) -> None:
        error = OSError(errno.ENOSPC, "No space left on device")
        raise ExceptionGroup("from a nursery", [error]) if during == "run" else error

    monkeypatch.setattr(drills.Drill, "run", full if during == "run" else lambda drill: None)
    monkeypatch.setattr(drills, "draw", lambda *_: None)
    monkeypatch.setattr(drills, "judge", full)
    done = CliRunner().invoke(drill_command, ["run", "bridge", "--world", "virtual", "--out", str(tmp_path / "run")])
    assert done.exit_code == 3
    assert "no space left on device" in done.stderr.lower()


@pytest.mark.slow
def test_a_drill_against_a_running_cluster_leaves_it_running_with_power_in_all_domains(tmp_path: Path) -> None:
    plan, folder, out = tmp_path / "small.toml", tmp_path / "mine", tmp_path / "run"
    plan.write_text(SMALL.format(cuts=1, bites="true").replace("seconds = 8", "seconds = 5") + CUT, encoding="utf-8")
    refused = run_inside("drill.py", "run", str(plan), "--against", str(folder))
    assert (refused.returncode, "make a cluster" in refused.stderr) == (2, True), refused.stderr

    def cluster(*arguments: str) -> dict[str, Any]:
        done = run_inside("cluster.py", *arguments, "--folder", str(folder), "--json")
        assert done.returncode == 0, done.stderr
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    cluster("up", "--nodes", "3", "--domains", "3")
    try:
        done = drill("run", str(plan), "--synthetic", "--against", str(folder), "--out", str(out), "--json")
        verdict = verdict_of(done)
        assert_passed_or_machine_busy(verdict)
        assert verdict["alarms"]["missed"] == []
        status = cluster("status")
        assert {domain["power"] for domain in status["domains"].values()} == {"lit"}
        assert {node["phase"] for node in status["nodes"].values()} == {"serving"}
    finally:
        cluster("down")
    assert left_behind(folder) == []


@pytest.mark.slow
def test_the_log_of_a_bft_cluster_is_replayed_with_the_limits_of_that_cluster(tmp_path: Path) -> None:
    plan, out = tmp_path / "quiet.toml", tmp_path / "run"
    cluster = '[cluster]\nnodes = 4\ndomains = 4\nprotocol = "bft"\n'
    plan.write_text(f'seconds = 1\n{cluster}[workload]\nmachine = "kv"\n[require]\nmin_cuts = 0\n', encoding="utf-8")
    limits = {"max_sessions": 100, "max_result_bytes": 1 << 24, "max_state_bytes": 1 << 25}
    with LocalCluster(tmp_path / "mine", nodes=4, domains=4, machine="kv", protocol="bft", settings={"limits": limits}) as mine:
        verdict = verdict_of(drill("run", str(plan), "--against", str(mine.folder), "--out", str(out), "--json"))
    assert verdict["digests_equal"]
    assert json.loads((out / "run.json").read_text(encoding="utf-8"))["limits"]["n1"] == {"revision": 0, **limits}
