"""Tests the faults that make a whole power domain sick, and the scenario `brown-out`."""

import tomllib
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from sim.check.records import nodes_of
from sim.drill.run import run_drill
from sim.faults.shaping import Rise, Shaper
from sim.report.run_folder import read_facts
from sim.scenario import scenario, targets
from sim.scenario.tables import ScenarioError, ScenarioFault

DOMAINS = {"n1": "A", "n2": "A", "n3": "B"}


@pytest.mark.parametrize(
    ("pair", "links"),
    [
        ("leader-domain>others", [("n1", "n3"), ("n2", "n3")]),
        ("others>leader", [("n1", "n2"), ("n3", "n2")]),
        ("outside>A", [("outside", "n1"), ("outside", "n2")]),
    ],
)
def test_an_end_of_a_direction_can_be_several_nodes(pair: str, links: list[tuple[str, str]]) -> None:
    assert targets.directions(ScenarioFault(0, 1, "partition", pairs=(pair,)), DOMAINS, "n2", Random(1)) == links


def test_only_a_slow_cpu_and_a_slow_disk_can_share_a_node() -> None:
    throttle = ScenarioFault(0, 1, "throttle", node="A", share=0.5)
    slow_disk = ScenarioFault(0, 1, "slow_disk", node="A", delay_ms=30)

    assert slow_disk.can_join(throttle)
    assert not throttle.can_join(throttle)
    assert not slow_disk.can_join(ScenarioFault(0, 1, "pause", node="A"))
    assert not replace(slow_disk, node="any").can_join(throttle)


def test_a_rising_delay_grows_evenly_and_then_stays() -> None:
    shaper = Shaper(lambda label, size: None)
    shaper.delay("rising", 40, lambda: 0, Rise(begin_us=1000, duration_us=400))

    assert [shaper.due(1, now, {}, None) - now for now in (1000, 1100, 1400, 9000)] == [0, 10, 40, 40]


def test_jitter_alone_cannot_rise() -> None:
    with pytest.raises(ScenarioError, match="rise_s needs delay_ms"):
        scenario.load({"faults": [{"at_s": 1, "for_s": 1, "kind": "delay", "jitter_ms": 5, "rise_s": 1}]})


@pytest.mark.slow
def test_a_cluster_rides_through_a_brown_out(tmp_path: Path) -> None:
    result = run_drill("brown-out", world="virtual", synthetic=True, seed=2, out=tmp_path)

    assert result.passed, result.summary
    throttle, slow_disk, _ = read_facts(tmp_path)["faults"]
    assert throttle["leader"] in nodes_of(throttle)
    assert nodes_of(throttle) == nodes_of(slow_disk)


@pytest.mark.slow
def test_a_brown_out_fails_without_the_rule_for_slow_leaders(tmp_path: Path) -> None:
    tables = tomllib.loads(scenario.source("brown-out"))
    tables["cluster"]["timing"] = {"slow_ms": 0}

    result = run_drill(tables, world="virtual", synthetic=True, seed=2, out=tmp_path)

    assert "writes_in_time" in [check.name for check in result.failed]
