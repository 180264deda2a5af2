"""Tests of alarms in drills on virtual time: one for each power cut or lost member, and none without a fault."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from virtual_drills import KV, explained, made, run

from sim.check.verdict import PASSED, exit_code
from sim.workload.synthetic import synthetic

pytestmark = pytest.mark.simulation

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
