"""Scenarios: drills as data, read from TOML files such as those in `sim/scenarios/`. Start with `scenario.py`."""
