"""Tests of the key-value store over HTTP: the defaults of reads, keys with slashes, conditional requests, and limits."""

from collections import Counter
from collections.abc import Callable
from hashlib import sha256
from typing import Any

import pytest
import trio
import trio.testing
from http_world import FakeNode, Reply, ask_for, request

from node import kv
from node.io.client.types import BadCommand, Result
from node.io.http.api import App, Limits
from node.kv.machine import MAX_RETURNED_BYTES
from node.protocol import Answer, Code, Consistency, QueryRefused

KEY = "/v1/kv/k"
LONG = bytes(MAX_RETURNED_BYTES + 1)
"""A failed compare-and-set has another result if the key has such a value."""


def tag(value: bytes) -> str:
    return f'"{sha256(value).hexdigest()}"'


class KvNode(FakeNode):
    """A node with a real key-value machine. Other requests may run before each query and each command."""

    def __init__(self, value: bytes | None = None) -> None:
        """`value`: that of the key in `KEY`."""
        super().__init__()
        self.machine = "kv"
        self.store = kv.KvMachine()
        self.reads: list[tuple[Consistency, int]] = []
        """Consistency, and patience in microseconds, of each query."""
        self.before_command: Callable[[], object] = lambda: None
        if value is not None:
            self.set(value)

    def set(self, value: bytes) -> None:
        self.store.apply([kv.put(b"k", value)])

    def value(self, key: bytes = b"k") -> bytes | None:
        return kv.value_of(self.store.query(kv.get(key)))

    async def query(
        self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
    ) -> Answer | QueryRefused:
        self.reads.append((consistency, timeout_us))
        await trio.lowlevel.checkpoint()
        if self.hold is not None and consistency == Consistency.LINEARIZABLE:
            await self.hold.wait()
        return self.refusal or Answer(1, 9, bytes(32), 0, "fresh", self.store.query(query))

    async def submit(self, command: bytes, deadline_s: float, caller: str) -> Result:
        await trio.sleep(0.003)
        if self.failure is not None:
            raise self.failure
        self.before_command()
        return Result(41, 2, bytes(32), self.store.apply([command])[0], 1)


async def start(nursery: trio.Nursery, app: App, count: int, caller: str = "") -> list[Reply]:
    """Start reads without options. Returns the list to which their replies are added."""
    replies: list[Reply] = []

    async def read() -> None:
        replies.append(await request(app, "GET", KEY, caller=caller))

    for _ in range(count):
        nursery.start_soon(read)
    await trio.testing.wait_all_tasks_blocked()
    return replies


# ---------------------------------------------------------------------------------------------------------- reads


@pytest.mark.parametrize(("machine", "method", "path"), [("kv", "GET", KEY), ("sim.examples.bank:Bank", "POST", "/v1/query")])
@pytest.mark.parametrize(
    ("options", "consistency", "patience_ms"),
    [
        ("", Consistency.LINEARIZABLE, 5000),
        ("?patience_ms=70", Consistency.LINEARIZABLE, 70),
        ("?min_index=3", Consistency.LINEARIZABLE, 5000),
        ("?consistency=any", Consistency.ANY, 500),
        ("?consistency=bounded:100", Consistency.BOUNDED, 500),
    ],
)
async def test_a_read_is_linearizable_unless_the_url_asks_for_less(
    autojump_clock: Any, machine: str, method: str, path: str, options: str, consistency: Consistency, patience_ms: int
) -> None:
    node = KvNode(b"v")
    node.machine = machine

    reply = await request(App(node), method, path + options, kv.get(b"k"))

    assert reply.status == 200
    assert node.reads == [(consistency, patience_ms * 1000)]


@pytest.mark.parametrize("caller", ["", "client/a"])
async def test_a_hundred_waiting_reads_are_all_answered_and_keep_out_no_other_request(caller: str) -> None:
    node = KvNode(b"v")
    node.hold = trio.Event()
    app = App(node)

    async with trio.open_nursery() as nursery:
        replies = await start(nursery, app, 100, caller)
        write = await request(app, "PUT", KEY, b"w", caller=caller)
        local_read = await request(app, "GET", f"{KEY}?consistency=any", caller=caller)
        node.hold.set()

    assert (write.status, local_read.status) == (200, 200)
    assert Counter(reply.status for reply in replies) == {200: 100}


@pytest.mark.parametrize(
    ("limits", "caller", "admitted"), [(Limits(), "", 256), (Limits(), "client/a", 128), (Limits(connections=100), "", 25)]
)
async def test_the_number_of_waiting_reads_is_limited(limits: Limits, caller: str, admitted: int) -> None:
    node = KvNode(b"v")
    node.hold = trio.Event()

    async with trio.open_nursery() as nursery:
        replies = await start(nursery, App(node, limits=limits), admitted + 3, caller)
        node.hold.set()

    assert Counter(reply.status for reply in replies) == {200: admitted, 503: 3}


# ----------------------------------------------------------------------------------------------------------- keys


@pytest.mark.parametrize("key", ["config/db", "a/b/c", "folder/", "/root", "a//b", "/"])
async def test_a_slash_in_a_key_means_the_same_with_and_without_escaping(key: str) -> None:
    node = KvNode()
    app = App(node)
    plain, escaped = f"/v1/kv/{key}", "/v1/kv/" + key.replace("/", "%2F")

    await request(app, "PUT", plain, b"1")
    assert (await request(app, "GET", escaped)).body == b"1"

    await request(app, "PUT", escaped, b"2")
    assert (await request(app, "GET", plain)).body == b"2"
    assert node.value(key.encode()) == b"2"


@pytest.mark.parametrize("path", ["/v1/kv", "/v1/kv/"])
async def test_a_path_without_a_key_is_not_found(path: str) -> None:
    assert (await request(App(KvNode()), "PUT", path, b"v")).status == 404


# ----------------------------------------------------------------------------------------------------- conditions


async def test_a_put_and_later_reads_have_the_same_entity_tag() -> None:
    app = App(KvNode())

    replies = [await request(app, "PUT", KEY, b"v"), await request(app, "GET", KEY), await request(app, "HEAD", KEY)]

    assert [reply.headers["etag"] for reply in replies] == [tag(b"v")] * 3


OLD, OTHER = tag(b"old"), tag(b"other")
CONDITIONS = [
    # the key's value, the headers, status of a GET, status of a PUT
    (None, {"if-none-match": "*"}, 404, 200),
    (None, {"if-none-match": OLD}, 404, 200),
    (None, {"if-match": "*"}, 404, 412),
    (None, {"if-match": OLD}, 404, 412),
    (None, {"if-match": "*", "if-none-match": "*"}, 404, 412),
    (b"", {"if-none-match": "*"}, 304, 412),
    (b"", {"if-match": tag(b"")}, 200, 200),
    (LONG, {"if-none-match": "*"}, 304, 412),
    (LONG, {"if-match": tag(LONG)}, 200, 200),
    (b"old", {"if-none-match": "*"}, 304, 412),
    (b"old", {"if-none-match": OLD}, 304, 412),
    (b"old", {"if-none-match": f"{OTHER}, W/{OLD}"}, 304, 412),
    (b"old", {"if-none-match": OTHER}, 200, 200),
    (b"old", {"if-none-match": '"*"'}, 200, 200),
    (b"old", {"if-match": "*"}, 200, 200),
    (b"old", {"if-match": OLD}, 200, 200),
    (b"old", {"if-match": f'"a,b" ,, {OLD},'}, 200, 200),
    (b"old", {"if-match": OTHER}, 412, 412),
    (b"old", {"if-match": f"W/{OLD}"}, 412, 412),
    (b"old", {"if-match": OLD, "if-none-match": OLD}, 304, 412),
    (b"old", {"if-match": OTHER, "if-none-match": OLD}, 412, 412),
    (b"old", {"if-match": "*", "if-none-match": OTHER}, 200, 200),
    (b"old", {"if-match": OLD.strip('"')}, 400, 400),
    (b"old", {"if-none-match": ""}, 400, 400),
    (b"old", {"if-none-match": f"*, {OTHER}"}, 400, 400),
    (b"old", {"if-unmodified-since": "Sat, 29 Oct 1994 19:43:31 GMT"}, 200, 400),
    (b"old", {"if-modified-since": "Sat, 29 Oct 1994 19:43:31 GMT"}, 200, 200),
    (b"old", {"if-range": OLD}, 200, 200),
]


@pytest.mark.parametrize(("value", "headers", "of_get", "of_put"), CONDITIONS, ids=range(len(CONDITIONS)))
async def test_a_condition_is_honoured_or_refused(value: bytes | None, headers: dict[str, str], of_get: int, of_put: int) -> None:
    node = KvNode(value)
    app = App(node)

    read = await request(app, "GET", KEY, headers=headers)
    write = await request(app, "PUT", KEY, b"new", headers)

    assert (read.status, write.status) == (of_get, of_put)
    assert node.value() == (b"new" if of_put == 200 else value)


async def test_not_modified_has_the_entity_tag_but_no_content() -> None:
    reply = await request(App(KvNode(b"old")), "GET", KEY, headers={"if-none-match": OLD})

    assert (reply.status, reply.body, reply.headers["etag"]) == (304, b"", OLD)
    assert {"content-length", "content-type"}.isdisjoint(reply.headers)


@pytest.mark.parametrize(
    ("value", "headers"), [(None, {"if-none-match": "*"}), (b"old", {"if-match": OLD})], ids=["create", "replace"]
)
async def test_exactly_one_of_two_concurrent_writers_wins(value: bytes | None, headers: dict[str, str]) -> None:
    node = KvNode(value)
    app = App(node)
    writer_by_status: dict[int, bytes] = {}

    async def write(name: bytes) -> None:
        writer_by_status[(await request(app, "PUT", KEY, name, headers)).status] = name

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write, b"anna")
        nursery.start_soon(write, b"ben")

    assert set(writer_by_status) == {200, 412}
    assert node.value() == writer_by_status[200]


@pytest.mark.parametrize("between", [b"other", LONG], ids=["short", "long"])
@pytest.mark.parametrize(("if_match", "status"), [(OLD, 412), ("*", 200)], ids=["tag", "any"])
async def test_a_condition_is_evaluated_again_if_the_key_changes_after_the_read(
    between: bytes, if_match: str, status: int
) -> None:
    node = KvNode(b"old")
    node.before_command = lambda: node.set(between)

    reply = await request(App(node), "PUT", KEY, b"new", {"if-match": if_match})

    assert reply.status == status
    assert node.value() == (b"new" if status == 200 else between)
    assert [consistency for consistency, _ in node.reads[:2]] == [Consistency.LINEARIZABLE] * 2


async def test_a_conditional_put_gives_up_at_its_deadline_if_the_key_keeps_changing(autojump_clock: Any) -> None:
    node = KvNode(b"old")
    node.before_command = lambda: node.store.apply([kv.append(b"k", b"!")])

    reply = await request(App(node), "PUT", f"{KEY}?deadline_ms=100", b"new", {"if-match": "*"})

    assert (reply.status, reply.json["code"]) == (503, "expired")
    assert "other writes" in reply.json["error"]
    assert node.value() == b"old" + b"!" * 34, "one attempt every 3 ms"


async def test_a_conditional_put_writes_nothing_if_the_key_cannot_be_read() -> None:
    node = KvNode(b"old")
    node.refusal = QueryRefused(1, Code.NO_QUORUM, "no quorum", None)

    reply = await request(App(node), "PUT", KEY, b"new", {"if-match": OLD})

    assert (reply.status, node.value()) == (503, b"old")


@pytest.mark.parametrize("machine", ["ranking", "sim.examples.bank:Bank"])
@pytest.mark.parametrize("header", ["if-match", "if-none-match", "if-unmodified-since"])
async def test_all_other_writes_refuse_conditions(machine: str, header: str) -> None:
    node = FakeNode()
    node.machine = machine
    app = App(node)
    paths = (await request(app, "GET", "/openapi.json")).json["paths"]
    writes = [path for path, methods in paths.items() if "504" in methods.get("post", {}).get("responses", ())]

    replies = [await request(app, "POST", path.format(name="feed"), {}, {header: "*"}) for path in writes]

    assert {(reply.status, reply.json["code"]) for reply in replies} == {(400, "unsupported_condition")}
    assert node.submitted == []


async def test_a_ranking_is_not_refused_because_of_a_condition() -> None:
    reply = await request(App(FakeNode()), "POST", "/v2/models/feed/infer", ask_for(1), {"if-none-match": OLD})

    assert reply.status == 200


# --------------------------------------------------------------------------------------------------------- limits


@pytest.mark.parametrize("headers", [{}, {"if-none-match": "*"}, {"if-none-match": OTHER}])
async def test_a_put_to_a_full_store_names_the_setting(headers: dict[str, str]) -> None:
    node = KvNode()
    node.store.limit(0)

    reply = await request(App(node), "PUT", KEY, b"v", headers)

    assert (reply.status, node.value()) == (507, None)
    assert "limits.max_state_bytes" in reply.json["error"]


async def test_a_conditional_put_that_is_too_long_says_that_the_current_value_counts() -> None:
    node = KvNode(b"old")
    node.failure = BadCommand("too long")

    reply = await request(App(node), "PUT", KEY, b"newer", {"if-match": OLD})

    assert (reply.status, reply.json["code"]) == (400, "bad_command")
    assert "current value (3 bytes)" in reply.json["error"]
