"""Runs the configuration of docs/how-to/use-http.md in a real nginx. Only its addresses are changed."""

import http.client
import json
import re
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from http_front import INFER, in_thread
from http_world import FakeNode, ask_for
from real_node import wait_until

from node.io.client.types import NotDone, OutcomeUnknown
from node.io.config.config import Address, TlsFiles
from node.io.http.api import Limits, serve_http
from node.io.monitoring.metrics import Metrics
from node.io.security import certificates
from node.protocol import Code, QueryRefused, Rights
from sim.local.folder.ports import HOST, find_row
from sim.script import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("nginx"), reason="needs Debian's package nginx")]

PAGE = Path(__file__).parents[4] / "docs/how-to/use-http.md"
OBSERVE = "/v2/models/feed/observe"
INTERACTION = {"interactions": [{"user": 1, "item": 7}]}


@contextmanager
def nginx(folder: Path, ports: Sequence[int], *, tls: bool) -> Iterator[int]:
    """Run nginx in front of the nodes with these ports. Yields its own port."""
    (site,) = re.findall(r"^```nginx\n(.*?)^```$", PAGE.read_text(encoding="utf-8"), re.M | re.S)
    port = find_row(1)
    site = site.replace("127.0.0.1:8100", f"{HOST}:{port}")
    nodes = iter(ports)
    site, replaced = re.subn(r"(?<=server )[\w.]+:\d+", lambda _: f"{HOST}:{next(nodes)}", site)
    assert replaced == len(ports)
    if not tls:
        site = re.sub(r" *proxy_ssl_.*\n", "", site).replace("https://", "http://")
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    config = folder / "nginx.conf"
    config.write_text(f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {paths}\n{site}}}", "utf-8")

    def listens() -> bool:
        assert process.poll() is None, "nginx has ended"
        with socket.socket() as probe:
            return probe.connect_ex((HOST, port)) == 0

    with subprocess.Popen(["nginx", "-e", "stderr", "-p", folder, "-c", config]) as process:
        try:
            wait_until(listens, "nginx listens")
            yield port
        finally:
            process.kill()


def send(port: int, path: str, body: Any, method: str = "POST", **headers: str) -> tuple[int, bytes]:
    with closing(http.client.HTTPConnection(HOST, port, timeout=20)) as connection:
        connection.request(method, path, body if isinstance(body, bytes) else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()


@dataclass
class Gateway:
    """nginx in front of three fake nodes with TLS. It asks them in turn, and the first one first."""

    port: int
    nodes: list[FakeNode]
    metrics: list[Metrics]
    power: list[trio.CancelScope]

    async def send(self, path: str, body: Any, method: str = "POST", **headers: str) -> int:
        return (await in_thread(partial(send, self.port, path, body, method, **headers)))[0]

    async def send_while_the_first_node_ends(self, path: str, body: Any, method: str = "POST") -> int:
        """The node receives the request, and ends before it answers."""
        first = self.nodes[0]
        first.hold = trio.Event()

        async def end() -> None:
            while not first.callers:
                await trio.sleep(0.005)
            self.power[0].cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(end)
            return await self.send(path, body, method)

    @property
    def writes(self) -> list[int]:
        return [len(node.submitted) for node in self.nodes]


@asynccontextmanager
async def gateway(folder: Path, machine: str = "ranking") -> AsyncIterator[Gateway]:
    made = Gateway(0, [FakeNode() for _ in range(3)], [Metrics(process=False) for _ in range(3)], [])
    authority, cluster = folder / "ca", made.nodes[0].cluster
    certificates.create_authority(authority, cluster)
    certificates.issue_client(authority, folder / "ridethrough", cluster, "default", rights=Rights.APPLICATION)
    shutil.copy(authority / "ca.pem", folder / "ridethrough")

    async def serve(place: int, task_status: trio.TaskStatus[Address]) -> None:
        node, home = made.nodes[place], folder / f"n{place}"
        node.machine = machine
        certificates.issue_node(authority, home, cluster, home.name)
        tls = TlsFiles(authority / "ca.pem", home / "cert.pem", home / "key.pem")
        with trio.CancelScope() as power:
            made.power.append(power)
            options = {"metrics": made.metrics[place], "limits": Limits(drain_s=0), "task_status": task_status}
            await serve_http(node, Address(HOST, 0), tls, **options)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            ports = [(await nursery.start(serve, place)).port for place in range(3)]
            with nginx(folder, ports, tls=True) as made.port:
                yield made
            nursery.cancel_scope.cancel()


async def test_connections_are_kept_and_the_limits_and_checks_of_the_nodes_hold(tmp_path: Path) -> None:
    async with gateway(tmp_path) as front:
        assert [await front.send(INFER, ask_for(1)) for _ in range(9)] == [200] * 9
        assert [metrics.registry.get_sample_value("ridethrough_http_connections") for metrics in front.metrics] == [1, 1, 1]
        longest = json.dumps(ask_for(1)).encode().ljust(Limits().body_bytes)
        assert await front.send(INFER, longest) == 200
        assert await front.send(INFER, longest + b" ") == 413
        assert await front.send(OBSERVE, INTERACTION, origin=f"http://{HOST}:{front.port}") == 200
        assert await front.send(OBSERVE, INTERACTION, origin="http://other.example") == 403
        assert await front.send(OBSERVE, INTERACTION, host="other.example") == 421
        assert sum(front.writes) == 1


async def test_a_ranking_goes_to_the_next_node_if_one_ends_or_hangs(tmp_path: Path) -> None:
    async with gateway(tmp_path) as front:
        front.nodes[1].hold = trio.Event()
        assert await front.send_while_the_first_node_ends(INFER, ask_for(1, patience_ms=10_000)) == 200
        assert [len(node.asked) for node in front.nodes] == [1, 1, 1]


@pytest.mark.parametrize(("machine", "path", "method"), [("ranking", OBSERVE, "POST"), ("kv", "/v1/kv/infer", "PUT")])
@pytest.mark.parametrize("earlier", [0, 3], ids=["new connection", "kept connection"])
async def test_a_write_that_a_node_has_received_is_not_repeated(
    tmp_path: Path, machine: str, path: str, method: str, earlier: int
) -> None:
    async with gateway(tmp_path, machine) as front:
        for _ in range(earlier):
            assert await front.send("/livez", b"", "GET") == 200
        assert await front.send_while_the_first_node_ends(path, INTERACTION, method) == 502
        assert front.writes == [1, 0, 0]


async def test_a_write_goes_to_the_next_node_if_one_cannot_be_reached(tmp_path: Path) -> None:
    async with gateway(tmp_path) as front:
        front.power[0].cancel()
        await trio.testing.wait_all_tasks_blocked()
        assert await front.send(OBSERVE, INTERACTION) == 200
        assert sum(front.writes[1:]) == 1


async def test_a_write_is_repeated_after_503_but_not_after_504(tmp_path: Path) -> None:
    async with gateway(tmp_path) as front:
        front.nodes[0].failure, front.nodes[2].failure = NotDone("no leader"), OutcomeUnknown("no answer")
        assert await front.send(OBSERVE, INTERACTION) == 200
        assert front.writes == [1, 1, 0]
        assert await front.send(OBSERVE, INTERACTION) == 504
        assert front.writes == [1, 1, 1]


async def test_nodes_that_answer_503_stay_in_use(tmp_path: Path) -> None:
    async with gateway(tmp_path) as front:
        for node in front.nodes:
            node.refusal = QueryRefused(1, Code.NO_QUORUM, "no quorum", None)
        assert [await front.send(INFER, ask_for(1, consistency="linearizable")) for _ in range(6)] == [503] * 6
        for node in front.nodes:
            node.refusal = None
        assert await front.send(INFER, ask_for(1)) == 200


def test_a_local_cluster_records_each_write_once_and_ranks_down_to_its_last_node(tmp_path: Path) -> None:
    with LocalCluster(nodes=3, domains=3) as cluster:
        ports = [int(cluster.http_url(node).rpartition(":")[2]) for node in cluster.nodes]
        with nginx(tmp_path, ports, tls=False) as port:
            followers = [node for node in cluster.nodes if node != cluster.leader()]
            cluster.kill(followers[0])
            answers = [send(port, OBSERVE, {**INTERACTION, "deadline_ms": 10_000}) for _ in range(6)]
            assert {status for status, _ in answers} <= {200, 502}, "502 is from the relay of the killed node"
            totals = [json.loads(body)["result"]["total"] for status, body in answers if status == 200]
            assert totals == list(range(1, max(4, len(totals)) + 1))
            cluster.kill(followers[1])
            assert [send(port, INFER, ask_for(1))[0] for _ in range(6)] == [200] * 6
