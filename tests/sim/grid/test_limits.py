"""Which runs of a grid are in its means."""

import json
from dataclasses import replace
from typing import Any

import pytest

from sim.check.reasons import Reason, because, in_words
from sim.check.run.decision import decision_of
from sim.grid import GridResult, plot, run_grid
from sim.grid.limits import describe_missed, limits_of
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
        (because("unsynced_bytes"), (), False),
        (because("unsynced_bytes"), ("unsynced_bytes",), True),
        (because("leader_cut"), (), True),
        (because("harmless_cut", cut=1, domain="A", why=because("load_ended")), (), True),
        (because("busy_for_checks", checks=["write_outages"], measured=""), (), False),
    ],
)
def test_a_run_is_void_if_it_missed_its_aim_but_not_by_a_default_demand(
    grid: GridResult, reason: Reason, stated: tuple[str, ...], void: bool
) -> None:
    folder = grid.runs_of(grid.cells[0])[0].folder
    scenario = scenarios.load(str(folder / "scenario.toml"))
    verdict = json.loads((folder / "verdict.json").read_text()) | {"void": True, "void_causes": [reason]}

    decision = decision_of(verdict, limits_of(verdict, scenario, stated))

    assert decision.void == [reason] * void
    assert (in_words(reason) in map(describe_missed, decision.waived)) != void
