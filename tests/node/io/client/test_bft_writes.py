"""Tests of a client's commands to a BFT cluster: they are signed, and no reply of a single node settles them."""

import dataclasses
import random
from typing import Any

import pytest
import trio
from client_peer import CHAIN, CLUSTER
from signed_peers import KEY, SignedPeer, SignedWorld, client_of, first_of
from trio.testing import MockClock

from node.io.client.bft_writes import BftWrites
from node.io.client.client import BadCommand, Event, NotDone, OutcomeUnknown, SessionLost, Signing, open_client
from node.io.security.keys import verify
from node.protocol import NOT_ALL_UPGRADED, Code, Leader, Outcome, Refused, SessionOpened, SignedOpen, SignedSubmit
from node.state.signed_requests import submit_statement


def other_than(peer: SignedPeer, signed_world: SignedWorld) -> SignedPeer:
    found = next(other for other in signed_world.peers.values() if other is not peer)
    assert isinstance(found, SignedPeer)
    return found


def bundles(signed_world: SignedWorld) -> list[SignedSubmit]:
    return [m for peer in signed_world.peers.values() for m in peer.heard if type(m) is SignedSubmit]


async def test_the_result_of_a_command_contains_its_place_in_the_log(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        first, second = await client.submit(b"a"), await client.submit(b"b")
    assert (first.index, first.place, first.result, first.attempts) == (1, 0, b"did a", 1)
    assert (second.index, second.result) == (2, b"did b")
    assert signed_world.log == [(101, 1, b"a"), (101, 2, b"b")]


async def test_commands_that_are_started_together_share_one_signature_and_go_to_one_node(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"first")
        results = await client.submit_many([b"%d" % number for number in range(500)])
    assert [result.result for result in results] == [b"did %d" % number for number in range(500)]
    assert [len(message.seqs) for message in bundles(signed_world)] == [1, 500]
    bundle = bundles(signed_world)[1]
    signed = submit_statement(CLUSTER, bundle.session, bundle.low, bundle.seqs, bundle.commands)
    assert verify(KEY.public, signed, bundle.signature)
    assert not verify(KEY.public, signed + b"x", bundle.signature)


async def test_a_bundle_holds_as_many_commands_as_the_settings_say(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world, bundle=3) as client:
        await client.submit_many([b"%d" % number for number in range(10)])
    assert [len(message.seqs) for message in bundles(signed_world)] == [3, 3, 3, 1]


async def test_commands_with_too_many_bytes_for_one_bundle_are_sent_in_several(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit_many([bytes(60_000) for _ in range(40)])
    assert len(bundles(signed_world)) == 3
    assert all(sum(map(len, message.commands)) <= 1 << 20 for message in bundles(signed_world))


async def test_the_reply_of_a_single_node_does_not_settle_a_command(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        liar = other_than(first_of(client, signed_world), signed_world)
        for peer in signed_world.peers.values():
            assert isinstance(peer, SignedPeer)
            peer.keeps = True
        pending = client.begin(b"b", deadline_s=5)
        await trio.sleep(0.1)
        for _ in range(3):  # a repeated reply counts once
            liar.push(Outcome(101, 9, CHAIN, [2], [0], [b"a lie"]))
        await trio.sleep(1)
        assert not pending.done
        other = next(peer for peer in signed_world.peers.values() if peer is not liar)
        # Two Byzantine nodes are more than the cluster tolerates.
        other.push(Outcome(101, 9, CHAIN, [2], [0], [b"a lie"]))
        await trio.sleep(0.1)
        assert pending.done


async def test_commands_refused_for_lack_of_room_are_signed_again_once_others_have_outcomes(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        peers = [peer for peer in signed_world.peers.values() if isinstance(peer, SignedPeer)]
        for peer in peers:
            peer.keeps = True
        second = client.begin(b"b", deadline_s=60)
        await trio.sleep(0.01)
        third = client.begin(b"c", deadline_s=60)
        await trio.sleep(0.01)
        assert [(m.low, m.seqs) for m in bundles(signed_world)][-2:] == [(1, [2]), (1, [3])]
        for peer in peers:
            peer.push(Refused(0, 101, [3], int(Code.FULL), "too many results are remembered", None))
            peer.push(Outcome(101, 9, CHAIN, [2], [0], [b"done"]))
        await trio.sleep(5)
        assert second.done
        assert not third.done
        assert (2, [3]) in [(m.low, m.seqs) for m in bundles(signed_world)]


@pytest.mark.parametrize(
    "lie",
    [
        lambda m: [dataclasses.replace(m, results=[b"false"])],
        lambda m: [dataclasses.replace(m, index=m.index + 1)],
        lambda m: [dataclasses.replace(m, places=[7])],
        lambda m: [dataclasses.replace(m, chain=bytes(32))],
        lambda m: [],
        lambda m: [dataclasses.replace(m, seqs=[*m.seqs, 99])],
        lambda m: [Refused(0, m.session, m.seqs, int(Code.UNKNOWN_SESSION), "no", None), m],
        lambda m: [Refused(0, m.session, m.seqs, int(Code.BAD_COMMAND), "no", None)],
        lambda m: [Refused(0, m.session, m.seqs, int(Code.FORGOTTEN), "no", None)],
    ],
    ids=["result", "index", "place", "chain", "silence", "extra number", "unknown session", "bad command", "forgotten"],
)
async def test_one_byzantine_node_of_four_can_neither_fake_nor_suppress_an_outcome(
    autojump_clock: MockClock, signed_world: SignedWorld, lie: Any
) -> None:
    def about_outcomes(message: Any) -> list[Any]:
        said: list[Any] = lie(message) if type(message) is Outcome else [message]
        return said

    for liar in signed_world.peers:
        peer = signed_world.peers[liar]
        assert isinstance(peer, SignedPeer)
        peer.lie = about_outcomes
        async with open_client(
            signed_world.members, cluster=CLUSTER, dial=signed_world.dial, seed=1, signing=Signing(1)
        ) as client:
            result = await client.submit(b"told by " + liar.encode())
            assert result.result == b"did told by " + liar.encode()
            assert result.index == len(signed_world.log)
        peer.lie = None


async def test_a_session_that_one_node_invents_is_not_used(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    def invent(peer: Any, message: SignedOpen) -> list[Any]:
        return [SessionOpened(message.nonce, 666, 1, CHAIN)]

    for peer in signed_world.peers.values():
        peer.scripts[SignedOpen] = lambda peer, message: invent(peer, message) if peer.name == "n2" else None
    async with client_of(signed_world) as client:
        client.writes.leader = "n2"
        assert (await client.submit(b"a")).result == b"did a"
    assert {message.session for message in bundles(signed_world)} == {101}


async def test_a_command_that_a_node_does_not_pass_on_is_sent_to_others_and_applied_once(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    events: list[Event] = []
    async with client_of(signed_world, events, answer_ms=400) as client:
        await client.submit(b"a")
        censor = first_of(client, signed_world)
        censor.keeps = True
        began = trio.current_time()
        result = await client.submit(b"b")
        assert 0.4 < trio.current_time() - began < 0.6
        assert result.attempts > 1
        assert client.leader != censor.name
        began = trio.current_time()
        await client.submit(b"c")
        assert trio.current_time() - began < 0.1, "the next command goes to another node at once"
    assert [command for _, _, command in signed_world.log] == [b"a", b"b", b"c"]
    assert any(event.kind == "resend" and event.detail == "no answer" for event in events)


async def test_commands_of_a_node_that_falls_silent_go_to_another_before_the_answer_timeout(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world, answer_ms=5000) as client:
        await client.submit(b"a")
        dark = first_of(client, signed_world)
        dark.silent = True
        began = trio.current_time()
        assert (await client.submit(b"b")).result == b"did b"
        assert trio.current_time() - began < 0.5
        assert client.leader != dark.name


async def test_a_command_that_was_sent_and_has_no_outcome_never_fails_with_not_done(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            peer.scripts[SignedSubmit] = lambda peer, message: [
                Refused(0, message.session, message.seqs, int(Code.BUSY), "scripted", None)
            ]
        with pytest.raises(OutcomeUnknown, match="BUSY"):
            await client.submit(b"b", deadline_s=2)
        for peer in signed_world.peers.values():
            await peer.cut_connections()
            peer.reachable = False
        await trio.sleep(0.5)
        with pytest.raises(NotDone, match="the deadline has passed"):
            await client.submit(b"c", deadline_s=1)


async def test_a_command_that_a_busy_node_refuses_goes_to_another(autojump_clock: MockClock, signed_world: SignedWorld) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        busy = first_of(client, signed_world)
        busy.scripts[SignedSubmit] = lambda peer, message: [
            Refused(0, message.session, message.seqs, int(Code.BUSY), "scripted", None)
        ]
        began = trio.current_time()
        await client.submit(b"b")
        assert trio.current_time() - began < 0.3


async def test_a_bad_command_fails_alone_and_only_if_several_nodes_refuse_it(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    signed_world.bad = {b"bad"}
    async with client_of(signed_world) as client:
        commands = [b"good %d" % number for number in range(7)]
        pendings = [client.begin(command) for command in [*commands[:3], b"bad", *commands[3:]]]
        outcomes: list[Any] = []
        for pending in pendings:
            try:
                outcomes.append((await pending.wait()).result)
            except BadCommand as error:
                outcomes.append(str(error))
    good = [b"did " + command for command in commands]
    assert outcomes[:3] + outcomes[4:] == good
    assert "it is bad" in outcomes[3]
    assert sorted(command for _, _, command in signed_world.log) == sorted(commands)


async def test_when_a_session_is_lost_its_sent_commands_stay_unknown_and_a_new_one_is_opened(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        signed_world.owner.clear()
        with pytest.raises(SessionLost):
            await client.submit(b"b")
        assert (await client.submit(b"c")).result == b"did c"
    nonces = {m.nonce for peer in signed_world.peers.values() for m in peer.heard if type(m) is SignedOpen}
    assert len(nonces) == 2


async def test_a_session_can_be_opened_even_if_its_key_was_used_with_a_later_clock(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        assert isinstance(client.writes, BftWrites)
        signed_world.lowest_nonce = client.writes.opening.nonce + 1
        assert (await client.submit(b"a", deadline_s=5)).result == b"did a"


async def test_after_a_reconnection_the_client_introduces_itself_again(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            assert isinstance(peer, SignedPeer)
            peer.introduced.clear()
            await peer.cut_connections()
        assert (await client.submit(b"b")).result == b"did b"


async def test_after_a_restart_of_all_nodes_commands_in_flight_have_outcomes_before_the_answer_timeout(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world, answer_ms=5000) as client:
        await client.submit(b"a")
        peers = [peer for peer in signed_world.peers.values() if isinstance(peer, SignedPeer)]
        for peer in peers:
            peer.keeps = True
        pending = client.begin(b"b")
        await trio.sleep(0.05)
        for peer in peers:
            peer.keeps = peer.reachable = False
            await peer.cut_connections()
        await trio.sleep(0.05)
        for peer in peers:
            peer.reachable = True
        began = trio.current_time()
        assert (await pending.wait()).result == b"did b"
        assert trio.current_time() - began < 1


async def test_closing_the_client_fails_sent_commands_with_outcome_unknown(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            assert isinstance(peer, SignedPeer)
            peer.keeps = True
        pending = client.begin(b"b")
        await trio.sleep(0.05)
    with pytest.raises(OutcomeUnknown, match="closed"):
        pending.outcome()


async def test_a_single_node_cannot_take_members_away_from_a_client_that_signs(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        connected = client.connected
        liar = first_of(client, signed_world)
        for members in ([f"{liar.name}"], [""], ["one two three four five"]):
            liar.push(Leader(liar.name, 1 << 40, members))
            await trio.sleep(0.01)
        assert client.connected == connected
        await client.submit(b"b")


async def test_a_late_refusal_of_a_larger_bundle_does_not_fail_a_valid_command(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            assert isinstance(peer, SignedPeer)
            peer.keeps = True
        pending = client.begin(b"b", deadline_s=5)
        await trio.sleep(0.1)
        for peer in signed_world.peers.values():
            peer.push(Refused(0, 101, [2, 3], int(Code.BAD_COMMAND), "one of them is malformed", None))
        await trio.sleep(0.1)
        assert not pending.done


def too_new(peer: Any, message: SignedSubmit) -> list[Any]:
    return [Refused(0, message.session, message.seqs, int(Code.BAD_COMMAND), f"{NOT_ALL_UPGRADED}, and be connected", None)]


@pytest.mark.parametrize("commands", [[b"b"], [b"b", b"c"]], ids=["alone", "in a bundle"])
async def test_a_command_that_one_node_has_accepted_does_not_fail_because_the_others_miss_a_member(
    autojump_clock: MockClock, signed_world: SignedWorld, commands: list[bytes]
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        accepting = first_of(client, signed_world)
        accepting.keeps = True
        for peer in signed_world.peers.values():
            if peer is not accepting:
                peer.scripts[SignedSubmit] = too_new
        pendings = [client.begin(command, deadline_s=60) for command in commands]
        await trio.sleep(20)
        sent = next(m for m in accepting.heard if type(m) is SignedSubmit and m.commands == commands)
        assert sum(sent in peer.heard for peer in signed_world.peers.values()) >= 3
        signed_world.order(sent)
        await trio.sleep(0.1)
        assert [pending.outcome().result for pending in pendings] == [b"did " + command for command in commands]


async def test_a_command_that_is_too_new_for_every_node_fails_at_once(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            peer.scripts[SignedSubmit] = too_new
        with trio.fail_after(1), pytest.raises(BadCommand, match=NOT_ALL_UPGRADED):
            await client.submit(b"b")


async def test_a_client_that_was_busy_itself_does_not_take_its_node_for_silent(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        for peer in signed_world.peers.values():
            assert isinstance(peer, SignedPeer)
            peer.keeps = True
        preferred = client.leader
        client.begin(b"b")
        await trio.sleep(0.05)
        autojump_clock.jump(0.2)
        client.writes.tick()
        await trio.sleep(0.2)
        assert (client.leader, len(bundles(signed_world))) == (preferred, 2)


def silence(signed_world: SignedWorld) -> list[SignedPeer]:
    """Let no node answer by itself any more, and return the nodes."""
    peers = [peer for peer in signed_world.peers.values() if isinstance(peer, SignedPeer)]
    for peer in peers:
        peer.keeps = True
    return peers


@pytest.mark.parametrize("lie", [1, 2])
async def test_a_command_is_settled_exactly_when_the_latest_reports_of_enough_nodes_on_it_agree(
    autojump_clock: MockClock, signed_world: SignedWorld, lie: int
) -> None:
    """Reports on whole bundles and on parts of them, true and false, are mixed at random and compared with a plain count."""
    rng = random.Random(lie)
    async with open_client(signed_world.members, cluster=CLUSTER, dial=signed_world.dial, seed=1, signing=Signing(lie)) as client:
        await client.submit(b"a")
        peers = silence(signed_world)
        for _ in range(60):
            commands = [client.begin(b"b", deadline_s=600) for _ in range(3)]
            await trio.sleep(0.001)
            latest: dict[int, dict[str, bytes]] = {pending.seq: {} for pending in commands}
            expected: dict[int, bytes] = {}
            while len(expected) < len(commands):
                peer = rng.choice(peers)
                seqs = list(latest) if rng.random() < 0.7 else rng.sample(list(latest), rng.randrange(4))
                results = [b"false" if rng.random() < 0.1 else b"true %d" % seq for seq in seqs]
                peer.push(Outcome(101, 9, CHAIN, seqs, seqs, results))
                await trio.sleep(0.001)
                for seq, result in zip(seqs, results, strict=True):
                    latest[seq][peer.name] = result
                    if list(latest[seq].values()).count(result) > lie:
                        expected.setdefault(seq, result)
                assert {pending.seq: pending.result for pending in commands if pending.done} == expected
            assert all(pending.place == pending.seq for pending in commands)


async def test_a_report_on_a_bundle_still_counts_after_its_commands_were_signed_again(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        first, second, third, _ = silence(signed_world)
        commands = [client.begin(b"b", deadline_s=60), client.begin(b"c", deadline_s=60)]
        await trio.sleep(0.01)
        outcome = Outcome(101, 9, CHAIN, [2, 3], [0, 1], [b"did b", b"did c"])
        first.push(outcome)
        second.push(Refused(0, 101, [2, 3], int(Code.FULL), "too many results are remembered", None))
        assert isinstance(client.writes, BftWrites)
        signatures = client.writes.bundles.signatures
        await trio.sleep(1)
        assert client.writes.bundles.signatures > signatures
        assert not any(pending.done for pending in commands)
        third.push(outcome)
        await trio.sleep(0.01)
        assert [pending.outcome().result for pending in commands] == outcome.results


async def test_a_refusal_replaces_what_its_node_has_reported_on_the_bundle(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        first, second, *_ = silence(signed_world)
        pending = client.begin(b"b", deadline_s=60)
        outcome = Outcome(101, 9, CHAIN, [2], [0], [b"did b"])
        for peer, message in (first, outcome), (first, Refused(0, 101, [2], int(Code.FORGOTTEN), "no", None)), (second, outcome):
            await trio.sleep(0.01)
            peer.push(message)
        await trio.sleep(0.01)
        assert not pending.done


async def test_a_command_that_expires_counts_the_reports_on_its_bundle_and_leaves_them_to_the_others(
    autojump_clock: MockClock, signed_world: SignedWorld
) -> None:
    async with client_of(signed_world) as client:
        await client.submit(b"a")
        first, second, *_ = silence(signed_world)
        hasty, patient = client.begin(b"b", deadline_s=0.1), client.begin(b"c", deadline_s=60)
        await trio.sleep(0.01)
        outcome = Outcome(101, 9, CHAIN, [2, 3], [0, 1], [b"did b", b"did c"])
        first.push(outcome)
        with pytest.raises(OutcomeUnknown, match="1 nodes reported on it, 2 must agree"):
            await hasty.wait()
        second.push(outcome)
        await trio.sleep(0.01)
        assert patient.outcome().result == b"did c"
        assert hasty.error is not None
