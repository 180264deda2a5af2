"""Tests of alarms in drills on virtual time: one for each power cut or lost member, and none without a fault."""

import json
from pathlib import Path

import pytest
from virtual_drills import KV, explained, made, run

from node.io.monitoring import metrics
from sim.check.verdict import PASSED, exit_code
from sim.workload.synthetic import synthetic

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

QUIET = """
seconds = {seconds}
evaluate_last = 100

[cluster]
nodes = 3
domains = 3

[writes]
per_s = 0.5

[rank]
per_s = 0.5

[require]
min_cuts = 0
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
min_writes_per_s = 0
"""


@pytest.mark.slow
def test_in_five_quiet_minutes_there_is_no_alarm(tmp_path: Path) -> None:
    verdict = run(made(tmp_path, QUIET.format(seconds=302)), tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["alarms"]["raised"] == 0
    assert verdict["duration_s"] > 300


def test_a_full_model_is_no_alarm_of_a_drill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "full_ratios", lambda status: {"max_users": 1.0})  # a scenario cannot lower the limit

    verdict = run(made(tmp_path, QUIET.format(seconds=5)), tmp_path / "run", stream=synthetic(seed=1, events=5_000))

    assert verdict["alarms"]["raised"] == 0


def test_every_cut_raises_an_alarm_and_a_domain_on_battery_raises_one_before_the_cut(tmp_path: Path) -> None:
    cuts = """
[[cuts]]
at_s = 5
dark_s = 2
domain = "B"
battery_s = 3

[[cuts]]
at_s = 20
dark_s = 2
domain = "C"
"""
    verdict = run(made(tmp_path, QUIET.format(seconds=25) + cuts), tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["alarms"]["first"] == "OnBattery (n2)"
    assert (verdict["alarms"]["missed"], verdict["alarms"]["false"]) == ([], [])
    rows = [json.loads(line) for line in (tmp_path / "run/metrics.jsonl").read_text().splitlines()]
    raised = next(row["t"] for row in rows if row.get("event") == "alarm")
    assert 2.8e6 < verdict["cuts"][0]["at_us"] - raised < 3.1e6


@pytest.mark.slow
def test_there_are_alarms_for_a_member_that_clients_cannot_reach_although_other_members_can(tmp_path: Path) -> None:
    fault = """
[[faults]]
at_s = 2
for_s = 10
kind = "partition"
pairs = ["outside>n3", "n3>outside"]
"""
    run(made(tmp_path, KV.format(nodes=3) + fault), tmp_path / "run")
    rows = [json.loads(line) for line in (tmp_path / "run/metrics.jsonl").read_text().splitlines()]
    raised = {(row["alarm"], row["node"]) for row in rows if row.get("event") == "alarm" and row["raised"]}
    assert ("NodeUnreachable", "n3") in raised
    assert "ClientsMissMember" in {name for name, _ in raised}
    assert "MemberSilent" not in {name for name, _ in raised}


def test_a_node_that_is_no_member_raises_no_alarm(tmp_path: Path) -> None:
    text = QUIET.format(seconds=4).replace("nodes = 3", "nodes = 4\nfounders = 3")
    verdict = run(made(tmp_path, text), tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert verdict["alarms"]["raised"] == 0


def raised_and_cleared(folder: Path) -> tuple[set[tuple[str, str]], set[tuple[str, str]]]:
    """Returns (alarm, node) of the alarms that a run has raised, and of those that it has cleared."""
    rows = [json.loads(line) for line in (folder / "metrics.jsonl").read_text().splitlines()]
    changes = [row for row in rows if row.get("event") == "alarm"]
    raised = {(row["alarm"], row["node"]) for row in changes if row["raised"]}
    return raised, {(row["alarm"], row["node"]) for row in changes if not row["raised"]}


def test_every_bft_member_reports_a_dark_domain_until_it_returns(tmp_path: Path) -> None:
    text = QUIET.format(seconds=8).replace("nodes = 3\ndomains = 3", 'protocol = "bft"\nnodes = 4\ndomains = 4')
    cut = '[[cuts]]\nat_s = 2\ndark_s = 3\ndomain = "D"\n'
    verdict = run(made(tmp_path, text + cut), tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    assert (verdict["alarms"]["missed"], verdict["alarms"]["false"]) == ([], [])
    raised, cleared = raised_and_cleared(tmp_path / "run")
    expected = {(alarm, node) for alarm in ("MemberSilent", "NoSpareMember", "NoSpareDomain") for node in ("n1", "n2", "n3")}
    assert {(alarm, node) for alarm, node in raised if node != "n4"} == expected
    assert cleared == raised


def test_a_raft_leader_reports_that_a_domain_has_become_critical_although_a_member_is_spare(tmp_path: Path) -> None:
    text = QUIET.format(seconds=4).replace("nodes = 3", "nodes = 5")
    cut = '[[cuts]]\nat_s = 1\ndark_s = 2\ndomain = "C"\n'
    run(made(tmp_path, text + cut), tmp_path / "run", stream=synthetic(seed=1, events=5_000))
    names = {alarm for alarm, _ in raised_and_cleared(tmp_path / "run")[0]}
    assert "NoSpareDomain" in names
    assert "NoSpareMember" not in names
