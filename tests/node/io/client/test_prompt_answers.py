"""Tests that a write does not wait for the client's time-out when the client knows enough to ask again at once."""

from typing import Any

import pytest
import signed_peers
import trio
from client_peer import Peer, PeerWorld, client_of
from signed_peers import SignedWorld, first_of
from trio.testing import MockClock

from node.io.client.client import NotDone, Settings
from node.protocol import Code, Leader, OpenSession, SignedOpen, Submit

ANSWER_S = Settings().answer_ms / 1000
"""Without a reason to ask earlier, the client repeats a request after this time."""
AT_ONCE_S = 0.05


def keep(peer: Peer, message: Any) -> list[Any]:
    """The script of a node that accepts a request, and never answers it."""
    return []


# ----------------------------------------------------------------------------------------------------------- Raft


@pytest.mark.parametrize("lost", [Submit, OpenSession])
async def test_a_request_is_sent_again_when_the_same_node_leads_a_new_term(
    autojump_clock: MockClock, world: PeerWorld, lost: type
) -> None:
    async with client_of(world) as client:
        world.peers["n1"].scripts[lost] = keep
        pending = client.begin(b"x")
        await trio.sleep(AT_ONCE_S)
        world.peers["n1"].scripts.clear()

        world.lead("n1")
        await trio.sleep(AT_ONCE_S)

        assert pending.succeeded


async def test_a_new_term_causes_one_copy_however_many_nodes_announce_it(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        world.peers["n1"].scripts[Submit] = keep
        client.begin(b"x")
        await trio.sleep(AT_ONCE_S)

        world.lead("n1")
        await trio.sleep(AT_ONCE_S)

        assert len(world.submits()) == 2


async def test_a_refusal_after_the_start_of_an_election_still_proves_that_a_command_was_not_applied(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    def step_down(peer: Peer, message: Submit) -> list[Any]:
        world.leader = None
        return [Leader(None, 2), peer.refused(0, message.session, message.seqs, Code.NOT_LEADER)]

    async with client_of(world) as client:
        world.peers["n1"].scripts[Submit] = step_down

        with pytest.raises(NotDone):
            await client.submit(b"x", deadline_s=0.5)


async def test_a_client_leaves_a_replaced_leader_that_has_not_stepped_down(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        world.peers["n1"].scripts[Submit] = keep
        pending = client.begin(b"x")
        await trio.sleep(AT_ONCE_S)

        world.lead("n2", tell=False)
        world.peers["n3"].push(Leader("n2", world.term))
        await trio.sleep(AT_ONCE_S)

        assert pending.succeeded


@pytest.mark.parametrize("hinted", [False, True], ids=["it names itself", "its follower names it"])
async def test_a_client_that_cannot_reach_the_new_leader_does_not_return_to_the_replaced_one(
    autojump_clock: MockClock, world: PeerWorld, hinted: bool
) -> None:
    """It must stay with the new leader, in order to open a tunnel to it."""
    world.peers["n2"].reachable = False
    outdated = [peer for peer in world.peers.values() if peer.name != "n3"]
    async with client_of(world) as client:
        await client.submit(b"first")
        for peer in outdated:
            peer.scripts[Submit] = lambda peer, message: [peer.refused(0, message.session, message.seqs, Code.NOT_LEADER, "n1")]
        if not hinted:
            world.peers["n1"].scripts[Submit] = keep
        client.begin(b"x")
        await trio.sleep(0.001)

        world.lead("n2", tell=False)
        world.peers["n3"].push(Leader("n2", world.term))
        leaders = set()
        for _ in range(200):
            await trio.sleep(0.01)
            leaders.add(client.leader)

        assert leaders == {"n2"}


# ------------------------------------------------------------------------------------------------------------ BFT


@pytest.mark.parametrize("closes", [False, True], ids=["it is silent", "it closes the connection"])
async def test_the_first_write_does_not_wait_for_a_dead_node(
    autojump_clock: MockClock, signed_world: SignedWorld, closes: bool
) -> None:
    # With this long silence, the client must turn away before it closes the connection itself.
    async with signed_peers.client_of(signed_world, silence_ms=10_000) as client:
        dead = first_of(client, signed_world)
        dead.silent, dead.reachable = True, False
        pending = client.begin(b"x")
        await trio.sleep(0.001)

        if closes:
            await dead.cut_connections()
        await trio.sleep(AT_ONCE_S if closes else ANSWER_S / 2)

        assert pending.succeeded


async def test_the_first_write_waits_only_once_for_a_node_that_passes_nothing_on(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with signed_peers.client_of(signed_world) as client:
        first_of(client, signed_world).keeps = True

        pending = client.begin(b"x")
        await trio.sleep(ANSWER_S + AT_ONCE_S)

        assert pending.succeeded


async def test_a_node_that_connects_after_the_session_was_opened_is_asked_to_confirm_it(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    for peer in list(signed_world.peers.values())[1:]:
        peer.reachable = False
    async with signed_peers.client_of(signed_world, reconnect_max_ms=20) as client:
        pending = client.begin(b"x")
        await trio.sleep(AT_ONCE_S)

        signed_world.peers["n2"].reachable = True
        await trio.sleep(AT_ONCE_S)

        assert pending.succeeded


async def test_nodes_that_all_refuse_a_session_are_not_asked_without_a_pause(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    def refuse(peer: Peer, message: SignedOpen) -> list[Any]:
        return [peer.refused(message.nonce, 0, [], Code.STOPPING)]

    async with signed_peers.client_of(signed_world) as client:
        for peer in signed_world.peers.values():
            peer.scripts[SignedOpen] = refuse

        client.begin(b"x")
        await trio.sleep(5)

    asked = [message for peer in signed_world.peers.values() for message in peer.heard if type(message) is SignedOpen]
    assert len(asked) < 500  # a request to each node in every tick would be 2,000
