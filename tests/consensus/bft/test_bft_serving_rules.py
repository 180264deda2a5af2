"""Tests of `Serving`: which blocks a reply contains, and when a peer is shown the newest checkpoint instead."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from bft_chain import Growing, batch, checkpoint_at, checkpoint_vote, committee_of
from bft_solo import Solo

from consensus.bft.messages import BlockRequest, Blocks, Certificates
from consensus.bft.serving import Serving
from consensus.bft.sync import MOST_BLOCKS, REPLY_BYTES
from consensus.bft.timing import Timing
from consensus.core import Out

COMMITTEE = committee_of(4)
UNKNOWN = b"u" * 32


class Server:
    """Member a. Above its root, which has height 0, it has a chain of blocks whose encodings have these sizes."""

    def __init__(self, sizes: Sequence[int] = (), served_bytes: int = 8 << 20) -> None:
        core = Solo("a", COMMITTEE.members, Timing(served_bytes=served_bytes), committee=COMMITTEE).core
        self.checkpoints = core.state_transfer.checkpoints
        self.serving = Serving(COMMITTEE, core.state, core.tree, core.payloads, core.sync, core.state_transfer)
        self.tip = core.tree.root
        for height, size in enumerate(sizes, 1):
            name = height.to_bytes(2)
            block = replace(self.tip.block, height=height, encoded=name.ljust(size), digest=name)
            self.tip = core.tree.add(block, self.tip, (), 0)

    def replies(self, request: BlockRequest) -> list[tuple[str, Any]]:
        out = Out()
        self.serving.on_block_request("b", request, 0, out)
        return out.now

    def heights(self, count: int = 1000, above: int = 0) -> list[list[int]]:
        """Request the newest block and its ancestors. Returns the heights of the blocks in each reply."""
        replies = self.replies(BlockRequest(self.tip.block.digest, count, above))
        assert all(peer == "b" and type(reply) is Blocks for peer, reply in replies)
        return [[int.from_bytes(encoded[:2]) for encoded in reply.blocks] for _, reply in replies]


@pytest.mark.parametrize(("count", "above", "heights"), [(2, 0, [4, 3]), (9, 1, [4, 3, 2]), (9, 0, [4, 3, 2, 1])])
def test_a_reply_has_at_most_the_requested_number_of_blocks_and_only_those_above_the_given_height(
    count: int, above: int, heights: list[int]
) -> None:
    assert Server([10] * 4).heights(count, above) == [heights]


@pytest.mark.parametrize(("count", "above"), [(0, 0), (9, 4)])
def test_no_empty_reply_is_sent(count: int, above: int) -> None:
    assert Server([10] * 4).heights(count, above) == []


def test_the_root_is_never_sent_because_its_batches_are_deleted() -> None:
    assert Server([10] * 2).heights(above=-1) == [[2, 1]]


def test_a_reply_has_no_more_than_the_maximum_number_of_blocks() -> None:
    assert Server([10] * (MOST_BLOCKS + 1)).heights() == [list(range(MOST_BLOCKS + 1, 1, -1))]


@pytest.mark.parametrize(("excess", "heights"), [(0, [2, 1]), (1, [2])])
def test_a_reply_is_filled_up_to_exactly_the_maximum_bytes(excess: int, heights: list[int]) -> None:
    assert Server([REPLY_BYTES // 2 + excess, REPLY_BYTES // 2]).heights() == [heights]


def test_the_first_block_is_sent_however_large_it_is() -> None:
    assert Server([10, REPLY_BYTES + 1]).heights() == [[2]]


def test_a_peer_that_has_had_its_share_of_bytes_gets_no_more_blocks() -> None:
    server = Server([1000], served_bytes=1000)
    assert server.heights() == [[1]]
    assert server.heights() == []


def test_a_peer_that_asks_for_an_unknown_block_is_shown_a_checkpoint_above_its_height() -> None:
    server = Server()
    block = Growing(COMMITTEE, Timing(snapshot_bytes=100)).grow([batch("x", 100)])
    state = b"s" * 32
    server.checkpoints.applied(block.index, state, block)
    for name in "bcd":
        server.checkpoints.vote(name, checkpoint_vote(COMMITTEE, name, checkpoint_at(block, state)))
    assert server.replies(BlockRequest(UNKNOWN, 1, block.height)) == []
    ((peer, reply),) = server.replies(BlockRequest(UNKNOWN, 1, block.height - 1))
    assert (peer, type(reply)) == ("b", Certificates)
    assert reply.checkpoint == server.checkpoints.encoded() != b""


def test_showing_a_checkpoint_reports_whether_it_was_sent() -> None:
    serving, out = Server().serving, Out()
    assert serving.show_checkpoint("b", 0, out)
    assert not serving.show_checkpoint("b", 1, out)
    assert len(out.now) == 1
