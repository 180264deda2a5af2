"""The parameters of rank requests and of reads: names, limits, defaults and meaning, in one table.

The server reads requests with this table, and `http_openapi` describes it in the OpenAPI document."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, Final

from node.io.http.calls import bad_request, check_boolean, check_integer, show
from node.protocol import Consistency
from node.ranking.ids import LARGEST_ID
from node.ranking.queries import MAX_K

LONGEST_PATIENCE_MS: Final = 10_000
TEXT_IDS: Final = "text"
_AGE_MS: Final = "[1-9][0-9]{0,5}|[12][0-9]{6}|3[0-5][0-9]{5}|3600000"
"""The ages that `bounded` accepts: 1 to 3,600,000 ms."""
_CONSISTENCY: Final = rf"^(any|linearizable|bounded(\(({_AGE_MS})\)|:({_AGE_MS})))$"
_BOUNDED: Final = re.compile(_CONSISTENCY)


def read_consistency(value: Any, where: str) -> tuple[Consistency, int]:
    """Parse `any`, `bounded(MS)`, `bounded:MS` or `linearizable`. Returns (consistency, maximum age in microseconds). The age is
    0 for `any` and `linearizable`, which do not limit it. Raises HttpError 400 for other values. `where`: the parameter's name in
    the error message."""
    if value == "any":
        return Consistency.ANY, 0
    if value == "linearizable":
        return Consistency.LINEARIZABLE, 0
    match = _BOUNDED.fullmatch(value) if type(value) is str else None
    if match is not None:
        return Consistency.BOUNDED, int(match[3] or match[4]) * 1000
    raise bad_request(
        f'{where} must be "any", "bounded(MS)" with an age of 1 to 3600000 milliseconds, or "linearizable", not {show(value)}'
    )


def _read_ids(value: Any, where: str) -> str:
    if value not in ("auto", TEXT_IDS):
        raise bad_request(f'{where} must be "auto" or "{TEXT_IDS}", not {show(value)}')
    return str(value)


CONSISTENCY: Final = {
    "type": "string",
    "pattern": _CONSISTENCY,
    "default": "any",
    "description": "`any`, `bounded(MS)` (from a state no older than MS milliseconds) or `linearizable`",
}
"""JSON schema of the parameter `consistency`."""


def integer_schema(low: int, high: int, default: int | None = None, description: str = "") -> dict[str, Any]:
    """Returns the JSON schema of an integer from `low` to `high`."""
    schema: dict[str, Any] = {"type": "integer", "minimum": low, "maximum": high}
    return schema | ({} if default is None else {"default": default}) | ({"description": description} if description else {})


# The next three functions make the fields of `RankParameters`. Their return type is Any, like that of `dataclasses.field`.


def _parameter(default: Any, read: Callable[[Any, str], Any], schema: dict[str, Any]) -> Any:
    return field(default=default, metadata={"read": read, "schema": schema})


def _integer(default: int, low: int, high: int, meaning: str) -> Any:
    def read(value: Any, where: str) -> int:
        return check_integer(value, where, low, high)

    return _parameter(default, read, integer_schema(low, high, default, meaning))


def _boolean(default: bool, meaning: str) -> Any:
    return _parameter(default, check_boolean, {"type": "boolean", "default": default, "description": meaning})


@dataclass(slots=True)
class RankParameters:
    """The `parameters` of a rank request. Each field is a parameter; to add one, add a line here."""

    k: int = _integer(10, 1, MAX_K, "items wanted for each user")
    consistency: tuple[Consistency, int] = _parameter((Consistency.ANY, 0), read_consistency, CONSISTENCY)
    patience_ms: int = _integer(500, 1, LONGEST_PATIENCE_MS, "how long the request may wait before the node refuses it")
    timeout: int = _integer(0, 0, LARGEST_ID, "like `patience_ms`, but in microseconds; the shorter time counts; 0: not given")
    exclude_seen: bool = _boolean(False, "leave out the items of the user's last 64 interactions")
    strict: bool = _boolean(False, "refuse the request if a user is unknown, instead of ranking popular items")
    fallback: bool = _boolean(True, "accept popular items when the node has no time to rank")
    ids: str = _parameter(
        "auto",
        _read_ids,
        {
            "type": "string",
            "enum": ["auto", TEXT_IDS],
            "default": "auto",
            "description": "`text`: output `items` has the datatype BYTES, also if all ids are integers",
        },
    )
    min_index: int = _integer(0, 0, LARGEST_ID, "the state must contain this log entry, for example your own write")
    binary_data_output: bool = _boolean(False, "send the data of all outputs as bytes after the JSON object")

    @property
    def patience_us(self) -> int:
        """Longest time in microseconds to wait for an answer."""
        patience_us = self.patience_ms * 1000
        return min(patience_us, self.timeout) if self.timeout else patience_us


_READ: Final = {known.name: (known.metadata["read"], f"parameters.{known.name}") for known in fields(RankParameters)}
SCHEMAS: Final[dict[str, dict[str, Any]]] = {known.name: known.metadata["schema"] for known in fields(RankParameters)}
"""JSON schemas of the parameters of a rank request, by name."""


def read_rank_parameters(table: Any) -> tuple[RankParameters, tuple[str, ...]]:
    """Parse the `parameters` of a rank request. Returns them and the names of those that are unknown, which have no effect.
    Raises HttpError 400 if one is invalid."""
    if type(table) is not dict:
        raise bad_request(f"parameters must be an object, not {show(table)}")
    known: dict[str, Any] = {}
    unknown: list[str] = []
    for name, value in table.items():
        found = _READ.get(name)
        if found is None:
            unknown.append(name)
        else:
            read, where = found
            known[name] = read(value, where)
    return RankParameters(**known), tuple(unknown)
