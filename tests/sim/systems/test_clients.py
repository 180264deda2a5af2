"""The clients of the shipped systems, with the real programs and with servers that fail."""

import contextlib
import socketserver
import sqlite3
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from sim.foreign import sandbox
from sim.local.folder.ports import HOST, find_row
from sim.systems import lookup
from sim.systems.system import PORTS, Node, Refused, System, SystemUnavailable, offers


@contextlib.contextmanager
def started(system: System, node: Node, first: bool) -> Iterator[Any]:
    """Run a lone node, and provide a connection as soon as it is ready. The node is killed at the end."""
    command = system.command(node, [node])
    sandbox.give(node.config)
    with sandbox.Program(command, node.config.parent / "log", reach=[node.data, node.config]) as program:
        deadline = time.monotonic() + 120
        while True:
            with contextlib.ExitStack() as stack:
                try:
                    connection = system.connect(node)
                    stack.callback(system.close, connection)
                    if first:
                        system.create(connection, [node])
                    assert system.ready(connection)
                except Exception:
                    assert program.poll() is None, program.tail()
                    if time.monotonic() > deadline:
                        raise
                    time.sleep(0.02)
                    continue
                yield connection
                program.kill()
                return


@pytest.mark.process
@pytest.mark.parametrize(
    "name",
    [
        "sqlite",
        *(
            pytest.param(name, marks=pytest.mark.slow)
            for name in ("etcd", "nats", "nats-default-sync", "valkey", "postgres", "ridethrough")
        ),
    ],
)
def test_a_lone_node_answers_and_keeps_its_values_when_killed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        system = lookup.find(name)
    except SystemUnavailable as error:
        pytest.skip(str(error))
    monkeypatch.setattr(f"{type(system).__module__}.TIMEOUT_S", 30)  # for a busy machine
    values = {f"k-{number}": f"v{number}" for number in range(130)}  # more than fit into one request
    with sandbox.scratch() as folder:
        base = find_row(PORTS)
        node = Node(1, HOST, tuple(range(base, base + PORTS)), folder / "data", folder / "config")
        for own in node.data, node.config:
            own.mkdir()
            sandbox.give(own)
        for command in system.install(node, [node]):
            code, lines = sandbox.run_to_end(command, folder / "log", 120)
            assert code == 0, lines
        with started(system, node, first=True) as connection:
            assert system.read(connection, "k-0") is None
            for key, value in [("k-0", "old"), *values.items()]:
                system.write(connection, key, value)
            if offers(system, "compare_and_set"):
                tries = [("k-1", "v1", "new"), ("k-1", "v1", "newer"), ("absent", "v1", "new")]
                assert [system.compare_and_set(connection, *one) for one in tries] == [True, False, False]
                values["k-1"] = "new"
            assert not offers(system, "leads") or system.leads(connection)
        with started(system, node, first=False) as connection:
            assert system.read(connection, "k-0") == "v0"
            assert system.read_many(connection, [*values, "absent"]) == values


def http(status: int, error: str) -> bytes:
    return f"HTTP/1.1 {status} Error\r\nContent-Length: {len(error)}\r\n\r\n{error}".encode()


@pytest.mark.parametrize(
    ("name", "answer", "refused"),
    [
        ("sqlite", b"", False),
        ("sqlite", b'{"error": "disk I/O error"}\n', False),
        ("etcd", b"", False),
        ("etcd", http(503, "etcdserver: request timed out"), False),
        ("etcd", http(503, "etcdserver: leader changed"), False),
        ("etcd", http(429, "etcdserver: too many requests"), True),
        ("valkey", b"", False),
        ("valkey", b"-LOADING the dataset is being loaded\r\n", True),
    ],
)
def test_a_write_that_fails_is_sent_once_and_is_refused_only_if_that_is_certain(name: str, answer: bytes, refused: bool) -> None:
    writes = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while data := self.request.recv(4096):
                if b"the-key" in data or b"dGhlLWtleQ" in data:  # also in base64
                    writes.append(data)
                    self.request.sendall(answer)
                    return
                self.request.sendall(b"+OK\r\n" * data.count(b"CLIENT"))  # how Valkey's client begins

    system = lookup.shipped(name)()
    with socketserver.ThreadingTCPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            connection = system.connect(Node(1, HOST, (server.server_address[1],), Path(), Path()))
            with contextlib.closing(connection), pytest.raises((Refused, OSError, sqlite3.Error, redis.RedisError)) as raised:
                system.write(connection, "the-key", "value")
        finally:
            server.shutdown()
    assert (len(writes), raised.type is Refused) == (1, refused)
