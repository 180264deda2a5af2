"""Tests of the limit for rank requests that a node processes at once."""

from __future__ import annotations

import json
import socket

import pytest
from http_front import INFER, in_thread, serving
from http_world import FakeNode, ask_for

from node.io.config.config import Address
from node.io.http import connection, rank_overload
from node.io.http.calls import show
from node.io.http.rank_overload import BEHIND_S, REDUCTION_INTERVAL_S, AdaptiveLimit

MOST = 24


class Clock:
    now = 100.0


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(rank_overload.time, "monotonic", lambda: clock.now)
    return clock


def _room(limit: AdaptiveLimit) -> int:
    """Returns how many requests may be in progress now."""
    return next(at_work for at_work in range(MOST + 1) if at_work == MOST or not limit.allows(at_work, 0.0))


def test_while_requests_wait_to_be_read_fewer_and_fewer_are_at_work_and_one_remains(clock: Clock) -> None:
    limit = AdaptiveLimit(MOST)
    seen = [_room(limit)]
    for _ in range(20):
        clock.now += 2 * REDUCTION_INTERVAL_S
        assert not limit.allows(1, 2 * BEHIND_S), "a request that waited for too long is refused"
        seen.append(_room(limit))
    assert seen[0] == MOST
    assert seen[1] > MOST / 2
    assert seen == sorted(seen, reverse=True)
    assert seen[-1] == 1
    clock.now += 0.2
    assert 5 < _room(limit) < MOST, "the limit grows again, but slowly"
    clock.now += 0.5
    assert _room(limit) == MOST


def test_requests_that_waited_together_count_once(clock: Clock) -> None:
    limit = AdaptiveLimit(MOST)
    for _ in range(100):
        limit.allows(0, 2 * BEHIND_S)
    assert _room(limit) > MOST / 2


async def test_a_request_that_waited_only_for_the_one_before_it_does_not_make_the_node_look_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen: list[float] = []
    monkeypatch.setattr(connection, "waited", lambda sock: 7.0)
    monkeypatch.setattr(AdaptiveLimit, "allows", lambda self, in_progress, waited: seen.append(waited) or True)
    body = json.dumps(ask_for(1, patience_ms=9_000)).encode()
    one = f"POST {INFER} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body

    def talk(address: Address) -> None:
        with socket.create_connection((address.host, address.port), timeout=5) as client:
            client.sendall(3 * one)
            received = b""
            while received.count(b"HTTP/1.1 200 ") < 3:
                received += client.recv(1 << 16) or b"HTTP/1.1 200 " * 3

    async with serving(FakeNode()) as address:
        await in_thread(lambda: talk(address))
    assert seen[0] == 7.0
    assert seen[-2:] == [0.0, 0.0]


def test_a_value_that_is_too_deeply_nested_to_be_shown_does_not_raise() -> None:
    value: list[object] = []
    for _ in range(100_000):
        value = [value]
    assert show(value) == "a deeply nested list"
