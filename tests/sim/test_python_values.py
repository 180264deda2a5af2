"""The public functions take the values that a script has: dicts, scenarios, classes, ranges, paths and numpy's numbers."""

import json
import shlex
import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import ridethrough as rt
from node.io.client import arguments
from sim.examples.bank import Bank
from sim.faults.fault import FaultError
from sim.scenario.from_python import tables_of
from sim.scenario.scenario import names
from sim.scenario.writing import to_toml
from sim.virtual import plan

CALM: dict[str, Any] = {"seconds": 1, "workload": {"machine": "kv"}, "require": {"min_cuts": 0}}
ONE: Any = np.int64(1)


def local_bank() -> Any:
    class LocalBank(Bank):
        pass

    return LocalBank


def test_every_shipped_scenario_is_the_same_after_it_was_written_from_its_object() -> None:
    for scenario in map(rt.load_scenario, names()):
        assert rt.load_scenario(tomllib.loads(to_toml(tables_of(scenario)))) == scenario


def test_a_replaced_requirement_stays_and_the_derived_ones_follow_the_new_cuts() -> None:
    cuts = [{"at_s": at_s, "dark_s": 1, "domain": "A"} for at_s in np.array([1, 5])]
    before = rt.load_scenario({"workload": {"machine": rt.KvMachine}, "cuts": cuts})

    after = rt.load_scenario(replace(before, cuts=before.cuts[:1], require=replace(before.require, max_outage_ms=4321)))

    assert (before.require.min_cuts, after.require.min_cuts, after.require.max_outage_ms) == (2, 1, 4321)


def test_a_changed_scenario_is_checked() -> None:
    with pytest.raises(rt.ScenarioError, match="seconds"):
        rt.run_drill(replace(rt.load_scenario(CALM), seconds=-1), world="virtual")


def test_real_nodes_refuse_a_local_class_also_inside_a_loaded_scenario(tmp_path: Path) -> None:
    scenario = rt.load_scenario(CALM | {"workload": {"machine": local_bank()}})

    with pytest.raises(rt.ScenarioError, match="top level"):
        rt.run_drill(scenario, out=tmp_path)


@pytest.mark.simulation
def test_the_drill_of_a_dict_can_be_repeated_and_its_operations_checked(tmp_path: Path) -> None:
    result = rt.run_drill(CALM, world="virtual", seed=ONE, out=tmp_path)

    words, history = shlex.split(result.command), tmp_path / "history.jsonl"
    assert rt.load_scenario(Path(words[words.index("run") + 1])) == rt.load_scenario(CALM)
    assert rt.read_verdict(str(tmp_path))["passed"]
    assert rt.check_history(rt.read_history(str(history)))
    assert rt.check_history(map(json.loads, history.read_text().splitlines()))
    assert rt.check_history(rt.load_history(history, "kv"))


@pytest.mark.medium
def test_a_grid_takes_arrays_classes_and_its_seeds(tmp_path: Path) -> None:
    vary: Any = {"cluster.nodes+cluster.domains": np.array([[3, 1]]), "workload.machine": [local_bank()]}

    result = rt.run_grid(rt.load_scenario(CALM), vary, seeds=range(7, 8), jobs=ONE, out=tmp_path)

    assert result
    assert [run.seed for run in result.runs] == [7]


@pytest.mark.medium
def test_a_campaign_takes_a_local_class_and_its_seeds_in_any_form() -> None:
    machine = local_bank()
    forms: list[dict[str, Any]] = [{"seeds": ONE, "first": 5 * ONE}, {"seeds": range(5, 6)}, {"seeds": np.array([5])}]

    digests = {rt.run_campaign(**form, machine=machine, nodes=3 * ONE).digest for form in forms}

    assert len(digests) == 1


@pytest.mark.parametrize("name", ["nodes", "clients", "jobs", "first"])
@pytest.mark.parametrize("value", [10**30, -1, float("nan"), float("inf")])
def test_a_campaign_refuses_a_size_past_its_limit(name: str, value: Any) -> None:
    with pytest.raises(FaultError, match=name):
        rt.run_campaign(1, protocol="none", **{name: value})  # without the check, the unknown protocol ends it


def test_a_plan_of_classes_and_numpys_numbers_can_be_saved() -> None:
    made = rt.Plan(ONE, machine=local_bank(), schedule=(rt.Fault(ONE, "kill", ONE, ONE, {"node": np.str_("n1")}),))

    assert plan.loads(plan.dumps(made)) == made


def test_the_failure_of_a_list_of_events_is_a_position_in_that_list() -> None:
    steps = [("invoke", "write", ONE), ("ok", "write", ONE), ("invoke", "read", None), ("ok", "read", 2)]

    verdict = rt.check_history([{"process": ONE, "type": kind, "f": f, "value": value} for kind, f, value in steps])

    assert verdict.failure is not None
    assert verdict.failure.failed == 2


def test_settings_and_deadlines_become_pythons_numbers() -> None:
    assert type(rt.ModelSettings(factors=8 * ONE).factors) is int
    assert type(rt.ClientSettings(window=ONE).window) is int
    assert type(arguments.duration(ONE, "deadline_s", arguments.WrongWriteArgument)) is int
