"""Tests of the parts of the HTTP server that do not depend on the model: health checks, limits and errors."""

from typing import Any

import pytest
import trio
import trio.testing
from http_world import FakeNode, Reply, ask_for, request
from structlog.testing import capture_logs

from node.io.http.api import App, Limits
from node.io.http.wire import Head
from node.io.monitoring.metrics import Metrics
from node.kv import machine as kv
from node.ranking.commands import Status, encode_result
from node.version import VERSION

INFER = "/v2/models/feed/infer"


async def test_a_node_without_a_quorum_serves_but_does_not_write() -> None:
    node = FakeNode()
    app = App(node)
    assert (await request(app, "GET", "/readyz/write")).status == 200
    node.state |= {"leader": None, "tier": "stale", "age_us": 90_000_000, "role": "precandidate"}
    node.state["write_obstacle"] = "no leader is known"
    assert (await request(app, "GET", "/readyz/serve")).status == 200
    assert (await request(app, "GET", "/v2/health/ready")).status == 200
    write = await request(app, "GET", "/readyz/write")
    assert (write.status, write.json["ready"]) == (503, False)
    assert "no leader is known" in write.json["error"]


async def test_only_the_question_whether_writes_succeed_causes_a_trial() -> None:
    node = FakeNode()
    app = App(node)

    for path in ("/readyz/serve", "/status", "/readyz/write"):
        await request(app, "GET", path)

    assert node.trials == 1


@pytest.mark.parametrize(
    "wrong",
    [
        {"quarantined": "quarantined: n1 differs at 7"},
        {"conflict_index": 7},
        {"not_a_member": "n2 says that this node was removed"},
        {"stopping": True},
        {"facts": {"rejoining": True}},
    ],
)
async def test_a_node_that_takes_no_part_is_alive_but_not_ready(wrong: dict[str, Any]) -> None:
    node = FakeNode()
    node.state |= wrong
    app = App(node)
    for path in ("/readyz/serve", "/readyz/write", "/v2/health/ready"):
        assert (await request(app, "GET", path)).status == 503
    for path in ("/livez", "/v2/health/live"):
        assert (await request(app, "GET", path)).status == 200


async def test_if_the_replica_hangs_the_node_is_alive_but_not_ready_and_still_has_metrics(autojump_clock: Any) -> None:
    node = FakeNode()
    node.hold = trio.Event()
    metrics = Metrics()
    metrics.update(node.state)
    app = App(node, metrics=metrics)
    assert (await request(app, "GET", "/livez")).status == 200
    assert (await request(app, "GET", "/readyz/serve")).json["code"] == "no_answer"
    shown = await request(app, "GET", "/metrics")
    assert (shown.status, shown.body) == (200, b"a_metric 1\n")
    assert b"applied_index" not in metrics.render(), "old values would look like new ones"


async def test_status_and_server_metadata_name_the_node() -> None:
    app = App(FakeNode())
    status = (await request(app, "GET", "/status")).json
    assert (status["node"], status["cluster"], status["domain"], status["term"]) == ("n1", "c0ffee01", "east", 3)
    server = (await request(app, "GET", "/v2")).json
    assert (server["name"], server["parameters"]["node"]) == ("ridethrough", "n1")
    assert server["version"] == VERSION


@pytest.mark.parametrize(
    ("method", "path", "status", "says"),
    [
        ("GET", "/", 404, "there is nothing at /"),
        ("GET", "/livez/", 404, "nothing at /livez/"),
        ("GET", "/v1/kv/a", 404, "nothing at"),
        ("GET", INFER, 405, "possible: POST"),
        ("DELETE", "/livez", 405, "possible: GET, HEAD"),
        ("OPTIONS", "/v2", 405, "possible: GET, HEAD"),
    ],
)
async def test_an_unknown_path_or_method_gets_an_error_in_json(method: str, path: str, status: int, says: str) -> None:
    reply = await request(App(FakeNode()), method, path)
    assert reply.status == status
    assert says in reply.json["error"]
    if status == 405:
        assert reply.json["error"].endswith(reply.headers["allow"])


async def test_an_internal_error_is_logged_and_the_response_does_not_contain_its_text() -> None:
    class Broken(FakeNode):
        async def status(self) -> dict[str, Any]:
            raise RuntimeError("secret detail")

    with capture_logs() as logs:
        reply = await request(App(Broken()), "GET", "/status")
    assert (reply.status, reply.json["code"]) == (500, "internal")
    assert b"secret" not in reply.body
    assert [(entry["event"], entry["path"]) for entry in logs] == [("http_handler_failed", "/status")]


async def _storm(app: Any, count: int, body: dict[str, Any], replies: list[Reply], nursery: trio.Nursery) -> None:
    async def one() -> None:
        replies.append(await request(app, "POST", INFER, body))

    for _ in range(count):
        nursery.start_soon(one)
    await trio.testing.wait_all_tasks_blocked()


async def test_requests_beyond_the_limit_are_refused_at_once_and_health_checks_are_answered() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    metrics = Metrics(process=False)
    app = App(node, metrics=metrics, limits=Limits(reads=3, queue=0))
    replies: list[Reply] = []
    async with trio.open_nursery() as nursery:
        await _storm(app, 5, ask_for(1), replies, nursery)
        assert [(reply.status, reply.headers["retry-after"]) for reply in replies] == [(503, "1")] * 2
        assert metrics.registry.get_sample_value("ridethrough_http_requests_in_progress") == 3
        assert (await request(app, "GET", "/livez")).status == 200
        node.hold.set()
    assert sorted(reply.status for reply in replies) == [200] * 3 + [503] * 2
    assert (await request(app, "POST", INFER, ask_for(1))).status == 200, "all slots are free again"
    assert metrics.registry.get_sample_value("ridethrough_http_requests_in_progress") == 0


def test_under_overload_only_post_requests_are_refused_before_they_are_handled() -> None:
    """A client that sent HEAD would mistake the body of the refusal for the next response."""
    app = App(FakeNode(), limits=Limits(reads=1, queue=0))
    app.state.reads.take("")
    heads = {method: Head(method, INFER, "", {"host": "a"}) for method in ("POST", "HEAD", "GET")}
    refused = [method for method, head in heads.items() if app.overload.response(head, b"", 0.0, "")]
    assert refused == ["POST"]


async def test_requests_that_wait_for_a_quorum_leave_slots_for_those_that_do_not() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    app = App(node, limits=Limits(reads=2, queue=0, waits=2))
    replies: list[Reply] = []
    async with trio.open_nursery() as nursery:
        await _storm(app, 4, ask_for(1, consistency="linearizable"), replies, nursery)
        assert [reply.status for reply in replies] == [503, 503]
        assert (await request(app, "POST", "/v2/models/feed/freeze")).status == 503, "writes share that limit"
        node.hold, held = None, node.hold
        assert (await request(app, "POST", INFER, ask_for(1))).status == 200
        held.set()
    assert sorted(reply.status for reply in replies) == [200, 200, 503, 503]
    node.result = encode_result(Status.OK, 1)
    assert (await request(app, "POST", "/v2/models/feed/freeze")).status == 200


async def test_a_request_that_has_waited_for_longer_than_its_patience_is_not_started(autojump_clock: Any) -> None:
    node = FakeNode()
    app = App(node)
    late = await request(app, "POST", INFER, ask_for(1, patience_ms=200), waited=0.2)
    assert (late.status, late.json["code"], late.headers["retry-after"]) == (503, "expired", "1")
    late = await request(app, "POST", "/v2/models/feed/freeze", {"deadline_ms": 100}, waited=0.3)
    assert (late.status, late.json["code"]) == (503, "expired")
    assert (node.asked, node.submitted) == ([], [])
    assert (await request(app, "POST", INFER, ask_for(1, patience_ms=200), waited=0.15)).status == 200
    assert node.asked[0][3] == 50_000, "what is left of the client's patience"


async def test_waiting_for_a_slot_counts_towards_the_patience_of_a_request(autojump_clock: Any, nursery: trio.Nursery) -> None:
    node = FakeNode()
    app = App(node, limits=Limits(reads=1, queue=1))
    app.state.reads.take("")
    nursery.start_soon(request, app, "POST", INFER, ask_for(1, patience_ms=200))
    await trio.sleep(0.05)
    app.state.reads.leave("")
    await trio.testing.wait_all_tasks_blocked()
    assert node.asked[0][3] == pytest.approx(150_000, abs=1)


async def test_a_request_whose_client_has_disconnected_is_not_started() -> None:
    node = FakeNode()
    metrics = Metrics(process=False)
    app = App(node, metrics=metrics)
    await request(app, "POST", INFER, ask_for(1), left=lambda: True)
    await request(app, "POST", "/v2/models/feed/freeze", left=lambda: True)
    assert (node.asked, node.submitted) == ([], [])
    labels = {"path": "/v2/models/{name}/infer", "status": "499"}
    assert metrics.registry.get_sample_value("ridethrough_http_requests_total", labels) == 1


async def test_requests_are_counted_by_route_and_not_by_path() -> None:
    metrics = Metrics(process=False)
    app = App(FakeNode(), metrics=metrics)
    for path in ("/v2/models/feed", "/v2/models/other", "/nowhere/a", "/nowhere/b"):
        await request(app, "GET", path)
    await request(app, "POST", INFER, ask_for(1, consistency="linearizable"))
    await request(app, "GET", "/metrics")

    def count(name: str, **labels: str) -> float | None:
        return metrics.registry.get_sample_value(f"ridethrough_{name}", labels)

    assert count("http_requests_total", path="/v2/models/{name}", status="200") == 1
    assert count("http_requests_total", path="/v2/models/{name}", status="404") == 1
    assert count("http_requests_total", path="(none)", status="404") == 2
    assert count("queries_total", via="http", consistency="linearizable", outcome="ok") == 1
    assert count("server_applied_index") == 7, "a request for the metrics fetches the replica's status first"


async def test_a_key_value_node_reads_and_writes_bytes(autojump_clock: Any) -> None:

    from node.protocol import Answer, Consistency

    machine = kv.KvMachine()
    asked: list[tuple[Consistency, int]] = []

    class KvNode(FakeNode):
        async def query(
            self, query: bytes, consistency: Consistency, max_age_us: int, timeout_us: int, caller: str, min_index: int = 0
        ) -> Any:
            asked.append((consistency, timeout_us))
            return Answer(1, 9, b"\2" * 32, 5000, "fresh", machine.query(query))

        async def submit(self, command: bytes, deadline_s: float, caller: str) -> Any:
            self.result = machine.apply([command])[0]
            return await super().submit(command, deadline_s, caller)

    node = KvNode()
    node.machine = "kv"
    app = App(node)
    assert (await request(app, "GET", "/v1/kv/a")).status == 404
    assert (await request(app, "PUT", "/v1/kv/a?deadline_ms=100", b"\x00\xff")).json["index"] == 41
    assert node.submitted[0][1] == 0.1
    read = await request(app, "GET", "/v1/kv/a?consistency=linearizable&patience_ms=9")
    assert (read.status, read.body, read.headers["x-applied-index"]) == (200, b"\x00\xff", "9")
    assert asked[-1] == (Consistency.LINEARIZABLE, 9000)
    machine.limit(0)
    full = await request(app, "PUT", "/v1/kv/b", b"x")
    assert (full.status, "the state is limited" in full.json["error"]) == (507, True)
    assert (await request(app, "GET", "/v1/kv/b")).status == 404
    assert (await request(app, "GET", "/v1/kv/a?patience_ms=-1")).status == 400
    assert (await request(app, "GET", "/v1/kv/a?consistency=some")).status == 400
    missing = await request(app, "POST", INFER, ask_for(1))
    assert "runs the kv machine" in missing.json["error"]


async def test_commands_queries_and_results_of_a_plugin_machine_are_passed_on_unchanged() -> None:
    node = FakeNode()
    node.machine, node.result = "sim.examples.bank:Bank", b"\x00\xff"
    app = App(node)
    done = await request(app, "POST", "/v1/command?deadline_ms=100", b"\x01\x02")
    assert (done.status, done.body, done.headers["x-applied-index"], done.headers["x-place"]) == (200, b"\x00\xff", "41", "2")
    assert node.submitted[0][0] == b"\x01\x02"
    answer = await request(app, "POST", "/v1/query?consistency=linearizable", b"\x91\x02")
    assert (answer.status, answer.headers["x-tier"], node.asked[-1][1].name) == (200, "fresh", "LINEARIZABLE")
    assert (await request(app, "POST", "/v1/query?patience_ms=0", b"\x03")).status == 400
    assert (await request(app, "GET", "/v1/kv/a")).status == 404
    assert "see /v1/command and /v1/query" in (await request(app, "POST", INFER, ask_for(1))).json["error"]
