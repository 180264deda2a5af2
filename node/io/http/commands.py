"""HTTP requests that change the ranking model: record interactions, change items, publish or roll back versions, freeze learning.

Each request is a POST and submits one command to the replicated log."""

from __future__ import annotations

from typing import Any, Final

from node.io.http.calls import (
    Call,
    Handler,
    HttpError,
    bad_request,
    check_id,
    check_integer,
    check_text,
    is_visible,
    json_response,
    read_deadline_ms,
    reject_unknown_keys,
    show,
    submit,
)
from node.io.http.infer import require_model
from node.io.http.wire import Response
from node.ranking import commands
from node.ranking.commands import MAX_BIAS, MAX_ROWS, MAX_TITLE, MAX_VALUE, Status
from node.ranking.ids import Id
from node.ranking.queries import stats

_HTTP_STATUS: Final = {
    Status.MALFORMED: 400,
    Status.CONFLICT: 409,
    Status.UNKNOWN: 404,
    Status.EXISTS: 409,
    Status.FULL: 507,
    Status.FAILED: 500,
}
# Names of the fields in a command's result (`commands.Result`).
_OBSERVED: Final = ("recorded", "learned", "frozen", "total")
_PUBLISHED: Final = ("serving", "dropped")
_SERVING: Final = ("serving",)
_CHANGED: Final = ("changed",)
_NEW: Final = ("new_items",)


def _rows(table: dict[str, Any], key: str, what: str) -> list[dict[str, Any]]:
    """Returns the list of objects at `key`. `what`: what its elements are called in error messages. Raises HttpError 400 if there
    is no such list, or if it is empty or too long."""
    rows = table.get(key)
    if type(rows) is not list or not 1 <= len(rows) <= MAX_ROWS:
        given = f"{len(rows)} of them" if type(rows) is list else show(rows)
        raise bad_request(f"{key} must be a list of 1 to {MAX_ROWS} {what}, not {given}")
    for place, row in enumerate(rows):
        if type(row) is not dict:
            raise bad_request(f"{key}[{place}] must be an object, not {show(row)}")
    return rows


async def _observe(call: Call) -> Response:
    table = call.json_object()
    reject_unknown_keys(table, ("interactions", "deadline_ms"))
    deadline_ms = read_deadline_ms(table)
    users, items, values = [], [], []
    for place, row in enumerate(_rows(table, "interactions", "interactions")):
        where = f"interactions[{place}]."
        reject_unknown_keys(row, ("user", "item", "value"), where)
        users.append(check_id(row.get("user"), f"{where}user"))
        items.append(check_id(row.get("item"), f"{where}item"))
        values.append(check_integer(row.get("value", 1), f"{where}value", 1, MAX_VALUE))
    return await _submit(call, commands.observe_columns(users, items, values), deadline_ms, _OBSERVED)


async def _upsert(call: Call) -> Response:
    table = call.json_object()
    reject_unknown_keys(table, ("items", "deadline_ms"))
    deadline_ms = read_deadline_ms(table)
    items: list[tuple[Id, int | None, str | None]] = []
    for place, row in enumerate(_rows(table, "items", "items")):
        where = f"items[{place}]."
        reject_unknown_keys(row, ("item", "bias", "title"), where)
        bias, title = row.get("bias"), row.get("title")
        if bias is not None:
            check_integer(bias, f"{where}bias (Q16)", -MAX_BIAS, MAX_BIAS)
        if title is not None:
            _check_title(title, f"{where}title")
        items.append((check_id(row.get("item"), f"{where}item"), bias, title))
    return await _submit(call, commands.upsert_items(items), deadline_ms, _NEW)


def _check_title(title: Any, where: str) -> None:
    # A JSON string can contain half a surrogate pair, which has no UTF-8 encoding.
    fits = type(title) is str and len(title.encode("utf-8", "surrogatepass")) <= MAX_TITLE
    if not fits or "\0" in title or any("\ud800" <= letter <= "\udfff" for letter in title):
        raise bad_request(f"{where} must be a string of at most {MAX_TITLE} bytes in UTF-8, without NUL characters")


async def _publish(call: Call) -> Response:
    version, expected, deadline_ms = _read_version_change(call)
    return await _submit(call, commands.publish(version, expected), deadline_ms, _PUBLISHED)


async def _rollback(call: Call) -> Response:
    version, expected, deadline_ms = _read_version_change(call)
    return await _submit(call, commands.rollback(version, expected), deadline_ms, _SERVING)


def _read_version_change(call: Call) -> tuple[str, str | None, int]:
    """Parse a request that changes the serving version. Returns (new version, expected version, deadline in ms). The command
    fails if the version that serves now is not the expected one. If the expected version is None, any version may serve now."""
    table = call.json_object()
    reject_unknown_keys(table, ("version", "expected", "deadline_ms"))
    expected = table.get("expected")
    version = _version(table.get("version"), "version")
    return version, None if expected is None else _version(expected, "expected"), read_deadline_ms(table)


def _version(value: Any, what: str) -> str:
    name = check_text(value, what)
    if not name.isascii() or not name.isprintable() or len(name) > 64:
        raise bad_request(f"{what} must be 1 to 64 printable ASCII characters, not {show(name)}")
    return name


async def _freeze(call: Call) -> Response:
    return await _switch(call, commands.freeze())


async def _unfreeze(call: Call) -> Response:
    return await _switch(call, commands.unfreeze())


async def _switch(call: Call, command: bytes) -> Response:
    table = call.json_object(if_empty={})
    reject_unknown_keys(table, ("deadline_ms",))
    return await _submit(call, command, read_deadline_ms(table), _CHANGED)


async def _submit(call: Call, command: bytes, deadline_ms: int, names: tuple[str, ...]) -> Response:
    """Submit a command, and return its log position and its result as JSON. `names`: names of the fields in the result. Raises
    HttpError if the command was not applied, or if it was applied but the model rejected it."""
    done = await submit(call, command, deadline_ms)
    result = commands.decode_result(done.result)
    position = {
        "index": done.index,
        "place": done.place,
        "chain": done.chain.hex(),
        "attempts": done.attempts,
        "node": call.backend.node,
        "visible": await is_visible(call, done.index, stats()),
    }
    if not result.ok:
        status = _HTTP_STATUS[result.status]
        raise HttpError(status, result.text, result.status.name.lower(), extra=position)
    # Not strict, because a node with a newer software version may return more fields than this one knows.
    values = dict(zip(names, result.fields, strict=False))
    for flag in ("frozen", "changed"):
        if flag in values:
            values[flag] = bool(values[flag])
    return json_response({**position, "result": values})


def _checked(handler: Handler) -> Handler:
    """Returns `handler` with a check that the path names the ranking model."""

    async def check_and_handle(call: Call) -> Response:
        require_model(call)
        return await handler(call)

    return check_and_handle


COMMANDS: Final[dict[str, Handler]] = {
    "/v2/models/{name}/observe": _checked(_observe),
    "/v2/models/{name}/items": _checked(_upsert),
    "/v2/models/{name}/publish": _checked(_publish),
    "/v2/models/{name}/rollback": _checked(_rollback),
    "/v2/models/{name}/freeze": _checked(_freeze),
    "/v2/models/{name}/unfreeze": _checked(_unfreeze),
}
