"""Tests of catching up: which blocks stay pending, what is requested from whom and when, which blocks get into the tree, and what
a peer gets in reply."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from bft_chain import Growing, batch, checkpoint_at, checkpoint_vote, committee_of, seal
from bft_solo import Solo, bare_core

from consensus.bft.block import Block, batch_digest, genesis, make_block
from consensus.bft.certificates import QuorumCertificate, TimeoutCertificate
from consensus.bft.chain import extend, leader_of
from consensus.bft.committee import Committee
from consensus.bft.messages import BatchRequest, BlockRequest, Blocks, Certificates, Rejected, Vote
from consensus.bft.storage import records
from consensus.bft.storage.sync import MAX_AHEAD, MAX_BLOCKS, REPLY_BYTES, PendingBlock, Responder, Synchronizer
from consensus.bft.timing import SafetyViolation, Timing
from consensus.core import EntryKind, Out

NAMES = ("n1", "n2", "n3", "n4")
RESEND = 1000
SERVED = 10_000
PARENT, BLOCK, BATCH = b"p" * 32, b"k" * 32, b"b" * 32


def new_sync(members: tuple[str, ...] = NAMES) -> Synchronizer:
    return bare_core(Committee.usual("sync", 1, members), Timing(resend=RESEND), "n1").sync


def new_responder() -> Responder:
    return Responder(bare_core(Committee.usual("sync", 1, NAMES), Timing(resend=RESEND, served_bytes=SERVED), "n1").ledger)


def pending(round: int, proposed: bool = False) -> PendingBlock:
    """Returns a block with one batch, made and sent by n2."""
    justify = QuorumCertificate(round - 1, PARENT, ())
    block = make_block(1, round, round, "n2", justify.encode(), (BATCH,), round, 0, 0, (0, 0), (), ())
    return PendingBlock(block, justify, "n2", proposed)


def holding(*blocks: PendingBlock) -> Synchronizer:
    sync = new_sync()
    for block in blocks:
        sync.add_pending(block)
    return sync


def rounds(sync: Synchronizer) -> list[int]:
    return [held.block.round for held in sync.pending.values()]


# ------------------------------------------------------------------------------------------------ pending blocks


@pytest.mark.parametrize("first_proposed", [False, True])
@pytest.mark.parametrize("second_proposed", [False, True])
def test_a_block_that_comes_twice_is_kept_once_with_the_timeout_certificate_of_its_first_proposal(
    first_proposed: bool, second_proposed: bool
) -> None:
    first, second = pending(5, first_proposed), pending(5, second_proposed)
    first.tc = TimeoutCertificate(4, (), b"first") if first_proposed else None
    second.tc = TimeoutCertificate(4, (), b"second") if second_proposed else None
    expected = (first_proposed or second_proposed, first.tc or second.tc)
    sync = holding(first, second)
    (kept,) = sync.pending.values()
    assert (kept.proposed, kept.tc) == expected
    assert sync.children(PARENT) == [first.block.digest]


@pytest.mark.parametrize(
    ("first_proposed", "second_proposed", "left"),
    [(True, True, [6]), (True, False, [5, 6]), (False, True, [5, 6]), (False, False, [5, 6])],
)
def test_only_a_proposal_displaces_a_block_and_only_its_senders_earlier_proposal(
    first_proposed: bool, second_proposed: bool, left: list[int]
) -> None:
    assert rounds(holding(pending(5, first_proposed), pending(6, second_proposed))) == left


def test_a_certified_proposal_stays_pending_when_its_sender_proposes_again() -> None:
    first = pending(5, proposed=True)
    sync = holding(first)
    assert sync.certify(first.block.digest)
    sync.add_pending(pending(6, proposed=True))
    assert rounds(sync) == [5, 6]


def test_a_block_that_was_requested_counts_as_certified_and_is_not_requested_any_more() -> None:
    sync, block = new_sync(), pending(5)
    sync.request_block(block.block.digest, 5, (), 0)
    sync.add_pending(block)
    assert block.certified
    assert sync.requests(0, 0) == []


def test_dropping_a_block_leaves_its_siblings_and_dropping_it_again_does_nothing() -> None:
    one, other = pending(5), pending(6)
    sync = holding(one, other)
    for _ in range(2):
        sync.drop(one.block.digest)
        assert sync.children(PARENT) == [other.block.digest]


def test_a_dropped_block_leaves_nothing_in_memory() -> None:
    block = pending(5, proposed=True)
    sync = holding(block)
    sync.drop(block.block.digest)
    assert not any(table for table in vars(sync).values() if isinstance(table, dict))


def test_a_batch_is_wanted_until_the_last_block_for_which_it_was_requested_is_dropped() -> None:
    bystander, one, other = pending(4), pending(5), pending(6)
    sync = holding(bystander, one, other)
    for block in (one, other):
        sync.request_batches([BATCH], block, 0, 0)
    for block in (bystander, one, other):
        assert sync.wants_batch(BATCH)
        sync.drop(block.block.digest)
    assert not sync.wants_batch(BATCH)


@pytest.mark.parametrize(("round", "kept"), [(4, False), (5, False), (6, True)])
def test_pending_blocks_and_requests_are_forgotten_up_to_the_committed_round(round: int, kept: bool) -> None:
    sync = holding(pending(round))
    sync.request_block(BLOCK, round, (), 0)
    sync.forget(5)
    assert bool(sync.pending) is kept
    assert sync.wants_block(BLOCK) is kept


# ------------------------------------------------------------------------------------------------------ requests


def test_a_pending_block_is_marked_as_certified_instead_of_being_requested() -> None:
    block = pending(5, proposed=True)
    sync = holding(block)
    sync.request_block(block.block.digest, 5, (), 0)
    assert block.certified
    assert sync.requests(0, 0) == []


def test_a_block_is_requested_from_its_sources_first_then_from_the_others_and_never_from_this_node() -> None:
    sync = new_sync()
    sync.request_block(BLOCK, 5, ("n1", "n3"), 0)
    for turn, peer in enumerate(["n3", "n2", "n4", "n3"]):
        assert sync.requests(2, turn * RESEND) == [(peer, BlockRequest(BLOCK, MAX_BLOCKS, 2))]


def test_blocks_are_requested_only_back_to_the_nearest_pending_one() -> None:
    far, near, dropped = pending(4), pending(6), pending(8)
    sync = holding(far, near, dropped)
    sync.drop(dropped.block.digest)

    sync.request_block(BLOCK, 9, ("n3",), 0)

    assert sync.requests(2, 0) == [("n3", BlockRequest(BLOCK, 3, 2))]


def test_the_wait_for_a_reply_doubles_when_all_peers_have_been_asked_in_vain() -> None:
    sync = new_sync()
    sync.request_block(BLOCK, 5, (), 0)

    waits = []
    for _ in range(10):
        now = sync.deadline
        assert sync.requests(0, now)
        waits.append((sync.deadline - now) // RESEND)

    assert waits == [1, 1, 1, 2, 2, 2, 4, 4, 4, 4]


def test_a_peer_is_asked_again_only_when_it_has_answered_a_later_probe() -> None:
    core = bare_core(Committee.usual("sync", 1, NAMES), Timing(resend=RESEND), "n1")
    core.sync.request_block(BLOCK, 5, (), 0)
    core.ledger.waits.start(NAMES[1:], 0)
    core.ledger.waits.echoed("n3", sent_at=2 * RESEND, now=2 * RESEND)

    asked = [peer for _ in range(9) for peer, _ in core.sync.requests(0, core.sync.deadline)]

    assert asked == ["n2", "n3", "n4", "n3"]


def test_needing_a_block_or_batch_again_does_not_repeat_its_request_early() -> None:
    sync = new_sync()
    for now, expected in [(0, ["n2", "n2"]), (RESEND - 1, []), (RESEND, ["n3", "n3"])]:
        sync.request_block(BLOCK, 5, (), now)
        sync.request_batches([BATCH], pending(6), 0, now)
        assert [peer for peer, _ in sync.requests(0, now)] == expected


def test_each_request_is_sent_at_its_own_time() -> None:
    sync = new_sync()
    sync.request_block(BLOCK, 5, (), 0)
    sync.request_batches([BATCH], pending(6), 10, 0)
    assert sync.requests(0, 0) == [("n2", BlockRequest(BLOCK, MAX_BLOCKS, 0))]
    assert sync.deadline == 10
    assert sync.requests(0, 10) == [("n2", BatchRequest([BATCH]))]
    assert sync.deadline == RESEND


def test_a_node_is_behind_once_it_has_asked_every_peer_for_a_batch() -> None:
    sync = new_sync()
    sync.request_batches([BATCH], pending(5), 0, 0)
    for turn in range(3):
        assert not sync.behind
        sync.requests(0, turn * RESEND)
    assert sync.behind


def test_the_block_of_a_batch_is_requested_too_after_every_peer_was_asked_in_vain() -> None:
    """A peer that has deleted the block and the batch answers that request with its newest checkpoint."""
    sync, block = new_sync(), pending(5)
    sync.request_batches([BATCH], block, 0, 0)
    for turn, peer in enumerate(NAMES[1:]):
        assert sync.requests(2, turn * RESEND) == [(peer, BatchRequest([BATCH]))]
    assert sync.requests(2, 3 * RESEND) == [("n2", BatchRequest([BATCH])), ("n2", BlockRequest(block.block.digest, 1, 2))]


def test_a_node_without_peers_requests_nothing() -> None:
    sync, block = new_sync(("n1",)), pending(5)
    sync.request_block(BLOCK, 4, (), 0)
    sync.request_batches([BATCH], PendingBlock(replace(block.block, author="n1"), block.justify, "n1", True), 0, 0)
    assert sync.requests(0, 0) == []
    assert sync.deadline == RESEND


# -------------------------------------------------------------------------------------------- limits for replies


@pytest.mark.parametrize(("short_by", "gets_more"), [(1, True), (0, False)])
def test_a_peer_that_was_sent_exactly_the_limit_gets_no_more_until_the_interval_ends(short_by: int, gets_more: bool) -> None:
    responder, overhead = new_responder(), 200  # each reply counts as this much larger than its content
    assert responder.may_serve("n2", SERVED - overhead - short_by, RESEND)
    assert responder.may_serve("n2", 1, 2 * RESEND - 1) is gets_more
    assert responder.may_serve("n2", 1, 2 * RESEND)


def test_a_peer_is_helped_again_after_exactly_a_quarter_of_the_resend_time() -> None:
    responder = new_responder()
    assert responder.may_help("n2", 7)
    assert not responder.may_help("n2", 7 + RESEND // 4 - 1)
    assert responder.may_help("n2", 7 + RESEND // 4)


# ------------------------------------------------------------------------------------- with a chain of valid blocks

FOUR = committee_of(4)
GENESIS = genesis(FOUR)
TIMING = Timing(block_bytes=100)
KIND = int(EntryKind.BLOCK)
MAX_PENDING = 256
"""A node with a full disk fetches no more blocks when it has this many pending ones."""


def qc(block: Block) -> QuorumCertificate:
    return seal(FOUR, block, "bcd")


def child(parent: Block, round: int, *payloads: bytes) -> Block:
    """Returns the block that the leader of the round makes of these batches."""
    batches = [(batch_digest(KIND, payload), len(payload)) for payload in payloads]
    return extend(parent, qc(parent).encode(), round, leader_of(parent, round, FOUR), batches, FOUR, TIMING)


def chain(length: int, batches: bool = False) -> list[Block]:
    """Returns a block for each of the first rounds, either empty or with one batch each."""
    blocks = [GENESIS]
    for round in range(1, length + 1):
        blocks.append(child(blocks[-1], round, *([b"%d" % round] if batches else [])))
    return blocks[1:]


def altered(block: Block, epoch: int, round: int) -> Block:
    return make_block(
        epoch, round, block.height, block.author, block.justify, block.payload, block.index, block.weight, block.mark,
        block.marked, block.standing, block.schedule,
    )  # fmt: skip


class Bench:
    """Member "a" in round 1, and the parts that take in blocks."""

    def __init__(self) -> None:
        self.core = core = bare_core(FOUR, TIMING)
        self.out = Out()
        self.rejected, self.tree, self.sync, self.ledger = core.rejected, core.tree, core.sync, core.ledger
        core.pacemaker.enter(1, False, 0)

    def offer(self, block: Block, proposed: bool = False, certified: bool = False) -> None:
        """Make a block pending, and try to move it into the tree."""
        self.sync.add_pending(PendingBlock(block, block.parent, block.author, proposed, certified=certified))
        self.core._place(block.digest, 0, self.out)

    def fetch(self, blocks: Sequence[Block]) -> None:
        """Request the last block of a chain, and get the whole chain in reply."""
        self.sync.request(qc(blocks[-1]), (), 0)
        self.core._on_blocks("b", Blocks([block.encoded for block in reversed(blocks)]), 0, self.out)

    def fill(self, count: int) -> None:
        """Add that many pending blocks, which have nothing to do with any others."""
        model = chain(2)[-1]
        for name in range(count):
            self.sync.add_pending(PendingBlock(replace(model, digest=name.to_bytes(32)), model.parent, "b", False))

    def see(self, block: Block) -> None:
        """Learn that the block is certified."""
        self.ledger.state.see_qc(qc(block), qc(block).encode())

    def asked_blocks(self) -> list[bytes]:
        return [message.block for _, message in self.sync.requests(0, 0) if isinstance(message, BlockRequest)]

    def asked_batches(self, now: int = 0) -> set[bytes]:
        requests = self.sync.requests(0, now)
        return {digest for _, message in requests if isinstance(message, BatchRequest) for digest in message.digests}


# ---------------------------------------------------------------------------------------------- requests for blocks


@pytest.mark.parametrize(("round", "requested"), [(1, False), (2, False), (3, True)])
def test_only_blocks_after_the_last_committed_round_are_requested(round: int, requested: bool) -> None:
    bench, blocks = Bench(), chain(3)
    bench.tree.restart(blocks[1])
    wanted = blocks[round - 1]
    bench.sync.request(qc(wanted), (), 0)
    assert bench.asked_blocks() == ([wanted.digest] if requested else [])


@pytest.mark.parametrize("present", [False, True])
def test_the_block_of_the_highest_certificate_is_requested_only_if_it_is_missing(present: bool) -> None:
    bench, block = Bench(), child(GENESIS, 1)
    if present:
        bench.offer(block)
    bench.see(block)
    bench.sync.request_highest(0)
    assert bench.asked_blocks() == ([] if present else [block.digest])


@pytest.mark.parametrize(
    ("room", "pending", "requested"), [(1, MAX_PENDING, True), (0, MAX_PENDING - 1, True), (0, MAX_PENDING, False)]
)
def test_a_node_stops_requesting_blocks_only_with_a_full_disk_and_many_pending_blocks(
    room: int, pending: int, requested: bool
) -> None:
    bench, block = Bench(), child(GENESIS, 5)
    bench.ledger.journal.set_room(room)
    bench.fill(pending)
    bench.sync.request(qc(block), (), 0)
    assert bench.asked_blocks() == ([block.digest] if requested else [])


# ---------------------------------------------------------------------------------------------------------- replies


def test_a_node_that_is_left_behind_ignores_replies_to_its_earlier_requests() -> None:
    bench, block = Bench(), child(GENESIS, 5, b"missing")
    bench.sync.request(qc(block), (), 0)
    bench.ledger.journal.set_room(0)
    bench.fill(MAX_PENDING)
    bench.core._on_blocks("b", Blocks([block.encoded]), 0, bench.out)
    assert block.digest not in bench.sync.pending


def test_blocks_of_a_reply_that_are_in_the_tree_are_neither_recorded_nor_requested_again() -> None:
    bench, blocks = Bench(), chain(2)
    bench.offer(blocks[0])
    bench.fetch(blocks)
    assert [data for kind, data in bench.out.records if kind == records.BLOCK] == [block.encoded for block in blocks]
    assert bench.asked_blocks() == []


def test_all_blocks_of_a_reply_count_as_certified_and_the_parent_of_the_oldest_is_requested() -> None:
    bench, blocks = Bench(), chain(4)
    bench.fetch(blocks[1:])
    assert [pending.certified for pending in bench.sync.pending.values()] == [True, True, True]
    assert bench.asked_blocks() == [blocks[0].digest]


def test_a_block_of_another_epoch_in_a_reply_is_ignored() -> None:
    bench = Bench()
    bench.fetch([altered(chain(2)[-1], FOUR.epoch + 1, round=2)])
    assert not bench.sync.pending


@pytest.mark.parametrize("round", [1, 2])
def test_a_reply_with_a_block_whose_round_is_not_above_its_parents_is_rejected(round: int) -> None:
    bench = Bench()
    with pytest.raises(Rejected, match="not above its parent's"):
        bench.fetch([altered(chain(3)[-1], FOUR.epoch, round)])
    assert not bench.sync.pending


# ---------------------------------------------------------------------------------------------------- into the tree


def test_resuming_places_each_pending_block_once_although_a_parent_takes_its_children_along() -> None:
    bench, blocks = Bench(), chain(2)
    for block in blocks:
        bench.sync.add_pending(PendingBlock(block, block.parent, "b", False))
    for room in (0, 1000):
        bench.core.disk_space(room, 0, bench.out)
    assert [data for kind, data in bench.out.records if kind == records.BLOCK] == [block.encoded for block in blocks]


def test_a_block_that_branches_off_below_the_last_committed_one_is_dropped() -> None:
    bench, rival = Bench(), child(GENESIS, 4)
    bench.fetch(chain(3))
    assert bench.tree.committed.block.round == 1
    bench.offer(rival)
    assert bench.tree.get(rival.digest) is None
    assert not bench.sync.pending


@pytest.mark.parametrize(("excess", "rejected"), [(0, {}), (1, {"a block whose batches have too many bytes": 1})])
def test_the_batches_of_a_block_may_have_exactly_the_maximum_size(excess: int, rejected: dict[str, int]) -> None:
    bench, payloads = Bench(), (b"x", bytes(TIMING.block_bytes - 1 + excess))
    for payload in payloads:
        bench.ledger.payloads.add("b", KIND, payload, 0)
    block = child(GENESIS, 1, *payloads)
    bench.offer(block)
    assert bench.rejected == rejected
    assert (bench.tree.get(block.digest) is None) == bool(rejected)


@pytest.mark.parametrize(("certified", "committed"), [(1, 0), (2, 1)])
def test_a_block_that_comes_after_its_certificate_commits_its_parent_at_once(certified: int, committed: int) -> None:
    bench, blocks = Bench(), chain(2)
    bench.see(blocks[certified - 1])
    for block in blocks:
        bench.offer(block)
    assert bench.tree.committed.block.round == committed


@pytest.mark.parametrize("proposed", [False, True])
def test_a_block_gets_a_vote_only_if_it_came_as_a_proposal(proposed: bool) -> None:
    bench, block = Bench(), child(GENESIS, 1)
    bench.offer(block, proposed)
    assert bench.tree.get(block.digest) is not None
    assert any(isinstance(message, Vote) for _, message in bench.out.wait) == proposed


def test_a_block_cannot_be_added_without_its_batches() -> None:
    bench = Bench()
    with pytest.raises(SafetyViolation, match="is not stored"):
        bench.ledger.add(child(GENESIS, 1, b"missing"), bench.tree.root, 0, bench.out)
    assert bench.out.records == []


# --------------------------------------------------------------------------------------------- requests for batches


def test_batches_are_requested_only_when_the_disk_has_space_for_them() -> None:
    bench, block = Bench(), child(GENESIS, 1, b"missing")
    bench.ledger.journal.set_room(0)
    bench.offer(block)
    assert bench.asked_batches() == set()
    bench.core.disk_space(1000, 0, bench.out)
    assert [message.digests for _, message in bench.out.now] == [list(block.payload)]


@pytest.mark.parametrize(
    ("proposed", "certified", "delay"), [(True, False, TIMING.resend // 8), (True, True, 0), (False, True, 0), (False, False, 0)]
)
def test_only_the_batches_of_a_fresh_proposal_get_time_to_arrive_unrequested(proposed: bool, certified: bool, delay: int) -> None:
    bench, block = Bench(), child(GENESIS, 1, b"missing")
    bench.offer(block, proposed, certified)
    assert bench.sync.deadline == delay
    assert bench.asked_batches(delay) == set(block.payload)


def test_the_batches_of_a_limited_number_of_descendants_are_requested_in_advance() -> None:
    bench, blocks = Bench(), chain(MAX_AHEAD + 2, batches=True)
    bench.fetch(blocks)
    assert bench.asked_batches() == {block.payload[0] for block in blocks[: 1 + MAX_AHEAD]}


def test_the_batches_of_a_descendant_without_a_certificate_are_not_requested_in_advance() -> None:
    """Whether its author leads the round is known only when its parent is in the tree."""
    bench, (first, second) = Bench(), chain(2, batches=True)
    bench.sync.add_pending(PendingBlock(second, qc(first), "d", True))
    bench.fetch([first])
    assert bench.asked_batches() == {first.payload[0]}


# ------------------------------------------------------------------------------------------------- replies to peers

COMMITTEE = committee_of(4)
UNKNOWN = b"u" * 32


class Server:
    """Member a. Above its root, which has height 0, it has a chain of blocks whose encodings have these sizes."""

    def __init__(self, sizes: Sequence[int] = (), served_bytes: int = 8 << 20) -> None:
        core = Solo("a", COMMITTEE.members, Timing(served_bytes=served_bytes), committee=COMMITTEE).core
        self.checkpoints = core.ledger.transfer.checkpoints
        self.responder = Responder(core.ledger)
        self.tip = core.tree.root
        for height, size in enumerate(sizes, 1):
            name = height.to_bytes(2)
            block = replace(self.tip.block, height=height, encoded=name.ljust(size), digest=name)
            self.tip = core.tree.add(block, self.tip, (), 0)

    def replies(self, request: BlockRequest) -> list[tuple[str, Any]]:
        out = Out()
        self.responder.on_block_request("b", request, 0, out)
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
    assert Server([10] * (MAX_BLOCKS + 1)).heights() == [list(range(MAX_BLOCKS + 1, 1, -1))]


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
    responder, out = Server().responder, Out()
    assert responder.show_checkpoint("b", 0, out)
    assert not responder.show_checkpoint("b", 1, out)
    assert len(out.now) == 1
