"""Tests of a client's commands with scripted nodes: every command has exactly one outcome, whatever happens."""

import itertools
import random
from typing import Any

import pytest
import trio
from client_peer import CHAIN, Peer, PeerWorld, client_of, gather
from trio.testing import MockClock

from node.io.client.client import BadCommand, Event, NotDone, OutcomeUnknown, Overloaded, PendingCommand
from node.io.client.link import Channel
from node.io.client.raft_writes import RaftWrites
from node.io.client.types import Budget, SessionLost
from node.protocol import Code, OpenSession, Outcome, Refused, Submit


async def test_the_result_of_a_command_contains_its_place_in_the_log(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        first = await client.submit(b"a")
        second = await client.submit(b"b")
    assert (first.index, first.place, first.result, first.attempts) == (1, 0, b"did a", 1)
    assert (second.index, second.result) == (2, b"did b")
    assert world.log == [(101, 1, b"a"), (101, 2, b"b")]


async def test_commands_that_are_started_together_are_sent_in_one_frame(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        results = await client.submit_many([b"%d" % i for i in range(1000)])
    assert [result.result for result in results] == [b"did %d" % i for i in range(1000)]
    assert [len(submit.seqs) for submit in world.submits()] == [1, 1000]
    assert [seq for _, seq, _ in world.log] == list(range(1, 1002))


async def test_many_commands_in_flight_do_not_all_travel_together(autojump_clock: MockClock, world: PeerWorld) -> None:
    """So the client starts new commands while the nodes work on others."""
    again: list[PendingCommand] = []

    def answer_together(peer: Peer, message: Submit) -> list[Any]:
        count = len(message.seqs)
        return [Outcome(message.session, 1, CHAIN, message.seqs, list(range(count)), [b""] * count)]

    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = answer_together
        first = [client.begin(b"a", callback=lambda pending: again.append(client.begin(b"b"))) for _ in range(600)]
        await gather(first)
        await gather(again)
    assert [len(submit.seqs) for submit in world.submits()] == [1, 600, 300, 300]


async def test_no_more_commands_are_in_flight_than_the_window_allows(autojump_clock: MockClock, world: PeerWorld) -> None:
    held: list[Submit] = []

    def hold(peer: Peer, message: Submit) -> list[Any]:
        held.append(message)
        return []

    async with client_of(world, window=10, answer_ms=100_000) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = hold
        pendings = [client.begin(b"%d" % i) for i in range(25)]
        await trio.sleep(0.05)
        assert [len(message.seqs) for message in held] == [10]
        world.peers["n1"].scripts.clear()
        for answer in world.peers["n1"].apply(held[0]):
            world.peers["n1"].push(answer)
        assert len(await gather(pendings)) == 25
    assert len(world.log) == 26


async def test_low_is_the_number_up_to_which_all_commands_have_outcomes(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        for i in range(3):
            await client.submit(b"%d" % i)
    assert [(submit.low, submit.seqs) for submit in world.submits()] == [(0, [1]), (1, [2]), (2, [3])]


async def test_long_commands_are_split_into_several_frames(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit_many([bytes([i]) * 400_000 for i in range(7)])
    assert max(sum(map(len, submit.commands)) for submit in world.submits()) <= 1 << 20
    assert len(world.log) == 7


async def test_callbacks_are_called_once_and_may_begin_the_next_command(autojump_clock: MockClock, world: PeerWorld) -> None:
    seen: list[bytes] = []
    async with client_of(world) as client:

        def again(pending: PendingCommand) -> None:
            seen.append(pending.outcome().result)
            if len(seen) < 50:
                client.begin(b"%d" % len(seen), callback=again)

        client.begin(b"0", callback=again)
        with trio.fail_after(5):
            while len(seen) < 50:
                await trio.sleep(0.01)
    assert seen == [b"did %d" % i for i in range(50)]


@pytest.mark.parametrize(("tick_s", "has_failed"), [(0.01, True), (1.0, False)])
async def test_a_deadline_is_noticed_at_the_next_tick(
    autojump_clock: MockClock, world: PeerWorld, tick_s: float, has_failed: bool
) -> None:
    world.leader = None
    async with client_of(world) as client:
        assert isinstance(client.writes, RaftWrites)
        client.writes.tick_s = tick_s

        pending = client.begin(b"x", deadline_s=0.1)
        await trio.sleep(0.5)

        assert pending.done == has_failed


async def test_a_full_queue_refuses_at_once(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.leader = None
    async with client_of(world, queue=3) as client:
        pendings = [client.begin(b"x", deadline_s=0.1) for _ in range(3)]
        with pytest.raises(Overloaded, match="3 commands wait"):
            client.begin(b"y")
        assert await gather(pendings) == [NotDone] * 3


async def test_a_bad_command_fails_alone(autojump_clock: MockClock, world: PeerWorld) -> None:
    def check(peer: Peer, message: Submit) -> list[Any]:
        good = Submit(message.session, message.low, [], [])
        refused = []
        for seq, command in zip(message.seqs, message.commands, strict=True):
            if command == b"bad":
                refused.append(Refused(0, message.session, [seq], int(Code.BAD_COMMAND), "user -1 is negative", None))
            else:
                good.seqs.append(seq)
                good.commands.append(command)
        return [*refused, *peer.apply(good)]

    world.peers["n1"].scripts[Submit] = check
    async with client_of(world) as client:
        pendings = [client.begin(command) for command in (b"a", b"bad", b"b")]
        assert await gather(pendings) == [b"did a", BadCommand, b"did b"]
        assert str(pendings[1].error) == "user -1 is negative"


async def test_a_command_refused_for_lack_of_a_quorum_fails_with_not_done(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lambda peer, m: [peer.refused(0, m.session, m.seqs, Code.NO_QUORUM, None)]
        with pytest.raises(NotDone, match=r"deadline has passed; latest problem: n1: NO_QUORUM: scripted"):
            await client.submit(b"y", deadline_s=0.5)
    assert len(world.log) == 1


async def test_without_any_answer_the_outcome_is_unknown(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lambda peer, m: []
        start = trio.current_time()
        with pytest.raises(OutcomeUnknown, match="deadline has passed"):
            await client.submit(b"y", deadline_s=0.5)
        assert trio.current_time() - start < 0.52


async def test_without_a_leader_a_command_fails_with_not_done(autojump_clock: MockClock, world: PeerWorld) -> None:
    world.leader = None
    async with client_of(world) as client:
        with pytest.raises(NotDone, match="no leader is known"):
            await client.submit(b"y", deadline_s=0.5)


async def test_the_outcome_stays_unknown_if_only_the_second_copy_of_a_command_was_refused(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lambda peer, m: []
        pending = client.begin(b"y", deadline_s=2)
        await trio.sleep(0.05)
        await world.peers["n1"].cut_connections()
        world.peers["n1"].scripts[Submit] = lambda peer, m: [peer.refused(0, m.session, m.seqs, Code.NO_QUORUM, None)]
        with pytest.raises(OutcomeUnknown):
            await pending.wait()


async def test_the_outcome_stays_unknown_if_the_second_copy_of_a_command_meets_a_full_outbox(
    autojump_clock: MockClock, world: PeerWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = Channel.put
    async with client_of(world, answer_ms=200) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lambda peer, m: []
        pending = client.begin(b"y", deadline_s=2)
        await trio.sleep(0.05)

        # Pings still fit, so that the connection stays open.
        monkeypatch.setattr(Channel, "put", lambda channel, message: type(message) is not Submit and put(channel, message))

        with pytest.raises(OutcomeUnknown):
            await pending.wait()


async def test_a_command_that_was_lost_without_a_lost_connection_is_sent_again(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    async with client_of(world, answer_ms=200) as client:
        await client.submit(b"x")

        def drop_once(peer: Peer, message: Submit) -> list[Any]:
            peer.scripts.clear()
            return []

        world.peers["n1"].scripts[Submit] = drop_once
        start = trio.current_time()
        result = await client.submit(b"y")
        assert result.attempts == 2
        assert 0.2 < trio.current_time() - start < 0.4


@pytest.mark.medium
@pytest.mark.simulation
async def test_retries_stay_within_their_budget_during_an_outage(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.peers["n1"].scripts[Submit] = lambda peer, m: [peer.refused(0, m.session, m.seqs, Code.BUSY, None)]
        before = sum(len(submit.seqs) for submit in world.submits())
        for _ in range(2000):  # 200/s for 10 s, all are refused
            client.begin(b"y", deadline_s=60)
            await trio.sleep(0.005)
        copies = sum(len(submit.seqs) for submit in world.submits()) - before - 2000
        assert client.writes.budget.cap < copies < 0.2 * 2000 + 10 * 10 + client.writes.budget.cap + 10
        world.peers["n1"].scripts.clear()
        world.lead("n1")
        with trio.fail_after(60):
            while client.writes.busy:
                await trio.sleep(0.1)
    assert len(world.log) == 2001


def test_a_budget_grows_with_every_request_and_with_time() -> None:
    budget = Budget(0.1, 5.0, cap=20.0)
    budget.start(0.0)
    assert budget.take(100, 0.0) == 20
    budget.earn(100)
    assert budget.take(100, 0.0) == 10
    assert budget.take(100, 1.0) == 5
    assert budget.take(100, 1000.0) == 20
    assert budget.take(100, 999.0) == 0


async def test_a_session_that_expired_while_idle_is_replaced_unnoticed(autojump_clock: MockClock, world: PeerWorld) -> None:
    async with client_of(world) as client:
        await client.submit(b"x")
        world.expire_sessions()
        pending = client.begin(b"y")
        assert (await pending.wait()).result == b"did y"
        assert (pending.session, pending.seq) == (client.writes.session, 1)
        assert pending.session != 101
    assert [(seq, command) for _, seq, command in world.log] == [(1, b"x"), (1, b"y")]


async def test_commands_of_several_frames_keep_their_order_in_a_new_session(autojump_clock: MockClock, world: PeerWorld) -> None:
    # Two of these do not fit into one frame, so each is refused on its own.
    commands = [bytes([number]) * 600_000 for number in range(3)]
    async with client_of(world) as client:
        await client.submit(b"x")
        world.expire_sessions()

        await gather([client.begin(command) for command in commands])

    assert [command[0] for _, _, command in world.log[1:]] == [0, 1, 2]


async def test_a_refused_retry_does_not_say_that_the_first_copy_had_no_effect(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    def apply_silently(peer: Peer, message: Submit) -> list[Any]:
        peer.apply(message)
        return []

    def refuse_as_too_long(peer: Peer, message: Submit) -> list[Any]:
        return [peer.refused(0, message.session, message.seqs, Code.BAD_COMMAND)]

    world.peers["n1"].scripts[Submit] = apply_silently
    world.peers["n2"].scripts[Submit] = refuse_as_too_long
    async with client_of(world) as client:
        pending = client.begin(b"long")
        await trio.sleep(0.1)
        assert len(world.log) == 1

        world.lead("n2")

        assert await gather([pending]) == [OutcomeUnknown]


async def test_a_lost_session_fails_only_the_commands_that_may_have_been_applied(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    events: list[Event] = []
    async with client_of(world, events) as client:
        await client.submit(b"x")

        def apply_silently(peer: Peer, message: Submit) -> list[Any]:
            peer.apply(message)
            return []

        world.peers["n1"].scripts[Submit] = apply_silently
        doubtful = [client.begin(b"d%d" % i) for i in range(3)]
        await trio.sleep(0.02)
        world.expire_sessions()
        world.lead("n2")  # n1 never answers; n2 does not know the session
        await trio.sleep(0.001)
        certain = [client.begin(b"c%d" % i) for i in range(3)]
        assert await gather(doubtful) == [SessionLost] * 3
        assert await gather(certain) == [b"did c%d" % i for i in range(3)]
    assert len(world.log) == 7
    assert [event.kind for event in events].count("session_lost") == 1


async def test_the_first_command_opens_the_session_and_a_refused_request_for_it_is_repeated(
    autojump_clock: MockClock, world: PeerWorld
) -> None:
    refusals = iter(range(3))

    def busy(peer: Peer, message: OpenSession) -> list[Any] | None:
        return [peer.refused(message.request, 0, [], Code.BUSY, None)] if next(refusals, None) is not None else None

    world.peers["n1"].scripts[OpenSession] = busy
    async with client_of(world) as client:
        await trio.sleep(1)
        assert not any(type(message) is OpenSession for message in world.peers["n1"].heard)
        with trio.fail_after(2):
            await client.submit(b"x")
    assert world.sessions == [101]


async def disturb(world: PeerWorld, rng: random.Random) -> None:
    """Change leaders, cut connections, silence nodes and lose sessions at random, until cancelled."""
    names = list(world.peers)
    while True:
        await trio.sleep(rng.uniform(0, 0.3))
        peer = world.peers[rng.choice(names)]
        fault = rng.randrange(5)
        if fault == 0:
            world.lead(rng.choice([*names, None]), tell=rng.random() < 0.8)
        elif fault == 1:
            await peer.cut_connections()
        elif fault == 2:
            peer.silent = rng.random() < 0.3
        elif fault == 3 and rng.random() < 0.3:
            world.sessions[:] = [0] * len(world.sessions)
        else:
            peer.reachable = rng.random() < 0.7


@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(12))
async def test_under_random_faults_every_command_has_one_correct_outcome(
    autojump_clock: MockClock, world: PeerWorld, seed: int
) -> None:
    rng = random.Random(seed)

    def flaky(peer: Peer, message: Submit) -> list[Any] | None:
        roll = rng.random()
        if peer.name != world.leader or roll < 0.5:
            return None
        if roll < 0.65:  # applied, but never answered
            peer.usual(message)
            return []
        if roll < 0.75:
            peer.usual(message)
            return [peer.refused(0, message.session, message.seqs, Code.LOST, None)]
        if roll < 0.85:
            return [peer.refused(0, message.session, message.seqs, Code.BUSY, None)]
        return []

    for peer in world.peers.values():
        peer.scripts[Submit] = flaky
    pendings: list[PendingCommand] = []
    calls: list[int] = []
    async with client_of(world, answer_ms=150) as client, trio.open_nursery() as nursery:
        nursery.start_soon(disturb, world, rng)
        for number in range(400):
            pendings.append(
                client.begin(b"%d" % number, deadline_s=3, callback=lambda _, n=number: calls.append(n))  # type: ignore[misc]
            )
            await trio.sleep(rng.uniform(0, 0.02))
        await trio.sleep(4)
        nursery.cancel_scope.cancel()
    assert sorted(calls) == list(range(400))
    times = dict.fromkeys((b"%d" % number for number in range(400)), 0)
    for _, _, command in world.log:
        times[command] += 1
    kinds = {"done": 0, "not done": 0, "unknown": 0}
    for number, pending in enumerate(pendings):
        applied = times[b"%d" % number]
        if pending.error is None:
            kinds["done"] += 1
            assert applied == 1
            assert pending.result == b"did %d" % number
        elif isinstance(pending.error, NotDone):
            kinds["not done"] += 1
            assert applied == 0
        else:
            kinds["unknown"] += 1
            assert applied <= 1
    assert kinds["done"] > 50, kinds  # otherwise the run tested nothing
    assert max(itertools.chain(times.values())) == 1
