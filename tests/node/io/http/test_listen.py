"""Tests of the HTTP server with real sockets: start, shutdown, allowed addresses and TLS."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from http_front import INFER, exchange, get, in_thread, serving
from http_world import FakeNode, ask_for
from structlog.testing import capture_logs

from node.io.config.config import Address, ConfigError, TlsFiles
from node.io.http import accept, listen
from node.io.http.api import Limits, serve_http
from node.io.monitoring.metrics import Metrics
from node.io.security import certificates

CLUSTER = "3f2a9c01"


async def test_a_request_in_progress_is_answered_before_the_server_ends() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    results: list[tuple[int, Any]] = []

    def talk(address: Address) -> None:
        connection = http.client.HTTPConnection(address.host, address.port, timeout=5)
        try:
            status, _, headers = exchange(connection, "POST", INFER, ask_for(1))
            results.append((status, headers["connection"]))
        finally:
            connection.close()

    async with trio.open_nursery() as nursery, serving(node, limits=Limits(drain_s=5)) as address:
        nursery.start_soon(in_thread, lambda: talk(address))
        with trio.fail_after(5):
            while not node.asked:
                await trio.sleep(0.005)
        nursery.start_soon(_later, node.hold)
    assert results == [(200, "close")]


async def _later(event: trio.Event) -> None:
    await trio.sleep(0.05)
    event.set()


async def test_the_server_ends_in_time_despite_idle_clients_and_unfinished_requests() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    with socket.socket() as idle, socket.socket() as stuck:
        async with serving(node) as address:
            for sock in (idle, stuck):
                await in_thread(partial(sock.connect, (address.host, address.port)))
            body = json.dumps(ask_for(1)).encode()
            stuck.sendall(b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body)) + body)
            while not node.asked:
                await trio.sleep(0.005)
            ended = trio.current_time()
        assert trio.current_time() - ended < 2


async def test_a_port_in_use_is_reported() -> None:
    async with serving(FakeNode()) as address:
        with pytest.raises(OSError, match=rf"cannot listen on {address} \(http\): address already in use"):
            await serve_http(FakeNode(), address, None)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "192.0.2.1", "example.test"])
async def test_plain_http_is_refused_off_loopback(host: str) -> None:
    with pytest.raises(ConfigError, match="plain HTTP is refused"):
        await serve_http(FakeNode(), Address(host, 0), None)


async def test_a_name_counts_as_loopback_only_if_its_address_is_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    listeners = await trio.open_tcp_listeners(0, host="0.0.0.0")

    async def misled(*args: Any, **kwargs: Any) -> Any:
        return listeners

    monkeypatch.setattr(trio, "open_tcp_listeners", misled)
    with pytest.raises(ConfigError, match=r"localhost:0 \(0\.0\.0\.0:\d+\) is not loopback"):
        await serve_http(FakeNode(), Address("localhost", 0), None)
    assert listeners[0].socket.fileno() == -1


def _files(folder: Path, issued: certificates.Issued) -> TlsFiles:
    return TlsFiles(folder / "ca.pem", issued.certificate, issued.key)


@pytest.fixture
def issue(tmp_path: Path) -> Callable[[str], dict[str, TlsFiles]]:
    def make(name: str) -> dict[str, TlsFiles]:
        ca = tmp_path / name
        certificates.create_authority(ca, CLUSTER)
        node = certificates.issue_node(ca, tmp_path / f"{name}-n1", CLUSTER, "n1", ["127.0.0.1"])
        client = certificates.issue_client(ca, tmp_path / f"{name}-c", CLUSTER, "curl")
        return {"node": _files(ca, node), "client": _files(ca, client)}

    return make


def _context(trust: TlsFiles, own: TlsFiles | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(trust.ca))
    if own is not None:
        context.load_cert_chain(own.certificate, own.key)
    return context


def _get_tls(address: Address, context: ssl.SSLContext) -> int:
    connection = http.client.HTTPSConnection(address.host, address.port, timeout=5, context=context)
    try:
        return exchange(connection, "GET", "/readyz/serve")[0]
    finally:
        connection.close()


async def test_with_tls_only_clients_of_the_cluster_are_accepted_and_others_learn_the_reason(
    issue: Callable[[str], dict[str, TlsFiles]],
) -> None:
    files, strangers = issue("ours"), issue("theirs")
    node = FakeNode()
    node.cluster = CLUSTER
    with capture_logs() as logs:
        async with serving(node, tls=files["node"]) as address:
            assert await in_thread(lambda: _get_tls(address, _context(files["client"], files["client"]))) == 200
            with pytest.raises(ssl.SSLError, match=r"(?i)certificate.required"):
                await in_thread(lambda: _get_tls(address, _context(files["client"], None)))
            with pytest.raises(ssl.SSLError, match=r"(?i)unknown.ca|decrypt.error"):
                await in_thread(lambda: _get_tls(address, _context(files["client"], strangers["client"])))
            with pytest.raises((http.client.HTTPException, OSError)):
                await in_thread(lambda: get(address, "/livez"))
            assert await in_thread(lambda: _get_tls(address, _context(files["client"], files["client"]))) == 200
    refused = [entry["reason"] for entry in logs if entry["event"] == "http_connection_refused"]
    assert len(refused) == 3
    assert "no certificate" in refused[0]
    assert "plain HTTP" in refused[2]


async def test_clients_that_only_connect_make_room_for_each_other_over_tls_too(
    issue: Callable[[str], dict[str, TlsFiles]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listen, "MOST_UNUSED", 2)
    monkeypatch.setattr(listen, "UNUSED_S", 0.0)
    metrics = Metrics(process=False)
    async with serving(FakeNode(), tls=issue("ours")["node"], metrics=metrics, limits=Limits(burst=0, drain_s=0.3)) as address:
        with contextlib.ExitStack() as clients:
            for _ in range(10):  # all at once: the server does not run meanwhile
                clients.enter_context(socket.create_connection((address.host, address.port), timeout=5))
            await trio.testing.wait_all_tasks_blocked()
            assert metrics.registry.get_sample_value("ridethrough_http_connections") == 2


async def test_missing_certificates_are_reported_before_the_server_listens(tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "cert.pem", tmp_path / "key.pem")
    with pytest.raises(certificates.CertificateError, match=r"ca\.pem: no such file"):
        await serve_http(FakeNode(), Address("127.0.0.1", 0), files)


async def test_certificates_of_nodes_and_of_other_clusters_are_refused(issue: Callable[[str], dict[str, TlsFiles]]) -> None:
    files = issue("ours")

    def ask(address: Address, own: TlsFiles) -> tuple[int, Any]:
        connection = http.client.HTTPSConnection(address.host, address.port, timeout=5, context=_context(files["client"], own))
        try:
            status, body, _ = exchange(connection, "POST", INFER, ask_for(1))
            return status, json.loads(body)
        finally:
            connection.close()

    node = FakeNode()
    node.cluster = CLUSTER
    async with serving(node, tls=files["node"]) as address:
        status, body = await in_thread(lambda: ask(address, files["node"]))
        assert (status, body["code"]) == (403, "wrong_certificate")
        assert not node.asked
        assert (await in_thread(lambda: ask(address, files["client"])))[0] == 200
        assert node.callers == ["client/curl"]
        node.cluster = "another1"
        status, body = await in_thread(lambda: ask(address, files["client"]))
        assert status == 403
        assert f"belongs to cluster {CLUSTER}" in body["error"]


@pytest.mark.parametrize("late", [False, True])
async def test_a_client_may_open_its_pool_first_and_send_afterwards(late: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """`late`: the server is slow to accept them, as it is during many TLS handshakes."""
    monkeypatch.setattr(accept, "LATE_S", -1.0 if late else 60.0)
    monkeypatch.setattr(listen, "UNUSED_S", 0.0)

    def talk(address: Address) -> list[bytes]:
        with contextlib.ExitStack() as stack:
            pool = [stack.enter_context(socket.create_connection((address.host, address.port), 5)) for _ in range(200)]
            answers = []
            for one in reversed(pool):  # after the first answer, all have been accepted
                one.sendall(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
                answers.append(one.recv(999)[:12])
            return answers

    async with serving(FakeNode(), limits=Limits(idle_s=20)) as address:
        assert await in_thread(lambda: talk(address)) == [b"HTTP/1.1 200"] * 200


@pytest.mark.parametrize(("limits", "kept"), [(Limits(burst=20), 32 + 20), (Limits(connections=80), 80 // 2)])
async def test_a_flood_of_silent_connections_gets_no_more_than_a_burst_and_half_of_all_connections(
    limits: Limits, kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accept, "REFILL_S", 1e9)
    monkeypatch.setattr(listen, "UNUSED_S", 0.0)
    metrics = Metrics(process=False)
    async with serving(FakeNode(), metrics=metrics, limits=limits) as address:
        with contextlib.ExitStack() as clients:
            for _ in range(120):
                clients.enter_context(socket.create_connection((address.host, address.port), timeout=5))
            await trio.testing.wait_all_tasks_blocked()
            assert metrics.registry.get_sample_value("ridethrough_http_connections") == kept
