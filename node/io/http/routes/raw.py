"""The routes whose bodies are plain bytes: those of the key-value machine (`node.kv`), where the key is part of the path and the
value is the body, and those of a machine that is a plugin, which defines the format of its commands, queries and results."""

from __future__ import annotations

from typing import Final

import msgpack

from node.io.http.calls import Call, Route, ask, is_visible, submit
from node.io.http.parameters import MAX_INDEX, MAX_TIMEOUT_MS, check_integer, read_consistency
from node.io.http.wire import HttpError, Response, bad_request, json_response
from node.kv import get, put
from node.kv import machine as kv
from node.protocol import Answer, Consistency


def _answer_headers(answer: Answer) -> dict[str, str]:
    """Returns the headers that say from which state a query was answered."""
    headers = {"x-applied-index": str(answer.index), "x-chain": answer.chain.hex(), "x-tier": answer.tier}
    if answer.age is not None:
        headers["x-age-ms"] = str(answer.age // 1000)
    return headers


def _number(call: Call, name: str, default: int, high: int) -> int:
    """Returns parameter `name` of the URL, or `default` if it is missing. Raises HttpError 400 unless it is from 1 to `high`."""
    text = call.url_parameters.get(name)
    if text is None:
        return default
    if not text.isdecimal() or len(text) > len(str(MAX_INDEX)):
        raise bad_request(f"{name} must be an integer from 1 to {high}, not {text[:60]!r}")
    return check_integer(int(text), name, 1, high)


async def _read(call: Call, query: bytes) -> Answer:
    """Query this node's replica as the parameters of the URL demand: `consistency`, `min_index` (the state must contain the log
    entry with this index) and `patience_ms`. Raises HttpError 400 if one of them is invalid, and as `ask` does."""
    consistency, max_age_us = read_consistency(call.url_parameters.get("consistency", "any"), "consistency")
    min_index = _number(call, "min_index", 0, MAX_INDEX)
    if consistency != Consistency.ANY or min_index:
        call.use_waiting_slot()
    timeout_us = _number(call, "patience_ms", 500, MAX_TIMEOUT_MS) * 1000
    return await ask(call, query, consistency, max_age_us, timeout_us, min_index)


async def _get(call: Call) -> Response:
    """GET /v1/kv/{key}: returns the value as the body. The headers say from which state it was read: its log index, its chain
    value (a hash of the log up to there), its tier (`fresh` if it was recently confirmed to be current, else `stale`) and its
    age.

    Raises HttpError 404 if the key does not exist, 400 if a parameter is invalid, and 503 if this node cannot answer in time with
    the requested consistency."""
    answer = await _read(call, get(call.path["key"].encode()))
    (value,) = msgpack.unpackb(answer.result)
    headers = _answer_headers(answer)
    if value is None:
        raise HttpError(404, "the key does not exist", "not_found", headers=headers)
    return Response(value, 200, headers)


async def _put(call: Call) -> Response:
    """PUT /v1/kv/{key}: sets the key to the body. Returns the position of the command in the log, after it was committed and
    applied. `visible` says whether this node has applied it, too.

    Raises HttpError 400 if the request is invalid, 503 or 507 if the command was not applied and never will be (507: no disk
    space, or the replicated state has reached its size limit), 500 if the state machine refused it, and 504 if the outcome is
    unknown."""
    deadline_ms = _number(call, "deadline_ms", 2000, MAX_TIMEOUT_MS)
    result = await submit(call, put(call.path["key"].encode(), call.body), deadline_ms)
    status, *details = msgpack.unpackb(result.result)
    if status != kv.OK:
        raise HttpError(507 if status == kv.FULL else 500, str(details[0]), "not_stored")
    return json_response(
        {
            "index": result.index,
            "place": result.place,
            "chain": result.chain.hex(),
            "attempts": result.attempts,
            "visible": await is_visible(call, result.index, get(b"")),
        }
    )


async def _command(call: Call) -> Response:
    """POST /v1/command: submits the body as a command. Returns its result as the body, after it was committed and applied. The
    headers of the response are explained in `docs/reference/http-api.md`.

    Raises HttpError 400 if the machine rejects the command as malformed or a parameter is invalid, 503 or 507 if the command was
    not applied and never will be, and 504 if the outcome is unknown."""
    done = await submit(call, call.body, _number(call, "deadline_ms", 2000, MAX_TIMEOUT_MS))
    headers = {"x-applied-index": str(done.index), "x-place": str(done.place), "x-chain": done.chain.hex()}
    return Response(done.result, 200, headers)


async def _query(call: Call) -> Response:
    """POST /v1/query: returns the answer to the query in the body. The headers are those of `_get`.

    Raises HttpError 400 if the machine cannot answer the query or a parameter is invalid, and 503 if this node cannot answer in
    time with the requested consistency."""
    answer = await _read(call, call.body)
    return Response(answer.result, 200, _answer_headers(answer))


_OF_READS: Final = ("consistency", "min_index", "patience_ms")
_OF_WRITES: Final = ("deadline_ms",)
KV_ROUTES: Final = (
    Route("GET", "/v1/kv/{key}", _get, "reads", _OF_READS),
    Route("PUT", "/v1/kv/{key}", _put, "waits", _OF_WRITES),
)
PLUGIN_ROUTES: Final = (
    Route("POST", "/v1/query", _query, "reads", _OF_READS),
    Route("POST", "/v1/command", _command, "waits", _OF_WRITES),
)
