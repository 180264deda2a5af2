"""Tests of the HTTP interface of a BFT node: it says that each answer comes from a single node, and it serves proofs of final
entries."""

import json
from typing import Any

import pytest
from http_world import FakeNode, ask_for, request

from node.io.http.api import App
from node.io.http.routes.status import plain
from node.replica.finality import Proof


def bft_node() -> FakeNode:
    node = FakeNode()
    node.protocol = "bft"
    return node


PATHS: list[tuple[str, str, Any]] = [
    ("GET", "/livez", None),
    ("GET", "/readyz/serve", None),
    ("GET", "/readyz/write", None),
    ("GET", "/status", None),
    ("GET", "/v2", None),
    ("GET", "/v2/models/feed", None),
    ("POST", "/v2/models/feed/infer", ask_for(1)),
    ("POST", "/v2/models/feed/observe", {"interactions": [{"user": 1, "item": 2}]}),
    ("POST", "/v2/models/feed/observe", {"interactions": 7}),
    ("GET", "/nothing/here", None),
    ("GET", "/v1/proof?index=3", None),
]


@pytest.mark.parametrize(("method", "path", "body"), PATHS, ids=[f"{m} {p}" for m, p, _ in PATHS])
async def test_every_response_of_a_bft_node_is_marked_as_unverified_and_none_of_a_raft_node(
    method: str, path: str, body: Any
) -> None:
    said = await request(App(bft_node()), method, path, body)
    assert said.json["unverified"] is True
    assert said.headers["x-unverified"] == "true"
    assert int(said.headers["content-length"]) == len(said.body)
    raft_reply = await request(App(FakeNode()), method, path, body)
    assert "unverified" not in raft_reply.json
    assert "x-unverified" not in raft_reply.headers
    if not path.startswith("/v1/proof") and path != "/status":
        assert {key for key in said.json if key != "unverified"} == set(raft_reply.json)


async def test_a_response_that_is_not_json_is_marked_only_by_a_header() -> None:
    shown = await request(App(bft_node()), "GET", "/metrics")
    assert shown.body == b"a_metric 1\n"
    assert shown.headers["x-unverified"] == "true"


async def test_a_committed_entry_has_a_proof_and_another_request_gets_the_reason_why_not() -> None:
    node = bft_node()
    node.proofs[3] = Proof(cluster="c0ffee01", epoch=0, index=3, kind=0, payload=b"", blocks=(b"\0",), certificate=b"")
    app = App(node)
    given = await request(app, "GET", "/v1/proof?index=3")
    assert (given.status, given.json["blocks"]) == (200, ["00"])
    missing = await request(app, "GET", "/v1/proof?index=4")
    assert (missing.status, missing.json["code"]) == (404, "no_proof")
    assert "not committed here yet" in missing.json["error"]
    for wrong in ("", "?index=", "?index=0", "?index=-1", "?index=x", "?index=" + "9" * 30):
        refused = await request(app, "GET", f"/v1/proof{wrong}")
        assert (refused.status, refused.json["code"]) == (400, "bad_request"), wrong


async def test_a_raft_node_has_no_proofs() -> None:
    assert (await request(App(FakeNode()), "GET", "/v1/proof?index=3")).status == 404


async def test_the_status_contains_the_facts_of_the_core_with_bytes_in_hexadecimal() -> None:
    node = bft_node()
    evidence = [{"node": "n2", "round": 7, "kind": "vote", "first": b"\x01", "second": b"\xff"}]
    node.state["facts"] = {"round": 9, "schedule": ["n1", "n3"], "evidence": evidence}
    shown = (await request(App(node), "GET", "/status")).json
    assert shown["protocol"] == "bft"
    assert shown["facts"]["schedule"] == ["n1", "n3"]
    assert shown["facts"]["evidence"] == [{**evidence[0], "first": "01", "second": "ff"}]
    json.dumps(plain({"a": (b"x", {1: b""})}))
