"""The HTTP interface of a node on a real socket, and a client for it."""

import http.client
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from http_world import FakeNode

from node.io.config.config import Address, TlsFiles
from node.io.http.api import Limits, serve_http
from node.io.monitoring.metrics import Metrics

INFER = "/v2/models/feed/infer"
QUICK = Limits(drain_s=0.3, idle_s=60)
"""The server ends soon, and does not close the connection of a test that has to wait for the CPU."""


@asynccontextmanager
async def serving(
    node: FakeNode, *, tls: TlsFiles | None = None, metrics: Metrics | None = None, limits: Limits = QUICK
) -> AsyncIterator[Address]:
    """Serve HTTP for a node, and yield the address."""
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            serve = partial(serve_http, node, Address("127.0.0.1", 0), tls, metrics=metrics, limits=limits)
            yield await nursery.start(serve)
            nursery.cancel_scope.cancel()


async def in_thread(work: Callable[[], Any]) -> Any:
    return await trio.to_thread.run_sync(work)


def exchange(connection: http.client.HTTPConnection, method: str, path: str, body: Any = None) -> tuple[int, bytes, Any]:
    """Send a request. Returns (status, body, headers) of the response."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    connection.request(method, path, data)
    response = connection.getresponse()
    return response.status, response.read(), response.headers


def get(address: Address, path: str) -> bytes:
    connection = http.client.HTTPConnection(address.host, address.port, timeout=5)
    try:
        status, body, _ = exchange(connection, "GET", path)
        assert status == 200
        return body
    finally:
        connection.close()
