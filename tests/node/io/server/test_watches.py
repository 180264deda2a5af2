"""Tests that a node outside its cluster does not report itself ready, and that a member without a quorum still does."""

import contextlib
import random
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from incoming_bench import CONFIG
from real_node import RealCluster, ask, wait_until

from consensus import wire
from consensus.raft import RaftCore
from node.io.client.client import open_client
from node.io.config.config import Member
from node.io.net.frames import FrameStream
from node.io.security.credentials import revoked_text
from node.io.security.revocation import REVOKED, write_revoked
from node.io.server.watches import NOT_A_MEMBER, RemovalWatch
from node.protocol import Goodbye, Status

WITHOUT = {"members": ["n2", "n3"], "members_settled": True, "commit_index": 9}


@pytest.mark.parametrize(
    ("answer", "outside"),
    [
        (Status(1, WITHOUT), True),
        (Goodbye(revoked_text("node/n1")), True),
        (Status(1, WITHOUT | {"members": ["n1", "n2", "n3"]}), False),
        (Status(1, WITHOUT | {"members_settled": False}), False),
        (Status(1, WITHOUT | {"commit_index": 4}), False),  # from before n1 joined
        (Status(1, {}), False),
        (Goodbye("n2 is shutting down"), False),
    ],
)
async def test_only_a_committed_removal_or_a_revocation_counts_and_only_until_a_leader_is_heard(
    answer: Any, outside: bool, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async def dial(_: Member) -> FrameStream:
        near, far = trio.testing.memory_stream_pair()
        await FrameStream(far).send([wire.encode(answer)])
        return FrameStream(near)

    core, status = RaftCore("n1", ["n1", "n2", "n3"], random.Random(1)), {}
    core.state.log.membership_index = 5
    nursery.start_soon(RemovalWatch(CONFIG, core, status, lambda _: CONFIG.members[1], dial, lambda: 0).run)
    await trio.sleep(5)
    assert bool(status[NOT_A_MEMBER]) == outside
    core.election.leader, core.election.heard_leader_at = "n2", 0
    await trio.sleep(1)
    assert status[NOT_A_MEMBER] is None


async def test_a_node_learns_of_its_removal_over_a_slow_link(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async def dial(_: Member) -> FrameStream:
        await trio.sleep(24)  # four round trips of 6 s
        near, far = trio.testing.memory_stream_pair()
        await FrameStream(far).send([wire.encode(Status(1, WITHOUT))])
        return FrameStream(near)

    core, status = RaftCore("n1", ["n1", "n2", "n3"], random.Random(1)), {}
    nursery.start_soon(RemovalWatch(CONFIG, core, status, lambda _: CONFIG.members[1], dial, lambda: 0).run)

    await trio.sleep(25)

    assert status[NOT_A_MEMBER]


def test_a_node_whose_own_log_does_not_name_it_is_outside_from_its_start() -> None:
    status: dict[str, Any] = {}
    RemovalWatch(CONFIG, RaftCore("n1", ["n2", "n3"], random.Random(1)), status, None, None, None)
    assert "not a member" in status[NOT_A_MEMBER]


@pytest.mark.process
async def test_a_member_that_was_removed_while_it_was_down_does_not_come_back_ready(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 3, operator="test")) as made:
        nodes = {name: made.start(name) for name in ("n1", "n2")}
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.wait_connected(2, leader=True, timeout_s=20)
            wait_until(lambda: ask(made.http["n1"], "/readyz/write")[0] == 200, "a quorum")
            await client.change_members(["n1", "n2"], ["n1", "n2", "n3"])
        for name, node in nodes.items():
            node.wait_for("members", members=["n1", "n2"])
            wait_until(lambda name=name: ask(made.http[name], "/status")[1]["members_settled"], "the change is committed")
        wait_until(lambda: "n3" not in ask(made.http[client.leader], "/status")[1]["match_index"], "n3 gets no more entries")
        for words in ("was removed from the cluster", "refuses the revoked certificate"):
            removed = made.start("n3")
            removed.wait_for("not_a_member")
            code, body = ask(made.http["n3"], "/readyz/serve")
            assert (code, words in body["error"]) == (503, True)
            removed.stop()
            write_revoked(made.ca / REVOKED, {"node/n3": int(datetime.now(UTC).timestamp())})
            for node in nodes.values():
                node.wait_for("revocations_loaded")
