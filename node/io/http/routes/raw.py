"""The routes whose bodies are plain bytes: those of the key-value machine (`node.kv`), where the key is part of the path and the
value is the body, and those of a machine that is a plugin, which defines the format of its commands, queries and results."""

from typing import Final

import msgpack

from node import kv
from node.io.client.types import Result
from node.io.http.calls import Call, Route, ask, is_visible, submit
from node.io.http.conditions import (
    IF_MATCH,
    IF_NONE_MATCH,
    TAG_CONDITIONS,
    Conditions,
    condition_failed,
    entity_tag,
    read_conditions,
)
from node.io.http.parameters import MAX_INDEX, MAX_TIMEOUT_MS, check_integer, read_consistency
from node.io.http.wire import NOT_MODIFIED, HttpError, Response, bad_request, json_response, unavailable
from node.kv.machine import FULL, LONG_MISMATCH, MISMATCH, OK
from node.protocol import Answer, Consistency, Rights

DEFAULT_CONSISTENCY: Final = "linearizable"
"""Whoever sets no option reads every write that was acknowledged, at any node."""
LINEARIZABLE_PATIENCE_MS: Final = 5000
"""Default of `patience_ms` for a linearizable read. It needs a leader, so it must be able to outlast an election."""
PATIENCE_MS: Final = 500
"""Default of `patience_ms` for other reads, as for rankings."""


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
    """Query this node's replica as the parameters of the URL demand: `consistency` (linearizable by default), `min_index` (the
    state must contain the log entry with this index) and `patience_ms`. Raises HttpError 400 if one of them is invalid, and as
    `ask` does."""
    consistency, max_age_us = read_consistency(call.url_parameters.get("consistency", DEFAULT_CONSISTENCY), "consistency")
    min_index = _number(call, "min_index", 0, MAX_INDEX)
    default_ms = LINEARIZABLE_PATIENCE_MS if consistency == Consistency.LINEARIZABLE else PATIENCE_MS
    timeout_us = _number(call, "patience_ms", default_ms, MAX_TIMEOUT_MS) * 1000

    if consistency != Consistency.ANY or min_index:
        call.use_slot_of(call.state.waiting_queries)
    return await ask(call, query, consistency, max_age_us, timeout_us, min_index)


async def _get(call: Call) -> Response:
    """GET /v1/kv/{key}: returns the value as the body, or status 304 if it matches `If-None-Match`. The headers have its entity
    tag, and say from which state it was read: its log index, its chain value (a hash of the log up to there), its tier (`fresh`
    if it was recently confirmed to be current, else `stale`) and its age.

    Raises HttpError 404 if the key does not exist, 412 if the value does not match `If-Match`, 400 if a parameter or a condition
    is invalid, and 503 if this node cannot answer in time with the requested consistency."""
    conditions = read_conditions(call.headers)
    answer = await _read(call, kv.get(call.path["key"].encode()))
    value = kv.value_of(answer.result)
    headers = _answer_headers(answer)
    if value is None:  # whatever the conditions are (RFC 9110, section 13.2.1)
        raise HttpError(404, "the key does not exist", "not_found", headers=headers)

    tag = headers["etag"] = entity_tag(value)
    false_header = conditions.first_false(tag)
    if false_header == IF_MATCH:
        raise condition_failed(IF_MATCH, exists=True)
    if false_header == IF_NONE_MATCH:
        return Response(b"", NOT_MODIFIED, headers)
    return Response(value, 200, headers)


async def _put(call: Call) -> Response:
    """PUT /v1/kv/{key}: sets the key to the body, if the conditions in the headers are true. Returns the position of the command
    in the log, after it was committed and applied. `visible` says whether this node has applied it, too.

    Raises HttpError 400 if the request is invalid, 412 if a condition is false, 503 or 507 if the command was not applied and
    never will be (507: no disk space, or the replicated state has reached its size limit), 500 if the state machine refused it,
    and 504 if the outcome is unknown."""
    key = call.path["key"].encode()
    deadline_ms = _number(call, "deadline_ms", 2000, MAX_TIMEOUT_MS)
    if conditions := read_conditions(call.headers):
        result = await _put_if(call, key, conditions, deadline_ms)
    else:
        result = await submit(call, kv.put(key, call.body), deadline_ms)

    # The text of a result is part of the replicated state and must stay as it is, so the setting's name is added here.
    status, *details = msgpack.unpackb(result.result)
    if status == FULL:
        raise HttpError(507, f"not stored: {details[0]} (the setting limits.max_state_bytes)", "not_stored")
    if status != OK:
        raise HttpError(500, str(details[0]), "not_stored")

    position = {"index": result.index, "place": result.place, "chain": result.chain.hex(), "attempts": result.attempts}
    visible = await is_visible(call, result.index, kv.get(b""))
    return json_response({**position, "visible": visible}, headers={"etag": entity_tag(call.body)})


async def _put_if(call: Call, key: bytes, conditions: Conditions, deadline_ms: int) -> Result:
    """Set a key to the request's body if the conditions are true at the moment of the write. Returns the result of the
    compare-and-set that has found the expected value. Raises HttpError 412 if a condition is false, and as `ask` and `submit` do.

    The log has no command for entity tags. So the conditions are evaluated here, on a linearizable read, and a compare-and-set
    writes only if the key still has the value that was read."""
    if conditions.only_creates:
        result = await _compare_and_set(call, key, None, deadline_ms)
        if result is None:
            raise condition_failed(IF_NONE_MATCH, exists=True)
        return result

    # If another write comes between the two steps, the conditions may be true of its value as well, as `If-Match: *` is. The
    # deadline ends this loop, because it counts from the request's arrival.
    is_contended = False
    while True:
        try:
            answer = await ask(call, kv.get(key), Consistency.LINEARIZABLE, 0, deadline_ms * 1000)
            current = kv.value_of(answer.result)
            false_header = conditions.first_false(None if current is None else entity_tag(current))
            if false_header is not None:
                raise condition_failed(false_header, exists=current is not None)
            result = await _compare_and_set(call, key, current, deadline_ms)
        except HttpError as error:
            if is_contended and error.code == "expired":
                raise unavailable(f"not applied: other writes kept changing the key for {deadline_ms} ms", "expired") from None
            raise
        if result is not None:
            return result
        is_contended = True


async def _compare_and_set(call: Call, key: bytes, expected: bytes | None, deadline_ms: int) -> Result | None:
    """Set a key to the request's body if its value is `expected` (None: if it does not exist). Returns the command's result, or
    None if the key has another value. Raises HttpError as `submit` does."""
    try:
        result = await submit(call, kv.cas(key, expected, call.body), deadline_ms)
    except HttpError as error:
        if error.code != "bad_command" or not expected:
            raise
        text = (
            f"nothing was written: {error.text}. The command of a conditional PUT contains the current value"
            f" ({len(expected)} bytes) as well as the new one ({len(call.body)} bytes)"
        )
        raise HttpError(400, text, "bad_command") from None
    status, *_ = msgpack.unpackb(result.result)
    return None if status in (MISMATCH, LONG_MISMATCH) else result


async def _command(call: Call) -> Response:
    """POST /v1/command: submits the body as a command. Returns its result as the body, after it was committed and applied. The
    headers of the response are explained in `docs/reference/http-api.md`.

    Raises HttpError 400 if the machine rejects the command as malformed or a parameter is invalid, 503 or 507 if the command was
    not applied and never will be, and 504 if the outcome is unknown."""
    done = await submit(call, call.body, _number(call, "deadline_ms", 2000, MAX_TIMEOUT_MS))
    headers = {"x-applied-index": str(done.index), "x-place": str(done.place), "x-chain": done.chain.hex()}
    return Response(done.result, 200, headers)


async def _query(call: Call) -> Response:
    """POST /v1/query: returns the answer to the query in the body. The headers are those of `_get`, without an entity tag.

    Raises HttpError 400 if the machine cannot answer the query or a parameter is invalid, and 503 if this node cannot answer in
    time with the requested consistency."""
    answer = await _read(call, call.body)
    return Response(answer.result, 200, _answer_headers(answer))


_OF_READS: Final = ("consistency", "min_index", "patience_ms")
_OF_WRITES: Final = ("deadline_ms",)
KV_ROUTES: Final = (
    Route("GET", "/v1/kv/{key}", _get, "reads", Rights.APPLICATION, _OF_READS, conditions=TAG_CONDITIONS, takes_rest=True),
    Route("PUT", "/v1/kv/{key}", _put, "waits", Rights.APPLICATION, _OF_WRITES, conditions=TAG_CONDITIONS, takes_rest=True),
)
PLUGIN_ROUTES: Final = (
    Route("POST", "/v1/query", _query, "reads", Rights.APPLICATION, _OF_READS),
    Route("POST", "/v1/command", _command, "waits", Rights.APPLICATION, _OF_WRITES),
)
