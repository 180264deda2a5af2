"""Tests of how a client finds the leader, and what becomes of open commands when it changes."""

from functools import partial
from typing import Any

import pytest
import trio
from client_peer import Peer, PeerWorld, client_of, gather
from trio.testing import MockClock

from node.io.client.client import OutcomeUnknown
from node.io.client.types import ClientError, NodeUnavailable, NotDone
from node.protocol import Code, Leader, Submit


async def test_open_commands_go_to_a_new_leader_at_once_under_the_same_numbers(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    # n1 applies all commands, but its replies are lost. Without sequence numbers, sending them again would apply them twice.
    async with client_of(world) as client:
        await client.submit(b"x")

        def apply_silently(peer: Peer, message: Submit) -> list[Any]:
            peer.apply(message)
            return []

        world.peers["n1"].scripts[Submit] = apply_silently
        pendings = [client.begin(b"%d" % i) for i in range(100)]
        await trio.sleep(0.02)
        start = trio.current_time()
        world.lead("n2")
        results = await gather(pendings)
        assert trio.current_time() - start < 0.001  # because of the announcement, not because of a timeout
    assert results == [b"did %d" % i for i in range(100)]
    assert len(world.log) == 101
    resent = [message for message in world.peers["n2"].heard if type(message) is Submit]
    assert [message.seqs for message in resent] == [list(range(2, 102))]


async def test_a_refusal_that_names_the_leader_is_followed_at_once(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.leader = "n3"  # no node announces the change
        start = trio.current_time()
        assert (await client.submit(b"y")).attempts == 2
        assert trio.current_time() - start < 0.001
        assert client.leader == "n3"


async def test_an_announcement_with_an_earlier_term_is_ignored(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        world.lead("n2")
        await trio.sleep(0.01)
        world.peers["n3"].push(Leader("n1", 1))
        await trio.sleep(0.01)
        assert client.leader == "n2"


@pytest.mark.parametrize("term", [2, 6], ids=["the same term", "an earlier term"])
async def test_a_leader_whose_disk_has_forgotten_a_term_is_found(autojump_clock: MockClock, world: PeerWorld, term: int) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].push(Leader("n1", term))
        await trio.sleep(0.01)
        world.peers["n1"].reachable = False
        await world.peers["n1"].cut_connections()
        world.lead("n2")  # in term 2
        assert (await client.submit(b"y", deadline_s=1)).attempts == 1
        assert client.leader == "n2"


async def test_a_candidate_that_is_cut_off_does_not_hide_the_leader(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n3"].push(Leader(None, world.term + 1))
        await trio.sleep(0.01)
        assert client.leader is None
        assert (await client.submit(b"y", deadline_s=1)).attempts == 1
        assert client.leader == "n1"


async def test_of_two_nodes_that_say_that_they_lead_the_later_one_is_tried(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.lead("n2", tell=False)  # n1 does not know yet that it is deposed
        world.peers["n2"].push(Leader("n2", world.term))
        world.peers["n3"].push(Leader(None, world.term + 1))
        await trio.sleep(0.01)
        assert client.leader is None
        assert (await client.submit(b"y", deadline_s=1)).attempts == 1


async def test_a_leader_that_has_stepped_down_gets_no_new_command(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.lead(None)
        await trio.sleep(0.01)
        with pytest.raises(NotDone, match="no leader is known"):
            await client.submit(b"y", deadline_s=1)
    assert [submit.commands for submit in world.submits()] == [[b"x"]]


async def test_nodes_that_name_each_other_do_not_keep_a_client_busy(autojump_clock: MockClock, world: PeerWorld) -> None:
    def blame(peer: Peer, message: Submit) -> list[Any]:
        other = "n2" if peer.name == "n1" else "n1"
        return [peer.refused(0, message.session, message.seqs, Code.NOT_LEADER, other)]

    async with client_of(world) as client:
        await client.submit(b"x")
        for name in ("n1", "n2"):
            world.peers[name].scripts[Submit] = blame
        pending = client.begin(b"y", deadline_s=5)
        await trio.sleep(4)
        sent = len(world.submits())
        assert sent < 150, f"{sent} copies in 4 s"
        world.peers["n2"].scripts.clear()
        world.lead("n2")
        await pending.wait()
    assert len(world.log) == 2


async def test_a_leader_without_a_connection_gets_the_commands_when_it_has_one(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n2"].reachable = False
        await world.peers["n2"].cut_connections()
        await trio.sleep(0.01)
        world.lead("n2")
        pending = client.begin(b"y")
        await trio.sleep(0.5)
        assert not pending.done
        world.peers["n2"].reachable = True
        with trio.fail_after(2):
            await pending.wait()


async def test_a_command_lost_by_a_former_leader_keeps_its_number(autojump_clock: MockClock, world: PeerWorld) -> None:
    def lose(peer: Peer, message: Submit) -> list[Any]:
        peer.scripts.clear()
        peer.apply(message)  # it was committed after all
        return [peer.refused(0, message.session, message.seqs, Code.LOST, None)]

    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lose
        result = await client.submit(b"y")
    assert (result.result, result.attempts) == (b"did y", 2)
    assert [submit.seqs for submit in world.submits()] == [[1], [2], [2]]
    assert len(world.log) == 2


async def test_the_outcome_of_a_command_that_was_lost_and_then_refused_is_unknown(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    def lose_then_refuse(peer: Peer, message: Submit) -> list[Any]:
        peer.scripts[Submit] = lambda peer, m: [peer.refused(0, m.session, m.seqs, Code.NO_QUORUM, None)]
        return [peer.refused(0, message.session, message.seqs, Code.LOST, None)]

    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lose_then_refuse
        with pytest.raises(OutcomeUnknown, match="latest problem: n1: NO_QUORUM"):
            await client.submit(b"y", deadline_s=1)


async def test_a_node_whose_log_is_behind_does_not_take_members_away(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        everybody = client.members
        world.peers["n1"].push(Leader("n1", 5, ["n1", "n2", "n3"]))
        await trio.sleep(0.01)
        for term in (5, 6):
            world.peers["n3"].push(Leader("n1", term, ["n2"]))
            await trio.sleep(0.01)
            assert client.members == everybody == ("n1", "n2", "n3")
        world.peers["n1"].push(Leader("n1", 6, ["n1", "n2"]))
        await trio.sleep(0.01)
        assert client.members == client.connected == ("n1", "n2")
        with pytest.raises(NodeUnavailable, match="n3 is not a member"):
            await client.status("n3")


THREE = ["n1", "n2", "n3"]


async def announce(world: PeerWorld, nodes: str, leader: str | None, term: int, members: list[str]) -> None:
    for node in nodes.split():
        world.peers[node].push(Leader(leader, term, members))
    await trio.sleep(0.01)


async def test_a_client_follows_the_members_after_older_disks_forgot_a_term(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await announce(world, "n1 n2 n3", "n1", 9, THREE)
        await announce(world, "n3", None, 10, THREE)  # this disk alone is not set back
        await announce(world, "n1 n2", "n2", 3, THREE)
        await announce(world, "n2", "n2", 3, ["n1", "n2"])
        assert client.members == ("n1", "n2")
        await announce(world, "n1", "n1", 2, THREE)  # lower terms are stale again
        assert client.members == ("n1", "n2")


async def test_a_stale_leader_does_not_take_a_client_back_to_old_members(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await announce(world, "n1 n2 n3", "n2", 5, THREE)
        await announce(world, "n1", "n1", 6, ["n1", "n2"])
        world.peers["n1"].reachable = False
        await world.peers["n1"].cut_connections()
        await announce(world, "n2", "n2", 5, ["n2", "n3"])
        assert client.members == ("n1", "n2")


@pytest.mark.parametrize("leader", ["n1", None])
async def test_one_older_disk_does_not_take_a_client_back_to_old_members(
    leader: str | None, autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world) as client:
        await announce(world, "n1 n2 n3", "n1", 9, THREE)
        await announce(world, "n1 n2", leader, 10, THREE)
        await announce(world, "n3", "n3", 2, ["n3"])  # its disk is from the time when it was the only member
        assert client.members == tuple(THREE)


async def test_a_leader_that_commits_names_the_members_whatever_its_term(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        await announce(world, "n1", "n1", 9, THREE)  # the client hears of this term from nobody else
        world.peers["n1"].reachable = False
        await world.peers["n1"].cut_connections()
        world.leader = "n2"
        await announce(world, "n2", "n2", 3, ["n2", "n3"])
        assert client.members == tuple(THREE)
        await client.submit(b"y")
        assert client.members == ("n2", "n3")


async def test_a_client_that_reaches_no_member_says_that_they_may_have_been_replaced(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    for peer in world.peers.values():
        peer.reachable = False
    async with client_of(world) as client:
        for call in (partial(client.submit, b"x", deadline_s=1), partial(client.query, b"q"), client.wait_connected):
            with pytest.raises(ClientError, match=r"knows \(n1, n2, n3\) answers.*current client\.toml") as caught:
                await call()
            assert "majority" not in str(caught.value)
