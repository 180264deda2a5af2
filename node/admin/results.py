"""The results that operations have with every kind of cluster. Their fields are the keys that the commands print with --json."""

import dataclasses
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cache
from pathlib import Path
from types import UnionType
from typing import Any, Self, get_args, get_origin, get_type_hints

from node.replica.status import StatusFields, UsageFields, known_usage
lazy from node.io.monitoring.alarms import BY_NAME, NEARLY_FULL


class JsonResult:
    """Base of all results."""

    @classmethod
    def read(cls, values: Mapping[str, Any]) -> Self:
        """Return the result whose `as_json` gives `values`. They may come from a process of another version, so unknown keys are
        ignored, and missing ones get their defaults."""
        return cls(**{name: from_json(hint, values[name]) for name, hint in _hints(cls).items() if name in values})

    def as_json(self) -> dict[str, Any]:
        """Return the result as plain data."""
        return {name: _plain(value) for name, value in vars(self).items()}


def from_json(kind: Any, value: Any) -> Any:
    """Return the plain data `value` as the type `kind`: a result, one of its fields, or a list or dict of these."""
    origin, parts = get_origin(kind), get_args(kind)
    if value is None:
        return None
    if origin is UnionType:  # always with None
        return from_json(parts[0], value)
    if origin is dict:
        return {key: from_json(parts[1], item) for key, item in value.items()}
    if origin is list:
        return [from_json(parts[0], item) for item in value]
    if origin is tuple:
        return tuple(value)
    if isinstance(kind, type) and issubclass(kind, JsonResult):
        return kind.read(value)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return kind(**value)
    return kind(value) if isinstance(kind, type) and issubclass(kind, Enum | Path) else value


_hints: Callable[[Any], dict[str, Any]] = cache(get_type_hints)


def _plain(value: object) -> object:
    if isinstance(value, JsonResult):
        return value.as_json()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return str(value) if isinstance(value, Path) else value


@dataclass(frozen=True)
class LeaderMoved(JsonResult):
    """The leader that an operator has chosen."""

    leader: str
    term: int
    """The choice holds until this term ends."""


@dataclass(frozen=True, kw_only=True)
class ModelUsage(JsonResult):
    """How much of its limits the ranking model uses."""

    node: str
    """The node that has reported this."""
    usage: dict[str, UsageFields]
    """`users`, `items` and `bytes` -> how many there are, and their limit."""
    near_limits: list[str]
    """The names of the limits that raise an alarm, such as `max_users`."""

    @classmethod
    def newest(cls, statuses: Mapping[str, StatusFields | None]) -> Self | None:
        """Return the report of the node that has applied the most entries. None if no node with a sound state reports one."""
        reporting = {name: one for name, one in statuses.items() if one and known_usage(one) and not one["quarantined"]}
        if not reporting:
            return None
        node = max(reporting, key=lambda name: reporting[name]["applied_index"])
        return cls(node=node, usage=known_usage(reporting[node]), near_limits=BY_NAME[NEARLY_FULL].limits(reporting[node]))
