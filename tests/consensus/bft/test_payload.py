"""Tests of batches that wait for a block: limited memory per member, fair shares for all members, and no batch refused that a
block needs."""

from collections import deque
from itertools import pairwise

import pytest
from bft_chain import committee_of
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft.block import batch_digest
from consensus.bft.storage import payload as module
from consensus.bft.storage.payload import OVERHEAD_BYTES, RESEND_BYTES, Payloads

FOUR = committee_of(4)
ROOM = 10 * (OVERHEAD_BYTES + 100)
LIMIT = 1000


def payloads(node: str = "a", bound: int = ROOM) -> Payloads:
    return Payloads(FOUR, node, bound)


def bytes_of(name: str, size: int = 100) -> bytes:
    return name.encode().ljust(size, b".")


def put(held: Payloads, author: str, name: str, size: int = 100, *, fetched: bool = False) -> bytes | None:
    return held.add(author, 1, bytes_of(name, size), 0, fetched=fetched)


def digest_of(name: str, size: int = 100) -> bytes:
    return batch_digest(1, bytes_of(name, size))


def test_a_batch_is_stored_once_and_waits_in_a_queue_until_it_is_ordered() -> None:
    held = payloads()
    assert held.pick(LIMIT, 9, ()) == []
    assert held.missing([digest_of("x")]) == [digest_of("x")]
    digest = put(held, "b", "x")
    assert digest == digest_of("x")
    assert put(held, "b", "x") is None
    assert held.pick(LIMIT, 9, ()) == [(digest_of("x"), 100)]
    assert held.known(digest)
    assert held.get(digest) == ("b", 1, bytes_of("x"))
    assert held.size(digest) == 100
    assert held.missing([digest]) == []
    assert held.charged("b") == 100 + OVERHEAD_BYTES
    held.ordered([digest], 7)
    assert not held.waiting
    assert held.charged("b") == 0
    assert held.pick(LIMIT, 9, ()) == []
    assert held.get(digest) is not None, "peers may still request it"


def test_the_digest_covers_the_kind() -> None:
    held = payloads()
    assert held.add("b", 1, b"x", 0) != held.add("b", 2, b"x", 0)
    assert [kind for _, _, kind, _ in held.stored()] == [1, 2]


def test_a_copy_of_an_ordered_batch_is_refused_even_after_the_batch_was_deleted() -> None:
    held = payloads()
    digest = put(held, "b", "x")
    assert digest is not None
    held.ordered([digest], 7)
    held.forget(6)
    assert held.get(digest) is not None
    held.forget(7)
    assert held.get(digest) is None
    with pytest.raises(KeyError):
        held.size(digest)
    assert held.known(digest)
    assert put(held, "b", "x") is None
    assert put(held, "c", "x") is None
    assert not held.waiting


def test_a_fetched_batch_is_stored_even_if_it_was_ordered_and_deleted_before() -> None:
    held = payloads()
    digest = put(held, "b", "x")
    assert digest is not None
    held.ordered([digest], 7)
    held.forget(7)
    assert held.missing([digest]) == [digest]
    assert put(held, "b", "x", fetched=True) == digest
    held.ordered([digest], 9)
    held.forget(8)
    assert held.get(digest) is not None
    held.forget(9)
    assert held.get(digest) is None


def test_a_batch_that_was_ordered_twice_is_kept_until_the_later_index_is_forgotten() -> None:
    held = payloads()
    one, other = put(held, "b", "x"), put(held, "b", "y")
    assert one is not None
    assert other is not None
    held.ordered([one], 3)
    held.ordered([other, one], 5)
    held.forget(4)
    assert held.get(one) is not None
    held.forget(5)
    assert held.get(one) is None
    assert held.get(other) is None


def test_a_batch_that_was_ordered_twice_does_not_keep_other_batches() -> None:
    held = payloads()
    one, other = put(held, "b", "x"), put(held, "b", "y")
    assert one is not None
    assert other is not None
    held.ordered([one], 3)
    held.ordered([other], 4)
    held.ordered([one], 6)
    held.forget(4)
    assert held.get(one) is not None
    assert held.get(other) is None


def test_only_the_digests_of_the_last_ordered_batches_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_REMEMBERED", 3)
    held = payloads()
    for number in range(5):
        digest = put(held, "b", str(number))
        assert digest is not None
        held.ordered([digest], number + 1)
        held.forget(number + 1)
    assert [held.known(digest_of(str(number))) for number in range(5)] == [False, False, True, True, True]


def test_a_member_that_sends_too_many_batches_fills_only_its_own_queue() -> None:
    held = payloads()
    taken = [put(held, "d", f"junk{number}") for number in range(100)]
    assert sum(digest is not None for digest in taken) == 10
    assert held.charged("d") <= ROOM
    assert held.full("d", 0)
    assert put(held, "b", "x") is not None
    assert held.charged("b") == 100 + OVERHEAD_BYTES


def test_empty_batches_fill_a_queue_too() -> None:
    held = payloads(bound=100 * OVERHEAD_BYTES)
    taken = [held.add("d", number, b"", 0) for number in range(256)]
    assert sum(digest is not None for digest in taken) == 100


def test_an_empty_queue_accepts_one_batch_that_is_longer_than_its_limit() -> None:
    held = payloads()
    assert not held.full("b", 2 * ROOM)
    assert put(held, "b", "x", 2 * ROOM) is not None
    assert held.full("b", 1)
    assert put(held, "b", "y", 1) is None
    assert held.pick(LIMIT, 9, ()) == [(digest_of("x", 2 * ROOM), 2 * ROOM)]


def test_batches_of_a_sender_that_is_not_a_member_are_refused() -> None:
    held = payloads()
    assert held.full("x", 1)
    assert put(held, "x", "x") is None
    assert put(held, "x", "x", fetched=True) is None
    assert not held.waiting


def test_a_fetched_batch_is_stored_even_if_its_authors_queue_is_full() -> None:
    # The Byzantine member d sends different batches to each node, until its queue is full everywhere.
    held = payloads()
    for number in range(20):
        put(held, "d", f"mine{number}")
    before = held.charged("d")
    assert put(held, "d", "theirs") is None
    digest = put(held, "d", "theirs", fetched=True)
    assert digest is not None
    assert held.missing([digest]) == []
    assert held.charged("d") == before
    assert digest in [found for found, *_ in held.stored()], "a vote for its block promises that the batch is in the journal"


def test_a_fetched_batch_is_in_no_queue_and_is_deleted_when_no_block_needs_it() -> None:
    held = payloads()
    unneeded, needed = put(held, "b", "x", fetched=True), put(held, "b", "y", fetched=True)
    assert unneeded is not None
    assert needed is not None
    assert held.charged("b") == 0
    assert not held.waiting
    assert held.pick(LIMIT, 9, ()) == []
    held.keep_fetched({needed})
    assert held.get(unneeded) is None
    assert held.get(needed) is not None
    assert not held.known(unneeded), "if its author sends it, it counts as new"
    held.ordered([needed], 4)
    held.keep_fetched(())
    assert held.get(needed) is not None, "ordered batches stay until `forget`"


def test_a_fetched_batch_enters_the_queue_of_a_member_that_sends_it() -> None:
    held = payloads()
    digest = put(held, "d", "x", fetched=True)
    assert digest is not None
    assert put(held, "b", "x") is None, "it is stored already"
    assert held.waiting
    assert held.charged("b") == 100 + OVERHEAD_BYTES
    assert held.pick(LIMIT, 9, ()) == [(digest, 100)]
    held.keep_fetched(())
    assert held.get(digest) is not None


def test_a_member_that_copies_anothers_batch_cannot_delay_it_behind_its_own_batches() -> None:
    held = payloads()
    for number in range(8):
        put(held, "d", f"junk{number}")
    assert put(held, "d", "x") is not None
    assert put(held, "b", "x") is None
    assert held.charged("b") == 100 + OVERHEAD_BYTES
    assert held.pick(200, 2, ())[0] == (digest_of("x"), 100)
    held.ordered([digest_of("x")], 1)
    assert held.charged("b") == 0
    assert held.charged("d") == 8 * (100 + OVERHEAD_BYTES)


def test_a_batch_in_several_queues_is_picked_only_once() -> None:
    held = payloads()
    for author in "bcd":
        put(held, author, "x")
    put(held, "d", "y")
    assert held.pick(200, 9, ()) == [(digest_of("x"), 100), (digest_of("y"), 100)]


def test_copies_of_stored_batches_do_not_exceed_the_limit_of_a_queue() -> None:
    held = payloads()
    for number in range(10):
        put(held, "b", f"b{number}")
        put(held, "d", f"d{number}")
    for number in range(10):
        put(held, "d", f"b{number}")
    assert held.charged("d") == ROOM


def test_a_member_that_sends_anothers_batches_first_does_not_gain_turns_for_it() -> None:
    # Otherwise d's copies would count as d's turns, so that c's batches came first each time and b's never.
    held = payloads()
    for number in range(6):
        put(held, "d", f"c{number}")
        put(held, "c", f"c{number}")
        put(held, "b", f"b{number}")
    order = ""
    for index in range(1, 9):
        [(digest, _)] = held.pick(LIMIT, 1, ())
        found = held.get(digest)
        assert found is not None
        order += chr(found[2][0])
        held.ordered([digest], index)
    assert order.count("b") >= 3


def test_members_take_turns_and_in_each_queue_the_oldest_goes_first() -> None:
    held = payloads()
    for number in range(5):
        put(held, "d", f"d{number}")
    put(held, "b", "b0")
    put(held, "c", "c0")
    names = [found[2].rstrip(b".") for digest, _ in held.pick(LIMIT, 5, ()) if (found := held.get(digest))]
    assert names == [b"b0", b"c0", b"d0", b"d1", b"d2"]


def test_pick_leaves_out_the_batches_of_uncommitted_ancestors() -> None:
    held = payloads()
    for number in range(4):
        put(held, "b", f"b{number}")
    used = {digest_of("b0"), digest_of("b2")}
    assert held.pick(LIMIT, 9, used) == [(digest_of("b1"), 100), (digest_of("b3"), 100)]
    assert held.pick(LIMIT, 9, {digest_of(f"b{number}") for number in range(4)}) == []
    assert held.waiting, "they are in no committed block yet"


def test_a_batch_that_does_not_fit_holds_up_its_queue_and_comes_first_in_the_next_block() -> None:
    held = payloads(bound=10 * LIMIT)
    put(held, "b", "b0", 300)
    put(held, "c", "long", 900)
    put(held, "c", "short", 10)
    put(held, "d", "d0", 300)
    first = held.pick(LIMIT, 9, ())
    assert first == [(digest_of("b0", 300), 300), (digest_of("d0", 300), 300)]
    assert held.pick(LIMIT, 9, [digest for digest, _ in first])[0] == (digest_of("long", 900), 900)
    held.ordered([digest for digest, _ in first], 2)
    put(held, "b", "b1", 300)
    assert held.pick(LIMIT, 9, ())[0] == (digest_of("long", 900), 900)


@given(
    st.lists(
        st.tuples(st.sampled_from("abcd"), st.integers(0, 700), st.sampled_from(["add", "ask", "pick", "forget"])), max_size=80
    )
)
@settings(max_examples=100, derandomize=True)
def test_queues_keep_their_limits_and_their_order_after_random_steps(steps: list[tuple[str, int, str]]) -> None:
    held = payloads()
    queues: dict[str, list[tuple[bytes, int]]] = {name: [] for name in "abcd"}
    index = 0
    for number, (author, size, what) in enumerate(steps):
        if what == "add":
            digest = put(held, author, str(number), size)
            if digest is not None:
                queues[author].append((digest, max(size, len(str(number)))))
        elif what == "ask":
            put(held, author, str(number), size, fetched=True)
        elif what == "pick":
            picked = held.pick(LIMIT, size % 5, ())
            assert len(picked) <= size % 5
            assert len(picked) == 1 or sum(length for _, length in picked) <= LIMIT
            if size % 5 and any(queues.values()):
                assert picked, "something waits and there is room"
            for digest, length in picked:
                # Each picked batch is the oldest of its queue.
                [queue] = [queue for queue in queues.values() if queue and queue[0] == (digest, length)]
                queue.pop(0)
            index += len(picked)
            held.ordered([digest for digest, _ in picked], index)
        else:
            held.forget(index - 1)
        for name, queue in queues.items():
            assert held.charged(name) == sum(length + OVERHEAD_BYTES for _, length in queue)
            assert held.charged(name) <= ROOM or len(queue) == 1
        assert held.waiting == any(queues.values())


@pytest.mark.medium
@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.integers(1, 4)), min_size=1, max_size=30), st.integers(0, 3), st.integers(1, 3)
)
@settings(max_examples=100, derandomize=True)
def test_the_head_of_a_queue_is_included_within_n_rounds_led_by_honest_nodes(
    arrivals: list[tuple[str, int]], lag: int, most: int
) -> None:
    # Three honest replicas with the same batches lead in turn. Blocks are committed `lag` blocks later. d floods all replicas.
    replicas = [Payloads(FOUR, name, 1 << 20) for name in "abc"]
    queues: dict[str, list[bytes]] = {name: [] for name in "abcd"}
    waited: dict[bytes, int] = {}
    pipeline: deque[list[bytes]] = deque()
    index = 0

    def arrive(author: str, name: str) -> None:
        queues[author].append(digest_of(name))
        for replica in replicas:
            put(replica, author, name)

    for number in range(80):
        for junk in range(3):
            arrive("d", f"junk{number}/{junk}")
        if number < len(arrivals):
            author, count = arrivals[number]
            for each in range(count):
                arrive(author, f"{number}/{each}")
        heads = [queue[0] for queue in queues.values() if queue]
        used = {digest for block in pipeline for digest in block}
        block = [digest for digest, _ in replicas[number % 3].pick(1 << 20, most, used)]
        for digest in heads:
            if digest not in block:
                waited[digest] = waited.get(digest, 0) + 1
                assert waited[digest] < len(FOUR.members)
        for queue in queues.values():
            queue[:] = [digest for digest in queue if digest not in block]
        pipeline.append(block)
        if len(pipeline) > lag:
            done = pipeline.popleft()
            index += len(done)
            for replica in replicas:
                replica.ordered(done, index)
    assert [name for name, queue in queues.items() if queue] in ([], ["d"])


def test_own_batches_are_sent_again_after_longer_and_longer_waits() -> None:
    held = payloads("a")
    held.add("a", 1, b"own", 1000)
    held.add("b", 1, b"other", 1000)
    assert held.overdue_own(1099, 100) == []
    assert held.overdue_own(1100, 100) == [("a", 1, b"own")]
    assert held.overdue_own(1299, 100) == []
    assert held.overdue_own(1300, 100) == [("a", 1, b"own")]
    times = [now for now in range(1300, 60_000) if held.overdue_own(now, 100)]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps[:3] == [800, 1600, 3200]
    assert set(gaps[3:]) == {3200}, "it never stops, and the wait has a bound"
    held.ordered([batch_digest(1, b"own")], 1)
    assert held.overdue_own(1 << 40, 100) == []


def test_only_a_limited_number_of_bytes_is_resent_at_a_time() -> None:
    held = payloads("a", bound=16 * RESEND_BYTES)
    for number in range(5):
        put(held, "a", str(number), RESEND_BYTES // 2)
    put(held, "a", "long", 2 * RESEND_BYTES)
    sent = [[payload[:1] for _, _, payload in held.overdue_own(100, 100)] for _ in range(5)]
    assert sent == [[b"0", b"1"], [b"2", b"3"], [b"4"], [b"l"], []]


def test_batches_from_the_journal_return_to_their_queue_or_count_as_fetched_if_it_is_full() -> None:
    held = payloads()
    digests = [held.restore("b", 1, bytes_of(str(number)), 50) for number in range(12)]
    assert held.missing(digests) == [], "a block that this node has voted for may need any of them"
    assert held.charged("b") == ROOM
    held.keep_fetched({digests[11]})
    assert held.missing(digests) == [digests[10]]
    assert held.restore("b", 1, bytes_of("0"), 50) == digests[0]
    stranger = held.restore("x", 1, b"from an older committee", 50)
    assert held.missing([stranger]) == []
    own = held.restore("a", 1, b"own", 50)
    assert held.overdue_own(150, 100) == [("a", 1, b"own")]
    assert own in [digest for digest, _ in held.pick(LIMIT, 99, ())]


# ------------------------------------------------------------------------------ what is queued, ordered and crowded

BOUND = 1000
DIGEST = batch_digest(1, b"x")


def test_the_store_is_crowded_when_queued_and_fetched_batches_reach_the_bound_of_all_queues() -> None:
    held = payloads(bound=BOUND)
    held.add("b", 1, bytes(BOUND - OVERHEAD_BYTES), 0)
    held.add("c", 1, bytes(3 * BOUND - 1), 0, fetched=True)
    assert not held.crowded
    held.add("c", 1, b"x", 0, fetched=True)
    assert held.crowded


def test_a_batch_that_is_fetched_again_gets_into_no_queue() -> None:
    held = payloads(bound=BOUND)
    for _ in range(2):
        held.add("b", 1, b"x", 0, fetched=True)
    assert not held.waiting


def test_a_late_copy_of_an_ordered_batch_gets_into_no_queue() -> None:
    held = payloads(bound=BOUND)
    held.add("b", 1, b"x", 0)
    assert not held.is_ordered(DIGEST)
    held.ordered([DIGEST], 1)
    assert held.is_ordered(DIGEST)
    held.add("c", 1, b"x", 0)
    assert not held.waiting


def test_a_batch_that_is_not_stored_is_only_remembered_when_it_is_ordered() -> None:
    held = payloads(bound=BOUND)
    held.ordered([DIGEST], 1)
    assert held.known(DIGEST)
    assert not held.is_ordered(DIGEST)


def test_a_batch_that_is_twice_in_the_journal_counts_against_one_member_only() -> None:
    held = payloads(bound=BOUND)
    assert held.restore("b", 1, b"x", 0) == held.restore("c", 1, b"x", 0) == DIGEST
    assert held.charged("b") + held.charged("c") == 1 + OVERHEAD_BYTES


def test_a_restored_batch_that_was_ordered_and_deleted_is_stored_again_but_not_proposed() -> None:
    held = payloads(bound=BOUND)
    held.add("b", 1, b"x", 0)
    held.ordered([DIGEST], 1)
    held.forget(1)
    held.restore("b", 1, b"x", 0)
    assert held.get(DIGEST) == ("b", 1, b"x")
    assert not held.waiting
