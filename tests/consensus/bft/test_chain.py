"""Tests of the chain of blocks. All fields of a block can be computed from its parent, round, author, batches and certificate.
The leader schedule depends on who signs certificates and whose turns as leader were skipped."""

from dataclasses import replace
from typing import Any

import pytest
from bft_chain import Growing, batch, committee_of, seal
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft.block import MAX_BATCHES, Block, decode_block, genesis, make_block
from consensus.bft.chain import BLOCK_OVERHEAD_BYTES, extend, leader_of, skipped_leaders, why_invalid
from consensus.bft.committee import Committee
from consensus.bft.timing import Timing
from consensus.core import EntryKind

TIMING = Timing(mark_heights=4, snapshot_bytes=1000, block_bytes=600, batch_bytes=900, turns=4, exile=12)
FOUR = committee_of(4)

steps = st.lists(
    st.tuples(st.lists(st.integers(0, 300), max_size=2), st.integers(0, 4), st.sampled_from(["", "a", "b", "c", "d"])),
    min_size=1,
    max_size=40,
)


def remade(block: Block, **changes: Any) -> Block:
    """Returns a copy of the block with other fields and a matching encoding and digest, as a Byzantine leader could make it."""
    other = replace(block, **changes)
    return make_block(
        other.epoch, other.round, other.height, other.author, other.justify, other.payload, other.index, other.weight,
        other.mark, other.marked, other.standing, other.schedule,
    )  # fmt: skip


@given(steps)
@settings(max_examples=60, derandomize=True, deadline=None)
def test_a_block_made_by_extend_is_valid_and_can_be_encoded_and_decoded(plan: list[tuple[list[int], int, str]]) -> None:
    parent = genesis(FOUR)
    for number, (sizes, gap, silent) in enumerate(plan):
        signers = [name for name in FOUR.members if name != silent]
        round = parent.round + 1 + gap
        author = leader_of(parent, round, FOUR)
        batches = [batch(f"{number}/{place}", size) for place, size in enumerate(sizes)]
        justify = seal(FOUR, parent, signers).encode()
        block = extend(parent, justify, round, author, batches, FOUR, TIMING)
        assert why_invalid(block, parent, sizes, FOUR, TIMING) == ""
        assert decode_block(block.encoded) == block
        assert decode_block(block.encoded).encoded == block.encoded
        assert block.height == parent.height + 1
        assert block.index == parent.index + len(sizes) + bool(block.mark)
        # A mark also counts the weight of the blocks since the last mark.
        blocks = BLOCK_OVERHEAD_BYTES * (block.height - parent.marked[0]) if block.mark else 0
        assert block.weight == (0 if block.mark == EntryKind.CHECKPOINT else parent.weight + sum(sizes) + blocks)
        assert block.marked == ((block.height, block.index) if block.mark else parent.marked)
        assert set(block.schedule) <= set(range(4))
        assert len(block.schedule) >= FOUR.honest
        parent = block


def grown() -> tuple[Block, Block, list[int]]:
    """Returns a block, its parent, and the payload sizes of its batches."""
    chain = Growing(FOUR, TIMING)
    for number in range(5):
        chain.grow([batch(str(number))])
    child = chain.grow([batch("x", 20), batch("y", 30)])
    return child, chain.blocks[-2], [20, 30]


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"epoch": 2}, "epoch"),
        ({"height": 9}, "height"),
        ({"index": 3}, "index"),
        ({"index": 9}, "index"),
        ({"weight": 0}, "weight"),
        ({"mark": int(EntryKind.CHECKPOINT)}, "mark"),
        ({"mark": int(EntryKind.NOOP) + 1}, "mark"),
        ({"marked": (1, 1)}, "marked"),
        ({"standing": ((6, 0), (6, 0), (6, 0), (6, 6))}, "standing"),
        ({"schedule": (0,)}, "schedule"),
        ({"schedule": (0, 1, 2, 7)}, "schedule"),
    ],
)
def test_a_block_with_a_wrong_value_in_a_computed_field_is_invalid(changes: dict[str, Any], named: str) -> None:
    child, parent, sizes = grown()
    assert why_invalid(child, parent, sizes, FOUR, TIMING) == ""
    assert f"its {named} is" in why_invalid(remade(child, **changes), parent, sizes, FOUR, TIMING)


def test_a_block_whose_batches_have_other_sizes_is_invalid() -> None:
    child, parent, sizes = grown()
    assert "its weight is" in why_invalid(child, parent, [20, 31], FOUR, TIMING)
    with pytest.raises(ValueError, match="1 sizes of 2 batches"):
        why_invalid(child, parent, sizes[:1], FOUR, TIMING)


def test_a_block_with_a_certificate_of_another_block_than_its_parent_is_invalid() -> None:
    child, parent, sizes = grown()
    other = remade(parent, payload=(batch("z")[0],))
    assert "is not its parent's" in why_invalid(child, other, sizes, FOUR, TIMING)
    forged = seal(FOUR, parent, ["a", "b", "c"])
    stale = replace(forged, round=forged.round - 1).encode()
    assert "is not its parent's" in why_invalid(remade(child, justify=stale), parent, sizes, FOUR, TIMING)
    assert "quorum certificate" in why_invalid(remade(child, justify=b"junk"), parent, sizes, FOUR, TIMING)


def test_a_block_in_a_round_not_above_its_parents_is_invalid() -> None:
    child, parent, sizes = grown()
    text = why_invalid(remade(child, round=parent.round), parent, sizes, FOUR, TIMING)
    assert text == "round 5 is not above its parent's, 5"


def test_a_block_whose_author_is_not_a_member_is_invalid() -> None:
    child, parent, sizes = grown()
    assert why_invalid(remade(child, author="x"), parent, sizes, FOUR, TIMING) == "its author 'x' is not a member"


def test_several_batches_must_be_different_and_fit_into_the_block_size_but_a_single_one_may_be_larger() -> None:
    def judged(*batches: tuple[bytes, int]) -> str:
        start = genesis(FOUR)
        child = extend(start, seal(FOUR, start, ()).encode(), 1, "b", batches, FOUR, TIMING)
        return why_invalid(child, start, [size for _, size in batches], FOUR, TIMING)

    assert judged(batch("x", 300), batch("y", 300)) == ""
    assert "601 bytes" in judged(batch("x", 300), batch("y", 301))
    assert judged(batch("x", 601)) == ""
    assert "a batch of 901 bytes" in judged(batch("x", 901))
    assert "twice" in judged(batch("x", 20), batch("x", 20))
    with pytest.raises(ValueError, match="257 batches"):
        judged(*[batch(str(number), 1) for number in range(MAX_BATCHES + 1)])


def test_a_chain_without_entries_has_checkpoints_but_no_other_marks() -> None:
    chain = Growing(FOUR, Timing(idle_heights=10))
    for _ in range(31):
        chain.grow()
    marks = {block.height: block.mark for block in chain.blocks if block.mark}
    assert marks == dict.fromkeys((10, 20, 30), EntryKind.CHECKPOINT)


def test_the_size_of_the_blocks_themselves_counts_towards_the_next_checkpoint() -> None:
    timing = Timing(mark_heights=4, snapshot_bytes=10 * BLOCK_OVERHEAD_BYTES)
    chain = Growing(FOUR, timing)
    for number in range(12):
        chain.grow([batch(str(number), 1)])
    assert [block.mark for block in chain.blocks if block.mark] == [
        EntryKind.DIGEST, EntryKind.DIGEST, EntryKind.CHECKPOINT,
    ]  # fmt: skip


def test_a_digest_mark_comes_only_after_enough_blocks_and_a_new_entry() -> None:
    chain = Growing(FOUR, Timing(mark_heights=TIMING.mark_heights))
    for _ in range(20):
        chain.grow()
    assert [block.mark for block in chain.blocks] == [0] * 21
    assert chain.grow([batch("x")]).mark == EntryKind.DIGEST
    assert chain.top.index == 2
    assert chain.top.marked == (21, 2)
    for _ in range(20):
        assert chain.grow().mark == 0
    for number in range(3):
        chain.grow([batch(str(number))])
    # One new entry after a mark is enough for the next mark. There need not be a new entry at the height where the mark is due.
    assert [block.height for block in chain.blocks if block.mark] == [21, 42]


def test_marks_are_mark_heights_apart_if_every_block_has_an_entry() -> None:
    chain = Growing(FOUR, TIMING)
    for number in range(13):
        chain.grow([batch(str(number))])
    assert [block.height for block in chain.blocks if block.mark] == [4, 8, 12]


def test_the_author_of_a_block_counts_as_a_signer() -> None:
    parent = Growing(FOUR, TIMING).grow()
    justify = seal(FOUR, parent, ["a", "b", "d"]).encode()
    assert leader_of(parent, 2, FOUR) == "c"
    block = extend(parent, justify, 2, "c", (), FOUR, TIMING)
    assert block.standing == ((2, 0), (2, 0), (2, 0), (2, 0))
    block = extend(parent, justify, 3, "d", (), FOUR, TIMING)
    assert block.standing == ((2, 0), (2, 0), (0, 2), (2, 0)), "c was skipped, and has signed nothing"


def test_a_checkpoint_is_due_after_enough_bytes_and_replaces_a_digest_mark() -> None:
    chain = Growing(FOUR, TIMING)
    weights = []
    for number in range(8):
        block = chain.grow([batch(str(number), 250)])
        weights.append((block.weight, block.mark))
    assert weights == [(250, 0), (500, 0), (750, 0), (0, EntryKind.CHECKPOINT), (250, 0), (500, 0), (750, 0), (0, 3)]


@given(st.integers(1, 10), st.integers(0, 60), st.integers(0, 40), st.data())
@settings(max_examples=100, derandomize=True)
def test_skipped_leaders_are_those_of_the_rounds_without_a_block_each_once(
    size: int, below: int, gap: int, data: st.DataObject
) -> None:
    committee = committee_of(size)
    schedule = tuple(sorted(data.draw(st.sets(st.integers(0, size - 1), min_size=1))))
    parent = remade(genesis(committee), round=below, schedule=schedule)
    round = below + 1 + gap
    between = [leader_of(parent, skipped, committee) for skipped in range(below + 1, round)]
    found = [committee.members[number] for number in skipped_leaders(parent, round)]
    assert found == list(dict.fromkeys(between))


def test_even_for_a_long_gap_skipped_leaders_takes_one_pass_through_the_schedule() -> None:
    assert skipped_leaders(genesis(FOUR), 1 << 62) == (1, 2, 3, 0)
    assert skipped_leaders(genesis(FOUR), 0) == ()


@pytest.mark.parametrize("committee", [FOUR, committee_of(7), Committee("c", 1, tuple("abcdef"), 2, 1)])
def test_a_crashed_member_has_no_turn_until_it_votes_again(committee: Committee) -> None:
    chain = Growing(committee, TIMING)
    for _ in range(9):
        chain.grow()
    assert chain.schedule() == list(committee.members)
    for _ in range(60):
        chain.grow(dark=["b"])
    lost = [height for height, leader in chain.passed if leader == "b"]
    # The silent member loses only the turns until the first change of the schedule after its first missed turn.
    assert lost
    assert max(lost) <= -(-lost[0] // TIMING.turns) * TIMING.turns
    assert "b" not in chain.schedule()
    back = chain.top.height
    while "b" not in chain.schedule():
        chain.grow()
        assert chain.top.height <= back + TIMING.turns
    for _ in range(2 * len(committee.members)):
        chain.grow()
    assert "b" in [block.author for block in chain.blocks[back:]]
    assert len([leader for _, leader in chain.passed if leader == "b"]) == len(lost)


def test_a_crashed_leader_costs_one_round_and_not_one_per_pass_through_the_schedule() -> None:
    chain = Growing(committee_of(4), Timing())
    for _ in range(5):
        chain.grow()
    for _ in range(Timing().turns + 8):
        chain.grow(dark=["b"])
    assert [leader for _, leader in chain.passed] == ["b"]


def test_a_member_that_votes_but_misses_its_turn_gets_no_turn_for_exile_heights() -> None:
    chain = Growing(FOUR, TIMING)
    for _ in range(200):
        chain.grow(mute=["c"])
    heights = [height for height, _ in chain.passed]
    first = dict.fromkeys(height // (TIMING.exile + TIMING.turns) for height in heights)
    # The silent member comes back into the schedule once per `exile` heights and costs a few rounds each time.
    assert 5 <= len(first) <= 200 // TIMING.exile
    assert len(heights) <= 2 * len(first) + 2
    assert {leader for _, leader in chain.passed} == {"c"}


def test_a_member_that_never_votes_loses_its_turn_even_if_no_turn_was_skipped() -> None:
    parent = genesis(FOUR)
    schedules = []
    for _ in range(40):
        # a, b and c lead in turn. a also makes the blocks in d's turns, so that no turn is skipped.
        round = parent.round + 1
        signers = ["a", "b", "c"]
        author = leader_of(parent, round, FOUR)
        author = "a" if author == "d" else author
        parent = extend(parent, seal(FOUR, parent, signers).encode(), round, author, (), FOUR, TIMING)
        schedules.append(3 in parent.schedule)
    assert schedules.index(False) + 1 == 16, "at the first change of the schedule more than `exile` heights after its last vote"
    assert not any(schedules[16:])


def test_if_no_more_leaders_are_left_than_may_fail_every_member_gets_a_turn() -> None:
    chain = Growing(FOUR, TIMING)
    for _ in range(15):
        chain.grow()
    start = chain.top
    signers = ["a", "b", "c"]
    # Three turns are missed at once. Only one leader would be left, and it could be Byzantine, so all four stay in the schedule.
    justify = seal(FOUR, start, signers).encode()
    author = leader_of(start, start.round + 4, FOUR)
    block = extend(start, justify, start.round + 4, author, (), FOUR, TIMING)
    assert [number for number, (_, passed) in enumerate(block.standing) if passed] == [0, 1, 2]
    assert block.schedule == (0, 1, 2, 3)
    # Two remaining leaders are enough.
    author = leader_of(start, start.round + 3, FOUR)
    block = extend(start, justify, start.round + 3, author, (), FOUR, TIMING)
    assert block.schedule == (2, 3)


def test_signers_that_are_not_members_are_ignored() -> None:
    start = Growing(FOUR, TIMING)
    parent = start.grow()
    plain = seal(FOUR, parent, ["a", "b", "c"])
    odd = replace(plain, votes=(*plain.votes, ("stranger", b"s" * 64)))
    one = extend(parent, plain.encode(), 2, "c", (), FOUR, TIMING)
    other = extend(parent, odd.encode(), 2, "c", (), FOUR, TIMING)
    assert one.standing == other.standing


# ----------------------------------------------------------------------------------------------------- exact limits


def test_a_block_may_have_exactly_the_maximum_number_of_batches() -> None:
    chain = Growing(FOUR, Timing())
    batches = [batch(str(number)) for number in range(MAX_BATCHES + 1)]
    assert len(chain.grow(batches[:-1]).payload) == MAX_BATCHES
    with pytest.raises(ValueError, match="a block has at most"):
        chain.grow(batches)


@pytest.mark.parametrize(("size", "reason"), [(900, ""), (901, "a batch of 901 bytes; at most 900 are allowed")])
def test_a_batch_may_have_exactly_the_maximum_size(size: int, reason: str) -> None:
    chain = Growing(FOUR, Timing(batch_bytes=900))
    block = chain.grow([batch("x", size)])
    assert why_invalid(block, chain.blocks[0], [size], FOUR, chain.timing) == reason


@pytest.mark.parametrize(("size", "mark"), [(4999, 0), (5000, EntryKind.CHECKPOINT)])
def test_a_checkpoint_follows_as_soon_as_the_batches_reach_the_snapshot_size(size: int, mark: int) -> None:
    assert Growing(FOUR, Timing(snapshot_bytes=5000)).grow([batch("x", size)]).mark == mark


@pytest.mark.parametrize(("weight", "mark"), [(4999, EntryKind.DIGEST), (5000, EntryKind.CHECKPOINT)])
def test_a_due_mark_is_a_checkpoint_if_blocks_and_batches_together_reach_the_snapshot_size(weight: int, mark: int) -> None:
    chain = Growing(FOUR, Timing(snapshot_bytes=5000, mark_heights=1))
    assert chain.grow([batch("x", weight - BLOCK_OVERHEAD_BYTES)]).mark == mark


def test_a_skipped_leader_is_missing_from_the_schedules_of_exactly_the_next_exile_blocks() -> None:
    chain = Growing(FOUR, Timing(turns=1, exile=3))
    skipped = leader_of(chain.top, 1, FOUR)
    chain.grow(mute=[skipped])
    assert skipped not in chain.schedule()
    for _ in range(chain.timing.exile):
        chain.grow()
        assert skipped not in chain.schedule()
    chain.grow()
    assert skipped in chain.schedule()
