"""Which runs of a grid are in its means."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from sim.check.verdict import BUSY_MACHINE
from sim.drill.delays import OF_TIME
from sim.grid import GridResult, plot, run_grid
from sim.grid.limits import KEYS_OF_CHECKS, apply_limits
from sim.scenario import scenario as scenarios

SCENARIO = """
cluster = { nodes = 3 }
workload = { machine = "kv", clients = 2, per_s = 20 }
cuts = [{ at_s = 0.5, dark_s = 0.8, domain = "leader" }]
"""


@pytest.fixture(scope="module")
def grid(tmp_path_factory: pytest.TempPathFactory) -> GridResult:
    path = tmp_path_factory.mktemp("limits") / "cut.toml"
    path.write_text(SCENARIO)
    vary: dict[str, list[Any]] = {"require.max_outage_ms": [None, 1000], "cluster.timing.election_ms": [2500]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(plot, "draw_all", lambda result, to: None)
        return run_grid(path, vary, seeds=1, jobs=1, out=path.parent / "grid")


@pytest.mark.medium
@pytest.mark.simulation
def test_a_long_outage_is_measured_to_its_end_and_fails_only_a_stated_limit(grid: GridResult) -> None:
    (unstated,), (stated,) = map(grid.runs_of, grid.cells)
    assert (unstated.verdict, stated.verdict) == ("passed", "failed")
    assert "max_outage_ms" in unstated.missed[0]
    assert not stated.missed
    assert (grid.means(unstated.cell)["load", "during", "write_outage_ms"].mean or 0) > 2400
    assert unstated.has_divided_outage
    assert not unstated.ends_in_outage
    assert replace(unstated, phases=[replace(phase, goodput_per_s=0) for phase in unstated.phases]).ends_in_outage


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(
    ("reason", "stated", "void"),
    [
        ("no cut dropped an unsynced byte", (), False),
        ("no cut dropped an unsynced byte", ("unsynced_bytes",), True),
        ("no cut hit the leader's domain", (), True),
        ("cut 1 (of A) could do no harm: the load had ended", (), True),
        (f"{BUSY_MACHINE} to check write_outages", (), False),
    ],
)
def test_a_run_is_void_if_it_missed_its_aim_but_not_by_a_default_demand(
    grid: GridResult, reason: str, stated: tuple[str, ...], void: bool
) -> None:
    folder = grid.runs_of(grid.cells[0])[0].folder
    scenario = scenarios.load(str(folder / "scenario.toml"))
    verdict = json.loads((folder / "verdict.json").read_text()) | {"void": True, "void_reasons": [reason]}
    verdict["cuts"][0] |= {"unsynced_bytes_dropped": 0, "leader_domain": "leader" not in reason}
    judged = apply_limits(verdict, scenario, replace(scenario.require, unsynced_bytes="unsynced" in reason), stated)
    assert judged.verdict["void_reasons"] == [reason] * void
    assert (reason in judged.missed) != void


def test_the_table_of_limits_names_checks_of_time_and_keys_of_require() -> None:
    assert set(KEYS_OF_CHECKS) <= set(OF_TIME)
    required = scenarios.load("quick").require
    assert all(hasattr(required, key) for keys in KEYS_OF_CHECKS.values() for key in keys)
