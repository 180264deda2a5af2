"""Tests that a member catches up at the pace of its correct peers, whatever the others do with sizes, timing and first place."""

import heapq
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from bft_chain import committee_of, seal
from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.block import Block, batch_digest, genesis, genesis_qc
from consensus.bft.chain import extend, leader_of
from consensus.bft.messages import Batch, BatchRequest, BlockRequest, Blocks, Certificates
from consensus.bft.storage.sources import Sources

RESEND = NO_MARKS.resend
JUST_IN_TIME = RESEND * 19 // 20
LENGTH = 600


@cache
def chain(size: int) -> list[Block]:
    """Returns the blocks that member a has missed, newest first. Each has one batch: its round. The last members have voted."""
    committee = committee_of(size)
    blocks, justify = [genesis(committee)], genesis_qc(committee)
    for round in range(1, LENGTH + 1):
        batches = [(batch_digest(BLOCK, b"%d" % round), len(b"%d" % round))]
        author = leader_of(blocks[-1], round, committee)
        blocks.append(extend(blocks[-1], justify.encode(), round, author, batches, committee, NO_MARKS))
        justify = seal(committee, blocks[-1], committee.members[1:])
    return blocks[:0:-1]


BATCHES = {batch_digest(BLOCK, b"%d" % round): Batch("b", BLOCK, b"%d" % round) for round in range(1, LENGTH + 1)}


@dataclass(frozen=True)
class Peer:
    """How a peer answers. `pushes`: it sends the first block that another peer is asked for, before that peer can."""

    blocks_us: int = 2_000
    batches_us: int = 2_000
    most_blocks: int = 256
    last_batch_us: int = 0
    pushes: bool = False


def catch_up(size: int, peer_of: Callable[[str], Peer]) -> tuple[int, Counter[str]]:
    """Let member a fetch the chain, of which b tells it. Returns how long that takes, and how many blocks and batches it gets."""
    committee, blocks = committee_of(size), chain(size)
    places = {block.digest: place for place, block in enumerate(blocks)}
    solo = Solo("a", committee.members, NO_MARKS, committee=committee)
    began, got = solo.clock, Counter[str]()
    under_way: list[tuple[int, int, str, Any]] = []

    def send(delay: int, sender: str, message: Any) -> None:
        got[type(message).__name__] += len(message.blocks) if type(message) is Blocks else 1
        heapq.heappush(under_way, (solo.clock + delay, got.total(), sender, message))

    def answer(name: str, request: Any) -> None:
        peer = peer_of(name)
        if type(request) is BlockRequest:
            found = [block.encoded for block in blocks[places[request.block] :][: min(request.count, peer.most_blocks)]]
            send(peer.blocks_us, name, Blocks(found))
            if name != "b" and peer_of("b").pushes:
                send(100, "b", Blocks(found[:1]))
        elif type(request) is BatchRequest:
            for digest in request.digests:
                send(peer.batches_us + (peer.last_batch_us if digest[0] % 8 == 0 else 0), name, BATCHES[digest])

    solo.give("b", Certificates(committee.epoch, seal(committee, blocks[0], committee.members[1:]).encode(), b"", b""))
    while solo.core.tree.get(blocks[0].digest) is None and solo.clock - began < 60_000_000:
        for name, request in solo.now:
            answer(name, request)
        solo.now.clear()
        if under_way and under_way[0][0] <= solo.core.deadline:
            solo.clock, _, sender, message = heapq.heappop(under_way)
            solo.give(sender, message)
        else:
            solo.clock = max(solo.clock, solo.core.deadline)
            solo.core.timeout(solo.clock, solo.out)
            solo.take()
    return solo.clock - began, got


SLOW = {
    "one block, late": Peer(blocks_us=JUST_IN_TIME, most_blocks=1),
    "one block, at once": Peer(blocks_us=1_000, most_blocks=1),
    "full replies, late": Peer(JUST_IN_TIME, JUST_IN_TIME),
    "batches a little late": Peer(batches_us=RESEND // 5),
    "a few batches late": Peer(last_batch_us=JUST_IN_TIME - 2_000),
    "no batches": Peer(batches_us=1 << 40),
    "blocks that nobody asks for": Peer(blocks_us=JUST_IN_TIME, most_blocks=1, pushes=True),
}


@pytest.mark.medium
@pytest.mark.parametrize("slow", ["b", "bcd"])
@pytest.mark.parametrize("way", SLOW)
def test_each_slow_peer_costs_about_one_timeout_and_causes_no_copies(way: str, slow: str) -> None:
    took, got = catch_up(3 * len(slow) + 1, lambda name: SLOW[way] if name in slow else Peer())
    assert took < 50_000 + len(slow) * 1.3 * RESEND
    assert max(got.values()) < 1.2 * LENGTH


@pytest.mark.medium
@pytest.mark.parametrize("round_trip_us", [150_000, 500_000])
@pytest.mark.parametrize("first", [None, "one block, late", "one block, at once"])
def test_peers_that_are_all_far_away_get_at_least_half_of_the_time(round_trip_us: int, first: str | None) -> None:
    far = Peer(round_trip_us, round_trip_us)
    took, got = catch_up(4, lambda name: SLOW[first] if first and name == "b" else far)
    round_trips = LENGTH // 256 + LENGTH // 32 + 2
    assert took <= (2 if first else 1) * round_trips * round_trip_us
    assert got["Batch"] <= (round_trip_us // RESEND + 1) * LENGTH


def test_a_slow_peer_is_asked_again_only_when_the_others_have_had_as_much_time() -> None:
    sources, now, spent = Sources(RESEND), 0, Counter[str]()
    while now < 100 * RESEND:
        peer = sources.choose(["slow", "b", "c"])
        took = JUST_IN_TIME if peer == "slow" else 5_000
        sources.waited(peer, now, now + took)
        now += took
        spent[peer] += took
    assert 0.3 < spent["slow"] / now < 0.36


def test_a_peer_saves_up_no_time_while_it_is_no_candidate() -> None:
    sources = Sources(RESEND)
    for turn in range(100):
        sources.waited(sources.choose(["b"]), turn * 5_000, (turn + 1) * 5_000)
    assert sources.choose(["slow"]) == "slow"
    sources.waited("slow", 0, JUST_IN_TIME)
    assert sources.choose(["slow", "b"]) == "b"


def test_the_batch_of_a_proposal_is_requested_from_its_voters_once_it_is_certified() -> None:
    solo = Solo("n1", timing=NO_MARKS)
    block = solo.block(solo.genesis, 1, [b"withheld"])
    solo.show(block)
    solo.pass_time(RESEND // 8)
    solo.give(block.author, Certificates(1, solo.qc(block).encode(), b"", b""))
    solo.pass_time(RESEND // 8)
    first, second = (peer for peer, message in solo.now if type(message) is BatchRequest)
    assert first == block.author != second
