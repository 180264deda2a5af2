"""Tests of the ranking model's routes: queries to the replica, commands, and a response for each possible outcome."""

import json
import sys
from typing import Any

import pytest
import trio
from http_world import FakeNode, ask_for, request

from node.io.client.types import BadCommand, NotDone, OutcomeUnknown, Overloaded, SessionLost
from node.io.http.api import App, Limits
from node.io.http.parameters import show
from node.protocol import Code, Consistency, QueryRefused
from node.ranking import commands
from node.ranking.commands import Status, encode_result

INFER = "/v2/models/feed/infer"


async def test_a_ranking_says_from_which_state_it_was_made() -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", INFER, {"id": "a", **ask_for(5, k=2)})
    assert reply.status == 200
    assert reply.headers["content-type"] == "application/json"
    body = reply.json
    assert (body["model_name"], body["model_version"], body["id"]) == ("feed", "v1", "a")
    assert body["parameters"] == {
        "applied_index": 8,
        "chain": "08" * 32,
        "tier": "fresh",
        "node_tier": "fresh",
        "source": "model",
        "node": "n1",
        "domain": "east",
        "version": "v1",
        "age_ms": 12.345,
    }
    outputs = {output["name"]: output for output in body["outputs"]}
    assert outputs["items"] == {"name": "items", "shape": [1, 2], "datatype": "INT64", "data": [30, 20]}
    assert outputs["scores"]["data"] == [25 << 32, 15 << 32]
    assert outputs["scores"]["parameters"]["model_scale"] == 1 << 32
    assert list(outputs) == ["items", "scores", "count", "source", "applied_index"]


async def test_rows_are_in_the_order_of_users_padded_to_k_and_of_one_version() -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", INFER, ask_for(1, 2, 3, k=4, candidates=[10, 30]))
    outputs = {output["name"]: output for output in reply.json["outputs"]}
    assert outputs["items"]["shape"] == [3, 4]
    assert outputs["items"]["data"] == [30, 10, -1, -1] * 3
    least = -(1 << 63)
    assert outputs["scores"]["data"] == [
        score for user in (1, 2, 3) for score in [(30 - user) << 32, (10 - user) << 32, least, least]
    ]
    assert outputs["count"]["data"] == [2, 2, 2]
    assert sorted(outputs["applied_index"]["data"]) == [8, 9, 10]
    assert reply.json["parameters"]["applied_index"] == 8, "all rows contain the entries up to the lowest index"
    asked = [wanted for wanted, *_ in node.asked if wanted is not None]
    assert [wanted.version for wanted in asked] == ["serving", "v1", "v1"]


@pytest.mark.parametrize(
    ("consistency", "expected"),
    [
        ("any", (Consistency.ANY, 0)),
        ("bounded(500)", (Consistency.BOUNDED, 500_000)),
        ("bounded:20", (Consistency.BOUNDED, 20_000)),
        ("linearizable", (Consistency.LINEARIZABLE, 0)),
    ],
)
async def test_consistency_and_patience_reach_the_replica(
    consistency: str, expected: tuple[Consistency, int], autojump_clock: Any
) -> None:
    node = FakeNode()
    body = ask_for(1, consistency=consistency, patience_ms=70, exclude_seen=True, strict=True)
    assert (await request(App(node), "POST", INFER, body)).status == 200
    wanted, *rest = node.asked[0]
    assert tuple(rest) == (*expected, 70_000)
    assert wanted is not None
    assert (wanted.exclude_seen, wanted.strict, wanted.k) == (True, True, 10)


@pytest.mark.parametrize(
    ("source", "tier", "shown"),
    [
        ("model", "fresh", "fresh"),
        ("model", "stale", "stale"),
        ("popularity", "stale", "popularity"),
        ("static", "fresh", "static"),
    ],
)
async def test_the_tier_is_that_of_the_node_if_the_model_answered_and_else_the_fallbacks_name(
    source: str, tier: str, shown: str
) -> None:
    node = FakeNode()
    node.source, node.tier, node.age = source, tier, None
    parameters = (await request(App(node), "POST", INFER, ask_for(1))).json["parameters"]
    assert (parameters["tier"], parameters["node_tier"], parameters["source"]) == (shown, tier, source)
    assert "age_ms" not in parameters, "the age of the state is not known"


_TENSOR = {"name": "user", "shape": [1], "datatype": "INT64", "data": [1]}


@pytest.mark.parametrize(
    ("body", "says"),
    [
        (b"{", "not JSON"),
        (b"[1]", "must be a JSON object"),
        (b'{"inputs": [], "inputs": []}', "'inputs' occurs twice"),
        (b"[" * 100_000, "nested too deeply"),
        ({}, "inputs must be a list"),
        ({"inputs": []}, "input user is missing"),
        ({"inputs": [_TENSOR], "consistency": "any"}, "consistency is a parameter"),
        ({"inputs": [_TENSOR], "id": 1}, "id must be a string"),
        ({"inputs": [_TENSOR, _TENSOR]}, "user occurs twice"),
        ({"inputs": [{**_TENSOR, "name": "film"}]}, 'inputs[0].name is "film"'),
        ({"inputs": [{**_TENSOR, "name": ["user"]}]}, "inputs[0].name is"),
        ({"inputs": [{**_TENSOR, "datatype": "BOOL"}]}, "datatype must be BYTES or one of INT64"),
        ({"inputs": [{**_TENSOR, "shape": [2]}]}, "shape must be [1]"),
        ({"inputs": [{**_TENSOR, "shape": [True]}]}, "shape must be [1]"),
        ({"inputs": [{**_TENSOR, "data": [-1]}]}, "inputs[0].data[0] must be an integer from 0"),
        ({"inputs": [{**_TENSOR, "data": [1.5]}]}, "inputs[0].data[0] must be an integer"),
        ({"inputs": [{**_TENSOR, "data": [True]}]}, "inputs[0].data[0] must be an integer"),
        ({"inputs": [{**_TENSOR, "data": [float("nan")]}]}, "not nan"),
        ({"inputs": [{**_TENSOR, "data": ["1"]}]}, "inputs[0].data[0] must be an integer"),
        ({"inputs": [{**_TENSOR, "data": [1, [2]], "shape": [2]}]}, "inputs[0].data[1]"),
        (ask_for(*range(65)), "at most 64"),
        (ask_for(*range(20), k=501), "more than 10000"),
        (ask_for(1, candidates=[4, 5, 4]), "item 4 twice"),
        (ask_for(1, k=0), "parameters.k must be an integer from 1 to 1000, not 0"),
        (ask_for(1, k=1001), "parameters.k"),
        (ask_for(1, consistency="bounded"), "parameters.consistency"),
        (ask_for(1, consistency="bounded(-5)"), "parameters.consistency"),
        (ask_for(1, consistency=["any"]), "parameters.consistency"),
        (ask_for(1, patience_ms=0), "patience_ms"),
        (ask_for(1, exclude_seen=1), "parameters.exclude_seen must be true or false"),
        (ask_for(1, ids="number"), 'parameters.ids must be "auto" or "text"'),
        (ask_for(1, timeout=-1), "parameters.timeout must be an integer from 0"),
        ({"inputs": [_TENSOR], "parameters": 1}, "parameters must be an object"),
        ({"inputs": [_TENSOR], "outputs": [{"name": "item"}]}, 'outputs[0] names "item"'),
        ({"inputs": [_TENSOR], "outputs": "items"}, "outputs must be a list"),
        ({"inputs": [_TENSOR], "outputs": [{"name": "items", "parameters": {"binary_data": 1}}]}, "binary_data must be true or"),
    ],
)
async def test_the_error_for_a_malformed_request_says_what_is_wrong_and_where(body: Any, says: str) -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", INFER, body)
    assert reply.status == 400
    assert says in reply.json["error"]
    assert reply.json["code"] == "bad_request"
    assert not node.asked


@pytest.mark.parametrize(
    "body",
    [
        b"{" + b",".join(b'"%d":0' % number for number in [*range(3000), 2999]) + b"}",
        json.dumps(ask_for(1, candidates=[*range(3000), 2999])).encode(),
    ],
)
async def test_a_duplicate_in_a_long_body_is_found_without_comparing_all_pairs(body: bytes) -> None:
    """While the HTTP server checks a body, it serves no other client."""
    searches = 0

    def profile(frame: Any, event: str, function: Any) -> None:
        nonlocal searches
        searches += event == "c_call" and function.__name__ in ("count", "index")

    sys.setprofile(profile)
    try:
        reply = await request(App(FakeNode()), "POST", INFER, body)
    finally:
        sys.setprofile(None)
    assert (reply.status, "twice" in reply.json["error"]) == (400, True)
    assert searches < 10


async def test_a_parameter_that_the_node_does_not_know_is_named_in_the_response() -> None:
    """Standard clients may send parameters that are meant for other servers, so an unknown one is no error. The response names
    it, because it could be misspelt."""
    reply = await request(App(FakeNode()), "POST", INFER, ask_for(1, k=1, excludeSeen=True, priority=2))
    assert (reply.status, reply.json["parameters"]["ignored"]) == (200, "excludeSeen, priority")


async def test_integers_may_be_written_with_a_fraction_of_zero() -> None:
    """Some languages write the number 42 as 42.0 in JSON."""
    node = FakeNode()
    body = b'{"inputs": [{"name": "user", "shape": [1.0], "datatype": "INT64", "data": [42.0]}], "parameters": {"k": 1e1}}'
    assert (await request(App(node), "POST", INFER, body)).status == 200
    assert node.asked[0][0] is not None
    assert (node.asked[0][0].user, node.asked[0][0].k) == (42, 10)


async def test_only_the_outputs_asked_for_are_sent() -> None:
    body = {**ask_for(1), "outputs": [{"name": "items"}, {"name": "items"}]}
    reply = await request(App(FakeNode()), "POST", INFER, body)
    assert [output["name"] for output in reply.json["outputs"]] == ["items"]


@pytest.mark.parametrize(
    ("code", "status", "name"),
    [
        (Code.BAD_QUERY, 400, "bad_query"),
        (Code.NO_QUORUM, 503, "no_quorum"),
        (Code.TOO_OLD, 503, "too_old"),
        (Code.BUSY, 503, "busy"),
        (Code.QUARANTINED, 503, "quarantined"),
        (Code.STOPPING, 503, "stopping"),
    ],
)
async def test_a_refusal_contains_the_reason_that_the_replica_gave(code: Code, status: int, name: str) -> None:
    node = FakeNode()
    node.refusal = QueryRefused(1, int(code), "because of this", "n2")
    reply = await request(App(node), "POST", INFER, ask_for(1, 2))
    assert (reply.status, reply.json["error"], reply.json["code"]) == (status, "because of this", name)
    assert ("retry-after" in reply.headers) == (status == 503)


async def test_unknown_models_and_versions_are_not_found() -> None:
    node = FakeNode()
    app = App(node)
    other = await request(app, "POST", "/v2/models/other/infer", ask_for(1))
    assert (other.status, other.json["error"]) == (
        404,
        "Request for unknown model: there is no model 'other'; the ranking model is feed",
    )
    node.refusal = QueryRefused(1, int(Code.BAD_QUERY), "no such version", None)
    missing = await request(app, "POST", "/v2/models/feed/versions/v9/infer", ask_for(1))
    assert missing.status == 404
    assert "live, v1" in missing.json["error"]
    known = await request(app, "POST", "/v2/models/feed/versions/v1/infer", ask_for(1))
    assert known.status == 400, "the version exists, so something else was wrong"


async def test_a_named_version_is_the_one_that_answers() -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", "/v2/models/feed/versions/live/infer", ask_for(1))
    assert reply.json["model_version"] == "live"
    assert node.asked[0][0] is not None
    assert node.asked[0][0].version == "live"


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/v2/models/feed", 200),
        ("/v2/models/feed/ready", 200),
        ("/v2/models/feed/versions/v1", 200),
        ("/v2/models/feed/versions/live/ready", 200),
        ("/v2/models/feed/versions/v2", 404),
        ("/v2/models/feed/versions/v2/ready", 404),
        ("/v2/models/food", 404),
    ],
)
async def test_metadata_names_versions_and_tensors(path: str, status: int) -> None:
    reply = await request(App(FakeNode()), "GET", path)
    assert reply.status == status
    if status == 200 and not path.endswith("ready"):
        assert reply.json["versions"] == ["live", "v1"]
        assert [tensor["name"] for tensor in reply.json["inputs"]] == ["user", "candidates", "exclude", "session", "item"]
    if status == 404:
        assert reply.json["code"] == "not_found"


async def test_a_request_ends_with_an_error_if_the_replica_does_not_answer(autojump_clock: Any) -> None:
    import trio

    node = FakeNode()
    node.hold = trio.Event()
    began = trio.current_time()
    reply = await request(App(node, limits=Limits()), "POST", INFER, ask_for(1, patience_ms=500))
    assert (reply.status, reply.json["code"]) == (503, "no_answer")
    assert trio.current_time() - began == pytest.approx(1.5)


def test_a_value_that_is_too_deeply_nested_to_be_shown_does_not_raise() -> None:
    value: list[object] = []
    for _ in range(100_000):
        value = [value]
    assert show(value) == "a deeply nested list"


# ------------------------------------------------------------------------------------------------------ commands


FEED = "/v2/models/feed"


async def test_observations_become_one_command_and_the_response_has_its_log_position(autojump_clock: Any) -> None:
    node = FakeNode()
    node.result = encode_result(Status.OK, 2, 0, 1, 9)
    rows = [{"user": 42, "item": 7, "value": 3}, {"user": 43, "item": 8}]
    reply = await request(App(node), "POST", f"{FEED}/observe", {"interactions": rows, "deadline_ms": 300})
    assert reply.status == 200
    assert reply.json == {
        "index": 41,
        "place": 2,
        "chain": "ab" * 32,
        "attempts": 1,
        "node": "n1",
        "visible": True,
        "result": {"recorded": 2, "learned": 0, "frozen": True, "total": 9},
    }
    assert node.submitted == [(commands.observe_columns([42, 43], [7, 8], [3, 1]), 0.3)]


@pytest.mark.parametrize(
    ("path", "body", "command", "result", "shown"),
    [
        ("publish", {"version": "v2"}, commands.publish("v2"), ("v2", None), {"serving": "v2", "dropped": None}),
        ("publish", {"version": "v2", "expected": "v1"}, commands.publish("v2", "v1"), ("v2", "v0"), None),
        ("rollback", {"version": "live"}, commands.rollback("live"), ("live",), {"serving": "live"}),
        ("freeze", None, commands.freeze(), (1,), {"changed": True}),
        ("unfreeze", {}, commands.unfreeze(), (0,), {"changed": False}),
        (
            "items",
            {"items": [{"item": 7, "bias": -5, "title": "Brazil"}, {"item": 8}]},
            commands.upsert_items([(7, -5, "Brazil"), (8, None, None)]),
            (2,),
            {"new_items": 2},
        ),
    ],
)
async def test_every_command_has_its_own_path(
    path: str, body: Any, command: bytes, result: Any, shown: Any, autojump_clock: Any
) -> None:
    node = FakeNode()
    node.result = encode_result(Status.OK, *result)
    reply = await request(App(node), "POST", f"{FEED}/{path}", body)
    assert reply.status == 200
    assert node.submitted == [(command, 2.0)]
    if shown is not None:
        assert reply.json["result"] == shown


def _row(**values: Any) -> dict[str, Any]:
    return {"interactions": [{"user": 1, "item": 1}, {"user": 1, "item": 1, **values}]}


@pytest.mark.parametrize(
    ("path", "body", "says"),
    [
        ("observe", {}, "interactions must be a list"),
        ("observe", {"interactions": []}, "1 to 256 interactions, not 0 of them"),
        ("observe", {"interactions": [{"user": 1, "item": 1}] * 257}, "not 257 of them"),
        ("observe", {"interactions": [1]}, "interactions[0] must be an object"),
        ("observe", _row(value=float("nan")), "interactions[1].value must be an integer from -1000000 to 1000000, not nan"),
        ("observe", _row(value=float("inf")), "interactions[1].value"),
        ("observe", _row(value=0), "interactions[1].value must not be 0"),
        ("observe", _row(value=0), "interactions[1].value"),
        ("observe", _row(value=1.5), "interactions[1].value"),
        ("observe", _row(value=None), "interactions[1].value"),
        ("observe", _row(value=10**400), "interactions[1].value"),
        ("observe", _row(user=""), "interactions[1].user must be an integer from 0, or a text of 1 to 256 bytes"),
        ("observe", _row(user=True), "interactions[1].user"),
        ("observe", _row(item=-1), "interactions[1].item"),
        ("observe", _row(rating=5), 'unknown key "interactions[1].rating"'),
        ("observe", _row(**{"\ud800": 5}), "unknown key"),
        ("observe", {**_row(), "deadline_ms": 0}, "deadline_ms must be an integer from 1 to 60000"),
        ("observe", {**_row(), "deadline": 5}, 'unknown key "deadline"'),
        ("publish", {}, "version must be a non-empty string"),
        ("publish", {"version": "é"}, "printable ASCII"),
        ("publish", {"version": "\ud800"}, "printable ASCII"),
        ("rollback", {"version": "v1", "expected": 3}, "expected must be a non-empty string"),
        ("freeze", {"now": True}, 'unknown key "now"'),
        ("items", {"items": [{"item": 1, "title": "\ud800"}]}, "items[0].title"),
        ("items", {"items": [{"item": 1, "title": "a" * 513}]}, "items[0].title"),
        ("items", {"items": [{"item": 1, "bias": 0.5}]}, "items[0].bias"),
        ("items", {"items": [{"title": "x"}]}, "items[0].item"),
    ],
)
async def test_a_malformed_command_is_refused_with_the_reason_and_not_submitted(path: str, body: Any, says: str) -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", f"{FEED}/{path}", body)
    assert reply.status == 400
    assert says in reply.json["error"]
    assert not node.submitted


@pytest.mark.parametrize(
    ("failure", "status", "code", "says"),
    [
        (NotDone("no leader is known"), 503, "not_done", "not applied, and it will not be"),
        (Overloaded("too many wait"), 503, "busy", "not applied"),
        (BadCommand("version cannot be 'live'"), 400, "bad_command", "cannot be 'live'"),
        (OutcomeUnknown("no answer, 2 copies sent"), 504, "outcome_unknown", "Read the state before you send it again"),
        (SessionLost("session 5 is gone"), 504, "session_lost", "Read the state before you send it again"),
    ],
)
async def test_responses_distinguish_commands_that_were_not_applied_from_unknown_outcomes(
    failure: Exception, status: int, code: str, says: str
) -> None:
    node = FakeNode()
    node.failure = failure
    reply = await request(App(node), "POST", f"{FEED}/freeze")
    assert (reply.status, reply.json["code"]) == (status, code)
    assert says in reply.json["error"]
    assert ("retry-after" in reply.headers) == (status == 503), "only status 503 asks the client to try again"


@pytest.mark.parametrize(
    ("status", "http"),
    [(Status.CONFLICT, 409), (Status.EXISTS, 409), (Status.UNKNOWN, 404), (Status.FULL, 507), (Status.MALFORMED, 400)],
)
async def test_a_command_that_the_model_refuses_gets_the_reason_and_its_log_index(status: Status, http: int) -> None:
    node = FakeNode()
    node.result = encode_result(status, "version 'v3' is serving")
    reply = await request(App(node), "POST", f"{FEED}/publish", {"version": "v4", "expected": "v1"})
    assert reply.status == http
    assert reply.json["error"] == "version 'v3' is serving"
    assert (reply.json["code"], reply.json["index"]) == (status.name.lower(), 41)


async def test_a_command_without_any_answer_has_an_unknown_outcome(autojump_clock: Any) -> None:
    node = FakeNode()
    node.hold = trio.Event()
    reply = await request(App(node), "POST", f"{FEED}/freeze", {"deadline_ms": 100})
    assert (reply.status, reply.json["code"]) == (504, "outcome_unknown")


async def test_other_models_take_no_commands() -> None:
    node = FakeNode()
    reply = await request(App(node), "POST", "/v2/models/food/freeze")
    assert reply.status == 404
    assert not node.submitted


async def test_a_real_model_ranks_the_items_that_it_observed() -> None:
    from node.protocol import Answer
    from node.ranking import RankingMachine, RankingSettings

    machine = RankingMachine(RankingSettings(max_users=10, max_items=10))

    class NodeWithModel(FakeNode):
        async def query(self, query: bytes, *how: Any) -> Any:
            return Answer(1, 5, b"\1" * 32, 0, "fresh", machine.query(query))

        async def submit(self, command: bytes, deadline_s: float, caller: str) -> Any:
            assert machine.check(command) is None
            self.result = machine.apply([command])[0]
            return await super().submit(command, deadline_s, caller)

    app = App(NodeWithModel())
    rows = [{"user": 1, "item": item} for item in (11, 12, 13)]
    observed = await request(app, "POST", f"{FEED}/observe", {"interactions": rows})
    assert observed.json["result"] == {"recorded": 3, "learned": 3, "frozen": False, "total": 3}
    assert (await request(app, "POST", f"{FEED}/publish", {"version": "v1"})).json["result"]["serving"] == "v1"
    assert (await request(app, "POST", f"{FEED}/publish", {"version": "v1"})).status == 409
    tensor = {"name": "user", "shape": [1], "datatype": "INT64", "data": [1]}
    body = {"inputs": [tensor], "parameters": {"k": 5}}
    ranked = (await request(app, "POST", f"{FEED}/infer", body)).json
    assert sorted(ranked["outputs"][0]["data"]) == [-1, -1, 11, 12, 13]
    assert (ranked["model_version"], ranked["parameters"]["source"]) == ("v1", "model")
