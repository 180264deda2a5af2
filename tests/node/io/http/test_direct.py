"""Rank requests that are answered without a task get the same response as from their handler, or are left to it."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest
import trio
from http_world import FakeNode, ask_for

from node.io.config.config import Address
from node.io.http import direct, overload
from node.io.http.api import App, Limits, serve_http
from node.io.http.calls import Request
from node.io.http.listen import HttpServer
from node.io.http.routes.ranking import INFER_PATH
from node.io.http.wire import Head
from node.io.monitoring.metrics import Metrics
from node.protocol import Answer, Rights
from node.ranking import queries


class FreeNode(FakeNode):
    """Answers at once, and the same in both ways."""

    def __init__(self, **changes: Any) -> None:
        super().__init__()
        vars(self).update(changes)
        self.direct: list[Any] = []
        self.batches: list[int] = []

    def _answer_to(self, query: bytes) -> Answer:
        return Answer(0, 7, b"\x07" * 32, self.age, self.tier, self._answer(queries.decode_query(query)))

    def read_now(self, read: Any) -> Any:
        rankings = read(self)
        self.batches.append(len(rankings))
        return self._answer_to(queries.rank(1)), rankings

    def rank_each(self, wanted: queries.Rank, users: list[Any]) -> Iterator[queries.Ranking]:
        for user in users:
            self.direct.append(replace(wanted, user=user))
            yield queries.decode_ranking(self._answer(self.direct[-1]))

    async def query(self, query: bytes, *how: Any) -> Answer:
        return self._answer_to(query)


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    time = SimpleNamespace(now=100.0, monotonic=lambda: time.now, thread_time=lambda: time.now)
    monkeypatch.setattr(direct, "time", time)
    monkeypatch.setattr(overload, "time", time)
    return time


def posted(body: Any, **headers: str) -> tuple[Head, bytes]:
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Head("POST", INFER_PATH, "", {"host": "127.0.0.1", **headers}, len(data)), data


def respond(app: App, head: Head, body: bytes, waited: float, is_crowded: bool = True) -> bytes:
    (response,) = app.direct.responses([(head, body, waited)], is_crowded)
    return response


@pytest.mark.parametrize(
    "changes",
    [{}, {"age": None}, {"age": 1, "tier": "stale"}, {"source": "popularity"}, {"protocol": "bft"}, {"domain": 'ö "x"'},
     {"known": list(range(500))}, {"_answer": lambda _: msgpack.packb(["model", 'v"', ["it's a", 1], [2, -1]])}],
)  # fmt: skip
async def test_both_ways_give_the_same_bytes(changes: dict[str, Any]) -> None:
    app = App(FreeNode(**changes))
    for user in (5, 6, 0, 10**15 - 1 >> 20):
        for body in (
            ask_for(user, k=2), ask_for(user, k=3), ask_for(user, k=400), ask_for(user, k=2, ids="text"),
            ask_for(user, k=2, binary_data_output=True), ask_for(user, k=2, colour=1), ask_for(user, k=2, candidates=[10, 20]),
            {**ask_for(user, k=2), "id": 'ä"\n'}, {**ask_for(user, k=2), "id": ""},
            {**ask_for(user, k=2), "outputs": [{"name": "scores"}]}, ask_for(user, k=2, new_items=1),
        ):  # fmt: skip
            for head, data in (posted(body), posted(body, **{"accept-encoding": "gzip"})):
                expected = await app.answer(Request(head, data, "", 0.0, lambda: False, Rights.OPERATOR))
                assert expected.status == 200
                assert respond(app, head, data, 0.0) == expected.render(keep_alive=True)


def test_only_the_user_may_differ_within_a_form() -> None:
    node = FreeNode()
    app = App(node)
    for number in (3, 4):
        assert respond(app, *posted(ask_for(number)), 0.0)
        assert respond(app, *posted({"note": {"data": [number]}, **ask_for(3)}), 0.0)
    assert [asked.user for asked in node.direct] == [3, 3, 4, 3]
    half = json.dumps(ask_for(7)).replace("INT64", "FP16")
    assert respond(app, *posted(half.encode()), 0.0)
    assert not respond(app, *posted(half.replace("[7]", "[5000]").encode()), 0.0)
    assert not respond(app, *posted(json.dumps(ask_for(7)).replace("[7]", "[07]").encode()), 0.0)


@pytest.mark.parametrize(
    ("body", "headers", "waited"),
    [
        (ask_for(1, 2), {}, 0), (ask_for(1, consistency="linearizable"), {}, 0), (ask_for(1, consistency="bounded(50)"), {}, 0),
        (ask_for(1, min_index=9), {}, 0), (ask_for(1, k=0), {}, 0), (b"{", {}, 0), (ask_for(1), {"origin": "http://other"}, 0),
        (ask_for(1), {"content-encoding": "gzip"}, 0), (ask_for(1), {}, 0.02), (ask_for(1, patience_ms=3), {}, 0.004),
    ],
)  # fmt: skip
def test_other_requests_are_left_to_the_handler(body: Any, headers: dict[str, str], waited: float) -> None:
    node = FreeNode()
    assert respond(App(node), *posted(body, **headers), waited) == b""
    assert not node.direct


class SlowNode(FreeNode):
    """Each ranking takes `seconds`."""

    def rank_each(self, wanted: queries.Rank, users: list[Any]) -> Iterator[queries.Ranking]:
        for ranking in super().rank_each(wanted, users):
            self.clock.now += self.seconds
            yield ranking


def test_a_slow_model_is_left_to_the_replicas_thread(clock: SimpleNamespace) -> None:
    app = App(SlowNode(clock=clock, seconds=2 * direct.QUICK_S))
    assert [bool(respond(app, *posted(ask_for(1)), 0.0)) for _ in range(5)] == [True, True, True, False, False]
    clock.now += direct.PAUSE_FACTOR * direct.QUICK_S
    assert not respond(app, *posted(ask_for(1)), 0.0)
    clock.now += 1.1 * direct.PAUSE_FACTOR * direct.QUICK_S
    assert [bool(respond(app, *posted(ask_for(1)), 0.0)) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(("seconds", "batches"), [(0.0001, [16]), (0.0003, [7, 7, 2]), (0.015, [1, 1, 1])])
def test_the_replica_can_take_a_turn_within_a_long_batch(clock: SimpleNamespace, seconds: float, batches: list[int]) -> None:
    node = SlowNode(clock=clock, seconds=seconds)
    responses = App(node).direct.responses([(*posted(ask_for(user)), 0.0) for user in range(16)], False)
    assert node.batches == batches
    assert [bool(response) for response in responses] == [place < sum(batches) for place in range(16)]


class SharingNode(FreeNode):
    """Takes all users at once, for a pass of `shared_s`."""

    def rank_each(self, wanted: queries.Rank, users: Any) -> Iterator[queries.Ranking]:
        group = list(users)
        self.clock.now += self.shared_s + len(group) * 0.9 * direct.QUICK_S
        return super().rank_each(wanted, group)


@pytest.mark.parametrize(("share", "is_crowded", "calls"), [(0.9, False, 6), (1.5, False, 3), (0.9, True, 3)])
def test_requests_that_were_read_together_may_share_a_longer_pass(
    clock: SimpleNamespace, share: float, is_crowded: bool, calls: int
) -> None:
    node = SharingNode(clock=clock, shared_s=share * direct.SHARED_S)
    app = App(node)
    for _ in range(6):
        app.direct.responses([(*posted(ask_for(user)), 0.0) for user in range(16)], is_crowded)
    assert node.batches == [16] * calls


def test_the_time_for_a_shared_pass_is_given_once(clock: SimpleNamespace) -> None:
    node = SlowNode(clock=clock, seconds=0.0012)
    App(node).direct.responses([(*posted(ask_for(user)), 0.0) for user in range(16)], False)
    assert node.batches == [2] * (1 + direct.MAX_SLOW)


async def test_each_request_of_a_batch_gets_its_own_response(clock: SimpleNamespace) -> None:
    node = SlowNode(clock=clock, seconds=0.0003)
    node._answer = lambda wanted: msgpack.packb(["model", "v1", [wanted.user] * wanted.k, [-wanted.user] * wanted.k])
    app = App(node)
    requests = [
        posted(ask_for(user, k=300 if user % 4 else 2, **({"min_index": 1} if user == 5 else {})), **headers)
        for user, headers in enumerate([{}, {}, {"accept-encoding": "gzip"}] * 5)
    ]
    responses = app.direct.responses([(*request, 0.0) for request in requests], False)
    assert node.batches == [4, 7, 3]
    for user, (request, response) in enumerate(zip(requests, responses, strict=True)):
        expected = await app.answer(Request(*request, "", 0.0, lambda: False, Rights.OPERATOR))
        assert response == (b"" if user == 5 else expected.render(keep_alive=True))


def test_a_late_request_is_ranked_if_few_are_waiting() -> None:
    app = App(FreeNode())
    late = [bool(respond(app, *posted(ask_for(1)), waited, is_crowded=False)) for waited in (0.02, 0.1, 0.11)]
    assert late == [True, True, False]


@pytest.mark.parametrize(("clients", "calls"), [(24, [(16, False), (8, False)]), (25, [(16, True), (9, True)])])
async def test_requests_that_arrive_together_are_offered_together(nursery: trio.Nursery, clients: int, calls: list[Any]) -> None:
    app, seen = App(FreeNode()), []

    def echo(offers: list[Any], is_crowded: bool) -> list[bytes]:
        seen.append((len(offers), is_crowded))
        return [head.path.encode() for head, _, _ in offers]

    server = HttpServer(
        state=app.state,
        answer=app.answer,
        overload_response=app.overload.response,
        address=Address("127.0.0.1", 0),
        tls=None,
        listeners=(),
        direct_responses=echo,
    )
    address = await nursery.start(lambda task_status: server.run(task_status))
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection((address.host, address.port))) for _ in range(clients)]
        while app.state.connections < clients:
            await trio.sleep(0.01)
        for number, one in enumerate(sockets):  # without a checkpoint
            one.sendall(b"GET /%d HTTP/1.1\r\nhost: localhost\r\n\r\n" % number)
        for number, one in enumerate(sockets):
            await trio.lowlevel.wait_readable(one)
            assert one.recv(100) == b"/%d" % number
    assert seen == calls


async def test_a_request_that_waits_behind_direct_rankings_gets_popular_items(clock: SimpleNamespace) -> None:
    app = App(FreeNode())
    await app.overload.popular.fetch()
    head, body = posted(ask_for(1))
    assert not app.overload.response(head, body, 0.02, "")
    assert respond(app, head, body, 0.0)
    assert not app.overload.response(head, body, 0.0, "")
    assert app.overload.response(head, body, 0.02, "")
    assert app.state.given_popular == 1
    assert not respond(app, replace(head, method="PUT"), body, 0.0)


def test_each_direct_ranking_is_counted() -> None:
    metrics = Metrics(process=False)
    app = App(FreeNode(), metrics=metrics)
    for user in range(70):
        respond(app, *posted(ask_for(user)), 0.0)
    text = metrics.render().decode()
    assert 'queries_total{consistency="any",outcome="ok",via="http"} 70' in text
    assert 'http_requests_total{path="/v2/models/{name}/infer",status="200"} 70' in text
    assert 'http_request_seconds_count{path="/v2/models/{name}/infer"} 70' in text
    assert app.state.inferences["feed"].succeeded == 70


async def test_responses_that_exceed_the_sockets_buffer_arrive_whole_and_in_order(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(direct, "BEHIND_S", 100.0)
    monkeypatch.setattr(overload, "BEHIND_S", 100.0)
    node = FreeNode(domain="x" * 8_000_000)
    address = await nursery.start(serve_http, node, Address("127.0.0.1", 0), None)
    bodies = [json.dumps({**ask_for(1, k=2, patience_ms=10_000), "id": name}) for name in "ab"]
    requests = [f"POST {INFER_PATH} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n{body}" for body in bodies]
    async with await trio.open_tcp_stream(address.host, address.port) as stream:
        await stream.send_all("".join(requests).encode() + b"GET /livez HTTP/1.0\r\n\r\n")
        received = b"".join([data async for data in stream])
    answers = [json.loads(part.partition(b"\r\n\r\n")[2]) for part in received.split(b"HTTP/1.1 200")[1:3]]
    assert [(answer["id"], answer["parameters"]["domain"] == node.domain) for answer in answers] == [("a", True), ("b", True)]
    assert len(node.direct) == 2


@pytest.mark.medium
async def test_empty_lines_do_not_keep_a_connection_open(nursery: trio.Nursery) -> None:
    address = await nursery.start(partial(serve_http, limits=Limits(idle_s=0.5)), FreeNode(), Address("127.0.0.1", 0), None)

    async def send_empty_lines() -> None:
        while True:
            await trio.sleep(0.02)
            await stream.send_all(b"\r\n")

    async with await trio.open_tcp_stream(address.host, address.port) as stream:
        with trio.fail_after(20), pytest.raises(trio.BrokenResourceError):
            await send_empty_lines()


def test_a_request_with_parameters_in_its_url_is_left_to_the_handler_that_reports_them() -> None:
    app = App(FreeNode())
    head, body = posted(ask_for(1))
    assert respond(app, head, body, 0.0)
    assert not respond(app, replace(head, query="consistency=linearizable"), body, 0.0)
