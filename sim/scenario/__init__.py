"""Scenarios: drills as data, read from TOML files such as those in `sim/scenarios/`. Start with `scenario.py`."""

lazy from sim.scenario.scenario import Scenario, ScenarioError, load

__all__ = ["Scenario", "ScenarioError", "load"]
