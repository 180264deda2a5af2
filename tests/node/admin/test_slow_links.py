"""Tests that an operator's commands wait for nodes behind slow links, and not for dead ones."""

import contextlib
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from client_peer import CLUSTER, PeerWorld
from trio.testing import MockClock

from node.admin import connection, deployed_status
from node.admin.errors import ClusterError
from node.admin.members import member_changes
from node.io.client.client import open_client
from node.protocol import Status, StatusRequest

DEPLOYED: Any = SimpleNamespace(local=False, supervisor=None, in_kubernetes=False, address=None)


@pytest.fixture
def world(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> PeerWorld:
    """Three nodes, to which `connection.connected(DEPLOYED)` connects."""
    made = PeerWorld("A", "B", "C")
    made.nursery = nursery
    monkeypatch.setattr(connection, "connected_to", lambda *_, **__: open_client(made.members, cluster=CLUSTER, dial=made.dial))
    return made


def report(world: PeerWorld, **fields: Any) -> None:
    for peer in world.peers.values():
        peer.scripts[StatusRequest] = lambda peer, request: [Status(request.request, fields)]


async def answering(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the nodes that answer the command `status`."""

    def judge(access: Any, client: Any, answers: dict[str, Any]) -> Any:
        return SimpleNamespace(has_quorum=True, names=sorted(name for name in answers if isinstance(answers[name], dict)))

    monkeypatch.setattr(deployed_status, "is_readable", lambda status: True)
    monkeypatch.setattr(deployed_status, "_judge", judge)
    found: Any = await deployed_status._ask(DEPLOYED)
    return found.names


@pytest.mark.parametrize("round_trips_s", [(2.2, 2.2, 2.2), (6, 6, 6), (0, 4, 4)], ids=["slow", "slower", "on the host of n1"])
async def test_status_hears_all_nodes_over_slow_links(
    autojump_clock: MockClock, world: PeerWorld, monkeypatch: pytest.MonkeyPatch, round_trips_s: tuple[float, ...]
) -> None:
    for peer, round_trip_s in zip(world.peers.values(), round_trips_s, strict=True):
        peer.round_trip_s = round_trip_s
    report(world, round_trip_us=round(max(round_trips_s) * 1e6))

    assert await answering(monkeypatch) == ["n1", "n2", "n3"]


async def test_status_does_not_wait_longer_for_a_node_without_power_if_the_links_are_quick(
    autojump_clock: MockClock, world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.peers["n3"].reachable, world.peers["n3"].silent = False, True
    report(world, round_trip_us=1000)

    assert await answering(monkeypatch) == ["n1", "n2"]
    assert trio.current_time() < deployed_status.ANSWER_SECONDS + 0.1


async def test_a_command_does_not_wait_longer_if_all_nodes_refuse(autojump_clock: MockClock, world: PeerWorld) -> None:
    for peer in world.peers.values():
        peer.reachable = False

    with pytest.raises(ClusterError, match="no node answers"):
        async with connection.connected(DEPLOYED):
            pass

    assert trio.current_time() == pytest.approx(connection.CONNECT_SECONDS)


async def test_a_node_counts_as_caught_up_although_asking_it_takes_seconds(autojump_clock: MockClock, world: PeerWorld) -> None:
    for peer in world.peers.values():
        peer.round_trip_s = 2.2
    report(world, commit_index=7, applied_index=7, quarantined=None)

    async with connection.connected(DEPLOYED) as client:
        await member_changes.catch_up(contextlib.nullcontext(client), "n2", 60, lambda line: None)
