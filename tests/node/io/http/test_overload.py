"""Tests that an overloaded node limits the rank requests that it handles at once, and answers the others with popular items."""

import gzip
import json
import socket
import struct
from contextlib import ExitStack
from typing import Any

import pytest
import trio
from http_front import INFER, in_thread, serving
from http_world import FakeNode, Reply, ask_for, request

from node.io.config.config import Address
from node.io.http import connection, overload
from node.io.http.api import App, Limits
from node.io.http.listen import HttpServer
from node.io.http.overload import BEHIND_S, FETCH_INTERVAL_S, LIST_SIZE, REDUCTION_INTERVAL_S, REUSE_S, AdaptiveLimit
from node.io.http.wire import Head
from node.protocol import Code, QueryRefused


async def _busy(node: FakeNode, *, fetched: bool = True) -> App:
    """Returns an HTTP application that is already handling as many requests as it may. `fetched`: it has the popular items."""
    app = App(node, limits=Limits(reads=1, queue=0))
    app.state.reads.take("")
    if fetched:
        assert app.overload.popular is not None
        await app.overload.popular.fetch()
    return app


def _overload_response(app: App, body: dict[str, Any], *, waited: float = 0.0, caller: str = "", **headers: str) -> bytes:
    data = json.dumps(body).encode()
    head = Head("POST", INFER, "", {"host": "127.0.0.1", **headers}, len(data))
    return app.overload.response(head, data, waited, caller)


async def test_a_client_with_fewer_requests_than_others_gets_a_ranking_although_the_node_is_busy() -> None:
    app = App(FakeNode(), limits=Limits(reads=2, queue=0))
    for _ in range(2):
        app.state.reads.take("client/many")
    assert _overload_response(app, ask_for(1), caller="client/many").startswith(b"HTTP/1.1 503 ")
    assert _overload_response(app, ask_for(1), caller="client/few") == b""


def _read(response: bytes) -> Any:
    return json.loads(response.partition(b"\r\n\r\n")[2])


async def test_a_busy_node_answers_with_popular_items_and_says_so() -> None:
    node = FakeNode()
    app = await _busy(node)
    reply = await request(app, "POST", INFER, {"id": "a", **ask_for(5, 6, k=2)})
    assert reply.status == 200
    assert reply.json["id"] == "a"
    said = {key: reply.json["parameters"][key] for key in ("tier", "source", "node_tier", "node")}
    assert said == {"tier": "popularity", "source": "popularity", "node_tier": "fresh", "node": "n1"}
    outputs = {output["name"]: output["data"] for output in reply.json["outputs"]}
    assert (outputs["items"], outputs["scores"]) == ([30, 20, 30, 20], [9, 8, 9, 8])
    assert node.asked == [], "no ranking was computed"
    assert reply.json == _read(_overload_response(app, {"id": "a", **ask_for(5, 6, k=2)})), (
        "the overload response has the same content"
    )


async def test_binary_tensors_and_compressed_requests_get_popular_items_too() -> None:
    """Standard clients send and want binary tensors by default. An overloaded node must not refuse all of them."""
    app = await _busy(FakeNode())
    assert app.overload.popular is not None
    for identity in ("a", "longer"):
        tensor = {"name": "user", "shape": [1], "datatype": "INT64", "parameters": {"binary_data_size": 8}}
        described = {"id": identity, "inputs": [tensor], "parameters": {"k": 2, "binary_data_output": True}}
        size = len(json.dumps(described))
        body = gzip.compress(json.dumps(described).encode() + bytes(8))
        headers = {"inference-header-content-length": str(size), "content-encoding": "gzip"}
        reply = await request(app, "POST", INFER, body, headers)
        assert reply.status == 200
        end = int(reply.headers["inference-header-content-length"])
        assert json.loads(reply.body[:end])["id"] == identity
        assert struct.unpack("<qqqq", reply.body[end : end + 32]) == (30, 20, 9, 8)


@pytest.mark.parametrize(
    "body",
    [
        ask_for(1, fallback=False),
        ask_for(1, strict=True),
        ask_for(1, exclude_seen=True),
        ask_for(1, consistency="linearizable"),
        ask_for(1, candidates=[10]),
        ask_for(1, k=LIST_SIZE + 1),
        ask_for(*range(20), k=LIST_SIZE),
        {**ask_for(1), "id": 1},
        {"inputs": []},
    ],
)
async def test_requests_for_which_popular_items_are_no_answer_are_refused(body: dict[str, Any]) -> None:
    app = await _busy(FakeNode())
    assert _overload_response(app, body).startswith(b"HTTP/1.1 503 ")
    assert (await request(app, "POST", INFER, body)).status == 503


async def test_foreign_web_pages_get_no_popular_items() -> None:
    app = await _busy(FakeNode())
    assert _overload_response(app, ask_for(1), origin="http://evil.example").startswith(b"HTTP/1.1 503 ")
    assert _overload_response(app, ask_for(1)).startswith(b"HTTP/1.1 200 ")


async def test_requests_that_were_read_late_get_popular_items_even_if_slots_are_free() -> None:
    """This lets a node catch up. If no request is in progress, the delay was caused by a busy machine, and the request is handled
    normally."""
    app = App(FakeNode())
    assert app.overload.popular is not None
    await app.overload.popular.fetch()
    late = BEHIND_S * 1.1
    assert _overload_response(app, ask_for(1), waited=late) == b""
    app.state.reads.take("")
    assert _overload_response(app, ask_for(1), waited=BEHIND_S) == b""
    assert _overload_response(app, ask_for(1), waited=late).startswith(b"HTTP/1.1 200 ")
    assert _overload_response(app, ask_for(1, fallback=False), waited=late) == b"", "without the fallback, a ranking is computed"


async def test_popular_items_of_a_quarantined_replica_are_not_used(autojump_clock: Any) -> None:
    node = FakeNode()
    app = await _busy(node)
    assert app.overload.popular is not None
    for code, status in ((Code.BUSY, 200), (Code.QUARANTINED, 503)):
        node.refusal = QueryRefused(1, code, "no", None)
        await app.overload.popular.fetch()
        assert (await request(app, "POST", INFER, ask_for(1))).status == status
    node.refusal = None
    await app.overload.popular.fetch()
    assert (await request(app, "POST", INFER, ask_for(1))).status == 200


async def test_the_age_of_popular_items_grows_while_the_replica_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("node.io.http.overload.time.monotonic", lambda: now)
    node = FakeNode()
    node.age = 2_000_000
    app = await _busy(node)
    ages = []
    for _ in range(3):
        ages.append((await request(app, "POST", INFER, ask_for(1))).json["parameters"]["age_ms"])
        now += 5
    kept = REUSE_S * 1000
    assert ages == pytest.approx([2000 + kept, 7000 + kept, 12_000 + kept])


async def test_popular_items_are_marked_stale_when_they_have_become_too_old(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("node.io.http.overload.time.monotonic", lambda: now)
    node = FakeNode()
    node.age, node.fresh_us = 500_000, 1_000_000
    app = await _busy(node)
    tiers = []
    for _ in range(3):
        tiers.append((await request(app, "POST", INFER, ask_for(1))).json["parameters"]["node_tier"])
        now += 0.35
    assert tiers == ["fresh", "fresh", "stale"]


async def test_a_replica_that_hangs_is_asked_for_popular_items_again(autojump_clock: Any) -> None:
    class Hanging(FakeNode):
        fetches = 0

        async def query(self, *_: Any) -> Any:
            self.fetches += 1
            await trio.sleep_forever()

    node = Hanging()
    app = await _busy(node, fetched=False)
    assert app.overload.popular is not None
    with trio.move_on_after(10 * FETCH_INTERVAL_S):
        await app.overload.popular.run()
    assert node.fetches >= 5
    reply: Reply = await request(app, "POST", INFER, ask_for(1))
    assert (reply.status, reply.json["code"]) == (503, "busy")


# -------------------------------------------------------------------------------------------- the adaptive limit


MOST = 24


class Clock:
    now = 100.0


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(overload.time, "monotonic", lambda: clock.now)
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
    monkeypatch.setattr(HttpServer, "_is_crowded", lambda self, requests: True)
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


@pytest.mark.parametrize(("clients", "is_overload"), [(MOST, False), (MOST + 1, True)])
async def test_late_requests_count_as_overload_only_if_they_are_more_than_the_node_admits(clients, is_overload, monkeypatch):
    seen = []
    monkeypatch.setattr(connection, "waited", lambda sock: 0.05)
    monkeypatch.setattr(AdaptiveLimit, "allows", lambda self, in_progress, waited: seen.append(waited) or True)
    body = json.dumps(ask_for(1)).encode()
    request = f"POST {INFER} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body

    async with serving(FakeNode()) as address:
        with ExitStack() as stack:
            sockets = [stack.enter_context(socket.create_connection((address.host, address.port))) for _ in range(clients)]
            for one in sockets:  # without a checkpoint, so that all arrive together
                one.sendall(request)
            for one in sockets:
                await trio.lowlevel.wait_readable(one)

    assert len(seen) >= clients
    assert (max(seen) > BEHIND_S) == is_overload


async def test_popular_items_name_the_ignored_parameters_of_their_own_url() -> None:
    app = await _busy(FakeNode())
    data = json.dumps(ask_for(1, k=2)).encode()
    for query, ignored in (("consistency=linearizable", "consistency"), ("", None), ("k=3", "k")):
        response = app.overload.response(Head("POST", INFER, query, {"host": "127.0.0.1"}, len(data)), data, 0.0, "")
        assert _read(response)["parameters"].get("ignored") == ignored
        assert (f"\r\nx-ignored-parameters: {ignored}\r\n".encode() in response) == bool(ignored)
