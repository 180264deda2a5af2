"""The table of accounts and certificates against routes, messages, commands and queries. A new one of these needs a row."""

import http.client
import json
import re
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import msgpack
import pytest
import trio
from http_front import QUICK, exchange, in_thread
from http_world import FakeNode, ask_for
from other_accounts import STRANGER, ask_as, connect_as, needs_root
from real_node import RealCluster

from consensus import wire
from node import protocol
from node.io.client.types import NotDone
from node.io.config.config import Address, TlsFiles
from node.io.http.api import App, serve_http
from node.io.http.listen import HttpServer
from node.io.http.wire import Response
from node.io.net.frames import FrameStream
from node.io.security import certificates
from node.io.security.rights import Permissions
from node.io.server import incoming
from node.protocol import NOT_PERMITTED, Rights
from node.ranking.commands import Kind
from node.ranking.queries import QueryKind

CERTIFICATES = ("monitoring", "application", "operator")
"""An operator's certificate names no rights, as do all that 0.8.0 has issued."""
ACCOUNTS = {"owner": 0, "listed account": STRANGER + 1, "stranger": STRANGER}

OPERATORS = {"operator", "owner", "listed account"}
APPLICATIONS = OPERATORS | {"application"}
MONITORS = APPLICATIONS | {"monitoring"}
EVERYBODY = MONITORS | {"stranger"}

ROUTES = {
    "GET /livez": EVERYBODY,
    "GET /readyz/serve": EVERYBODY,
    "GET /readyz/write": EVERYBODY,
    "GET /metrics": EVERYBODY,
    "GET /v2/health/live": EVERYBODY,
    "GET /v2/health/ready": EVERYBODY,
    "GET /v2/models/{name}/ready": EVERYBODY,
    "GET /v2/models/{name}/versions/{version}/ready": EVERYBODY,
    "GET /status": MONITORS,
    "GET /openapi.json": MONITORS,
    "GET /v2": MONITORS,
    "GET /v2/models/stats": MONITORS,
    "GET /v2/models/{name}": MONITORS,
    "GET /v2/models/{name}/config": MONITORS,
    "GET /v2/models/{name}/settings": MONITORS,
    "GET /v2/models/{name}/stats": MONITORS,
    "GET /v2/models/{name}/versions/{version}": MONITORS,
    "GET /v2/models/{name}/versions/{version}/config": MONITORS,
    "GET /v2/models/{name}/versions/{version}/stats": MONITORS,
    "POST /v2/repository/index": MONITORS,
    "POST /v2/models/simple/infer": MONITORS,
    "POST /v2/models/simple/versions/{version}/infer": MONITORS,
    "POST /v2/models/{name}/infer": APPLICATIONS,
    "POST /v2/models/{name}/versions/{version}/infer": APPLICATIONS,
    "POST /v2/models/{name}/observe": APPLICATIONS,
    "POST /v2/models/{name}/items": APPLICATIONS,
    "POST /v2/models/{name}/hide": APPLICATIONS,
    "POST /v2/models/{name}/unhide": APPLICATIONS,
    "POST /v2/models/{name}/delete": APPLICATIONS,
    "POST /v2/models/{name}/forget": APPLICATIONS,
    "GET /v1/kv/{key}": APPLICATIONS,
    "PUT /v1/kv/{key}": APPLICATIONS,
    "POST /v1/query": APPLICATIONS,
    "POST /v1/command": APPLICATIONS,
    "POST /v2/models/{name}/publish": OPERATORS,
    "POST /v2/models/{name}/rollback": OPERATORS,
    "POST /v2/models/{name}/freeze": OPERATORS,
    "POST /v2/models/{name}/unfreeze": OPERATORS,
    "POST /v2/models/{name}/configure": OPERATORS,
    "POST /v2/models/{name}/factors": OPERATORS,
    "GET /v1/proof": OPERATORS,
}
COMMANDS = {
    Kind.OBSERVE: APPLICATIONS,
    Kind.OBSERVE_SIGNED: APPLICATIONS,
    Kind.IMPORT: APPLICATIONS,
    Kind.IMPORT_SIGNED: APPLICATIONS,
    Kind.NOTE_IMPORT: APPLICATIONS,
    Kind.RETITLE: APPLICATIONS,
    Kind.UPSERT: APPLICATIONS,
    Kind.HIDE: APPLICATIONS,
    Kind.DELETE: APPLICATIONS,
    Kind.FORGET: APPLICATIONS,
    Kind.DELTA: OPERATORS,
    Kind.SET: OPERATORS,
    Kind.INHERIT: OPERATORS,
    Kind.COUNTS: OPERATORS,
    Kind.PUBLISH: OPERATORS,
    Kind.ROLLBACK: OPERATORS,
    Kind.RESET: OPERATORS,
    Kind.FREEZE: OPERATORS,
    Kind.UNFREEZE: OPERATORS,
    Kind.CONFIGURE: OPERATORS,
}
QUERIES = {
    QueryKind.STATS: MONITORS,
    QueryKind.RANK: APPLICATIONS,
    QueryKind.SIMILAR: APPLICATIONS,
    QueryKind.IMPORTED: APPLICATIONS,
    QueryKind.IMPORT_RECORDS: APPLICATIONS,
    QueryKind.IMPORT_COUNTS: APPLICATIONS,
    QueryKind.ROWS: OPERATORS,
    QueryKind.HIDDEN_IDS: OPERATORS,
    QueryKind.PHASE: OPERATORS,
}
MESSAGES = [
    (protocol.StatusRequest(1), MONITORS),
    (protocol.CommitteeRequest(1, 0, []), MONITORS),
    (protocol.UnreachableMembers([]), MONITORS),
    (protocol.ToLeader("n9", 1, 0, b""), MONITORS),  # the leader checks what is inside
    (protocol.OpenSession(1), APPLICATIONS),
    (protocol.SignedOpen(b"", 1, b""), APPLICATIONS),
    (protocol.Introduce(b""), APPLICATIONS),
    (protocol.ChangeMembers(1, [], []), OPERATORS),
    (protocol.ChangeCommittee(1, b"", 0), OPERATORS),
    (protocol.MoveLeadership(1, "n9"), OPERATORS),
    (protocol.StateWanted(0), OPERATORS),
    (protocol.ChunkRequest(0, 0), OPERATORS),
    (protocol.HistoryRequest(1), OPERATORS),
]
"""The messages that contain no command or query."""

NODES = [("ranking", "bft"), ("kv", "raft"), ("mine:Machine", "raft")]
"""Together they have all routes."""


class StoppingNode(FakeNode):
    """Turns down at once whatever the HTTP server passes on to it, so that any body will do for any route."""

    def __init__(self, machine: str = "ranking", consensus: str = "raft") -> None:
        super().__init__()
        self.machine, self.protocol = machine, consensus

    async def query(self, *arguments: Any) -> protocol.QueryRefused:
        return protocol.QueryRefused(1, protocol.Code.STOPPING, "shutting down", None)

    async def submit(self, *arguments: Any) -> NoReturn:
        raise NotDone("shutting down")

    def read_now(self, read: Any) -> None:
        return None


def routes_of(node: FakeNode) -> list[str]:
    return [f"{route.method} {route.template}" for route in App(node)._routes]


def issue_all(authority: Path, folder: Path, cluster: str) -> None:
    for name in CERTIFICATES:
        certificates.issue_client(authority, folder / name, cluster, name, rights=Rights[name.upper()])


def test_every_route_message_command_and_query_has_a_row() -> None:
    with_content = {protocol.Submit, protocol.SignedSubmit, protocol.Query}

    assert set(ROUTES) == {route for node in NODES for route in routes_of(StoppingNode(*node))}
    assert {type(message) for message, _ in MESSAGES} | with_content == incoming._REQUESTS | incoming._OPERATOR_REQUESTS
    assert set(COMMANDS) == set(Kind)
    assert set(QUERIES) == set(QueryKind)


# HTTP


def ask_with(folder: Path, name: str, port: int, method: str, path: str, body: bytes | None) -> tuple[int, str]:
    context = ssl.create_default_context(cafile=folder / "ca" / "ca.pem")
    context.load_cert_chain(folder / name / "cert.pem", folder / name / "key.pem")
    with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=20)) as connection:
        status, answer, _ = exchange(connection, method, path, body)
        return status, answer.decode()


@needs_root
@pytest.mark.parametrize(("machine", "consensus"), NODES)
async def test_who_is_let_in_over_http(tmp_path: Path, machine: str, consensus: str) -> None:
    node, anywhere = StoppingNode(machine, consensus), Address("127.0.0.1", 0)
    certificates.create_authority(tmp_path / "ca", node.cluster)
    own = certificates.issue_node(tmp_path / "ca", tmp_path / "n1", node.cluster, "n1")
    issue_all(tmp_path / "ca", tmp_path, node.cluster)
    serve = partial(serve_http, node, anywhere, limits=QUICK, further_accounts=[str(ACCOUNTS["listed account"])])
    let_in: dict[str, set[str]] = {route: set() for route in routes_of(node)}
    refusals: dict[str, set[str]] = {}

    async with trio.open_nursery() as nursery:
        plain = await nursery.start(serve, None)
        secure = await nursery.start(serve, TlsFiles(tmp_path / "ca" / "ca.pem", own.certificate, own.key))
        askers = {name: partial(ask_as, account, plain.port) for name, account in ACCOUNTS.items()}
        askers |= {name: partial(ask_with, tmp_path, name, secure.port) for name in CERTIFICATES}
        for route, admitted in let_in.items():
            method, path = route.format(name="feed", version="live", key="colour").split()
            body = None if method == "GET" else json.dumps(ask_for(1)).encode()
            for name, ask in askers.items():
                status, answer = await in_thread(partial(ask, method, path, body))
                if status == 403:
                    refusals.setdefault(json.loads(answer)["code"], set()).add(json.loads(answer)["error"])
                else:
                    admitted.add(name)
        nursery.cancel_scope.cancel()

    assert let_in == {route: ROUTES[route] for route in let_in}
    assert all("http_accounts" in text for text in refusals["wrong_account"])
    assert all(re.search("certificates issue|clients/operator", text) for text in refusals["not_permitted"])


@needs_root
@pytest.mark.parametrize("who", ["stranger", "owner", "monitoring", "application"])
async def test_the_shortcut_of_an_overloaded_node_is_only_for_those_who_may_rank(tmp_path: Path, who: str) -> None:
    app = App(StoppingNode())
    certificates.create_authority(tmp_path / "ca", app.state.cluster)
    own = certificates.issue_node(tmp_path / "ca", tmp_path / "n1", app.state.cluster, "n1")
    issue_all(tmp_path / "ca", tmp_path, app.state.cluster)
    ask = partial(ask_as, ACCOUNTS[who]) if who in ACCOUNTS else partial(ask_with, tmp_path, who)
    server = HttpServer(
        state=app.state,
        answer=app.answer,
        overload_response=lambda *_: Response(b"popular items").render(keep_alive=True),
        address=Address("127.0.0.1", 0),
        tls=None if who in ACCOUNTS else TlsFiles(tmp_path / "ca" / "ca.pem", own.certificate, own.key),
    )

    async with trio.open_nursery() as nursery:
        address = await nursery.start(server.run)
        status, _ = await in_thread(partial(ask, address.port, "POST", "/v2/models/feed/infer", b""))
        nursery.cancel_scope.cancel()

    assert status == (200 if who in APPLICATIONS else 403)


@needs_root
async def test_a_stranger_keeps_its_connection_for_probes_and_is_refused_before_its_body_arrives() -> None:
    node = FakeNode()

    def talk(port: int) -> bytes:
        with connect_as(STRANGER, "127.0.0.1", port) as connection, connection.makefile("rb") as stream:
            connection.sendall(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
            first = connection.recv(4096)
            connection.sendall(b"POST /v2/models/feed/observe HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1000\r\n\r\n")
            return first + stream.read()

    async with trio.open_nursery() as nursery:
        address = await nursery.start(partial(serve_http, node, Address("127.0.0.1", 0), None, limits=QUICK))
        answers = await in_thread(partial(talk, address.port))
        nursery.cancel_scope.cancel()

    assert re.findall(rb"HTTP/1.1 (\d+)", answers) == [b"200", b"403"]


# The binary protocol


def binary_rows() -> list[tuple[Any, set[str]]]:
    """The commands and queries have only their kind, so a node that lets one in finds it malformed, and nothing changes."""
    rows = list(MESSAGES)
    for kind, admitted in COMMANDS.items():
        command = msgpack.packb([int(kind), None, None, None, None, None, None])
        rows.append((protocol.Submit(0, 0, [1], [command]), admitted))
        rows.append((protocol.SignedSubmit(0, 0, [1], [command], b"", b""), admitted))
    rows += [(protocol.Query(1, 0, 0, 10**6, msgpack.packb([int(kind)])), admitted) for kind, admitted in QUERIES.items()]
    return rows


def test_who_is_let_in_with_the_binary_protocol() -> None:
    screen = Permissions("ranking").screen

    for request, admitted in binary_rows():
        let_in = {name for name in CERTIFICATES if screen(request, Rights[name.upper()])[0] is not None}

        assert let_in == admitted.intersection(CERTIFICATES), request


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    with closing(RealCluster(tmp_path_factory.mktemp("rights"), 2, machine="ranking")) as made:
        issue_all(made.ca, made.folder, made.cluster)
        for node in [made.start(name) for name in made.names]:
            node.wait_for("serving")
        yield made


class Talk:
    """A client's connection to a real node."""

    def __init__(self, frames: FrameStream) -> None:
        self.frames = frames
        self.leader: str | None = None

    async def until(self, last: type, *messages: Any) -> list[Any]:
        """Send messages, and return the replies up to one of the type `last`."""
        if messages:
            await self.frames.send([wire.encode(message) for message in messages])
        replies: list[Any] = []
        while not any(type(reply) is last for reply in replies):
            replies += await self.frames.receive()
        self.leader = next((reply.leader for reply in reversed(replies) if type(reply) is protocol.Leader), self.leader)
        return replies


@asynccontextmanager
async def greeted(cluster: RealCluster, node: str, name: str) -> AsyncIterator[Talk]:
    """Connect with the certificate `name`, and wait until the node knows a leader."""
    with trio.fail_after(60):
        async with aclosing(await cluster.connect(node, cluster.folder / name)) as frames:
            talk = Talk(frames)
            await talk.until(protocol.Leader, protocol.Hello(wire.VERSION, cluster.cluster, "client"))
            while talk.leader is None:
                await talk.until(protocol.Leader)
            yield talk


def is_forbidden(reply: Any) -> bool:
    return str(getattr(reply, "reason", "")).startswith(NOT_PERMITTED)


@pytest.mark.process
@pytest.mark.parametrize("name", CERTIFICATES)
async def test_a_real_node_refuses_what_the_table_says(cluster: RealCluster, name: str) -> None:
    # No reply would show whether `Introduce` was let in.
    rows = [row for row in binary_rows() if type(row[0]) not in (protocol.Introduce, protocol.StatusRequest)]

    async with greeted(cluster, "n1", name) as talk:
        for request, admitted in rows:
            replies = await talk.until(protocol.Status, request, protocol.StatusRequest(1))

            assert any(map(is_forbidden, replies)) == (name not in admitted), request


@pytest.mark.process
@pytest.mark.parametrize("name", CERTIFICATES)
async def test_a_tunnel_through_a_follower_gives_no_further_rights(cluster: RealCluster, name: str) -> None:
    rows = [row for row in binary_rows() if type(row[0]) in (protocol.OpenSession, protocol.Submit)]

    async with greeted(cluster, "n1", name) as first:
        follower = "n2" if first.leader == "n1" else "n1"

    async with greeted(cluster, follower, name) as talk:
        for number, (request, admitted) in enumerate(rows):
            replies = await talk.until(protocol.FromLeader, protocol.ToLeader(str(talk.leader), 1, number, wire.encode(request)))
            (reply,) = [wire.decode(one.body) for one in replies if type(one) is protocol.FromLeader]

            assert type(reply) is not protocol.Goodbye
            assert is_forbidden(reply) == (name not in admitted), request
