"""HTTP requests that read or write one key of the key-value machine.

This replicated state machine is a map from keys to values, both of them bytes (`node.kv`). The key is part of the path, and the
value is the body."""

from __future__ import annotations

from typing import Final

import msgpack

from node.io.http.calls import Call, HttpError, ask, bad_request, check_integer, is_visible, json_response, submit
from node.io.http.parameters import LONGEST_PATIENCE_MS, read_consistency
from node.io.http.wire import Response
from node.kv import machine as kv
from node.protocol import Answer, Consistency

BYTES: Final = "application/octet-stream"
MOST: Final = (1 << 63) - 1
"""Largest value of `min_index` in a URL."""


def answer_headers(answer: Answer) -> dict[str, str]:
    """Returns the headers that say from which state a query was answered."""
    headers = {"x-applied-index": str(answer.index), "x-chain": answer.chain.hex(), "x-tier": answer.tier}
    if answer.age is not None:
        headers["x-age-ms"] = str(answer.age // 1000)
    return headers


def number(call: Call, name: str, default: int, high: int) -> int:
    """Returns parameter `name` of the URL, or `default` if it is missing. Raises HttpError 400 unless it is from 1 to `high`."""
    text = call.url_parameters.get(name)
    if text is None:
        return default
    if not text.isdecimal() or len(text) > len(str(MOST)):
        raise bad_request(f"{name} must be an integer from 1 to {high}, not {text[:60]!r}")
    return check_integer(int(text), name, 1, high)


async def read(call: Call, query: bytes) -> Answer:
    """Query this node's replica as the parameters of the URL demand: `consistency`, `min_index` (the state must contain the log
    entry with this index) and `patience_ms`. Raises HttpError 400 if one of them is invalid, and as `ask` does."""
    consistency, max_age_us = read_consistency(call.url_parameters.get("consistency", "any"), "consistency")
    min_index = number(call, "min_index", 0, MOST)
    if consistency != Consistency.ANY or min_index:
        call.use_waiting_slot()
    patience_us = number(call, "patience_ms", 500, LONGEST_PATIENCE_MS) * 1000
    return await ask(call, query, consistency, max_age_us, patience_us, min_index)


async def get(call: Call) -> Response:
    """GET /v1/kv/{key}: returns the value as the body. The headers say from which state it was read: its log index, its chain
    value (a hash of the log up to there), its tier (`fresh` if it was recently confirmed to be current, else `stale`) and its
    age.

    Raises HttpError 404 if the key does not exist, 400 if a parameter is invalid, and 503 if this node cannot answer in time with
    the requested consistency."""
    answer = await read(call, kv.get(call.path["key"].encode()))
    (value,) = msgpack.unpackb(answer.result)
    headers = answer_headers(answer)
    if value is None:
        raise HttpError(404, "the key does not exist", "not_found", headers=headers)
    return Response(value, 200, headers, BYTES)


async def put(call: Call) -> Response:
    """PUT /v1/kv/{key}: sets the key to the body. Returns the position of the command in the log, after it was committed and
    applied. `visible` says whether this node has applied it, too.

    Raises HttpError 400 if the request is invalid, 503 or 507 if the command was not applied and never will be (507: no disk
    space, or the replicated state has reached its size limit), 500 if the state machine refused it, and 504 if the outcome is
    unknown."""
    deadline_ms = number(call, "deadline_ms", 2000, 10_000)
    result = await submit(call, kv.put(call.path["key"].encode(), call.body), deadline_ms)
    status, *details = msgpack.unpackb(result.result)
    if status != kv.OK:
        raise HttpError(507 if status == kv.FULL else 500, str(details[0]), "not_stored")
    return json_response(
        {
            "index": result.index,
            "place": result.place,
            "chain": result.chain.hex(),
            "attempts": result.attempts,
            "visible": await is_visible(call, result.index, kv.get(b"")),
        }
    )
