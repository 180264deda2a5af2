"""Tests of what a replica does at its start, and of the times at which it does its work: neither earlier nor later."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from unittest.mock import Mock

import pytest
from replica_bench import Bench, ScriptedCore
from replica_requests import ask, said

from consensus.core import NEVER, UNLIMITED_SPACE, EntryKind, Record, encode_entry
from node.disk import Create
from node.kv import KvMachine, get, put
from node.protocol import Consistency, DigestReport, Query, StatusRequest
from node.replica.repair import FILE
from node.replica.replica import APPLY_BYTES_A_TURN, Replica, Settings
from node.state.blocks import PLACES, commands_group, open_group
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage.journal import Journal
from sim.virtual.disk.faults import FullDisk

QUIET = Settings(barrier=NEVER, digest=NEVER)
PROMISE = (5, b"promise")


class RaftLikeCore(ScriptedCore):
    """A core with the methods that only Raft has."""

    priority: int | None = None

    def promise(self) -> Record:
        return PROMISE

    def set_priority(self, priority: int) -> None:
        self.priority = priority


def restart(bench: Bench, core: ScriptedCore, settings: Settings = QUIET) -> None:
    """Replace the replica by a new one with this core, which starts from the same disk."""
    bench.finish_all()
    bench.journal, recovered = Journal.open(bench.disk, bench.identity, reserve=4096)
    bench.core, bench.state = core, ReplicatedState(KvMachine())
    bench.replica = Replica("n1", bench.identity, core, bench.journal, recovered, bench.state, bench.disk, None, settings)
    bench.replica.start(bench.now)
    bench.turn()


def full_turn(bench: Bench, now: int) -> None:
    """Run a turn at `now`. A request makes sure that it is not skipped for lack of work."""
    bench.now = now
    ask(bench, StatusRequest(1))


def request_check(signed: bool) -> RequestCheck | None:
    return RequestCheck("bench", lambda *_: True, KvMachine().check) if signed else None


# ------------------------------------------------------------------------------------------------ start and disk


@pytest.mark.parametrize("witness", [False, True])
def test_a_witness_does_not_stand_for_election(witness: bool) -> None:
    assert (("resign",) in Bench(witness=witness).core.heard) is witness


def test_a_replica_that_starts_in_quarantine_does_not_stand_for_election() -> None:
    bench = Bench()
    bench.disk.perform([Create(FILE)])
    restart(bench, ScriptedCore("n1"))
    assert ("resign",) in bench.core.heard


def test_the_cores_promise_is_written_at_the_start_and_at_the_end_of_every_batch() -> None:
    def last_records() -> list[Record]:
        bench.finish_all()
        return Journal.open(bench.disk, bench.identity, reserve=4096)[1].records[-2:]

    bench = Bench()
    restart(bench, RaftLikeCore("n1"))
    assert last_records()[-1:] == [PROMISE]
    restart(bench, RaftLikeCore("n1"))
    bench.record(1)
    assert last_records() == [(1, b"record 1"), PROMISE]


def test_a_replica_is_busy_until_its_journal_write_is_done() -> None:
    bench = Bench()
    bench.record(1)
    assert bench.replica.busy
    bench.finish_all()
    assert not bench.replica.busy


def test_the_core_is_not_told_of_scarce_space_again_after_a_write_that_reserves_nothing() -> None:
    bench = Bench()
    bench.disk.lay(FullDisk(Random(1), FullDisk.used(bench.disk) + 30_000))
    restart(bench, ScriptedCore("n1"))
    bench.finish_all()
    name, room = bench.core.heard[-1]
    assert name == "disk_space"
    assert 0 < room < UNLIMITED_SPACE
    bench.core.heard.clear()
    bench.record(1)
    bench.finish_all()
    assert bench.core.heard == [("persisted", 1)]


def test_a_snapshot_is_taken_only_when_the_power_changes_to_battery() -> None:
    bench = Bench()
    for nonce, on in enumerate([False, True, True, False, True], 1):
        bench.commit(open_group("elsewhere", nonce))
        bench.replica.set_battery(on)
        bench.turn()
        bench.finish_all()
    assert [meta.index for meta in bench.core.snapshots] == [2, 5]


def test_the_priority_is_zero_on_battery_and_otherwise_the_configured_one() -> None:
    bench, core = Bench(), RaftLikeCore("n1")
    restart(bench, core, replace(QUIET, priority=7))
    assert core.priority == 7
    bench.replica.set_battery(True)
    assert core.priority == 0
    bench.replica.set_battery(False)
    assert core.priority == 7


# ----------------------------------------------------------------------------------------------- signed requests


@pytest.mark.parametrize("signed", [False, True])
def test_an_overloaded_node_gives_cheaper_answers_unless_requests_are_signed(signed: bool) -> None:
    class Cheaper(KvMachine):
        def cheaper(self, query: bytes) -> bytes:
            return get(b"popular")

    bench = Bench(replace(QUIET, model=10_000), Cheaper(), request_check(signed))
    for request in (1, 2):
        ask(bench, Query(request, Consistency.ANY, 0, 1_000, get(b"k")))
    bench.now += 500
    assert [answer.request for answer in said(bench)] == ([] if signed else [2])


@pytest.mark.parametrize("signed", [False, True])
def test_a_member_can_correct_its_digest_unless_requests_are_signed(signed: bool) -> None:
    bench = Bench(requests=request_check(signed))
    (_, report), *_ = bench.commit(kind=EntryKind.DIGEST).peers
    for sent in (DigestReport(1, bytes(32), report.chain), report):
        for peer in ("n2", "n4"):
            bench.replica.receive_peer(peer, sent, bench.now)
    assert bench.replica.digests.agreed_index == (0 if signed else 1)


# --------------------------------------------------------------------------------------------------------- turns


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


@pytest.mark.parametrize("stopping", [False, True])
def test_a_read_barrier_is_requested_exactly_at_its_interval_unless_the_node_is_stopping(stopping: bool) -> None:
    bench = Bench()
    restart(bench, ScriptedCore("n1"), replace(QUIET, barrier=100))
    (token,), due = bench.core.asked, bench.now + 100
    bench.core_says(lambda out: out.reads.append((token, 0)))
    if stopping:
        bench.replica.leave(bench.now)
    full_turn(bench, due - 1)
    assert len(bench.core.asked) == 1
    full_turn(bench, due)
    assert len(bench.core.asked) == (1 if stopping else 2)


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


# -------------------------------------------------------------------------------------------------- digest marks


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
