"""The routes of the ranking model. Rank requests have the form of the Open Inference Protocol v2. The other routes record
interactions, change items, publish or roll back versions, and freeze learning; each submits one command to the replicated log."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, Final

import trio

from node.io.http.calls import Backend, Call, Handler, Route, ask, is_visible, submit
from node.io.http.ignored import unused_parameters
from node.io.http.parameters import (
    SCHEMAS,
    TEXT_IDS,
    RankParameters,
    check_boolean,
    check_id,
    check_integer,
    check_text,
    first_duplicate,
    read_deadline_ms,
    read_rank_parameters,
    reject_unknown_keys,
    show,
)
from node.io.http.tensors import (
    BinaryData,
    Outputs,
    ignored_keys,
    inference_response,
    read_identity,
    read_ids,
    read_outputs,
    split_body,
)
from node.io.http.wire import HttpError, Response, bad_request, json_response
from node.machine import QueryError
from node.protocol import Answer, Consistency, Rights
from node.ranking import commands, queries, switching
from node.ranking.commands import MAX_BIAS, MAX_ROWS, MAX_TITLE_BYTES, MAX_VALUE, SERVING, Status
from node.ranking.ids import Id
from node.ranking.queries import MAX_CANDIDATES, MAX_EXCLUDED, MAX_SESSION, MODEL, Ranking

NAME: Final = "feed"
"""Name of the ranking model."""
MAX_USERS: Final = 64
"""Maximum number of users in one request."""
USERS_AT_ONCE: Final = 4
"""Maximum number of users of one request that are ranked concurrently. With more, a single client could fill the replica's
queue."""
MAX_CELLS: Final = 10_000
"""Maximum number of items in one response: the number of users times `k`, the number of items for each."""
MAX_IGNORED: Final = 64
"""Maximum number of names in the parameter `ignored` of a response."""
NO_ITEM: Final = -1
"""Fills the rest of a row in output `items` if there are fewer than k items. With text ids, an empty text is used instead."""
NO_SCORE: Final = -(1 << 63)
"""Fills the rest of a row in output `scores`. It is lower than every real score."""
MODEL_SCALE: Final = 1 << 32
"""Scores are integers. Divide by this number to get the model's value."""

INFER_PATH: Final = f"/v2/models/{NAME}/infer"
"""Path of rank requests that name no version."""

INPUTS: Final = {
    "user": MAX_USERS,
    "candidates": MAX_CANDIDATES,
    "exclude": MAX_EXCLUDED,
    "session": MAX_SESSION,
    "item": MAX_USERS,
}
"""Input tensor -> the largest number of ids in it."""
MAY_BE_EMPTY: Final = ("exclude", "session")
OUTPUTS: Final = {"items": "INT64", "scores": "INT64", "count": "INT64", "source": "BYTES", "applied_index": "INT64"}
"""Output tensor -> its datatype. `items` is BYTES if it has text ids."""
ALL_OUTPUTS: Final = OUTPUTS | {"new": "INT64"}
"""`new` marks the items in reserved places. It is sent only if a request reserves places, or names it."""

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


@dataclass(slots=True)
class Inference:
    """A rank request, parsed and validated."""

    identity: str | None
    """`id` of the request, which the response repeats."""
    users: Sequence[Id | None]
    """What the rows of the response are for: users, None for an anonymous session, or items if `similar` is set."""
    candidates: list[Id] | None
    parameters: RankParameters
    ignored: tuple[str, ...]
    """Names of the parameters and keys that have no effect."""
    outputs: Outputs
    exclude: list[Id] | None = None
    session: list[Id] | None = None
    similar: bool = False


# ---------------------------------------------------------------------------------------------- parsing requests


def read_inference(table: dict[str, Any], binary: BinaryData | None = None, *, query_string: str = "") -> Inference:
    """Parse and validate an inference request. `table`: its JSON object. `binary`: the data after it. `query_string`: that of its
    URL, which has no effect. Raises HttpError 400."""
    identity = read_identity(table)
    if misplaced := SCHEMAS.keys() & table.keys():
        # Other keys are ignored, but these would get an answer with another consistency or other items than the client meant.
        raise bad_request(f'{min(misplaced)} is a parameter; put it into the object "parameters"')
    parameters, unknown = read_rank_parameters(table.get("parameters"))
    inputs = _read_inputs(table.get("inputs"), binary)
    users = _subjects(inputs)
    candidates = inputs.get("candidates")
    if candidates is not None and len(set(candidates)) != len(candidates):
        raise bad_request(f"input candidates contains item {first_duplicate(candidates)} twice")
    if parameters.k * len(users) > MAX_CELLS:
        text = f"{len(users)} users times k = {parameters.k} is more than {MAX_CELLS}; split it into several requests"
        raise bad_request(text)
    if parameters.new_items:
        _check_reserved_places(parameters, inputs)
    named = table.get("outputs")
    offered = ALL_OUTPUTS if named or parameters.new_items else OUTPUTS
    outputs = read_outputs(named, tuple(offered), parameters.binary_data_output)
    if query_string:
        unknown = unused_parameters(query_string) + unknown
    ignored = tuple(islice(chain(unknown, ignored_keys(table, NAME)), MAX_IGNORED))
    exclude, session = inputs.get("exclude"), inputs.get("session")
    return Inference(identity, users, candidates, parameters, ignored, outputs, exclude, session, "item" in inputs)


def _check_reserved_places(parameters: RankParameters, inputs: dict[str, list[Id]]) -> None:
    """Raises HttpError 400 if the parameter `new_items` does not fit the rest of a request."""
    if "item" in inputs:
        raise bad_request("input item asks for similar items, which have no reserved places; send it without new_items")
    try:
        queries.check_reserved_places(parameters.k, parameters.new_items, parameters.newest)
    except QueryError as error:
        raise bad_request(str(error)) from None


def _subjects(inputs: dict[str, list[Id]]) -> Sequence[Id | None]:
    """Returns `Inference.users`. Raises HttpError 400 if the inputs do not fit together."""
    name = "item" if "item" in inputs else "user"
    if name == "item" and ("user" in inputs or "session" in inputs):
        raise bad_request("input item asks for similar items, which depend on no user or session; send it without these")
    if name not in inputs:
        if "session" in inputs:
            return [None]
        raise bad_request("input user is missing: a tensor [n] of user ids, INT64 or BYTES; or give session or item instead")
    subjects = inputs[name]
    if len(subjects) > MAX_USERS:
        raise bad_request(f"input {name} has {len(subjects)} {name}s; at most {MAX_USERS} are allowed in one request")
    return subjects


def _read_inputs(inputs: Any, binary: BinaryData | None) -> dict[str, list[Id]]:
    """Returns the data of the input tensors by name. Raises HttpError 400 if they are invalid."""
    if type(inputs) is not list:
        raise bad_request(f"inputs must be a list of tensors, not {show(inputs)}")
    found: dict[str, list[Id]] = {}
    for place, tensor in enumerate(inputs):
        where = f"inputs[{place}]"
        if type(tensor) is not dict:
            raise bad_request(f"{where} must be an object, not {show(tensor)}")
        name = tensor.get("name")
        if type(name) is not str or name not in INPUTS:
            raise bad_request(f"{where}.name is {show(name)}; the inputs are {', '.join(INPUTS)}")
        if name in found:
            raise bad_request(f"{where}: input {name} occurs twice")
        if name in MAY_BE_EMPTY and _is_empty(tensor):
            found[name] = []
        else:
            found[name] = read_ids(tensor, where, MAX_SESSION if name == "session" else MAX_CANDIDATES, binary)
    if binary is not None:
        binary.check_end()
    return found


def _is_empty(tensor: dict[str, Any]) -> bool:
    parameters = tensor.get("parameters")
    has_bytes = type(parameters) is dict and parameters.get("binary_data_size")
    return tensor.get("shape") in ([0], [1, 0], [0, 1]) and tensor.get("data") in (None, [], [[]]) and not has_bytes


# ------------------------------------------------------------------------------------------------------ inference


def require_model(call: Call) -> None:
    """Raises HttpError 404 if the path does not name the ranking model."""
    if call.path["name"] != NAME:
        raise unknown_model(call.path["name"])


def unknown_model(name: str) -> HttpError:
    """Returns the error for a request that names another model. Clients of the protocol recognise it by its first words."""
    return HttpError(404, f"Request for unknown model: there is no model {name!r:.80}; the ranking model is {NAME}", "not_found")


async def _infer(call: Call) -> Response:
    require_model(call)
    began, users = trio.current_time(), 0
    try:
        wanted = read_inference(*split_body(call.headers, call.body), query_string=call.query_string)
        rows = await _answer(call, wanted, call.path.get("version", SERVING))
        users = len(rows)
        return response_to(wanted, rows, call.backend)
    finally:
        call.state.inferences[NAME].add(trio.current_time() - began, users)


async def _answer(call: Call, wanted: Inference, version: str) -> list[tuple[Answer, Ranking]]:
    """Returns the replica's answer for each user. Raises HttpError 404 if there is no such version, and as `ask` does."""
    if wanted.parameters.consistency[0] != Consistency.ANY or wanted.parameters.min_index:
        call.use_waiting_slot()
    try:
        return await _rank_all(call, wanted, version)
    except HttpError as error:
        # The replica refused the query as invalid, but does not say whether the version is unknown or something else is wrong.
        # For an unknown version, raise a 404 that lists the known ones.
        if error.code == "bad_query" and version != SERVING:
            await require_version(call, version)
        raise


async def _rank_all(call: Call, wanted: Inference, version: str) -> list[tuple[Answer, Ranking]]:
    """Rank items for each user. Returns one answer per user, in the order of the request.

    All users are ranked with the same version of the model. `version` can be `serving`: the version that serves at the moment,
    which may change between two queries. So the first user is ranked alone, and the others with the version that the first answer
    names.

    Raises HttpError if the ranking fails for a user. If it fails for several, the error is that of the first in the request."""
    first = await _rank(call, wanted, wanted.users[0], version)
    rows: list[tuple[Answer, Ranking]] = [first] * len(wanted.users)
    failures: dict[int, HttpError] = {}

    others = iter(enumerate(wanted.users[1:], 1))

    async def rank_some() -> None:
        for place, user in others:
            try:
                rows[place] = await _rank(call, wanted, user, first[1].version)
            except HttpError as error:
                failures[place] = error
                return

    if len(rows) > 1:
        async with trio.open_nursery() as nursery:
            for _ in range(min(USERS_AT_ONCE, len(rows) - 1)):
                nursery.start_soon(rank_some)
    if failures:
        raise failures[min(failures)]
    return rows


async def _rank(call: Call, wanted: Inference, user: Id | None, version: str) -> tuple[Answer, Ranking]:
    parameters, query = wanted.parameters, query_for(wanted, user, version)
    answer = await ask(call, query, *parameters.consistency, parameters.timeout_us, parameters.min_index)
    return answer, queries.decode_ranking(answer.result)


def query_for(wanted: Inference, user: Id | None, version: str) -> bytes:
    """Returns the query for one row of the response to a rank request."""
    parameters = wanted.parameters
    if wanted.similar and user is not None:
        return queries.similar(user, parameters.k, wanted.candidates, exclude=wanted.exclude, version=version)
    return queries.rank(
        user,
        parameters.k,
        wanted.candidates,
        exclude_seen=parameters.exclude_seen,
        version=version,
        strict=parameters.strict and user is not None,
        fallback=parameters.fallback,
        exclude=wanted.exclude,
        session=wanted.session,
        new_items=parameters.new_items,
        newest=parameters.newest,
        new_with_title=parameters.new_with_title,
    )


def response_to(wanted: Inference, rows: list[tuple[Answer, Ranking]], backend: Backend) -> Response:
    """Returns the response to a rank request. `rows`: one answer of the replica per user, in the order of the request."""
    users, k = len(rows), wanted.parameters.k
    rankings = [ranking for _, ranking in rows]
    tensors: dict[str, dict[str, Any]] = {
        "items": _item_tensor(rankings, k, wanted.parameters.ids == TEXT_IDS),
        "scores": {
            "shape": [users, k],
            "datatype": "INT64",
            "parameters": {"model_scale": MODEL_SCALE},
            "data": _cells([row.scores for row in rankings], k, NO_SCORE),
        },
        "count": {"shape": [users], "datatype": "INT64", "data": [len(row.items) for row in rankings]},
        "source": {"shape": [users], "datatype": "BYTES", "data": [row.source for row in rankings]},
        "applied_index": {"shape": [users], "datatype": "INT64", "data": [answer.index for answer, _ in rows]},
    }
    if "new" in wanted.outputs[0]:
        marks = [[0] * (len(row.items) - len(row.new)) + [1] * len(row.new) for row in rankings]
        tensors["new"] = {"shape": [users, k], "datatype": "INT64", "data": _cells(marks, k, 0)}
    body: dict[str, Any] = {"model_name": NAME, "model_version": rankings[0].version}
    if wanted.identity is not None:
        body["id"] = wanted.identity
    body["parameters"] = _response_parameters(backend, rows)
    if wanted.ignored:
        body["parameters"]["ignored"] = ", ".join(wanted.ignored)
    return inference_response(body, tensors, wanted.outputs)


def _item_tensor(rankings: list[Ranking], k: int, as_text: bool) -> dict[str, Any]:
    """Returns the output `items`. `as_text`: use text ids even if all items have integers."""
    rows: list[list[Any]] = [ranking.items for ranking in rankings]
    items = _cells(rows, k, NO_ITEM)
    if as_text or str in map(type, items):
        datatype, items = "BYTES", _cells([list(map(str, row)) for row in rows], k, "")
    else:
        datatype = "INT64"
    return {"shape": [len(rows), k], "datatype": datatype, "data": items}


def _cells(rows: list[list[Any]], size: int, filler: Any) -> list[Any]:
    """Returns the values of all rows as one list. Rows with fewer than `size` values are filled up with `filler`."""
    cells: list[Any] = []
    for row in rows:
        cells += row
        if len(row) < size:
            cells += [filler] * (size - len(row))
    return cells


def _response_parameters(backend: Backend, rows: list[tuple[Answer, Ranking]]) -> dict[str, Any]:
    """Returns the `parameters` of a response. They include the worst values of its rows: the lowest applied log index, the
    highest age of the state, and the lowest tier.

    The *tier* says where a row comes from. From highest to lowest: `fresh` (the model, from a state that was recently confirmed
    to be current), `stale` (the model, from an older state), `popularity` (the most popular items), `static` (a fixed list of
    items, used until the first interaction is recorded)."""
    oldest = min((answer for answer, _ in rows), key=lambda answer: answer.index)
    ages = [answer.age for answer, _ in rows]
    stale = any(answer.tier != "fresh" for answer, _ in rows)
    # A fallback row (popularity or static) counts as a lower tier than a stale row from the model.
    sources = [ranking.source for _, ranking in rows]
    source = max(sources, key=(MODEL, queries.POPULARITY, queries.STATIC).index)
    node_tier = "stale" if stale else "fresh"
    parameters: dict[str, Any] = {
        "applied_index": oldest.index,
        "chain": oldest.chain.hex(),
        "tier": node_tier if source == MODEL else source,
        "node_tier": node_tier,
        "source": source,
        "node": backend.node,
        "domain": backend.domain,
        "version": rows[0][1].version,
    }
    known = [age for age in ages if age is not None]
    # The age counts from the last read barrier: a round of messages in which a quorum confirms how far the log is committed. A
    # node that has completed none since its start does not know the age. The Open Inference Protocol forbids null here, so the
    # key is left out.
    if len(known) == len(ages):
        parameters["age_ms"] = max(known) / 1000
    return parameters


async def model_statistics(call: Call) -> dict[str, Any]:
    """Returns the model's statistics from this node's replica (`queries.stats`). Raises HttpError 503 if it does not answer."""
    answer = await ask(call, queries.stats(), Consistency.ANY, 0, 500_000)
    return queries.decode_stats(answer.result)


async def require_version(call: Call, version: str) -> dict[str, Any]:
    """Returns the model's statistics. Raises HttpError 404 if the model has no such version, and 503 if the replica does not
    answer."""
    stats = await model_statistics(call)
    names = ["live", *stats["versions"]]
    if version not in (SERVING, *names):
        text = f"there is no version {version!r:.80} of {NAME}; there are: {', '.join(names)}"
        raise HttpError(404, text, "not_found")
    return stats


# ------------------------------------------------------------------------------------------------------ commands


def objects_at(table: dict[str, Any], key: str, what: str) -> list[dict[str, Any]]:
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
    for place, row in enumerate(objects_at(table, "interactions", "interactions")):
        where = f"interactions[{place}]."
        reject_unknown_keys(row, ("user", "item", "value"), where)
        users.append(check_id(row.get("user"), f"{where}user"))
        items.append(check_id(row.get("item"), f"{where}item"))
        values.append(check_integer(row.get("value", 1), f"{where}value", -MAX_VALUE, MAX_VALUE))
        if not values[-1]:
            raise bad_request(f"{where}value must not be 0; it is positive for a like, and negative for a dislike")
    return await submit_command(call, commands.observe_columns(users, items, values), deadline_ms, _OBSERVED)


async def _upsert(call: Call) -> Response:
    table = call.json_object()
    reject_unknown_keys(table, ("items", "deadline_ms"))
    deadline_ms = read_deadline_ms(table)
    items: list[tuple[Id, int | None, str | None]] = []
    for place, row in enumerate(objects_at(table, "items", "items")):
        where = f"items[{place}]."
        reject_unknown_keys(row, ("item", "bias", "title"), where)
        bias, title = row.get("bias"), row.get("title")
        if bias is not None:
            check_integer(bias, f"{where}bias (Q16)", -MAX_BIAS, MAX_BIAS)
        if title is not None:
            _check_title(title, f"{where}title")
        items.append((check_id(row.get("item"), f"{where}item"), bias, title))
    return await submit_command(call, commands.upsert_items(items), deadline_ms, _NEW)


def _check_title(title: Any, where: str) -> None:
    # A JSON string can contain half a surrogate pair, which has no UTF-8 encoding.
    fits = type(title) is str and len(title.encode("utf-8", "surrogatepass")) <= MAX_TITLE_BYTES
    if not fits or "\0" in title or any("\ud800" <= letter <= "\udfff" for letter in title):
        raise bad_request(f"{where} must be a string of at most {MAX_TITLE_BYTES} bytes in UTF-8, without NUL characters")


async def _publish(call: Call) -> Response:
    version, expected, deadline_ms = _read_version_change(call.json_object())
    return await submit_command(call, commands.publish(version, expected), deadline_ms, _PUBLISHED)


async def _rollback(call: Call) -> Response:
    table = call.json_object()
    version, expected, deadline_ms = _read_version_change(table, "reset")
    reset = check_boolean(table.get("reset", False), "reset")
    return await submit_command(call, commands.rollback(version, expected, reset=reset), deadline_ms, _SERVING)


def _read_version_change(table: dict[str, Any], *other_keys: str) -> tuple[str, str | None, int]:
    """Parse a request that changes the serving version. Returns (new version, expected version, deadline in ms). The command
    fails if the version that serves now is not the expected one. If the expected version is None, any version may serve now."""
    reject_unknown_keys(table, ("version", "expected", *other_keys, "deadline_ms"))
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
    return await submit_command(call, command, read_deadline_ms(table), _CHANGED)


async def submit_command(call: Call, command: bytes, deadline_ms: int, names: tuple[str, ...]) -> Response:
    """Submit a command, and return its log position and its result as JSON. `names`: names of the fields in the result. Raises
    HttpError if the command was not applied, or if it was applied but the model rejected it."""
    try:
        done = await submit(call, command, deadline_ms)
    except HttpError as error:
        if error.code == "bad_command" and switching.is_for_upgraded(str(error)):
            raise HttpError(409, str(error), "conflict") from None
        raise
    result = commands.decode_result(done.result)
    position = {
        "index": done.index,
        "place": done.place,
        "chain": done.chain.hex(),
        "attempts": done.attempts,
        "node": call.backend.node,
        "visible": await is_visible(call, done.index, queries.stats()),
    }
    if result.needs_switch:
        raise HttpError(409, result.text, "conflict", extra=position)
    if not result.ok:
        status = _HTTP_STATUS[result.status]
        raise HttpError(status, result.text, result.status.name.lower(), extra=position)
    # Not strict, because a node with a newer software version may return more fields than this one knows.
    values = dict(zip(names, result.fields, strict=False))
    for flag in ("frozen", "changed"):
        if flag in values:
            values[flag] = bool(values[flag])
    return json_response({**position, "result": values})


def checked(handler: Handler) -> Handler:
    """Returns `handler` with a check that the path names the ranking model."""

    async def check_and_handle(call: Call) -> Response:
        require_model(call)
        return await handler(call)

    return check_and_handle


ROUTES: Final = (
    Route("POST", "/v2/models/{name}/infer", _infer, "reads", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/versions/{version}/infer", _infer, "reads", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/observe", checked(_observe), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/items", checked(_upsert), "waits", Rights.APPLICATION),
    Route("POST", "/v2/models/{name}/publish", checked(_publish), "waits", Rights.OPERATOR),
    Route("POST", "/v2/models/{name}/rollback", checked(_rollback), "waits", Rights.OPERATOR),
    Route("POST", "/v2/models/{name}/freeze", checked(_freeze), "waits", Rights.OPERATOR),
    Route("POST", "/v2/models/{name}/unfreeze", checked(_unfreeze), "waits", Rights.OPERATOR),
)
