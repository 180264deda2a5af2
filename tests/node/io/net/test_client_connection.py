"""Clients that send many wrong requests are slowed down."""

import trio
from incoming_bench import CLIENT, IncomingBench
from trio.testing import MockClock

from node.io.net.client_connection import FORGIVEN_PER_S, INVALID_FRAME_MISTAKES, MAX_MISTAKES, TOO_MANY_MISTAKES, Mistakes
from node.protocol import Code, Ping, Pong, Query, QueryRefused, Refused
from node.requests.replies import is_mistake


def test_only_refusals_of_wrong_commands_are_mistakes() -> None:
    assert is_mistake(Refused(0, 1, [1], int(Code.BAD_COMMAND), "", None))
    assert not is_mistake(Refused(0, 1, [1], int(Code.NOT_LEADER), "", None))
    assert not is_mistake(QueryRefused(1, int(Code.BAD_QUERY), "", None))
    assert not is_mistake(Query(1, 0, 0, 0, b""))


def test_mistakes_are_forgiven_with_time_and_those_that_nodes_forward_do_not_count() -> None:
    slowed: list[str] = []
    mistakes = Mistakes(slowed.append)
    mistakes.add("client/a", TOO_MANY_MISTAKES - 1)
    assert not mistakes.too_many("client/a")
    mistakes.add("client/a", 100 * TOO_MANY_MISTAKES)
    mistakes.add("client/a")
    mistakes.add("node/n2", 100 * TOO_MANY_MISTAKES)
    assert mistakes.too_many("client/a")
    assert not mistakes.too_many("node/n2")
    assert slowed == ["client/a"]
    for _ in range((MAX_MISTAKES - TOO_MANY_MISTAKES) // FORGIVEN_PER_S + 1):
        mistakes.forgive()
    assert not mistakes.too_many("client/a")


async def test_a_node_reads_slowly_from_a_client_that_makes_mistakes_and_from_its_next_connection(
    autojump_clock: MockClock, bench: IncomingBench
) -> None:
    first, second = bench.connect(CLIENT), bench.connect(CLIENT)
    for remote in (first, second):
        await remote.greet()
    await trio.sleep(0.1)
    refusal = Refused(0, 1, [1], int(Code.BAD_COMMAND), "", None)
    for _ in range(MAX_MISTAKES):
        bench.connections[0].deliver(refusal)
    await second.say(Query(1, 0, 0, 0, b""))
    third = bench.connect(CLIENT)
    await third.greet()
    await third.say(Query(2, 0, 0, 0, b""))
    await trio.sleep(0.9)
    assert not bench.from_clients
    assert Ping(0) in await second.frames.receive(), "or the client would take the node for dead"
    assert bench.lines == ["client_slowed: "]
    await second.say(Pong(0))
    await trio.sleep((MAX_MISTAKES - TOO_MANY_MISTAKES) / FORGIVEN_PER_S + 1)
    assert len(bench.from_clients) == 2
    assert not second.closed


async def test_an_invalid_frame_counts_as_many_mistakes(autojump_clock: MockClock, bench: IncomingBench) -> None:
    for _ in range(TOO_MANY_MISTAKES // INVALID_FRAME_MISTAKES):
        remote = bench.connect(CLIENT)
        await remote.greet()
        await remote.frames.stream.send_all(b"\0\0\0\1\xc1")
        await remote.refused()
    assert "client_slowed: " in bench.lines
