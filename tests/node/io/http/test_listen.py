"""Tests of the HTTP server with real sockets: start, shutdown, allowed addresses, TLS, too slow or too many clients."""

import contextlib
import http.client
import json
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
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
from node.io.http import listen
from node.io.http.api import Limits, serve_http
from node.io.http.connection import HttpConnection
from node.io.http.listen import Acceptor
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


async def test_the_server_ends_in_time_despite_idle_clients_and_unfinished_requests(mock_clock: trio.testing.MockClock) -> None:
    mock_clock.rate = 1
    node = FakeNode()
    node.hold = trio.Event()
    only_drain = Limits(drain_s=0.3, idle_s=60, answer_s=60)
    with socket.socket() as idle, socket.socket() as stuck:
        async with serving(node, limits=only_drain) as address:
            for sock in (idle, stuck):
                await in_thread(partial(sock.connect, (address.host, address.port)))
            body = json.dumps(ask_for(1)).encode()
            stuck.sendall(b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body)) + body)
            while not node.asked:
                await trio.sleep(0.005)
            mock_clock.rate, mock_clock.autojump_threshold = 0, 0.02  # from here on, time passes only while all tasks wait
            ended = trio.current_time()
        assert trio.current_time() - ended == pytest.approx(only_drain.drain_s)


async def test_responses_are_sent_without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    options = []

    def connection(accepted: socket.socket) -> HttpConnection:
        options.append(accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
        return HttpConnection(accepted)

    monkeypatch.setattr(listen, "HttpConnection", connection)
    async with serving(FakeNode()) as address:
        await in_thread(lambda: get(address, "/v2/"))
    assert options == [1]


_POST = b"POST %b HTTP/1.1\r\nhost: a\r\n" % INFER.encode()


@pytest.mark.parametrize(
    ("start", "status"),
    [
        (b"GET /", 431),
        (_POST + b"x: ", 431),
        (_POST + b"content-length: 200000000\r\n\r\n", 413),
        (_POST + b"transfer-encoding: chunked\r\n\r\nbebc200\r\n", 413),
        (_POST + b"transfer-encoding: chunked\r\n\r\n", 400),
        (_POST + b"connection: close\r\ncontent-length: 100000\r\n\r\n" + b"[" * 100_000, 400),
        (_POST + b"connection: close\r\ncontent-length: 500000\r\n\r\n" + b'{"a":' * 100_000, 400),
    ],
    ids=["first line", "header", "body", "chunk", "chunk size", "nested lists", "nested objects"],
)
async def test_200_megabytes_are_refused_long_before_their_end_and_the_server_goes_on(start: bytes, status: int) -> None:
    def send(address: Address) -> tuple[int, bytes]:
        megabytes = 0
        with socket.create_connection((address.host, address.port), timeout=10) as client:
            client.sendall(start + b"a" * 20_000)
            answer = client.recv(12)
            with suppress(ConnectionError):
                while megabytes < 200:
                    client.sendall(b"a" * 1_000_000)
                    megabytes += 1
        return megabytes, answer

    async with serving(FakeNode()) as address:
        megabytes, answer = await in_thread(lambda: send(address))
        assert answer == b"HTTP/1.1 %d" % status
        assert megabytes < 100
        await in_thread(lambda: get(address, "/livez"))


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


def _files(folder: Path, issued: certificates.IssuedCertificate) -> TlsFiles:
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
    monkeypatch.setattr(listen, "MAX_UNUSED", 2)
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
    monkeypatch.setattr(listen, "LATE_S", -1.0 if late else 60.0)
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
    monkeypatch.setattr(listen, "REFILL_S", 1e9)
    monkeypatch.setattr(listen, "UNUSED_S", 0.0)
    metrics = Metrics(process=False)
    async with serving(FakeNode(), metrics=metrics, limits=limits) as address:
        with contextlib.ExitStack() as clients:
            for _ in range(120):
                clients.enter_context(socket.create_connection((address.host, address.port), timeout=5))
            await trio.testing.wait_all_tasks_blocked()
            assert metrics.registry.get_sample_value("ridethrough_http_connections") == kept


# -------------------------------------------------------------------------------------------- stopping to listen


async def test_after_stop_listening_new_connections_are_refused_and_waiting_ones_are_reset() -> None:
    async with (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as listener:
        place = listener.socket.getsockname()[:2]
        with Acceptor(listener.socket, 256) as acceptor, socket.create_connection(place, timeout=5) as early:
            acceptor.stop_listening()
            acceptor.stop_listening()
            with pytest.raises(ConnectionResetError):
                early.recv(1)
            for _ in range(3):
                with pytest.raises(ConnectionRefusedError):
                    socket.create_connection(place, timeout=5)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_connect_later, place)
                with trio.fail_after(5):
                    ((taken, _),) = await acceptor.accept()
                taken.close()


async def _connect_later(place: tuple[str, int]) -> None:
    await trio.testing.wait_all_tasks_blocked()
    socket.create_connection(place, timeout=5).close()


async def test_connections_that_waited_since_before_the_server_started_are_no_sign_of_overload(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(listen, "waited", lambda _: 60.0)
    async with (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] as listener:
        place = listener.socket.getsockname()[:2]
        with Acceptor(listener.socket, 256) as acceptor:
            for is_late in (False, True):
                socket.create_connection(place, timeout=5).close()
                for taken, _ in await acceptor.accept():
                    taken.close()
                if is_late:
                    with pytest.raises(ConnectionRefusedError):
                        socket.create_connection(place, timeout=5)
                await trio.sleep(1)


async def test_a_burst_that_was_used_up_grows_back_to_its_size_and_no_further(autojump_clock: trio.testing.MockClock) -> None:
    burst = listen.Burst(100)
    assert [burst.take(60), burst.take(60), burst.take(40), burst.take(1)] == [True, False, True, False]
    await trio.sleep(listen.REFILL_S / 2)
    assert [burst.take(51), burst.take(50)] == [False, True]
    await trio.sleep(10 * listen.REFILL_S)
    assert [burst.take(101), burst.take(100)] == [False, True]


# ----------------------------------------------------------------------------- slow, silent and too many clients


@pytest.mark.medium
async def test_a_client_that_does_not_read_loses_its_connection() -> None:
    node = FakeNode()
    node.known = list(range(10_000))

    body = json.dumps(ask_for(*range(10), k=1000)).encode()
    ask = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body)) + body
    metrics = Metrics(process=False)

    def connections() -> float | None:
        return metrics.registry.get_sample_value("ridethrough_http_connections")

    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        async with serving(node, metrics=metrics, limits=Limits(drain_s=0.3, idle_s=1)) as address:
            await in_thread(lambda: sock.connect((address.host, address.port)))
            await in_thread(lambda: sock.sendall(ask * 150))
            while not node.asked or connections() != 0:
                await trio.sleep(0.005)
    assert len(node.asked) < 1500, "the server must stop handling requests whose responses are not read"


async def test_the_connection_of_a_client_that_has_left_is_closed_at_once() -> None:
    metrics = Metrics(process=False)

    def connections() -> float | None:
        return metrics.registry.get_sample_value("ridethrough_http_connections")

    async with serving(FakeNode(), metrics=metrics) as address:
        for _ in range(20):
            await in_thread(lambda: get(address, "/livez"))
        with trio.fail_after(15):  # less than the idle limit
            while connections() != 0:
                await trio.sleep(0.005)


async def test_at_the_limit_a_new_connection_replaces_the_one_that_was_silent_for_longest() -> None:
    def talk(address: Address) -> None:
        place = (address.host, address.port)
        with socket.create_connection(place, timeout=5) as first, socket.create_connection(place) as second:
            for sock in (first, second):
                sock.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
                assert sock.recv(10_000).startswith(b"HTTP/1.1 200")
            assert json.loads(get(address, "/livez"))["live"]
            assert first.recv(1) == b"", "closed to make room for the new connection"
            second.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
            assert second.recv(10_000).startswith(b"HTTP/1.1 200")

    async with serving(FakeNode(), limits=Limits(connections=2, silent_s=0, drain_s=0.2)) as address:
        await in_thread(lambda: talk(address))


async def test_if_too_many_connections_arrive_at_once_some_are_refused() -> None:
    def answer(sock: socket.socket) -> bytes:
        with sock, suppress(ConnectionError):
            return sock.recv(10_000)
        return b""

    async with serving(FakeNode(), limits=Limits(new_connections=2, burst=0, drain_s=0.3)) as address:
        # Open all connections at once. The server runs in this thread, so it cannot accept one in between.
        waiting = [socket.create_connection((address.host, address.port), timeout=5) for _ in range(3)]
        for sock in waiting:
            sock.sendall(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n")
        answers = [await in_thread(partial(answer, sock)) for sock in waiting]
        assert [said[:13] for said in answers] == [b"HTTP/1.1 200 "] * 2 + [b""]
        assert await in_thread(lambda: get(address, "/livez")), "new connections are accepted again"


async def test_clients_that_send_nothing_keep_others_out_only_for_a_moment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listen, "MAX_UNUSED", 2)

    def talk(address: Address) -> bytes:
        place = (address.host, address.port)
        silent = [socket.create_connection(place, timeout=5) for _ in range(3)]
        try:
            for _ in range(10_000):
                with suppress(ConnectionError):
                    return get(address, "/livez")
            return b"{}"
        finally:
            for sock in silent:
                sock.close()

    async with serving(FakeNode(), limits=Limits(burst=0, drain_s=0.3)) as address:
        with trio.fail_after(5):
            assert json.loads(await in_thread(lambda: talk(address)))["live"]


async def test_slow_senders_do_not_keep_others_from_sending() -> None:
    """Two requests whose bodies never arrive fill the memory for bodies. The older one is dropped."""
    opening = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: 1000\r\n\r\n" % INFER.encode()

    def talk(address: Address) -> tuple[bytes, bytes]:
        place = (address.host, address.port)
        with socket.create_connection(place, timeout=5) as older, socket.create_connection(place, 5) as newer:
            older.sendall(opening)
            get(address, "/livez")  # now the older request is being read
            newer.sendall(opening)
            get(address, "/livez")
            body = json.dumps(ask_for(5, k=2)).encode()
            with socket.create_connection(place, timeout=5) as honest:
                head = b"POST %s HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % (INFER.encode(), len(body))
                honest.sendall(head)
                get(address, "/livez")
                honest.sendall(body)
                return honest.recv(10_000), older.recv(10_000)

    async with serving(FakeNode(), limits=Limits(arriving_bytes=2000, body_s=5, drain_s=0.3)) as address:
        answered, gave_way = await in_thread(lambda: talk(address))
    assert answered.startswith(b"HTTP/1.1 200 ")
    assert gave_way.startswith(b"HTTP/1.1 503 ")


def _send(address: Address, request: bytes) -> socket.socket:
    sock = socket.create_connection((address.host, address.port), timeout=5)
    sock.sendall(request)
    return sock


def _post(body: Any) -> bytes:
    data = json.dumps(body).encode()
    return b"POST %s HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (INFER.encode(), len(data), data)


async def test_a_request_whose_client_disconnects_while_it_waits_is_not_handled() -> None:
    node = FakeNode()
    node.hold = trio.Event()
    async with serving(node, limits=Limits(reads=1, queue=8, queue_s=30, drain_s=0.2)) as address:
        first = await in_thread(lambda: _send(address, _post(ask_for(1))))
        with first, trio.fail_after(10):
            while not node.asked:
                await trio.sleep(0.005)
            patient = await in_thread(lambda: _send(address, _post(ask_for(2))))
            await trio.sleep(0.05)
            for _ in range(5):
                (await in_thread(lambda: _send(address, _post(ask_for(3))))).close()
            await trio.sleep(0.05)
            node.hold.set()
            with patient:
                assert (await in_thread(lambda: patient.recv(10_000))).startswith(b"HTTP/1.1 200 ")
    assert [wanted.user for wanted, *_ in node.asked if wanted] == [1, 2]


async def test_health_checks_metrics_and_writes_are_answered_while_rank_requests_use_all_slots() -> None:
    node = FakeNode()
    held = trio.Event()

    class Full(FakeNode):
        async def query(self, *asked: Any) -> Any:
            if asked[-1] != 41:  # with index 41, the server asks whether the write below has been applied
                await held.wait()
            return await super().query(*asked)

    node = Full()
    metrics = Metrics(process=False)
    async with serving(node, metrics=metrics, limits=Limits(reads=2, queue=2, queue_s=30, drain_s=0.2)) as address:
        waiting = [await in_thread(lambda: _send(address, _post(ask_for(1)))) for _ in range(4)]
        while metrics.registry.get_sample_value("ridethrough_http_requests_in_progress") != 4:
            await trio.sleep(0.005)
        for path in ("/livez", "/readyz/serve", "/metrics", "/status"):
            await in_thread(partial(get, address, path))
        written = http.client.HTTPConnection(address.host, address.port, timeout=5)
        observed = {"interactions": [{"user": 1, "item": 2}]}
        assert (await in_thread(lambda: exchange(written, "POST", "/v2/models/feed/observe", observed)))[0] == 200
        written.close()
        with await in_thread(lambda: _send(address, _post(ask_for(9)))) as late:
            refused = await in_thread(lambda: late.recv(10_000))
            assert refused.startswith(b"HTTP/1.1 503 ")
            assert b"\r\nretry-after: 1\r\n" in refused
        held.set()
        for sock in waiting:
            with sock:
                assert (await in_thread(partial(sock.recv, 10_000))).startswith(b"HTTP/1.1 200 ")
