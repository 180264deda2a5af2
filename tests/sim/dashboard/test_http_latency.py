"""Tests how the latency of HTTP requests is read from a node's metrics."""

from __future__ import annotations

import pytest
import trio

from node.io.http.routes import ranking
from node.io.monitoring.metrics import Metrics
from sim.dashboard.http_latency import PATHS, totals, watch_http
from sim.local.folder.ports import HOST

RANK = "/v2/models/{name}/infer"


def test_totals_are_read_from_the_metrics_of_a_node() -> None:
    metrics = Metrics("n1", "c0ffee01", process=False)
    assert totals(metrics.render().decode()) == {"writes": (0, 0.0), "reads": (0, 0.0)}
    for path, seconds in ((RANK, 0.25), (RANK, 0.5), ("/status", 9.0)):
        metrics.http_request(path, 200, seconds)
    assert totals(metrics.render().decode()) == {"writes": (0, 0.0), "reads": (2, 0.75)}


def test_the_paths_are_those_that_nodes_serve() -> None:
    assert set(PATHS) <= {route.template for route in ranking.ROUTES}


async def test_only_requests_since_the_last_reading_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_pause(seconds: float) -> None:
        await trio.lowlevel.checkpoint()

    # Shorter intervals would also shorten the time in which a node must answer, and fail on a busy machine.
    monkeypatch.setattr(trio, "sleep", no_pause)
    metrics, found = Metrics("n1", "c0ffee01", process=False), list[tuple[str, int, int]]()
    metrics.http_request(RANK, 200, 9.0)
    answers = 0

    async def answer(stream: trio.SocketStream) -> None:
        nonlocal answers
        await stream.receive_some()
        if answers in (1, 3):
            metrics.http_request(RANK, 200, 0.25)
        answers += 1
        if answers != 3:  # one request has no answer
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + metrics.render())
        await stream.aclose()

    def add_latency(kind: str, count: int, total_us: int) -> None:
        found.append((kind, count, total_us))
        if len(found) == 2:
            nursery.cancel_scope.cancel()

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            (listener,) = await trio.open_tcp_listeners(0, host=HOST)
            nursery.start_soon(trio.serve_listeners, answer, [listener])
            nursery.start_soon(watch_http, listener.socket.getsockname()[1], add_latency)
    assert found == [("reads", 1, 250_000)] * 2
