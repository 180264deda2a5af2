"""Scenarios: drills as data, read from TOML files such as those in `sim/scenarios/`. Start with `scenario.py`."""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.scenario.scenario import Scenario, ScenarioError, load

__all__ = ["Scenario", "ScenarioError", "load"]

export_lazily(__name__)
