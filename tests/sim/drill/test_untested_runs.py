"""Tests that a drill does not pass if its cuts and faults could do no harm, and that it says what it has not checked."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import explained, failed, made, run

from sim.check.history import Operation
from sim.check.reasons import in_words
from sim.check.run.all_checks import check_quality
from sim.check.run.under_attack import check_under_attack
from sim.check.verdict import PASSED, VOID, Quality, Requirements, exit_code
from sim.drill.exposure import Exposure
from sim.drill.judge import judge
from sim.drill.omissions import omissions
from sim.report.html import render
from sim.scenario import scenario
from sim.scenario.scenario import Scenario, ScenarioFault
from sim.virtual.drills import drill_world

S = 1_000_000
NODES = ("n1", "n2", "n3", "n4")


# Invented records. The load lasts 10 s, and n4 is no member at first.


def fault(kind: str, at_s: float, until_s: float, node: str | None = None, **more: Any) -> dict[str, Any]:
    times = {"at_us": int(at_s * S), "until_us": int(until_s * S)}
    return {"label": "fault", "kind": kind, "what": "", "node": node, "leader": "n1", "bit": True, **times, **more}


def change(at_s: float, *members: str) -> dict[str, Any]:
    return fault("members", at_s, at_s + 1, members=members, counts={"change_us": 1000})


def cut(at_s: float, until_s: float, *nodes: str) -> dict[str, Any]:
    return {"domain": "A", "at_us": int(at_s * S), "restored_at_us": int(until_s * S), "nodes": nodes, "leader_domain": True}


def recorded(*events: dict[str, Any]) -> tuple[Any, Scenario]:
    """Return the content of run.json with these cuts and faults, and a scenario that fits it."""
    faults = [event | {"number": number} for number, event in enumerate((one for one in events if "kind" in one), 1)]
    cuts = [dict(event) for event in events if "kind" not in event]
    facts = {"faults": faults, "cuts": cuts, "nodes": dict.fromkeys(NODES), "load_begin_us": 0, "load_end_us": 10 * S}
    plan = scenario.load("bridge")
    planned = tuple(
        ScenarioFault(0, 1, one["kind"], shape=one.get("shape", ""), node=one.get("named", ""), members=one.get("members", ()))
        for one in faults
    )
    return facts | {"protocol": "raft", "machine": "kv"}, replace(plan, faults=planned, cluster=replace(plan.cluster, founders=3))


WRITES = [Operation("write", "c", at, at + 1000, "ok") for at in range(S // 10, 7 * S, S // 10)]
"""One every 100 ms, until 7 s."""
DEAF_N2 = fault("partition", 1, 4, pairs=["n1>n2", "n3>n2"])


@pytest.mark.parametrize(
    ("events", "reason"),
    [
        ([fault("kill", 1, 2, "n4")], "n4 was no member"),
        ([fault("kill", 1, 2, "n4"), change(3, *NODES)], "n4 was no member"),
        ([change(1, "n1", "n2"), fault("pause", 3, 4, "n3")], "n3 was no member"),
        ([fault("erase", 1, 2, "n2"), fault("kill", 3, 4, "n2")], "had lost its files"),
        ([change(1, "n1", "n2", "n3")], "the members already"),
        ([change(1, *NODES), change(3, *NODES)], "the members already"),
        ([fault("kill", 1, 3, "n1"), fault("partition", 2, 4, shape="leader")], "there was no leader"),
        ([cut(1, 3, "n1"), fault("delay", 2, 4, shape="leader:out")], "there was no leader"),
        ([fault("hang", 2.02, 2.08, "n2")], "no sync had to wait"),
        ([DEAF_N2, fault("hang", 2, 3, "n2")], "no write could reach n2"),
        ([cut(1, 4, "n2"), fault("hang", 2, 3, "n2")], "no write could reach n2"),
        ([fault("partition", 8.5, 9)], "no write was under way"),
        ([fault("kill", 10, 11, "n1")], "the load had ended"),
        ([cut(1, 2, "n4")], "its nodes were no members"),
        ([fault("erase", 1, 2, "n2"), cut(3, 4, "n2")], "had lost their files"),
        ([cut(8.5, 9, "n1")], "no write was under way"),
        ([cut(10, 11, "n1")], "the load had ended"),
        ([cut(0, 1, *NODES)], "none could be lost"),
    ],
)
def test_a_cut_or_fault_that_could_do_no_harm_is_named(events: list[dict[str, Any]], reason: str) -> None:
    facts, plan = recorded(*events)
    (found,) = Exposure(facts, WRITES, plan).correct_records()
    assert reason in in_words(found.why)
    assert sum(not one["bit"] for one in facts["faults"]) == (found.why["code"] == "harmless_fault")


@pytest.mark.parametrize(
    "events",
    [
        [fault("kill", 2.02, 2.03, "n1", named="leader")],
        [fault("damage", 1, 2, "n4"), change(3, *NODES)],
        [change(1, *NODES), fault("kill", 3, 4, "n4")],
        [change(1, *NODES), change(3, "n1", "n2", "n3")],
        [cut(1, 4, "n4"), change(2, *NODES)],
        [fault("kill", 1, 2, "n1"), fault("partition", 3, 4, shape="leader")],
        [DEAF_N2, fault("hang", 3, 5, "n2")],
        [cut(0, 1, "n1"), cut(2, 3, "n3", "n4")],
    ],
)
def test_cuts_and_faults_that_could_do_harm_count(events: list[dict[str, Any]]) -> None:
    facts, plan = recorded(*events)
    assert Exposure(facts, WRITES, plan).correct_records() == []
    assert all(one["leader_domain"] for one in facts["cuts"])


def test_a_cut_of_a_leader_that_was_dead_is_no_cut_of_the_leader() -> None:
    facts, plan = recorded(fault("kill", 1, 3, "n1"), cut(2, 4, "n1"))
    Exposure(facts, WRITES, plan).correct_records()
    assert not facts["cuts"][0]["leader_domain"]


@pytest.mark.parametrize(
    ("events", "more", "names"),
    [
        ([fault("upgrade", 1, 2, "n1")], {}, ["mixed_versions"]),
        ([fault("upgrade", 1, 2, "n1")], {"other_version": True}, []),
        ([fault("hostile", 1, 2)], {}, ["latency_under_attack", "leader_under_attack", "memory_under_attack"]),
        ([cut(1, 2, "n1")], {}, ["write_outages"]),
        ([], {"attached": True}, ["general_linearizable"]),
    ],
)
def test_what_a_run_left_out_is_not_made(events: list[dict[str, Any]], more: dict[str, Any], names: list[str]) -> None:
    facts, plan = recorded(*events)
    assert [one.name for one in omissions(facts | more, plan)] == names


def test_cuts_that_never_began_and_limits_without_a_subject_are_not_made() -> None:
    facts, _ = recorded()
    plan = replace(scenario.load("quick"), require=Requirements(max_recovery_s=1))
    assert [one.name for one in omissions(facts, plan)] == ["all_cuts", "fresh_again"]


def test_a_quality_that_cannot_fall_is_not_counted() -> None:
    assert check_quality("hr_at_10", Quality(0.5, 0.5), Requirements()).counted
    worthless = check_quality("hr_at_10", Quality(0.0, 0.0), Requirements())
    assert (worthless.counted, worthless.needs_count) == (0, True)
    unlimited = check_quality("hr_at_10", Quality(0.1, 0.5), Requirements(max_quality_change=1))
    assert (unlimited.counted, unlimited.needs_count) == (0, False)


def test_an_attack_does_not_pass_because_nobody_answered() -> None:
    faults: Any = [fault("hostile", 1, 2, elections=-3), fault("busy", 3, 4, elections=0)]
    history = [*WRITES, Operation("query", "c", S, 2 * S, "failed")]
    latency, leader = check_under_attack(history, faults, 3)
    assert not latency.passed
    assert "got no answer during the attack" in latency.detail
    assert leader.counted == 0


# Drills on virtual time

SMALL = """
[cluster]
nodes = 3

[workload]
machine = "kv"

[require]
min_cuts = 0
leader_cut = false
cut_between_write_and_fsync = false
unsynced_bytes = false
min_writes_per_s = 0
max_progress_ms = 400
"""
DAMAGE = SMALL + '[[faults]]\nkind = "damage"\nat_s = 0.5\nfor_s = 0.5\nnode = "n3"\nprogress = false\n'


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
@pytest.mark.parametrize("kind", ["kill", "pause", "hang", "upgrade"])
def test_a_fault_of_a_simulated_node_without_power_has_no_effect(tmp_path: Path, kind: str) -> None:
    dark = '[[cuts]]\ndomain = "A"\nat_s = 0.2\ndark_s = 0.4\n'
    text = f'{SMALL}{dark}[[faults]]\nkind = "{kind}"\nat_s = 0.4\nfor_s = 0.5\nnode = "n1"\nprogress = false\n'
    verdict = run(made(tmp_path, text), tmp_path / "run")
    assert f"fault 1 ({kind} n1) had no effect: its node had no power" in verdict["void_reasons"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_a_change_to_the_same_members_makes_the_run_void(tmp_path: Path) -> None:
    text = SMALL + '[[faults]]\nkind = "members"\nat_s = 0.2\nfor_s = 0.5\nmembers = ["n1", "n2", "n3"]\n'
    verdict = run(made(tmp_path, text), tmp_path / "run")
    assert exit_code(verdict) == VOID
    assert not verdict["faults"][0]["bit"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_the_journal_of_a_damaged_node_is_read(tmp_path: Path) -> None:
    plan, folder = made(tmp_path, DAMAGE), tmp_path / "run"
    verdict = run(plan, folder)
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert [one["name"] for one in verdict["not_made"]] == ["refused_stay_out", "progress_during_faults"]
    assert render(folder).read_text(encoding="utf-8").count("– not made") == 2
    data = folder / json.loads((folder / "run.json").read_text())["nodes"]["n3"]["data"]
    max(data.glob("journal-*.seg")).unlink()  # as if the node had been repaired only in memory
    assert failed(judge(folder, plan, None)) == ["damage_repaired"]


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("without_trace")
def test_damage_that_changed_nothing_makes_the_run_void(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drill_world, "overwrite", lambda *arguments: None)
    verdict = run(made(tmp_path, DAMAGE), tmp_path / "run")
    assert verdict["void_reasons"] == ["the check damage_repaired had nothing to check"]
