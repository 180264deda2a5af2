"""Tests of how a replica passes on the output of its core, of its status, and of its queue of committed entries."""

from __future__ import annotations

from typing import Any

import pytest
from replica_bench import MEMBERS, Bench
from replica_requests import ask

from consensus.core import EntryKind, Refusal, RefusalCode, encode_entry
from node.kv import KvMachine, get
from node.protocol import Answer, Consistency, Missed, Query
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.status import MISSED_US, SILENT_US
from node.requests.queries import RETRY
from node.state.state import ReplicatedState

# --------------------------------------------------------------------------------------------- the core's output


def test_a_refused_read_barrier_is_requested_again_and_its_query_is_answered_as_soon_as_one_passes() -> None:
    bench = Bench()
    assert ask(bench, Query(1, Consistency.LINEARIZABLE, 0, 1_000_000, get(b"k"))) == []
    (first,) = bench.core.asked
    bench.core_says(lambda out: out.refused_reads.append((first, Refusal(RefusalCode.NO_QUORUM, "no quorum"))))
    bench.now += RETRY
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


# -------------------------------------------------------------------------------------------------------- status


def test_the_status_shows_the_newest_own_digest() -> None:
    bench = Bench()
    status = bench.replica.status(bench.now)
    assert (status["digest"], status["digest_index"]) == (None, None)
    bench.commit(kind=EntryKind.DIGEST)
    status = bench.replica.status(bench.now)
    assert (status["digest"], status["digest_index"]) == (bench.state.digest().hex(), 1)


def test_a_member_is_silent_only_after_the_limit_and_is_then_not_also_shown_as_missed() -> None:
    bench = Bench()
    bench.core.view.heard = {"n2": bench.now - SILENT_US, "n3": bench.now - SILENT_US - 1}
    ask(bench, Missed(["n2", "n3"]))
    status = bench.replica.status(bench.now)
    assert (status["silent"], status["missed"]) == (["n3"], ["n2"])


@pytest.mark.parametrize(("age", "missed"), [(MISSED_US - 1, ["n2"]), (MISSED_US, [])])
def test_a_member_is_shown_as_missed_until_the_clients_report_expires(age: int, missed: list[str]) -> None:
    bench = Bench()
    ask(bench, Missed(["n2"]))
    now = bench.now + age
    bench.core.view.heard = {"n2": now, "n3": now}
    assert bench.replica.status(now)["missed"] == missed


def test_the_status_shows_the_members_in_text_form_if_the_core_has_one() -> None:
    bench = Bench()
    assert bench.replica.status(bench.now)["members"] == list(MEMBERS)
    bench.core.view.membership = ("n1 voter", "n2 voter", "n3 learner")
    assert bench.replica.status(bench.now)["members"] == ["n1 voter", "n2 voter", "n3 learner"]


def test_only_a_leader_shows_how_many_voters_may_still_fail() -> None:
    bench = Bench()
    assert bench.replica.status(bench.now)["spare"] is None
    bench.core.view.match_index = {"n2": 0, "n3": 0}
    assert bench.replica.status(bench.now)["spare"] == 1
    bench.core.view.quorums = (("n1", "n2"),)
    assert bench.replica.status(bench.now)["spare"] == 0


# ---------------------------------------------------------------------------------------------- committed entries


def new_backlog() -> Backlog:
    return Backlog(ReplicatedState(KvMachine()), [], DigestWatch("n1", MEMBERS), 9)


@pytest.mark.parametrize("kind", list(EntryKind))
def test_only_a_digest_mark_can_be_skipped_for_a_later_one(kind: EntryKind) -> None:
    backlog = new_backlog()
    backlog.entries.append(encode_entry(2, 1, EntryKind.DIGEST, b""))
    assert backlog.can_skip_mark(encode_entry(1, 1, kind, b"")) is (kind is EntryKind.DIGEST)


@pytest.mark.parametrize("delivered", [1, 2, 3])
def test_a_snapshot_replaces_the_entries_that_it_covers_and_tells_whether_its_last_one_was_delivered(delivered: int) -> None:
    log = [encode_entry(index, 1, EntryKind.NOOP, b"") for index in (1, 2, 3)]
    peer, backlog = ReplicatedState(KvMachine()), new_backlog()
    for entry in log[:2]:
        peer.apply(entry)
    backlog.entries.extend(log[:delivered])
    backlog.last_index = delivered
    assert backlog.restore(2, peer.snapshot(), peer.chain) is (delivered >= 2)
    assert (list(backlog.entries), backlog.last_index) == (log[2:delivered], max(2, delivered))
