"""Reads the values in a request: its JSON body, numbers and ids, and the parameters of reads and rank requests.

`RankParameters` has the names, limits, defaults and meaning of the latter in one table. The server reads requests with it, and
`node.io.http.openapi` describes it in the OpenAPI document."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Final

from node.io.http.wire import bad_request
from node.protocol import Consistency
from node.ranking.ids import EXPECTED, LARGEST_ID, Id, stored
from node.ranking.queries import DEFAULT_NEWEST, MAX_K, MAX_NEWEST

MAX_TIMEOUT_MS: Final = 60_000
"""The longest time that a request may allow. A first write takes up to twelve round trips, and each may take seconds."""
TEXT_IDS: Final = "text"
_AGE_MS: Final = "[1-9][0-9]{0,5}|[12][0-9]{6}|3[0-5][0-9]{5}|3600000"
"""The ages that `bounded` accepts: 1 to 3,600,000 ms."""
_CONSISTENCY: Final = rf"^(any|linearizable|bounded(\(({_AGE_MS})\)|:({_AGE_MS})))$"
_BOUNDED: Final = re.compile(_CONSISTENCY)
MAX_INDEX: Final = (1 << 63) - 1
"""Largest index of a log entry in a URL."""
_UINT64: Final = (1 << 64) - 1


# --------------------------------------------------------------------------------------------------- JSON bodies


def read_json_object(body: bytes) -> dict[str, Any]:
    """Parse a body as a JSON object and return it. Raises HttpError 400 if it is something else, or if a key occurs twice."""
    try:
        value = _DECODER.decode(body.decode().removeprefix("\ufeff"))  # some programs on Windows write a byte order mark
    except RecursionError:
        raise bad_request("the body is nested too deeply") from None
    except ValueError as error:
        raise bad_request(f"the body is not JSON: {error}") from None
    if type(value) is not dict:
        raise bad_request(f"the body must be a JSON object, not {show(value)}")
    return value


def first_duplicate[T](values: Iterable[T]) -> T | None:
    """Returns the first value that repeats an earlier one, or None if all differ. Takes linear time, because a body can hold
    100,000 values."""
    seen: set[T] = set()
    for value in values:
        if value in seen:
            return value
        seen.add(value)
    return None


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    table = dict(pairs)
    if len(table) != len(pairs):
        duplicate = first_duplicate(name for name, _ in pairs)
        raise ValueError(f"key {duplicate!r:.60} occurs twice in one object")
    return table


def _read_number(text: str) -> float:
    """Returns the value of a JSON number with a fraction or an exponent: an int if it is whole, because some languages write the
    integer 42 as 42.0. A larger one than `LARGEST_ID` stays a float: it may have been rounded to another id."""
    value = float(text)
    return int(value) if value.is_integer() and abs(value) <= LARGEST_ID else value


_DECODER: Final = json.JSONDecoder(object_pairs_hook=_reject_duplicate_keys, parse_float=_read_number)
"""Created once, because creating a decoder takes longer than parsing a rank request."""


# ------------------------------------------------------------------------------------------- checks of JSON values
# `where` is the name of the value in error messages, such as `interactions[1].user`.


def show(value: Any) -> str:
    """Returns a value as text for an error message, shortened to 60 characters."""
    try:
        text = repr(value) if isinstance(value, float) else json.dumps(value, ensure_ascii=False)
    except RecursionError:
        return f"a deeply nested {type(value).__name__}"
    return text if len(text) <= 60 else text[:57] + "..."


def reject_unknown_keys(table: Mapping[str, Any], known: tuple[str, ...], where: str = "") -> None:
    """Raises HttpError 400 if the table has a key that is not in `known`. `where`: prefix of the keys in the error message."""
    for key in table:
        if key not in known:
            raise bad_request(f"unknown key {show(f'{where}{key}')}; known here: {', '.join(known)}")


def check_integer(value: Any, where: str, low: int, high: int) -> int:
    """Returns `value` if it is an integer from `low` to `high`. Raises HttpError 400 otherwise. `where`: the value's name in the
    error message, here and in the functions below."""
    if type(value) is not int or not low <= value <= high:
        raise bad_request(f"{where} must be an integer from {low} to {high}, not {show(value)}")
    return value


def check_id(value: Any, where: str) -> Id:
    """Returns the id of a user or an item in its stored form (`node.ranking.ids`). Raises HttpError 400 if it is invalid."""
    identity = stored(value)
    if identity is None:
        raise bad_request(f"{where} must be {EXPECTED}, not {show(value)}")
    return identity


def check_boolean(value: Any, where: str) -> bool:
    """Returns `value` if it is a boolean. Raises HttpError 400 otherwise."""
    if type(value) is not bool:
        raise bad_request(f"{where} must be true or false, not {show(value)}")
    return value


def check_text(value: Any, where: str) -> str:
    """Returns `value` if it is a non-empty string. Raises HttpError 400 otherwise."""
    if type(value) is not str or not value:
        raise bad_request(f"{where} must be a non-empty string, not {show(value)}")
    return value


def check_object(value: Any, where: str) -> dict[str, Any]:
    """Returns `value` if it is an object, and an empty one for null. Raises HttpError 400 otherwise."""
    if value is None:
        return {}
    if type(value) is not dict:
        raise bad_request(f"{where} must be an object, not {show(value)}")
    return value


def read_deadline_ms(table: Mapping[str, Any]) -> int:
    """Returns the value `deadline_ms` of a write request, 2,000 if it is missing. Raises HttpError 400 if it is invalid."""
    return check_integer(table.get("deadline_ms", 2000), "deadline_ms", 1, MAX_TIMEOUT_MS)


# ------------------------------------------------------------------------------- parameters of reads and rankings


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
    if default is not None:
        schema["default"] = default
    if description:
        schema["description"] = description
    return schema


# The next three functions make the fields of `RankParameters`. Their return type is Any, like that of `dataclasses.field`.


def _parameter(default: Any, read: Callable[[Any, str], Any], schema: dict[str, Any]) -> Any:
    return field(default=default, metadata={"read": read, "schema": schema})


def _integer(default: int, low: int, high: int, meaning: str) -> Any:
    def read(value: Any, where: str) -> int:
        return check_integer(value, where, low, high)

    return _parameter(default, read, integer_schema(low, high, default, meaning))


def _boolean(default: bool, meaning: str) -> Any:
    return _parameter(default, check_boolean, {"type": "boolean", "default": default, "description": meaning})


@dataclass(slots=True, kw_only=True)
class RankParameters:
    """The `parameters` of a rank request. Each field is a parameter; to add one, add a line here."""

    k: int = _integer(10, 1, MAX_K, "items wanted for each user")
    consistency: tuple[Consistency, int] = _parameter((Consistency.ANY, 0), read_consistency, CONSISTENCY)
    patience_ms: int = _integer(500, 1, MAX_TIMEOUT_MS, "how long the request may wait before the node refuses it")
    timeout: int = _integer(0, 0, _UINT64, "like `patience_ms`, but in microseconds; the shorter time counts; 0: not given")
    exclude_seen: bool = _boolean(False, "leave out what the user has taken, as far back as the setting `max_seen`")
    new_items: int = _integer(0, 0, MAX_K, "how many of the last places to reserve for new items; at most `k` and `newest`")
    newest: int = _integer(DEFAULT_NEWEST, 1, MAX_NEWEST, "from how many of the newest items these are drawn")
    new_with_title: bool = _boolean(False, "draw only items with a title, so that a click on an unknown id cannot take a place")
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
    def timeout_us(self) -> int:
        """Longest time in microseconds to wait for an answer."""
        timeout_us = self.patience_ms * 1000
        return min(timeout_us, self.timeout) if self.timeout else timeout_us


_READ: Final = {known.name: (known.metadata["read"], f"parameters.{known.name}") for known in fields(RankParameters)}
SCHEMAS: Final[dict[str, dict[str, Any]]] = {known.name: known.metadata["schema"] for known in fields(RankParameters)}
"""JSON schemas of the parameters of a rank request, by name."""


def read_rank_parameters(table: Any) -> tuple[RankParameters, tuple[str, ...]]:
    """Parse the `parameters` of a rank request. Returns them and the names of those that are unknown, which have no effect.
    Null means the default. Raises HttpError 400 if one is invalid."""
    known: dict[str, Any] = {}
    unknown: list[str] = []
    for name, value in check_object(table, "parameters").items():
        found = _READ.get(name)
        if found is None:
            unknown.append(name)
        elif value is not None:
            read, where = found
            known[name] = read(value, where)
    return RankParameters(**known), tuple(unknown)
