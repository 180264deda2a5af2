"""Turns a scenario that a program has made, a `Scenario` or a dict, into the tables of a file. It is then checked like a file."""

import dataclasses
import os
from collections.abc import Mapping
from typing import Any, Final

from node.io.config.plugins import PluginError
from node.io.schema import shown
from sim.check.verdict import REQUIRE_KEYS, Requirements
from sim.scenario.tables import Scenario, ScenarioError
from sim.values import plain, plugin_name

type AnyScenario = str | os.PathLike[str] | Scenario | Mapping[str, Any]
"""The name of a shipped scenario, a file, a loaded scenario, or the keys and tables of a file."""
PLUGIN_KEYS: Final = ("cluster.protocol", "workload.machine")
MAX_DEPTH: Final = 8


class StatedKeys(tuple[str, ...]):
    """`Scenario.stated` of a loaded scenario. `loaded` tells the requirements that a caller has replaced since from those that
    were derived, which must be derived again if the cuts or the load were replaced."""

    loaded: Requirements


def tables_of(scenario: object, *, other_processes: bool = False) -> dict[str, Any]:
    """Returns the keys and tables of a scenario, unchecked. `other_processes`: see `plugin_name`. Raises ScenarioError."""
    if not isinstance(scenario, Scenario | Mapping):
        raise ScenarioError(f"a scenario is a name, a path, a Scenario or a dict, not {shown(scenario)}")
    tables: dict[str, Any] = file_value(scenario, "", other_processes=other_processes)
    tables.pop("stated", None)
    if isinstance(scenario, Scenario) and isinstance(scenario.require, Requirements):
        loaded = getattr(scenario.stated, "loaded", None)
        derived = {key: getattr(loaded, key) for key in REQUIRE_KEYS if loaded and key not in scenario.stated}
        tables["require"] = {key: value for key, value in tables["require"].items() if value != derived.get(key)}
    return tables


def file_value(value: Any, key: str, *, other_processes: bool) -> Any:
    """Returns the value of a key such as `cluster.nodes` as a file would have it. Raises ScenarioError."""
    if key.count(".") > MAX_DEPTH:
        raise ScenarioError(f"{key} is nested too deeply for a scenario")
    if key in PLUGIN_KEYS and value is not None:
        try:
            return plugin_name(value, key.partition(".")[2], other_processes=other_processes)
        except PluginError as error:
            raise ScenarioError(str(error)) from None
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = _given_fields(value)
    if isinstance(value, Mapping):
        return {
            str(name): file_value(item, f"{key}.{name}".lstrip("."), other_processes=other_processes)
            for name, item in value.items()
            if item is not None
        }
    if isinstance(value, list | tuple):
        return [file_value(item, f"{key}.{place}", other_processes=other_processes) for place, item in enumerate(value, 1)]
    return plain(value)


def _given_fields(table: Any) -> dict[str, Any]:
    """Returns the fields that differ from their defaults. A missing requirement would be derived, so all of those stay."""
    return {
        field.name: getattr(table, field.name)
        for field in dataclasses.fields(table)
        if isinstance(table, Requirements) or repr(getattr(table, field.name)) != repr(field.default)
    }
