"""Tests that a replica does its work neither earlier nor later than it is due (`Replica.idle_until`, `Replica.deadline`)."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from replica_bench import QUIET, Bench
from replica_requests import ask, full_turn

from consensus.core import ENTRY_HEADER_SIZE, NEVER, EntryKind, Out, encode_entry
from node.kv import get, put
from node.protocol import Consistency, OpenSession, Query, StateWanted, StatusRequest
from node.replica.backlog import LONG_ENTRY_BYTES
from node.replica.digests import MAX_WAIT_INTERVALS, PART_WAIT_US, PORTION_PAUSE
from node.replica.replica import APPLY_BYTES_A_TURN, Settings
from node.state.blocks import PLACES, commands_group, open_group


def test_the_deadline_is_the_earliest_of_all_parts_of_the_replica() -> None:
    """This includes parts that are added to the replica later and have a `deadline`."""
    bench = Bench()
    bench.lead()
    bench.finish_all()
    replica, due = bench.replica, bench.now + 5
    parts = {name: part for name, part in vars(replica).items() if type(getattr(part, "deadline", None)) is int}
    del parts["core"]  # the replica has a copy of its deadline
    assert len(parts) == 4
    replica._idle.deadline = replica._idle.due = NEVER
    assert replica.deadline == NEVER
    for name, part in parts.items():
        part.deadline = due
        assert (replica.deadline, replica.idle_until(due - 1), replica.idle_until(due)) == (due, due, 0), name
        part.deadline = NEVER
    bench.core_says(lambda out: setattr(bench.core, "deadline", due))
    assert (replica.deadline, replica.idle_until(due - 1), replica.idle_until(due)) == (due, due, 0)


def test_a_turn_does_no_work_that_idle_until_does_not_report(monkeypatch: pytest.MonkeyPatch) -> None:
    """So if a new kind of work is missing in `idle_until`, it is never done, and the tests of it fail."""
    bench = Bench()
    bench.replica.receive_client("client", OpenSession(1), bench.now)
    bench.replica.receive_client("client", StatusRequest(2), bench.now)
    with monkeypatch.context() as patch:
        patch.setattr(type(bench.replica), "idle_until", lambda self, now: NEVER)
        assert not bench.turn().clients
        assert not bench.core.proposed
    assert bench.turn().clients
    assert bench.core.proposed


def test_no_turn_is_due_while_a_later_entry_waits_for_a_query_and_the_query_for_the_busy_model() -> None:
    bench = Bench(Settings(barrier=NEVER, digest=NEVER, model=1_000))
    bench.commit(open_group("elsewhere", 1))
    for request in (1, 2):
        bench.replica.receive_client("client", Query(request, Consistency.ANY, 0, 100_000, get(b"a"), entry=2), bench.now)
    bench.turn()
    entries = [bench.entry(open_group("elsewhere", nonce)) for nonce in (2, 3)]
    effects = bench.core_says(lambda out: out.committed.extend(entries))
    assert [(answer.request, answer.index) for _, answer in effects.clients] == [(1, 2)]
    assert not effects.again
    assert bench.replica.idle_until(bench.now) == bench.now + 1_000
    bench.now += 1_000
    effects = bench.turn()
    assert [(answer.request, answer.index) for _, answer in effects.clients] == [(2, 2)]
    assert effects.again
    bench.turn()
    assert bench.state.applied_index == 3


@pytest.mark.medium
@pytest.mark.parametrize(("keys", "intervals"), [(1, 1), (2_000, 3), (9_000, MAX_WAIT_INTERVALS)])
def test_a_large_state_is_hashed_over_several_turns_and_compared_less_often(keys: int, intervals: int) -> None:
    interval = 2_000 * PART_WAIT_US // 3
    bench = Bench(Settings(barrier=NEVER, digest=interval, digest_parts=1_000))
    bench.commit(open_group("elsewhere", 1))
    bench.commit(commands_group(PLACES, 0, list(range(1, keys + 1)), [put(b"%d" % key, b"") for key in range(keys)]))
    effects = bench.commit(kind=EntryKind.DIGEST)
    turns = 1
    while not effects.peers:
        assert not effects.again
        if turns > 1:
            assert not bench.turn().peers
            assert bench.replica.idle_until(bench.now) == bench.now + 1_000 * PORTION_PAUSE, "others get the processor meanwhile"
        bench.now = max(bench.now, bench.replica.deadline)
        effects = bench.turn()
        turns += 1
    assert turns == -(-keys // 1_000)
    assert not effects.again
    assert bench.replica._digest_schedule.deadline == bench.now + intervals * interval
    bench.replica.receive_peer("n2", StateWanted(0), bench.now)
    assert bench.replica._digest_schedule.deadline == bench.now + interval, "n2 waits for the next comparison"


def test_an_entry_after_a_long_digest_delays_the_next_mark() -> None:
    interval = 1_000_000
    bench = Bench(Settings(barrier=NEVER, digest=interval))
    bench.replica._digest_schedule.postpone(bench.now, parts=20 * interval // PART_WAIT_US)
    bench.now += MAX_WAIT_INTERVALS * interval - 1

    bench.commit(open_group("elsewhere", 1))

    assert bench.replica._digest_schedule.deadline == bench.now + interval


def test_the_portions_of_a_long_digest_grow_and_no_further_mark_is_proposed_meanwhile() -> None:
    bench = Bench(Settings(barrier=NEVER, digest=1, digest_parts=1))
    bench.commit(open_group("elsewhere", 1))
    bench.commit(commands_group(PLACES, 0, list(range(1, 1_001)), [put(b"%d" % key, b"") for key in range(1_000)]))
    bench.commit(kind=EntryKind.DIGEST)
    turns = 0
    while bench.state.digest_unfinished:
        assert not bench.replica._may_propose_digest()
        bench.now += PORTION_PAUSE
        bench.turn()
        turns += 1
    assert 100 < turns < 300


@pytest.mark.parametrize(
    ("size", "output", "waits"),
    [
        (LONG_ENTRY_BYTES, "now", True),
        (LONG_ENTRY_BYTES, "records", True),
        (LONG_ENTRY_BYTES, "", False),
        (LONG_ENTRY_BYTES - 1, "now", False),
    ],
)
def test_each_long_entry_waits_for_one_turn_if_there_is_something_to_send_or_write(size: int, output: str, waits: bool) -> None:
    bench = Bench()

    def turn(*committed: bytes) -> bool:
        def fill(out: Out) -> None:
            out.committed += committed
            out.now += [("n2", "a message")] * (output == "now")
            out.records += [(2, b"a record")] * (output == "records")

        bench.core.then(fill)
        bench.replica.receive_peer("n2", object(), bench.now)
        return bench.turn().again

    for index in (1, 2):
        assert turn(encode_entry(index, 1, EntryKind.NOOP, bytes(size - ENTRY_HEADER_SIZE))) is waits
        assert bench.state.applied_index == index - waits
        turn()
        assert bench.state.applied_index == index


def test_the_core_is_called_at_its_deadline_and_not_in_a_turn_that_has_nothing_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, calls = Bench(), Mock()
    due = bench.core.deadline = bench.now + 10
    bench.lead()
    monkeypatch.setattr(bench.core, "timeout", calls.timeout)
    monkeypatch.setattr(bench.core, "propose", calls.propose)
    full_turn(bench, due - 1)
    assert calls.mock_calls == []
    full_turn(bench, due)
    assert [name for name, _, _ in calls.mock_calls] == ["timeout"]


@pytest.mark.parametrize(("short_by", "applied"), [(0, 1), (1, 2)])
def test_a_turn_applies_no_further_entry_once_it_has_reached_its_limit_of_bytes(short_by: int, applied: int) -> None:
    bench = Bench()
    size = APPLY_BYTES_A_TURN - short_by - len(encode_entry(1, 1, EntryKind.NOOP, b""))
    entries = [encode_entry(index, 1, EntryKind.NOOP, bytes(size)) for index in (1, 2, 3)]
    assert bench.core_says(lambda out: out.committed.extend(entries)).again
    assert bench.state.applied_index == applied


def test_a_query_for_a_later_entry_is_answered_in_the_turn_that_applies_it() -> None:
    bench = Bench()
    assert ask(bench, Query(1, Consistency.ANY, 0, 100_000, get(b"k"), min_index=2)) == []
    assert bench.commit(open_group("elsewhere", 1)).clients == []
    assert [answer.index for _, answer in bench.commit(open_group("elsewhere", 2)).clients] == [2]


@pytest.mark.parametrize("leads", [False, True])
def test_only_a_leader_proposes_to_forget_a_session_and_does_so_in_the_first_sweep_that_finds_it_idle(leads: bool) -> None:
    bench = Bench(replace(QUIET, session_ttl=400))
    bench.commit(open_group("elsewhere", 1))
    if leads:
        bench.lead()
    # There is a sweep every 100 microseconds. The first one sees the session, and the fifth finds it idle.
    for _ in range(5):
        assert not bench.core.proposed
        full_turn(bench, bench.now + 100)
    assert len(bench.core.proposed) == (1 if leads else 0)


@pytest.mark.parametrize("obstacle", [None, "follows", "stopping", "nothing written"])
def test_a_mark_is_due_one_interval_after_the_last_but_only_on_a_running_leader_after_writes(obstacle: str | None) -> None:
    bench = Bench(replace(QUIET, digest=100))
    bench.commit(kind=EntryKind.DIGEST)
    due = bench.now + 100
    if obstacle != "nothing written":
        bench.commit(open_group("elsewhere", 1))
    if obstacle == "stopping":
        bench.replica.leave(bench.now)
    if obstacle != "follows":
        bench.lead()
    assert (bench.replica.deadline == due) is (obstacle is None)
    full_turn(bench, due - 1)
    assert not bench.core.proposed
    full_turn(bench, due)
    assert bench.core.proposed.count((EntryKind.DIGEST, b"")) == (0 if obstacle else 1)


def test_the_pause_between_the_portions_of_a_digest_is_kept_in_other_turns_and_delays_no_other_work() -> None:
    bench = Bench(replace(QUIET, digest_parts=1))
    bench.core.deadline = bench.now + 1
    bench.commit(open_group("elsewhere", 1))
    bench.commit(commands_group(PLACES, 0, [1, 2, 3, 4, 5], [put(b"%d" % key, b"") for key in range(5)]))
    bench.commit(kind=EntryKind.DIGEST)
    for _ in range(10):
        full_turn(bench, bench.now)
    assert bench.state.digest_unfinished
    assert bench.replica.deadline == bench.core.deadline
