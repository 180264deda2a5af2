"""Reads from nodes' metrics how long HTTP requests took. Only nodes know the latency of requests that other programs send."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Mapping
from typing import Final

import trio

from sim.local.folder.ports import HOST

INTERVAL_S: Final = 2.0
"""Time between two requests for the metrics. A node needs about 3 ms to render them, so they are not requested more often."""
FIRST_INTERVAL_S: Final = 0.7
"""Time between the first two requests, so that there is a result soon."""
PATHS: Final = {"/v2/models/{name}/observe": "writes", "/v2/models/{name}/infer": "reads"}
"""Path of a request, as in the metrics -> its kind."""
_SUM: Final = re.compile(r'^ridethrough_http_request_seconds_(sum|count)\{path="([^"]+)"\} (\S+)$', re.MULTILINE)
_REQUEST: Final = b"GET /metrics HTTP/1.1\r\nhost: dashboard\r\nconnection: close\r\n\r\n"


def totals(metrics: str) -> dict[str, tuple[int, float]]:
    """Return for each kind of request how many were answered over HTTP since the node started, and how many seconds they took
    together. `metrics`: the text of a node's `/metrics`."""
    values = {(name, path): float(value) for name, path, value in _SUM.findall(metrics)}
    return {kind: (int(values.get(("count", path), 0)), values.get(("sum", path), 0.0)) for path, kind in PATHS.items()}


async def watch_http(port: int, add_latency: Callable[[str, int, int], None]) -> None:
    """Poll the metrics of one node until cancelled. `port`: the node's HTTP port on this machine. Calls `add_latency(kind, count,
    total_us)` for the requests since the last poll: their kind, their number, and how long they took together."""
    last: Mapping[str, tuple[int, float]] = {}
    while True:
        text, pause = "", INTERVAL_S
        with trio.move_on_after(INTERVAL_S / 2), contextlib.suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream(HOST, port) as stream:
                await stream.send_all(_REQUEST)
                text = b"".join([part async for part in stream]).decode("utf-8", "replace")
        if text:
            now = totals(text)
            for kind, (count, seconds) in now.items():
                before, seconds_before = last.get(kind, (count, seconds))
                if count > before and seconds >= seconds_before:  # otherwise: no new requests, or a restart
                    add_latency(kind, count - before, round(1e6 * (seconds - seconds_before)))
            pause, last = INTERVAL_S if last else FIRST_INTERVAL_S, now
        await trio.sleep(pause)
