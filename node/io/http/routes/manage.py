"""The routes that show and change the settings of the ranking model, hide and delete items, forget users, and set factors."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from node.io.http.calls import Call, Handler, Route, ask
from node.io.http.parameters import check_id, check_object, read_deadline_ms, reject_unknown_keys, show
from node.io.http.routes.ranking import checked, model_statistics, objects_at, submit_command
from node.io.http.wire import HttpError, Response, bad_request, json_response
from node.protocol import Consistency, Rights
from node.ranking import commands, queries, switching
from node.ranking.batches import in_q16
from node.ranking.commands import MAX_ROWS, TABLE_NAMES, CommandError
from node.ranking.ids import Id
from node.ranking.settings import MODEL_SETTING_NAMES

MAX_FACTORS: Final = 128


def _of_ids(key: str, encode: Callable[[Sequence[Id]], bytes]) -> Handler:
    """Returns the handler of a request whose body has a list of ids at `key`."""

    async def handle(call: Call) -> Response:
        table = call.json_object()
        reject_unknown_keys(table, (key, "deadline_ms"))
        ids = table.get(key)
        if type(ids) is not list or not 1 <= len(ids) <= MAX_ROWS:
            given = f"{len(ids)} of them" if type(ids) is list else show(ids)
            raise bad_request(f"{key} must be a list of 1 to {MAX_ROWS} ids, not {given}")
        command = encode([check_id(one, f"{key}[{place}]") for place, one in enumerate(ids)])
        return await submit_command(call, command, read_deadline_ms(table), ("count", "unknown"))

    return checked(handle)


async def _set_factors(call: Call) -> Response:
    body = call.json_object()
    reject_unknown_keys(body, ("table", "rows", "deadline_ms"))
    table = body.get("table")
    if type(table) is not str or table not in TABLE_NAMES:
        raise bad_request(f"table must be one of {', '.join(TABLE_NAMES)}, not {show(table)}")
    rows = objects_at(body, "rows", "rows")
    ids = []
    for place, row in enumerate(rows):
        reject_unknown_keys(row, ("id", "factors"), f"rows[{place}].")
        ids.append(check_id(row.get("id"), f"rows[{place}].id"))
        _check_factors(row.get("factors"), f"rows[{place}].factors", 1 if table == "bias" else MAX_FACTORS)
    width = max(len(row["factors"]) for row in rows)
    try:
        values = [in_q16(one, row["factors"]) + [0] * (width - len(row["factors"])) for one, row in zip(ids, rows, strict=True)]
    except CommandError as error:
        raise bad_request(str(error)) from None
    return await submit_command(call, commands.set_factors(table, ids, values), read_deadline_ms(body), ("count", "new"))


def _check_factors(values: Any, where: str, most: int) -> None:
    if type(values) is not list or not 1 <= len(values) <= most or not {*map(type, values)} <= {int, float}:
        raise bad_request(f"{where} must be a list of 1 to {most} numbers, not {show(values)}")


async def _settings(call: Call) -> Response:
    stats = switching.model_of(await model_statistics(call))
    settings = {"model": stats["model"], "rules": stats["rules"], **stats["settings"]}
    return json_response({"revision": stats["revision"], "settings": settings})


async def _configure(call: Call) -> Response:
    table = call.json_object()
    reject_unknown_keys(table, ("settings", "deadline_ms"))
    deadline_ms, changes = read_deadline_ms(table), check_object(table.get("settings"), "settings")
    reject_unknown_keys(changes, (switching.MODEL_KEY, commands.RULES_KEY, *MODEL_SETTING_NAMES), "settings.")
    answer = await ask(call, queries.stats(), Consistency.LINEARIZABLE, 0, deadline_ms * 1000)
    stats = switching.model_of(queries.decode_stats(answer.result))
    try:
        command = switching.change_command(stats, changes)
    except switching.OtherModel as error:
        raise HttpError(409, str(error), "conflict") from None
    except ValueError as error:
        raise bad_request(str(error)) from None
    if not command:
        return json_response({"result": {"model_before": stats["model"], "revision": stats["revision"]}})
    return await submit_command(call, command, deadline_ms, ("model_before", "revision"))


ROUTES: Final = (
    Route("GET", "/v2/models/{name}/settings", checked(_settings), "reads", Rights.MONITORING),
    Route("POST", "/v2/models/{name}/configure", checked(_configure), "waits", Rights.OPERATOR),
    Route("POST", "/v2/models/{name}/hide", _of_ids("items", commands.hide), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/unhide", _of_ids("items", commands.unhide), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/delete", _of_ids("items", commands.delete_items), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/forget", _of_ids("users", commands.forget_users), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/factors", checked(_set_factors), "waits", Rights.OPERATOR),
)
