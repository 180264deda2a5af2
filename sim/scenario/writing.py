"""Scenario files that a program writes. They are ordinary ones, so `ridethrough drill run` repeats each run."""

from collections.abc import Mapping
from typing import Any

from node.io import documents
from sim.scenario.scenario import path_of, read_file


def values_of(name_or_path: str) -> dict[str, Any]:
    """Returns the keys and tables that a scenario's file has, without defaults. Raises ScenarioError."""
    return read_file(path_of(name_or_path))


def to_toml(values: Mapping[str, Any]) -> str:
    """Returns the text of a scenario file with these keys and tables. Raises ValueError if TOML cannot hold a value."""
    return documents.dump(values)
