"""Tests that faults and power cuts in drills on virtual time have their effect, and are counted."""

import json
from pathlib import Path

import pytest
from virtual_drills import KV, explained, made, run

from node.version import VERSION
from sim.check.verdict import PASSED, exit_code
from sim.scenario import scenario

pytestmark = pytest.mark.simulation


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bridge", "one-way", "majorities-ring"])
def test_the_shipped_partition_scenarios_pass_and_drop_messages_only_in_the_planned_directions(
    name: str, tmp_path: Path, without_trace: None
) -> None:
    plan = scenario.load(name)
    verdict = run(plan, tmp_path)
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert len(verdict["faults"]) == len(plan.faults)
    for fault in verdict["faults"]:
        assert fault["bit"]
        assert fault["counts"]["dropped_messages"] > 50
        assert {f"{row['sender']}>{row['receiver']}" for row in fault["by_direction"]} <= set(fault["pairs"])
    during = next(check for check in verdict["checks"] if check["name"] == "progress_during_faults")
    assert during["counted"] == len(plan.faults)


CUTS = (
    KV
    + """
[[cuts]]
at_s = 1
dark_s = 1
domain = "leader"
trap = true

[[cuts]]
at_s = 3
dark_s = 1
domain = "untouched"
trap = true

[[cuts]]
at_s = 3.5
dark_s = 0.3
domain = "untouched"
after_recovery = false

[require]
min_writes_per_s = 20
max_outage_ms = 1500
"""
)


@pytest.mark.medium
def test_power_cuts_drop_unsynced_bytes_between_write_and_fsync_and_nothing_acknowledged_is_lost(
    tmp_path: Path, without_trace: None
) -> None:
    verdict = run(made(tmp_path, CUTS.format(nodes=5)), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    first, second, third = verdict["cuts"]
    assert first["leader_domain"]
    assert first["between_write_and_fsync"]
    assert first["unsynced_bytes_dropped"] > 0
    assert len({cut["domain"] for cut in verdict["cuts"]}) == 3
    # A majority is dark at the same time, so no write is acknowledged until the third cut ends.
    assert second["at_us"] < third["at_us"] < third["restored_at_us"] < second["restored_at_us"]
    assert verdict["write_outage_ms"][2] > 250


MIXED = (
    KV
    + """
[[faults]]
at_s = 0.5
for_s = 0.4
kind = "delay"
delay_ms = 3
jitter_ms = 3
progress = false

[[faults]]
at_s = 1
for_s = 0.4
kind = "rate"
kbytes_per_s = 40

[[faults]]
at_s = 1.2
for_s = 1.5
kind = "pause"
node = "leader"

[[faults]]
at_s = 3
for_s = 0.5
kind = "partition"
pairs = ["outside>leader", "leader>outside"]

[[faults]]
at_s = 4
for_s = 1.5
kind = "kill"
node = "follower"

[require]
max_progress_ms = 1200
"""
)


@pytest.mark.medium
def test_delays_rates_pauses_kills_and_partitions_from_clients_have_effects_that_are_counted(
    tmp_path: Path, without_trace: None
) -> None:
    verdict = run(made(tmp_path, MIXED.format(nodes=5)), tmp_path / "run", seed=4)
    assert exit_code(verdict) == PASSED, explained(verdict)
    delay, rate, pause, outside, kill = verdict["faults"]
    assert delay["counts"]["delayed_messages"] > 50
    assert rate["counts"]["delayed_messages"] > 50
    assert "dropped_messages" not in rate["counts"]
    assert pause["node"] == pause["leader"]
    assert pause["counts"] == {"paused_us": 1_500_000}
    # By then the paused node had lost its leadership. Otherwise the fault would have had little effect.
    assert outside["leader"] != pause["node"]
    assert outside["pairs"] == [f"outside>{outside['leader']}", f"{outside['leader']}>outside"]
    assert outside["counts"]["dropped_messages"] > 10
    assert kill["counts"] == {"killed_us": 1_500_000}


@pytest.mark.medium
def test_a_domain_in_which_only_the_network_loses_power_loses_no_data_and_returns(tmp_path: Path, without_trace: None) -> None:
    cut = '[[cuts]]\nat_s = 1\ndark_s = 1\ndomain = "A"\nnetwork = true\n'
    allowed = "min_cuts = 1\nleader_cut = false\ncut_between_write_and_fsync = false\n"
    allowed += "unsynced_bytes = false\nmin_writes_per_s = 0\n"
    plan = made(tmp_path, f'[cluster]\nnodes = 3\n\n[workload]\nmachine = "kv"\n\n{cut}\n[require]\n{allowed}')
    verdict = run(plan, tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    (record,) = verdict["cuts"]
    assert (record["nodes"], record["unsynced_bytes_dropped"]) == (["n1"], 0)
    assert record["restored_at_us"] - record["at_us"] == 1_000_000
    rows = map(json.loads, (tmp_path / "run" / "metrics.jsonl").read_text().splitlines())
    asked = [row for row in rows if row.get("node") == "n1" and "event" not in row]
    within = [row["role"] for row in asked if record["at_us"] + 300_000 < row["t"] < record["restored_at_us"]]
    assert set(within) == {None}, "the node cannot be reached"


@pytest.mark.medium
def test_a_throttled_node_is_paused_for_the_given_share_of_the_time_and_the_drill_passes(tmp_path: Path) -> None:
    fault = """
[[faults]]
at_s = 2
for_s = 4
kind = "throttle"
node = "follower"
share = 0.75
"""
    verdict = run(made(tmp_path, KV.format(nodes=3) + fault), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    (found,) = verdict["faults"]
    assert 0.7 < found["counts"]["paused_us"] / 4e6 < 0.8


@pytest.mark.medium
def test_a_cluster_goes_on_while_disks_hang_are_damaged_and_erased(tmp_path: Path) -> None:
    faults = """
[[faults]]
at_s = 2
for_s = 1.5
kind = "hang"
node = "leader"

[[faults]]
at_s = 5
for_s = 1.2
kind = "damage"
node = "n2"

[[faults]]
at_s = 8
for_s = 1.2
kind = "erase"
node = "n3"

[require]
min_cuts = 0
max_progress_ms = 1000
"""
    verdict = run(made(tmp_path, KV.format(nodes=5) + faults), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert all(fault["bit"] for fault in verdict["faults"])
    assert all(fault["counts"]["longest_pause_us"] < 1_000_000 for fault in verdict["faults"])
    facts = json.loads((tmp_path / "run" / "run.json").read_text())
    assert facts["version"] == json.loads((tmp_path / "run" / "verdict.json").read_text())["versions"]["ridethrough"] == VERSION
    assert {name: node.get("disk") for name, node in facts["nodes"].items()} == {
        "n1": None, "n2": "damage", "n3": "erase", "n4": None, "n5": None,
    }  # fmt: skip
    assert "n2" in facts["digests"], "it has started again, and has the same state as the others"


def test_a_drill_may_begin_and_end_with_fewer_members_than_nodes(tmp_path: Path, without_trace: None) -> None:
    change = '[[faults]]\nat_s = 0.3\nfor_s = 0.7\nkind = "members"\nmembers = ["n1", "n2", "n4"]\n'
    text = KV.format(nodes=5).replace("nodes = 5", "nodes = 5\nfounders = 4") + change
    verdict = run(made(tmp_path, text + "[require]\nmax_progress_ms = 600\n"), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["acked_updates_lost"] == 0
    assert "on each of 3 replicas" in next(check["detail"] for check in verdict["checks"] if check["name"] == "replicas_complete")


def test_faults_of_disks_need_a_protocol_that_can_recover(tmp_path: Path) -> None:
    fault = '[[faults]]\nat_s = 2\nfor_s = 4\nkind = "damage"\nnode = "n1"\n'
    with pytest.raises(scenario.ScenarioError, match="damage needs the protocol raft or bft"):
        scenario.with_protocol(made(tmp_path, KV.format(nodes=4) + fault), "sim.examples.paxos:Paxos")


@pytest.mark.medium
def test_nodes_are_restarted_one_by_one_while_writes_go_on(tmp_path: Path) -> None:
    faults = "".join(
        f'[[faults]]\nat_s = {2 + 2 * number}\nfor_s = 1.5\nkind = "upgrade"\nnode = "n{number}"\n' for number in (1, 2, 3)
    )
    verdict = run(made(tmp_path, KV.format(nodes=3) + faults + "[require]\nmax_progress_ms = 700\n"), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert [fault["node"] for fault in verdict["faults"]] == ["n1", "n2", "n3"]
