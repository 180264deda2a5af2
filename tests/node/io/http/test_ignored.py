"""Parameters in a URL that its route does not use are reported, and not refused."""

import re

import pytest
from http_world import FakeNode, ask_for, request

from node.io.http.api import App
from node.io.http.ignored import IGNORED_HEADER, MAX_NAMES

INFER = "/v2/models/feed/infer"
KNOWN = ("consistency", "min_index", "patience_ms", "deadline_ms", "index")


async def test_a_ranking_names_them_in_its_header_and_its_body() -> None:
    app = App(FakeNode())
    reply = await request(app, "POST", f"{INFER}?consistency=linearizable&k=1&k=2&&trace", ask_for(1, priority=1))
    assert reply.status == 200
    assert reply.headers[IGNORED_HEADER] == "consistency, k, trace"
    assert reply.json["parameters"]["ignored"] == "consistency, k, trace, priority"
    assert IGNORED_HEADER not in (await request(app, "POST", INFER, ask_for(1))).headers


@pytest.mark.parametrize("machine", ["ranking", "kv", "sim.examples.bank:Bank"])
async def test_every_route_ignores_just_those_that_its_description_does_not_list(machine: str) -> None:
    node = FakeNode()
    node.machine, node.protocol = machine, "bft"
    app = App(node)
    query = "&".join(f"{name}=wrong" for name in KNOWN)
    for template, operations in (await request(app, "GET", "/openapi.json")).json["paths"].items():
        for method, operation in operations.items():
            listed = [parameter["name"] for parameter in operation["parameters"] if parameter["in"] == "query"]
            reply = await request(app, method.upper(), f"{re.sub('{.*?}', 'x', template)}?{query}")
            assert reply.headers[IGNORED_HEADER].split(", ") == [name for name in KNOWN if name not in listed], template
            assert IGNORED_HEADER in operation["responses"]["200"]["headers"]


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("a%0D%0Aset-cookie:%20b=1", "a%0D%0Aset-cookie%3A%20b"),
        ("a,b=1&%E2%82%AC&%FF&ids[]=2", "a%2Cb, %E2%82%AC, %EF%BF%BD, ids[]"),
        ("x" * 5000, "x" * 40),
        ("&".join(map(str, range(3000))), ", ".join(map(str, range(MAX_NAMES)))),
        ("&&=1", None),
    ],
    ids=["line break", "other characters", "long", "many", "no name"],
)
async def test_names_cannot_damage_the_header(query: str, named: str | None) -> None:
    reply = await request(App(FakeNode()), "GET", f"/livez?{query}")
    assert (reply.status, reply.headers.get(IGNORED_HEADER)) == (200, named)
