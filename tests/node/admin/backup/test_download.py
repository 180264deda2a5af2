"""Fetching a backup from scripted nodes, on a virtual clock. tests/hosts/test_life_of_a_cluster.py has real ones."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from consensus import wire
from node.admin.backup import download
from node.admin.errors import ClusterError
from node.io.config.config import Address, Member
from node.io.net.frames import HandshakeError
from node.protocol import Chunk, ChunkRequest, Code, Hello, QueryRefused, StateOffer, StateWanted, Status, StatusRequest
from node.storage.segment import Identity
from node.storage.snapshot import Assembly, make_manifest

CLUSTER = "3f2a9c01"
CHUNKS = [b"a" * 100, b"b" * 100]
OLD_INDEX, NEW_INDEX = 5, 9


@dataclass
class ScriptedNode:
    """A node and the connection to it. It has passed a read barrier at OLD_INDEX just before the backup. It requests the next one
    a moment later, and passes it at NEW_INDEX after `barrier_s`. It has a snapshot of each index that it is asked for."""

    role: str = "follower"
    fault: str = ""
    barrier_s: float = 1.0
    piece_s: float = 0.0
    dial_s: float = 0.0
    round_trip_us: int = 0
    version: int = wire.VERSION
    is_greeted: bool = False
    pieces_sent: int = 0
    answers: list[Any] = field(default_factory=list)
    began_s: float = 0.0
    ended = "closed by the other side"

    async def send(self, bodies: Sequence[bytes]) -> None:
        self.answers += [self._answer(wire.decode(body)) for body in bodies]

    async def receive(self) -> list[Any]:
        await trio.sleep(float("inf") if self.fault == "hangs" else 0.001)
        await trio.sleep(self.piece_s * sum(type(answer) is Chunk for answer in self.answers))
        if self.fault == "ends" and self.pieces_sent == 2:
            return []
        answers, self.answers = self.answers, []
        return answers

    async def aclose(self) -> None:
        pass

    def _answer(self, request: Any) -> Any:
        if isinstance(request, Hello):
            self.began_s = trio.current_time()
            version = wire.OLDEST - 1 if self.fault == "old wire" else self.version
            self.is_greeted = request.version <= version
            return Hello(min(request.version, version), CLUSTER, "node")
        assert self.is_greeted, "a node closes a connection that begins with a later version than its own"
        if isinstance(request, StatusRequest):
            return Status(request.request, self._status())
        if self.fault == "refuses":
            return QueryRefused(0, Code.BAD_QUERY, "only the operator may", None)
        manifest = make_manifest(Identity(CLUSTER, "n1"), request.index, 1, bytes(32), ["n1"], CHUNKS)
        if isinstance(request, StateWanted):
            return StateOffer(manifest.index, 1, manifest.chain, ["n1"], manifest.root, manifest.meta.size)
        assert isinstance(request, ChunkRequest)
        self.pieces_sent += 1
        pieces = [manifest.encode(), CHUNKS[0], b"c" * 100 if self.fault == "damages" else CHUNKS[1]]
        gone = self.fault == "forgets" or (self.fault == "compacts" and self.pieces_sent <= 2)
        return Chunk(request.index, request.piece, 0 if gone else len(pieces), pieces[request.piece])

    def _status(self) -> dict[str, Any]:
        elapsed_us = round((trio.current_time() - self.began_s) * 1e6)
        passed = elapsed_us > self.barrier_s * 1e6
        status = {"role": self.role, "uptime_us": 60_000_000 + elapsed_us, "conflict_index": int(self.fault == "conflict")}
        status["round_trip_us"] = self.round_trip_us
        if passed:
            status |= {"applied_index": NEW_INDEX, "age_us": elapsed_us - 100_000}
        else:
            status |= {"applied_index": OLD_INDEX, "age_us": elapsed_us + 1}
        return status


async def fetch(*nodes: ScriptedNode, percentages: list[int] | None = None) -> Assembly:
    by_name = {f"n{number}": node for number, node in enumerate(nodes, 1)}
    members = tuple(Member(name, name, Address("127.0.0.1", 1)) for name in by_name)
    seen = [] if percentages is None else percentages

    async def dial(member: Member) -> Any:
        if by_name[member.id].fault == "down":
            raise HandshakeError("cannot connect")
        await trio.sleep(by_name[member.id].dial_s)
        return by_name[member.id]

    return await download.fetch_with(dial, members, CLUSTER, 10, lambda percent, problem: seen.append(percent))


async def test_the_snapshot_covers_a_barrier_that_was_requested_after_the_backup_began(autojump_clock: MockClock) -> None:
    percentages: list[int] = []
    fetched = await fetch(ScriptedNode(), percentages=percentages)
    assert (fetched.manifest.index, list(fetched.chunks)) == (NEW_INDEX, CHUNKS)
    assert percentages[-3:] == [0, 50, 100]


@pytest.mark.parametrize("version", range(wire.OLDEST, wire.VERSION))
async def test_a_node_with_an_earlier_wire_format_sends_a_backup(autojump_clock: MockClock, version: int) -> None:
    fetched = await fetch(ScriptedNode(version=version))

    assert list(fetched.chunks) == CHUNKS


async def test_a_node_without_a_majority_sends_no_backup(autojump_clock: MockClock) -> None:
    with pytest.raises(ClusterError, match="n1: no majority has confirmed within 10 s"):
        await fetch(ScriptedNode(role="leader", barrier_s=1000))


async def test_a_node_that_has_removed_the_offered_snapshot_is_asked_for_its_next(autojump_clock: MockClock) -> None:
    assert (await fetch(ScriptedNode(fault="compacts"))).manifest.index == NEW_INDEX


@pytest.mark.parametrize(("piece_s", "sent"), [((25, 0), [2, 3]), ((25, 8, 20), [2, 5, 2]), ((25,), [3])])
async def test_a_slow_node_is_left_for_the_next_and_if_all_are_slow_the_fastest_sends_the_backup(
    autojump_clock: MockClock, piece_s: tuple[int, ...], sent: list[int]
) -> None:
    nodes = [ScriptedNode(piece_s=seconds) for seconds in piece_s]
    assert list((await fetch(*nodes)).chunks) == CHUNKS
    assert [node.pieces_sent for node in nodes] == sent


async def test_a_slow_cluster_sends_a_backup(autojump_clock: MockClock) -> None:
    nodes = [ScriptedNode(dial_s=12, barrier_s=24, round_trip_us=6_000_000) for _ in range(3)]

    assert list((await fetch(*nodes)).chunks) == CHUNKS


async def test_a_node_without_power_delays_the_backup_only_briefly(autojump_clock: MockClock) -> None:
    await fetch(ScriptedNode(dial_s=1000), ScriptedNode())

    assert trio.current_time() < download.CONNECT_S + 2


async def test_the_leader_is_asked_last(autojump_clock: MockClock) -> None:
    leader, follower = ScriptedNode(role="leader"), ScriptedNode()
    await fetch(leader, follower)
    assert (leader.pieces_sent, follower.pieces_sent) == (0, 3)


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("down", "cannot connect"),
        ("hangs", "no answer within 30 s"),
        ("ends", "the connection has ended"),
        ("damages", "does not match its hash"),
        ("forgets", "is damaged, or was removed"),
        ("refuses", "only the operator may"),
        ("conflict", "CommittedEntriesLost"),
        ("old wire", "Upgrade through 0.8.0, or stop all nodes"),
    ],
)
async def test_another_node_is_asked_if_one_fails_and_the_error_has_the_reason(
    autojump_clock: MockClock, fault: str, reason: str
) -> None:
    fetched = await fetch(ScriptedNode(role="leader"), ScriptedNode(fault=fault))
    assert list(fetched.chunks) == CHUNKS
    with pytest.raises(ClusterError, match=reason):
        await fetch(ScriptedNode(fault=fault))
