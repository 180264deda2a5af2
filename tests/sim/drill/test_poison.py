"""Tests of the scenario `poison`, on virtual time."""

from pathlib import Path
from typing import Any

import pytest
from virtual_drills import explained, failed, made, run

from sim.check.run import all_checks
from sim.check.verdict import Check
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.workload.synthetic import synthetic

SHORT = {"per_s = 100\nbatch = 4": "per_s = 20\nbatch = 32", "per_s = 40": "per_s = 10", "seconds = 13": "seconds = 10"}


def changed(folder: Path, changes: dict[str, str]) -> scenario.Scenario:
    text = scenario.source("poison")
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    return made(folder, text)


def verdict_of(folder: Path, changes: dict[str, str]) -> dict[str, Any]:
    return run(changed(folder, SHORT | changes), folder / "run", stream=synthetic())


@pytest.mark.medium
@pytest.mark.simulation
def test_after_the_alarm_a_rollback_with_reset_restores_the_quality(tmp_path: Path) -> None:
    verdict = verdict_of(tmp_path, {})
    assert verdict["passed"], explained(verdict)
    assert verdict["alarms"]["first"].startswith("ItemsSurge")
    assert not verdict["alarms"]["false"]
    assert verdict["faults"][0]["counts"] == {"fake_users": 2000}
    assert verdict["full_ndcg_at_10"]["with_cuts"] < verdict["full_ndcg_at_10"]["without_cuts"]


@pytest.mark.medium
@pytest.mark.simulation
def test_with_a_plain_rollback_the_poison_comes_back(tmp_path: Path) -> None:
    assert failed(verdict_of(tmp_path, {'rollback = "reset"': 'rollback = "plain"'})) == ["poison_gone", "quality_restored"]


@pytest.mark.slow
def test_one_fake_user_does_no_harm_and_raises_no_alarm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    late: list[str] = []
    decide = all_checks.decide

    def note_late_checks(results: Any, **options: Any) -> Any:
        results = list(results)
        late.extend(one.name for one in results if isinstance(one, Check) and len(one.delays) > one.tolerated)
        return decide(results, **options)

    monkeypatch.setattr(all_checks, "decide", note_late_checks)
    verdict = verdict_of(tmp_path, {"users = 2000": "users = 1"})
    assert failed(verdict) == ["poison_alarm", "poison_gone"]
    assert late == ["poison_alarm", "poison_gone", "quality_restored"]
    assert "the poison did no harm" in verdict["void_reasons"][0]


def test_poison_needs_users_the_ranking_model_and_a_cluster_of_its_own(tmp_path: Path) -> None:
    for changes in ({"users = 2000": ""}, {'"reset"': '"hard"'}, {"[rank]": '[workload]\nmachine = "kv"\n[rank]'}):
        with pytest.raises(ScenarioError, match="poison needs"):
            changed(tmp_path, changes)
    with pytest.raises(ScenarioError, match="cannot run with another state machine"):
        scenario.with_machine(scenario.load("poison"), "kv")
    with pytest.raises(ScenarioError, match="a cluster of its own"):
        scenario.on_cluster(scenario.load("poison"), 3, 3, "raft", "ranking")
