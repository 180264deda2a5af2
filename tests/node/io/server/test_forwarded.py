"""Tests of writes through a follower on real nodes, and of their queue at the leader."""

import shutil
import socket
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from real_node import HOST, PATIENCE_S, RealCluster

from node.io.client.client import ClientError, open_client
from node.io.config.config import Address
from node.io.net.intake import Intake
from node.io.net.memory import Memory
from node.io.security import renewal
from node.io.security.revocation import REVOKED, write_revoked
from node.io.server.forwarded import WAITING_BYTES, ForwardedRequests
from node.kv import put
from node.protocol import FromClient


@pytest.mark.parametrize("memory_bytes", [WAITING_BYTES // 2, WAITING_BYTES * 10])
def test_a_flood_through_a_follower_takes_bounded_memory_and_delays_no_other_client(memory_bytes: int) -> None:
    intake, memory = Intake(lambda: None), Memory(memory_bytes)
    forwarded = ForwardedRequests(intake, memory)
    served: list[str] = []

    for number in range(50):
        forwarded.put("n2", FromClient(1, "client/bob", "client/bob", 0, 1, number, bytes(WAITING_BYTES // 8)))
    forwarded.put("n2", FromClient(2, "client/ann", "client/ann", 0, 1, 0, b""))
    intake.serve(lambda client, message: served.append(message.owner), lambda: 0)

    assert "client/ann" in served[:2]
    assert memory.peak <= min(memory_bytes, 1.2 * WAITING_BYTES)
    assert memory.used == 0


class Detour:
    """n1 leads, and `members` has a wrong address for it. Each node has its own list of revoked certificates."""

    def __init__(self, made: RealCluster, closed: Address) -> None:
        self.made = made
        self.members = [replace(made.members[0], address=closed), *made.members[1:]]
        for name in made.names:
            shutil.copy(made.tls.ca, made.home(name))
            known = self.members if name == "n3" else made.members
            made.write_config(
                name,
                tls={"ca": "ca.pem", "certificate": "cert.pem", "key": "key.pem"},
                members=[{"id": one.id, "domain": one.domain, "address": str(one.address)} for one in known],
                timing={"election_ms": 500 if name == "n1" else 10_000, "slow_ms": 0},
            )
        self.nodes = {name: made.start(name) for name in made.names}
        self.nodes["n1"].wait_for("role", role="leader")

    def client(self):
        return open_client(self.members, self.made.tls, cluster=self.made.cluster)


@pytest.fixture
def detour(tmp_path: Path) -> Iterator[Detour]:
    made = RealCluster(tmp_path / "c", 3)
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        try:
            yield Detour(made, Address(*closed.getsockname()))
        finally:
            made.close()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("informed", [["n1"], ["n2", "n3"]])
async def test_a_revocation_holds_if_only_the_leader_or_only_the_followers_know_it(detour: Detour, informed: list[str]) -> None:
    made, until = detour.made, time.time_ns() // 10**9
    async with detour.client() as client:
        await client.submit(put(b"key", b"before"))

        for name in informed:
            write_revoked(made.home(name) / REVOKED, {"client/test": until})
            event = "revocations_loaded" if name == "n1" else "connection_revoked"
            await trio.to_thread.run_sync(detour.nodes[name].wait_for, event)

        with pytest.raises(ClientError):
            await client.submit(put(b"key", b"after"), deadline_s=2)

    renewal.renew(made.ca, made.tls.certificate, made.tls.key, days=90, revoked_until=until)
    async with detour.client() as client:
        await client.submit(put(b"key", b"renewed"))


@pytest.mark.slow
@pytest.mark.process
def test_a_node_that_cannot_connect_to_the_leader_accepts_writes_over_http(detour: Detour) -> None:
    detour.nodes["n3"].wait_for("serving")
    request = urllib.request.Request(f"http://{HOST}:{detour.made.http['n3']}/v1/kv/key", b"value", method="PUT")

    with urllib.request.urlopen(request, timeout=PATIENCE_S) as answer:
        assert answer.status == 200
