"""Tests of connections to host names while name servers are slow or down."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from real_node import RealCluster

from node.admin import connection
from node.io.client.client import open_client
from node.io.client.file import ClusterAddress
from node.io.client.types import Settings
from node.io.config.config import Address
from node.io.net import host_names
from node.io.net.host_names import Resolver


class NameServer:
    """Takes the place of the system's resolver. A lookup ends only while `answers` is set."""

    def __init__(self) -> None:
        self.addresses = ["127.0.0.1"]
        self.answers = threading.Event()
        self.lookups = 0
        self._system = socket.getaddrinfo

    def getaddrinfo(self, host: Any, port: Any, *args: Any, **more: Any) -> list[Any]:
        if host != "n1.test":
            return self._system(host, port, *args, **more)
        self.lookups += 1
        assert self.answers.wait(20)
        if not self.addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in self.addresses]

    def finish(self) -> None:
        """Let the running lookups end."""
        self.answers.set()
        for thread in threading.enumerate():
            if thread.name == "lookup n1.test":
                thread.join(20)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    made = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    monkeypatch.setattr(host_names, "_resolver", Resolver())
    yield made
    made.finish()


async def test_many_attempts_share_one_slow_lookup_and_a_later_one_uses_its_result(server: NameServer) -> None:
    resolver = Resolver()
    for _ in range(50):
        with pytest.raises(OSError, match=r"cannot look up n1\.test: no name server has answered yet"):
            await resolver.addresses("n1.test", 0)
    server.finish()
    assert server.lookups == 1
    server.answers.clear()
    assert await resolver.addresses("n1.test", 20) == ["127.0.0.1"]


async def test_a_known_address_survives_failed_lookups_and_is_replaced_by_a_new_one(server: NameServer) -> None:
    resolver = Resolver()
    server.addresses = []
    server.finish()
    with pytest.raises(OSError, match="temporary failure"):
        await resolver.addresses("n1.test", 20)
    for answer, known in ((["127.0.0.2"], "127.0.0.2"), ([], "127.0.0.2"), (["127.0.0.3"], "127.0.0.3")):
        server.addresses = answer
        for _ in range(2):
            found = await resolver.addresses("n1.test", 20)
            server.finish()
        assert found == [known]


async def test_all_addresses_of_a_name_are_tried(server: NameServer) -> None:
    server.addresses = ["127.0.0.2", "127.0.0.1"]
    server.finish()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        async with await host_names.open_stream("n1.test", port, 20) as stream:
            assert stream.socket.getpeername() == ("127.0.0.1", port)
    with pytest.raises(OSError, match="Connection refused"):
        await host_names.open_stream("n1.test", port, 20)


@pytest.mark.process
async def test_a_client_connects_although_each_lookup_outlasts_an_attempt(server: NameServer, tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 1)) as made:
        made.start("n1").wait_for("serving")
        members = (replace(made.members[0], address=Address("n1.test", made.ports["n1"])),)

        def answer_once(event: Any) -> None:
            if event.kind == "dial_failed" and server.lookups == 1:
                server.finish()
                server.answers.clear()

        async with open_client(
            members, made.tls, cluster=made.cluster, events=answer_once, settings=Settings(dial_ms=500)
        ) as client:
            await client.wait_connected(1, timeout_s=15)
            assert client.connected == ("n1",)


async def test_a_command_waits_for_the_first_lookup_before_its_own_time_limits_begin(server: NameServer, tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    members = (replace(made.members[0], address=Address("n1.test", made.ports["n1"])),)

    async def answer_later() -> None:
        await trio.sleep(0.05)
        server.answers.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer_later)
        async with connection.connected_to(ClusterAddress(made.cluster, members, made.tls)):
            assert server.answers.is_set()
