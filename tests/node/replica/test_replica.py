"""Tests of what a replica does at its start, what it tells its core, and how it carries out the core's output."""

import random
from dataclasses import replace
from random import Random
from typing import Any

import pytest
from raft_solo import THREE, entries
from replica_bench import QUIET, Bench, ScriptedCore, replica_around
from replica_requests import ask, full_turn, said

from consensus.core import UNLIMITED_SPACE, EntryKind, Record, Refusal, RefusalCode
from consensus.raft import RaftCore, records
from node.disk import Create
from node.kv import KvMachine, get
from node.protocol import Answer, Consistency, DigestReport, Query, StateWanted
from node.replica.repair import FILE
from node.replica.replica import Replica, Settings
from node.replica.snapshots import PACE_US
from node.requests.queries import RETRY_US
from node.state.blocks import open_group
from node.state.signed_requests import RequestCheck
from node.state.state import ReplicatedState
from node.storage.journal import Journal, RecoveredJournal
from sim.virtual.hosts.disk.faults import FullDisk

PROMISE = (5, b"promise")


def test_a_core_is_restored_with_the_promises_after_the_damaged_part_of_its_journal() -> None:
    before = [records.hard_state(1, None), (records.ENTRY, entries(1)[0])]
    recovered = RecoveredJournal(before, after_damage=[records.promise(3, "n2", (3, 4))])
    view = replica_around(RaftCore("n1", THREE, random.Random(1)), recovered).view
    assert (view.term, view.voted_for, view.last_index, view.lost_up_to) == (3, "n2", 1, 4)


def test_the_lender_that_the_core_names_is_asked_for_its_snapshot_once() -> None:
    bench = Bench()
    assert bench.core_says(lambda out: setattr(out, "lender", "n3")).peers == [("n3", StateWanted(1))]
    bench.now += PACE_US  # by now, another request would be sent
    assert bench.core_says(lambda out: None).peers == []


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
    bench.replica = Replica(
        node="n1",
        identity=bench.identity,
        core=core,
        journal=bench.journal,
        recovered=recovered,
        state=bench.state,
        disk=bench.disk,
        newest=None,
        settings=settings,
    )
    bench.replica.start(bench.now)
    bench.turn()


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


# --------------------------------------------------------------------------------------------- the core's output


def test_a_refused_read_barrier_is_requested_again_and_its_query_is_answered_as_soon_as_one_passes() -> None:
    bench = Bench()
    assert ask(bench, Query(1, Consistency.LINEARIZABLE, 0, 1_000_000, get(b"k"))) == []
    (first,) = bench.core.asked
    bench.core_says(lambda out: out.refused_reads.append((first, Refusal(RefusalCode.NO_QUORUM, "no quorum"))))
    bench.now += RETRY_US
    assert bench.turn().clients == []
    _, second = bench.core.asked
    effects = bench.core_says(lambda out: out.reads.append((second, 0)))
    assert [type(message) for _, message in effects.clients] == [Answer]


def change(bench: Bench, **fields: Any) -> list[tuple[str, dict[str, Any]]]:
    """Let the core report a change of these fields of its view. Returns the events."""
    for name, value in fields.items():
        setattr(bench.core.view, name, value)
    return bench.core_says(lambda out: setattr(out, "changed", True)).events


def test_a_change_of_the_role_or_the_members_is_logged_once_and_new_members_get_digests() -> None:
    bench = Bench()
    assert change(bench, term=2, leader="n2") == [("role", {"role": "follower", "term": 2, "leader": "n2"})]
    membership = ("n1 voter", "n4 voter")
    assert change(bench, members=("n1", "n4"), membership=membership) == [("members", {"members": list(membership)})]
    assert change(bench) == []
    assert [peer for peer, _ in bench.commit(kind=EntryKind.DIGEST).peers] == ["n4"]


def test_the_replicas_view_is_that_of_the_last_change_that_the_core_has_reported() -> None:
    bench = Bench()
    bench.core.view.commit_index = 1
    bench.commit(kind=EntryKind.NOOP)
    assert bench.replica.view.commit_index == 0
    change(bench, term=2)
    assert bench.replica.view.commit_index == 1
