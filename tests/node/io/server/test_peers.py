"""Tests of connections to peers: they are reopened, closed when the peer is silent, limited in memory, and independent of each
other."""

import math
import random
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from incoming_bench import CONFIG
from trio.testing import MockClock

from consensus import wire
from consensus.raft.messages import AppendEntriesReply, PreVote, RequestVoteReply
from node.io.config.config import Address, Member, Timing
from node.io.net.frames import FrameStream, HandshakeError
from node.io.net.reactor import Reactor
from node.io.server.peers import GIVE_UP_S, LONGEST_BACKOFF_S, QUEUE_BYTES, SILENCE_S, PeerLink, Peers
from node.io.server.watches import watch_members
from node.protocol import Chunk, Goodbye, Hello, Ping, Pong

CLUSTER = "3f2a9c01"
Script = Callable[[FrameStream], Any]


class Far:
    """The other side of a link. `script` handles each new connection. Without a script, all connections are refused."""

    def __init__(self, nursery: trio.Nursery, script: Script | None) -> None:
        self.nursery = nursery
        self.script = script
        self.dials: list[float] = []  # when the link tried to connect
        self.heard: list[Any] = []  # messages received, without Hello and Ping
        self.notes: list[tuple[str, dict[str, Any]]] = []  # what the link has logged
        self.states: list[bool] = []  # whether the link was connected, after each change
        self.reactor = Reactor()
        nursery.start_soon(self.reactor.drive)

    async def dial(self, member: Member) -> FrameStream:
        await trio.lowlevel.checkpoint()
        self.dials.append(trio.current_time())
        if self.script is None:
            raise HandshakeError(f"{member.id}: refused, attempt {len(self.dials)}")
        near, far = trio.testing.memory_stream_pair()
        self.nursery.start_soon(self._meet, FrameStream(far))
        return FrameStream(near)

    async def _meet(self, frames: FrameStream) -> None:
        assert self.script is not None
        await self.script(frames)

    async def answer(self, frames: FrameStream) -> None:
        """Behave like a correct peer."""
        while messages := await frames.receive():
            for message in messages:
                if type(message) is Hello:
                    await frames.send([wire.encode(Hello(wire.VERSION, CLUSTER, "node"))])
                elif type(message) is Ping:
                    await frames.send([wire.encode(Pong(message.stamp))])
                else:
                    self.heard.append(message)

    async def fall_silent(self, frames: FrameStream) -> None:
        await frames.send([wire.encode(Hello(wire.VERSION, CLUSTER, "node"))])
        await trio.sleep_forever()

    def link(self, role: str = "peer") -> PeerLink:
        member = Member("n2", "B", Address("127.0.0.1", 7000))
        return PeerLink(
            member=member,
            role=role,
            cluster=CLUSTER,
            dial=self.dial,
            rng=random.Random(1),
            note=lambda event, **fields: self.notes.append((event, fields)),
            round_trip=lambda peer, seconds: None,
            changed=lambda peer, up: self.states.append(up),
            reactor=self.reactor,
        )

    def reasons(self, event: str) -> list[str]:
        return [fields["reason"] for name, fields in self.notes if name == event]


async def test_a_connection_on_which_nothing_is_received_is_replaced(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        far.script = far.fall_silent
        link = far.link()
        nursery.start_soon(link.run)
        await trio.sleep(0.05)
        assert link.connected
        far.script = far.answer
        await trio.sleep(SILENCE_S + 0.3)
        assert len(far.dials) == 2
        assert link.connected
        assert far.states == [True, False, True]
        assert far.reasons("peer_lost") == [f"silent for {SILENCE_S:g} s"]
        await trio.sleep(30)
        assert len(far.dials) == 2  # a peer that answers stays connected
        nursery.cancel_scope.cancel()


async def test_a_link_stays_open_while_a_long_message_is_on_its_way_although_no_answer_can_arrive(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sent(frames: FrameStream) -> tuple[int, int]:
        """A message of 3 MB over a link with 1 MB a second. Later, a proxy accepts everything, although the peer is gone."""
        acknowledged = int((trio.current_time() - began) * 1_000_000)
        return acknowledged, max(0, 3_000_000 - acknowledged)

    monkeypatch.setattr(FrameStream, "sent", sent)
    async with trio.open_nursery() as nursery:
        began = trio.current_time()
        far = Far(nursery, None)
        far.script = far.fall_silent
        link = far.link()
        nursery.start_soon(link.run)
        await trio.sleep(3)
        assert len(far.dials) == 1
        await trio.sleep(SILENCE_S + 0.3)
        assert len(far.dials) == 2
        nursery.cancel_scope.cancel()


async def test_a_process_that_was_paused_itself_does_not_close_its_connections() -> None:
    clock = MockClock()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            far = Far(nursery, None)
            far.script = far.answer
            link = far.link()
            nursery.start_soon(link.run)
            await trio.testing.wait_all_tasks_blocked()
            for _ in range(5):
                clock.jump(2.0)  # as if this process had been paused; the answers to its pings have arrived, but are not read yet
                await trio.testing.wait_all_tasks_blocked()
                clock.jump(0.1)
                await trio.testing.wait_all_tasks_blocked()
                assert link.connected
            assert len(far.dials) == 1
            nursery.cancel_scope.cancel()

    await trio.to_thread.run_sync(lambda: trio.run(main, clock=clock))


async def test_a_link_tries_to_reach_an_absent_peer_with_growing_pauses_and_rarely_logs_it(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        link = far.link()
        nursery.start_soon(link.run)
        await trio.sleep(60)
        nursery.cancel_scope.cancel()
    pauses = [later - earlier for earlier, later in zip(far.dials, far.dials[1:], strict=False)]
    assert max(pauses[:3]) < 0.2
    assert max(pauses) <= LONGEST_BACKOFF_S
    assert len(far.dials) < 60 / LONGEST_BACKOFF_S * 3
    logged = far.reasons("peer_unreachable")
    assert logged[0] == "n2: refused, attempt 1"
    assert len(logged) <= 7
    assert far.notes[1][1]["held_back"] > 10
    assert not link.put(b"x")


async def test_an_invalid_message_from_a_peer_ends_only_the_connection_and_the_link_reconnects(autojump_clock: MockClock) -> None:
    hello = wire.encode(Hello(wire.VERSION, CLUSTER, "node"))
    frame = [(b"\xff\xff\xff\xff", "a frame of 4294967295 bytes is announced"), (b"\0\0\0\1\xc1", "holds no message")]
    messages = [
        (PreVote(1, 1, 1), "unexpected PreVote"),
        (Goodbye("no peer of mine"), "refused: no peer of mine"),
        (Hello(99, CLUSTER, "node"), "speaks version 99"),
        (Hello(wire.OLDEST - 1, CLUSTER, "node"), "Upgrade through 0.8.0, or stop all nodes"),
        (Hello(wire.VERSION, "aaaaaa", "node"), "of cluster aaaaaa"),
    ]
    for raw, reason in [*frame, *((None, words) for _, words in messages)]:
        said = next((message for message, words in messages if words == reason), None)

        async def nonsense(frames: FrameStream, raw: bytes | None = raw, said: Any = said) -> None:
            await frames.send([hello])
            if raw is not None:
                await frames.stream.send_all(raw)
            else:
                await frames.send([wire.encode(said)])
            await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            far = Far(nursery, nonsense)
            link = far.link()
            nursery.start_soon(link.run)
            await trio.sleep(0.5)
            assert len(far.dials) > 2
            assert any(reason in fields.get("reason", "") for _, fields in far.notes), reason
            far.script = far.answer
            await trio.sleep(1)
            assert link.connected
            nursery.cancel_scope.cancel()


async def test_an_unexpected_exception_is_logged_and_the_link_reconnects(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        far.script = far.answer
        link = far.link()
        link._round_trip = lambda peer, seconds: 1 / 0  # type: ignore[assignment, return-value]
        nursery.start_soon(link.run)
        await trio.sleep(3)
        assert any("ZeroDivisionError" in reason for reason in far.reasons("peer_lost"))
        assert len(far.dials) > 3
        nursery.cancel_scope.cancel()


async def test_messages_are_queued_up_to_a_limit_and_dropped_beyond_it(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        made: list[PeerLink] = []

        def open_link(peer: str, role: str) -> PeerLink:
            made.append(far.link(role))
            return made[-1]

        peers = Peers(open_link, nursery)
        peers.send([("n2", PreVote(1, 1, 1))])
        assert peers.dropped == 1  # there is no connection yet; the protocols repeat their messages
        far.script = far.fall_silent
        await trio.sleep(0.05)
        assert made[0].connected
        big = Chunk(1, 1, 2, bytes(4 << 20))
        peers.send([("n2", big)] * 20)
        # The queue already contains Hello and a ping.
        assert peers.dropped == 1 + 20 - QUEUE_BYTES // (4 << 20) + 1
        nursery.cancel_scope.cancel()


async def test_snapshot_pieces_have_their_own_connection_which_is_opened_when_first_needed(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far, far_bulk = Far(nursery, None), Far(nursery, None)
        far.script, far_bulk.script = far.answer, far_bulk.answer
        peers = Peers(lambda peer, role: (far if role == "peer" else far_bulk).link(role), nursery)
        peers.connect(["n2"])
        await trio.sleep(1)
        assert far_bulk.dials == []
        piece = Chunk(1, 1, 2, b"piece")
        peers.send_bulk([("n2", piece)])
        await trio.sleep(0.5)
        peers.send_bulk([("n2", piece)])
        peers.send([("n2", PreVote(1, 2, 3))])
        await trio.sleep(0.5)
        assert far_bulk.heard == [piece, piece], "the first one waits until the connection is open"
        assert far.heard == [PreVote(1, 2, 3)]
        assert len(far_bulk.dials) == 1
        assert far_bulk.states == []  # metrics show only the protocol's connection
        nursery.cancel_scope.cancel()


async def test_connections_follow_the_members(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = {name: Far(nursery, None) for name in ("n2", "n3")}
        for one in far.values():
            one.script = one.answer
        peers = Peers(lambda peer, role: far[peer].link(role) if peer in far else None, nursery)
        peers.connect(["n2"])
        await trio.sleep(0.5)
        peers.send([("n3", PreVote(1, 2, 3)), ("n4", PreVote(1, 2, 3))])  # opens a connection to n3; nobody knows where n4 is
        await trio.sleep(0.5)
        assert peers.dropped == 2
        peers.keep({"n3"}, 0.5)
        await trio.sleep(0.5)
        assert far["n2"].states == [True, False, None]
        assert far["n3"].states == [True]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("election_ms", "stretched_us"), [(12_000, 0), (200, 12_000_000)])
async def test_a_new_member_that_is_not_in_the_log_yet_gets_votes_however_long_the_timeouts_are(
    autojump_clock: MockClock, election_ms: int, stretched_us: int
) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        far.script = far.answer
        peers = Peers(lambda peer, role: far.link(role), nursery)
        view = SimpleNamespace(members=("n1",), leader=None, timeout=stretched_us)
        replica = SimpleNamespace(view=view, core=SimpleNamespace(is_removed=False))
        tls = SimpleNamespace(set_members=lambda members: None)
        config = replace(CONFIG, timing=Timing(election_ms=election_ms))
        nursery.start_soon(watch_members, config, replica, peers, tls, lambda: None)
        votes = [RequestVoteReply(term, True) for term in range(1, 5)]
        for vote, pause in zip(votes, (5, 17, 24, 24), strict=True):
            peers.send([("n2", vote)])
            await trio.sleep(pause)
        assert far.heard == votes[1:], "the first one opens the connection"
        await trio.sleep(2)
        assert far.states == [True, False, None], "a connection that is not used any more is closed"
        nursery.cancel_scope.cancel()


async def test_an_older_peer_gets_its_version_until_it_has_been_upgraded(autojump_clock: MockClock) -> None:
    speaks, offered, bodies = [wire.OLDEST], [], []

    async def meet(frames: FrameStream) -> None:
        """Accept only one version, and break off after some seconds."""
        with trio.move_on_after(5):
            while messages := await frames.receive():
                for message in messages:
                    if type(message) is Hello:
                        offered.append(message.version)
                        await frames.send([wire.encode(Hello(speaks[0], CLUSTER, "node"))])
                        if message.version != speaks[0]:
                            return
                    elif type(message) is Ping:
                        await frames.send([wire.encode(Pong(message.stamp))])
                    else:
                        bodies.append(message)
        await frames.aclose()

    async with trio.open_nursery() as nursery:
        far = Far(nursery, meet)
        link = far.link()
        peers = Peers(lambda peer, role: link, nursery)
        peers.connect(["n2"])
        await trio.sleep(2)
        assert offered == [wire.VERSION, wire.OLDEST]
        assert link.connected
        peers.send([("n2", AppendEntriesReply(1, True, 1, 0, 0, 0, nonce=5))])
        await trio.sleep(1)
        assert [message.nonce for message in bodies] == [0], "an older node does not know this field"
        speaks[0] = wire.VERSION
        await trio.sleep(10)
        assert offered[2:] == [wire.VERSION, wire.VERSION]
        nursery.cancel_scope.cancel()


async def test_a_link_connects_and_stays_open_with_round_trips_of_a_second(autojump_clock: MockClock) -> None:
    async def answer_late(frames: FrameStream) -> None:
        async def reply(message: Any, delay_s: float) -> None:
            await trio.sleep(delay_s)
            await frames.send([wire.encode(message)])

        nursery.start_soon(reply, Hello(wire.VERSION, CLUSTER, "node"), 0.99)
        while messages := await frames.receive():
            # From the fifth second on, the answers are later by more than `SILENCE_S`.
            delay_s = 1.0 if trio.current_time() < 5 else 1.81
            for ping in [message for message in messages if type(message) is Ping]:
                nursery.start_soon(reply, Pong(ping.stamp), delay_s)

    async def dial_slowly(member: Member) -> FrameStream:
        await trio.sleep(2)
        return await quick_dial(member)

    async with trio.open_nursery() as nursery:
        far = Far(nursery, answer_late)
        quick_dial, far.dial = far.dial, dial_slowly  # type: ignore[method-assign]
        nursery.start_soon(far.link().run)

        await trio.sleep(10)

        assert far.states == [True]
        nursery.cancel_scope.cancel()


class Stalling(Far):
    """A correct peer behind a link that stands still during `stall`, and then delivers all that it has held. An attempt to
    connect that begins in that time never ends, as if its first packet had been lost."""

    def __init__(self, nursery: trio.Nursery, stall: tuple[float, float], *, is_broken: bool = False) -> None:
        """`is_broken`: the connection that was open delivers nothing any more."""
        super().__init__(nursery, self._serve)
        self._stall = stall
        self._is_broken = is_broken
        self.opened: list[float] = []

    def _is_stalled(self) -> bool:
        return self._stall[0] <= trio.current_time() < self._stall[1]

    async def dial(self, member: Member) -> FrameStream:
        if self._is_stalled():
            await trio.sleep_forever()
        self.opened.append(trio.current_time())
        return await super().dial(member)

    async def _serve(self, frames: FrameStream) -> None:
        if trio.current_time() < self._stall[0]:
            with trio.move_on_at(self._stall[0]):
                await self.answer(frames)
            await trio.sleep_until(math.inf if self._is_broken else self._stall[1])
        await self.answer(frames)


async def test_a_link_that_has_only_stood_still_keeps_its_connection_and_loses_no_message(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        # The stall ends between two attempts to connect, so that the old connection answers first.
        far = Stalling(nursery, (2.05, 3.2))
        link = far.link()
        nursery.start_soon(link.run)

        await trio.sleep(2.9)
        link.put(wire.encode(PreVote(1, 1, 1)))
        await trio.sleep(10)

        assert far.heard == [PreVote(1, 1, 1)]
        assert far.opened == [0]
        assert far.states == [True, False, True]
        nursery.cancel_scope.cancel()


async def test_a_connection_that_a_short_outage_has_broken_is_soon_replaced(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        # The first attempt to connect begins just before the outage ends.
        far = Stalling(nursery, (2.05, 2.45), is_broken=True)
        nursery.start_soon(far.link().run)

        await trio.sleep(10)

        assert far.opened == [0, pytest.approx(2.6, abs=0.1)]
        nursery.cancel_scope.cancel()


async def test_messages_to_a_peer_that_stays_silent_are_queued_only_for_a_limited_time(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Stalling(nursery, (2.05, 100))
        link = far.link()
        nursery.start_soon(link.run)

        await trio.sleep(2 + GIVE_UP_S)
        assert link.put(b"x")

        await trio.sleep(1)
        assert not link.put(b"x")
        assert far.reasons("peer_lost") == [f"silent for {SILENCE_S:g} s"]
        nursery.cancel_scope.cancel()


async def test_a_long_message_from_the_peer_excuses_its_silence_for_a_limited_time(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        far = Far(nursery, None)
        far.script = far.fall_silent
        peers = Peers(lambda peer, role: far.link(role), nursery)
        peers.connect(["n2"])

        for _ in range(210):
            peers.excuse_silence("n2")
            await trio.sleep(0.1)

        assert far.dials == [0, pytest.approx(20 + SILENCE_S, abs=0.2)]
        nursery.cancel_scope.cancel()
