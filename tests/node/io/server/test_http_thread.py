"""Tests of a node's HTTP thread, with a complete node inside the test process."""

import contextlib
import gc
import http.client
import json
import os
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from real_node import RealCluster

from node import kv
from node.disk import DiskError, Op
from node.io.client.client import NotDone, OutcomeUnknown, open_client
from node.io.monitoring import metrics
from node.io.security import certificates
from node.io.server import http_thread, server
from node.io.server.http_thread import Caller
from node.io.server.recovery import NodeFailed
from node.io.server.server import Node
from node.kv import KvMachine, put
from node.protocol import OpenSession, Query, StatusRequest, Submit
from sim.local.folder.ports import HOST

pytestmark = pytest.mark.process


@asynccontextmanager
async def running(made: RealCluster, name: str = "n1") -> AsyncIterator[Node]:
    """Run a node in this process. At the end, stop it and check that it ends normally."""
    node = Node(made.load(name))
    async with trio.open_nursery() as nursery:
        await nursery.start(node.run)
        try:
            yield node
        finally:
            node.leave()


def get(port: int, path: str = "/livez") -> tuple[int, Any]:
    connection = http.client.HTTPConnection(HOST, port, timeout=10)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())
    finally:
        connection.close()


async def fetch(port: int, path: str = "/livez") -> tuple[int, Any]:
    return await trio.to_thread.run_sync(get, port, path)


def threads() -> list[str]:
    return sorted(t.name for t in threading.enumerate() if t.name in ("http", "journal", "snapshots"))


def left() -> list[str]:
    """Returns the node's threads that are still running. When `run` returns, they have stopped working but may need a moment to
    end."""
    for thread in threading.enumerate():
        if thread.name in ("http", "journal", "snapshots"):
            thread.join(5)
    return threads()


async def failing(run: Callable[[], Any]) -> NodeFailed:
    """Returns the error with which a node's run ended."""
    with pytest.raises(NodeFailed) as caught, trio.fail_after(10):
        await run()
    return caught.value


async def wait_for_leader(node: Node) -> None:
    with trio.fail_after(10):
        while node.replica.view.role != "leader":
            await trio.sleep(0.01)


async def test_asking_whether_writes_succeed_makes_an_idle_node_commit_entries(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    made.write_config("n1", timing={"digest_ms": 10})

    async with running(made) as node:
        # Without trials, the log of a new cluster ends after at most three entries.
        with trio.fail_after(10):
            while node.replica.state.applied_index < 5:
                await fetch(made.http["n1"], "/readyz/write")
                await trio.sleep(0.05)


async def test_a_node_that_was_stopped_leaves_no_threads_and_no_open_files(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    open_files: list[int] = []
    for _ in range(3):  # always with the same folder, so each node must unlock it
        async with running(made) as node:
            status, body = await fetch(made.http["n1"])  # a request that arrives too early waits
            assert (status, body["node"]) == (200, "n1")
            await wait_for_leader(node)
            status, body = await fetch(made.http["n1"], "/status")
            assert body["role"] == "leader"
            assert body["stopping"] is False
            assert threads() == ["http", "journal", "snapshots"]
        assert left() == []
        gc.collect()
        open_files.append(len(os.listdir("/proc/self/fd")))
    assert open_files[-1] == open_files[-2]


async def test_a_node_reports_once_that_all_its_parts_have_started(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    told: list[float] = []
    node = Node(made.load("n1"), lambda: told.append(trio.current_time()))
    async with trio.open_nursery() as nursery:
        await nursery.start(node.run)
        await fetch(made.http["n1"])
        node.leave()
    assert len(told) == 1


async def test_metrics_include_connections_that_were_opened_before_the_http_server_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connected = threading.Event()

    def make_late(*args: Any) -> metrics.Metrics:
        connected.wait(10)
        return made_early(*args)

    made_early = metrics.Metrics
    monkeypatch.setattr(http_thread, "Metrics", make_late)
    made = RealCluster(tmp_path / "c", 2)
    async with (
        running(made, "n1") as node,
        running(made, "n2"),
        open_client(made.members, made.tls, cluster=made.cluster) as client,
    ):
        await client.submit(put(b"a", b"1"), deadline_s=5)
        connected.set()
        await fetch(made.http["n1"], "/status")
        assert node.metrics is not None
        shown = node.metrics.registry.get_sample_value
        assert shown("ridethrough_network_peer_connected", {"peer": "n2"}) == 1
        assert shown("ridethrough_network_clients") == 1


async def test_two_nodes_in_one_process_do_not_share_state(tmp_path: Path) -> None:
    one, other = RealCluster(tmp_path / "a", 1), RealCluster(tmp_path / "b", 1)
    async with running(one) as first, running(other) as second:
        await wait_for_leader(first)
        await wait_for_leader(second)
        async with open_client(one.members, one.tls, cluster=one.cluster) as client:
            await client.submit(put(b"a", b"1"), deadline_s=5)
        assert (first.replica.state.commands_applied, second.replica.state.commands_applied) == (1, 0)


def write(port: int) -> int:
    """Write a value over HTTP. Returns the status of the response."""
    connection = http.client.HTTPConnection(HOST, port, timeout=10)
    try:
        connection.request("PUT", "/v1/kv/a", b"b")
        answer = connection.getresponse()
        answer.read()
        return answer.status
    finally:
        connection.close()


async def test_a_write_over_http_goes_through_the_nodes_own_client(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    async with running(made) as node:
        await wait_for_leader(node)
        assert await trio.to_thread.run_sync(write, made.http["n1"]) == 200
        assert node.replica.state.commands_applied == 1


async def test_a_node_that_shuts_down_finishes_the_http_writes_in_progress(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 3)
    async with running(made, "n1") as one, running(made, "n2") as two, running(made, "n3") as three:
        with trio.fail_after(10):
            while not (leaders := [node for node in (one, two, three) if node.replica.view.role == "leader"]):
                await trio.sleep(0.01)
        leader, node = leaders[0], two if leaders[0] is one else one
        port, statuses, held = made.http[node.config.node], [], []
        receive = leader.replica.receive_client

        def hold(connection: Any, message: Any, now: int, owner: str = "") -> None:
            if type(message) is Submit:
                held.append((connection, [message]))
            else:
                receive(connection, message, now, owner)

        async def request() -> None:
            statuses.append(await trio.to_thread.run_sync(write, port))

        leader.replica.receive_client = hold  # type: ignore[method-assign]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(request)
            with trio.fail_after(10):
                while not held:
                    await trio.sleep(0.01)
                node.leave()
                with contextlib.suppress(OSError):
                    while True:  # until the HTTP server has begun to stop, and refuses connections
                        await (await trio.open_tcp_stream(HOST, port)).aclose()
            leader.replica.receive_client = receive  # type: ignore[method-assign]
            leader.from_client(*held[0])
        assert statuses == [200]


async def test_a_failure_of_the_http_server_stops_the_node_with_the_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    async def fail(*_: Any, **__: Any) -> None:
        raise RuntimeError("no web today")

    monkeypatch.setattr(http_thread, "serve_http", fail)
    made = RealCluster(tmp_path / "c", 1)
    failure = await failing(Node(made.load("n1")).run)
    assert str(failure) == "the HTTP server failed: no web today"
    assert failure.code == 1
    assert left() == []


async def test_cancelling_a_node_ends_its_threads_even_while_they_start(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    node = Node(made.load("n1"))
    with trio.move_on_after(0.01):
        await node.run()
    with trio.fail_after(5):
        while threads():
            await trio.sleep(0.01)
    Node(made.load("n1")).disk.close()  # the folder is unlocked


# ------------------------------------------------------------------------------------------------ failing disks


class DiskFaults:
    """Replaces the method `perform` of a node's disk, so that it can fail or hang."""

    def __init__(self, node: Node) -> None:
        self.real = node.disk.perform
        self.fail: Exception | None = None
        self.hang: threading.Event | None = None
        self.hanging = False
        node.disk.perform = self.perform  # type: ignore[method-assign]

    def perform(self, ops: Sequence[Op]) -> None:
        if self.hang is not None:
            self.hanging = True
            self.hang.wait(60)
            self.hanging = False
        self.real(ops)
        if self.fail is not None:
            raise self.fail


@pytest.mark.parametrize(
    "error",
    [
        DiskError("/d/journal-1.seg: fdatasync failed: EIO (Input/output error)"),
        DiskError("/d/journal-1.seg: pwrite failed: ENOSPC (No space left on device)"),
        RuntimeError("a mistake in the disk's own code"),
    ],
)
async def test_a_failed_sync_stops_the_node_and_acknowledges_nothing(tmp_path: Path, error: Exception) -> None:
    made = RealCluster(tmp_path / "c", 1)
    node = Node(made.load("n1"))
    faults = DiskFaults(node)
    failures: list[NodeFailed] = []
    async with trio.open_nursery() as nursery:

        async def run() -> None:
            failures.append(await failing(node.run))

        nursery.start_soon(run)
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.submit(put(b"a", b"1"), deadline_s=10)
            faults.fail = error
            with pytest.raises((NotDone, OutcomeUnknown)):
                await client.submit(put(b"b", b"1"), deadline_s=0.3)
    assert f"the disk failed: {error}. Nothing more is acknowledged" in str(failures[0])
    assert failures[0].code == 1
    assert node.replica.state.commands_applied == 1
    assert left() == []


async def test_a_node_gives_the_reason_even_if_a_request_is_the_first_to_notice_the_failed_disk(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    node = Node(made.load("n1"))

    def fail() -> int:
        raise DiskError("fdatasync failed: EIO")

    async def ask_for_status() -> None:
        await wait_for_leader(node)
        node.disk.free = fail  # type: ignore[method-assign]
        node.from_client(Caller("client/test", lambda message: None), [StatusRequest(1)])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_for_status)
        failure = await failing(node.run)
    assert "the disk failed: fdatasync failed: EIO. Nothing more is acknowledged" in str(failure)
    assert left() == []


async def test_a_node_gives_the_reason_each_time_it_fails_to_apply_the_same_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> list[bytes]:
        raise MemoryError("no memory left")

    made = RealCluster(tmp_path / "c", 1)
    async with running(made), open_client(made.members, made.tls, cluster=made.cluster) as client:
        await client.submit(put(b"a", b"1"), deadline_s=5)
    monkeypatch.setattr(KvMachine, "apply", fail)
    for _ in range(2):
        failure = await failing(Node(made.load("n1")).run)
        assert "could not be applied (MemoryError: no memory left). Other nodes have applied this entry" in str(failure)
        assert failure.code == 1


async def test_a_node_whose_disk_hangs_can_be_stopped_and_reports_the_problem(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "SHUTDOWN_S", 0.2)
    made = RealCluster(tmp_path / "c", 1)
    node = Node(made.load("n1"))
    faults = DiskFaults(node)
    async with trio.open_nursery() as nursery:
        failures: list[NodeFailed] = []

        async def run() -> None:
            failures.append(await failing(node.run))

        nursery.start_soon(run)
        await wait_for_leader(node)
        faults.hang = threading.Event()
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.wait_connected(leader=True)
            with pytest.raises((NotDone, OutcomeUnknown)):
                await client.submit(put(b"a", b"1"), deadline_s=0.2)
            with trio.fail_after(20):
                while not faults.hanging:
                    await trio.sleep(0.01)
        node.leave()
        with trio.fail_after(20):
            while not failures:
                await trio.sleep(0.01)
        assert faults.hanging, "the node must not wait for the disk"
    assert "not written within 0.2 s: the disk hangs" in str(failures[0])
    assert node.disk.names()  # still open, because the thread may still write to it
    faults.hang.set()
    with trio.fail_after(5):
        while threads():
            await trio.sleep(0.01)
    node.disk.close()


async def test_a_node_does_not_start_if_its_port_is_in_use(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    async with running(made):
        other = RealCluster(tmp_path / "d", 1)
        other.http["n1"] = made.http["n1"]
        other.write_config("n1")
        failure = await failing(Node(other.load("n1")).run)
    assert failure.code == 2
    assert f"cannot listen on {HOST}:{made.http['n1']} (http): address already in use" in str(failure)


# ------------------------------------------------------------------------------------------------ callers


async def test_the_replica_learns_which_client_sent_an_http_request(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    shown = {name: made.folder / "client" if name == "test" else tmp_path / name for name in ("test", "alice")}
    certificates.issue_client(made.ca, shown["alice"], made.cluster, "alice")
    files = {"ca": "../ca/ca.pem", "certificate": "cert.pem", "key": "key.pem"}
    made.write_config("n1", http_tls=files)

    def use(who: Path) -> None:
        context = ssl.create_default_context(cafile=str(made.ca / "ca.pem"))
        context.check_hostname = False  # the certificate contains the node's name, not this address
        context.load_cert_chain(who / "cert.pem", who / "key.pem")
        connection = http.client.HTTPSConnection(HOST, made.http["n1"], timeout=10, context=context)
        try:
            for method in ("PUT", "GET"):
                connection.request(method, "/v1/kv/a", b"b" if method == "PUT" else None)
                answer = connection.getresponse()
                assert (answer.status, bool(answer.read())) == (200, True)
        finally:
            connection.close()

    async with running(made) as node:
        await wait_for_leader(node)
        seen: dict[type, set[str]] = {}
        receive = node.replica.receive_client

        def note(connection: Any, message: Any, now: int, owner: str = "") -> None:
            seen.setdefault(type(message), set()).add(owner)
            receive(connection, message, now, owner)

        node.replica.receive_client = note  # type: ignore[method-assign]
        for who in shown.values():
            await trio.to_thread.run_sync(use, who)
    callers = {"client/test", "client/alice"}
    # The node itself asks whether it has applied the write.
    assert (seen[OpenSession], seen[Submit], seen[Query]) == (callers, callers, {*callers, "node"})


async def test_requests_from_foreign_web_pages_are_refused(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    port = made.http["n1"]
    here = f"{HOST}:{port}"
    pages = [
        {"host": here, "origin": "https://news.example"},
        {"host": here, "origin": "null"},
        {"host": here, "sec-fetch-site": "cross-site"},
        {"host": here, "origin": f"http://{HOST}:1"},
        {"host": f"rebound.example:{port}"},
        {"host": f"printer:{port}", "user-agent": "Mozilla/5.0", "accept-encoding": "gzip"},
    ]

    def ask(method: str, headers: dict[str, str]) -> tuple[int, Any]:
        connection = http.client.HTTPConnection(HOST, port, timeout=10)
        try:
            connection.putrequest(method, "/v1/kv/a", skip_host=True, skip_accept_encoding=True)
            for name, value in headers.items():
                connection.putheader(name, value)
            connection.putheader("content-length", "1" if method == "PUT" else "0")
            connection.endheaders(b"b" if method == "PUT" else b"")
            answer = connection.getresponse()
            assert not [name for name, _ in answer.getheaders() if name.lower().startswith("access-control")]
            return answer.status, answer.read()
        finally:
            connection.close()

    async with running(made) as node:
        await wait_for_leader(node)
        for page in pages:
            for method in ("PUT", "GET"):
                status, body = await trio.to_thread.run_sync(ask, method, page)
                assert status in (403, 421), (page, body)
                assert json.loads(body)["code"] in ("cross_site", "wrong_host")
        assert node.replica.state.commands_applied == 0
        assert (await trio.to_thread.run_sync(ask, "PUT", {"host": "x"}))[0] == 200, "a request of a program is accepted"


async def test_another_thread_reads_the_state_only_between_turns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made, query = RealCluster(tmp_path / "c", 1), kv.get(b"a")
    during: list[Any] = []

    def read(machine: Any) -> list[bytes]:
        return [machine.query(query)]

    async with running(made) as node, open_client(made.members, made.tls, cluster=made.cluster) as client:
        await client.submit(put(b"a", b"1"), deadline_s=10)
        _, results = node.read_now(read)
        assert results == [(await client.query(query)).result]
        take_messages = node._take_messages

        def ask_meanwhile(until: int) -> None:
            other = threading.Thread(target=lambda: during.append(node.read_now(read)))
            other.start()
            other.join()
            take_messages(until)

        with monkeypatch.context() as patch:
            patch.setattr(node, "_take_messages", ask_meanwhile)
            await client.query(query)
    assert set(during) == {None}
    assert node.read_now(read) is None


class _WatchedLock:
    """A lock that calls `on_wait` when a thread has to wait for it."""

    def __init__(self, on_wait: Callable[[], None]) -> None:
        self._lock, self._on_wait = threading.Lock(), on_wait
        self.release = self._lock.release

    def acquire(self) -> None:
        if not self._lock.acquire(blocking=False):
            self._on_wait()
            self._lock.acquire()


async def test_no_turn_begins_while_another_thread_reads_the_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The reader asks for a turn, and goes on reading until that turn either waits or begins."""
    events: list[str] = []
    reading, decided = threading.Event(), threading.Event()

    def note(event: str) -> None:
        if reading.is_set():
            events.append(event)
            decided.set()

    def read(machine: Any) -> list[bytes]:
        reading.set()
        node.reactor.call_soon(node.reactor.wake)
        decided.wait(30)
        reading.clear()
        return []

    def take_messages(until: int) -> None:
        note("a turn begins")
        Node._take_messages(node, until)

    async with running(RealCluster(tmp_path / "c", 1)) as node:
        await wait_for_leader(node)
        monkeypatch.setattr(server, "TURN_WAIT_S", 30)
        monkeypatch.setattr(node, "_state_lock", _WatchedLock(lambda: note("a turn waits")))
        monkeypatch.setattr(node, "_take_messages", take_messages)
        assert await trio.to_thread.run_sync(node.read_now, read) is not None
    assert events == ["a turn waits"]
