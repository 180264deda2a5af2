"""HTTP requests to a state machine that is a plugin. The plugin defines the format of its commands, queries and results."""

from __future__ import annotations

from node.io.http.calls import Call, submit
from node.io.http.kv import BYTES, answer_headers, number, read
from node.io.http.wire import Response


async def command(call: Call) -> Response:
    """POST /v1/command: submits the body as a command. Returns its result as the body, after it was committed and applied. The
    headers of the response are explained in `docs/reference/http-api.md`.

    Raises HttpError 400 if the machine rejects the command as malformed or a parameter is invalid, 503 or 507 if the command was
    not applied and never will be, and 504 if the outcome is unknown."""
    done = await submit(call, call.body, number(call, "deadline_ms", 2000, 10_000))
    headers = {"x-applied-index": str(done.index), "x-place": str(done.place), "x-chain": done.chain.hex()}
    return Response(done.result, 200, headers, BYTES)


async def query(call: Call) -> Response:
    """POST /v1/query: returns the answer to the query in the body. The headers are those of `http_kv.get`.

    Raises HttpError 400 if the machine cannot answer the query or a parameter is invalid, and 503 if this node cannot answer in
    time with the requested consistency."""
    answer = await read(call, call.body)
    return Response(answer.result, 200, answer_headers(answer), BYTES)
