"""Tests that a replica sends the messages in `Out.wait` only when the records that they depend on are durable (ordering rules 1
and 2 in `consensus.core`). A *ticket* is the number of a write to the journal."""

from replica_bench import Bench

from node.disk import JOURNAL, SNAPSHOT
from node.protocol import ChunkRequest
from node.storage.durability_gate import MAX_DELAYED


def test_a_waiting_message_is_sent_only_after_the_disk_job_that_writes_its_record() -> None:
    bench = Bench()
    assert bench.record(1, ("n2", "vote")).peers == []
    assert bench.turn().peers == []
    assert bench.finish(bench.jobs[0]).peers == [("n2", "vote")]
    assert bench.turn().peers == []


def test_a_waiting_message_without_a_record_waits_for_the_latest_ticket() -> None:
    bench = Bench()
    bench.record(1)
    bench.record(2)
    assert bench.core_says(lambda out: out.wait.append(("n3", "no"))).peers == []
    first, second = bench.jobs
    assert bench.finish(first).peers == []
    assert bench.finish(second).peers == [("n3", "no")]


def test_a_waiting_message_is_sent_at_once_if_all_records_are_durable() -> None:
    bench = Bench()
    bench.record(1)
    bench.finish_all()
    assert bench.core_says(lambda out: out.wait.append(("n3", "no"))).peers == [("n3", "no")]


def test_a_message_that_need_not_wait_is_sent_in_the_turn_of_its_record() -> None:
    bench = Bench()

    def both(out) -> None:
        out.records.append((1, b"entry"))
        out.ticket = 1
        out.now.append(("n2", "append"))
        out.wait.append(("n3", "vote"))

    assert bench.core_says(both).peers == [("n2", "append")]


def test_messages_that_wait_for_several_tickets_are_sent_in_the_order_of_the_tickets() -> None:
    bench = Bench()
    for ticket in (1, 2, 3):
        bench.record(ticket, ("n2", f"a{ticket}"), ("n3", f"b{ticket}"))
    first, _, third = bench.jobs
    assert bench.finish(first).peers == [("n2", "a1"), ("n3", "b1")]
    # The disk merges waiting jobs and reports only the number of the last one.
    bench.replica.job_done(JOURNAL, third.number, bench.now)
    assert [message for _, message in bench.turn().peers] == ["a2", "b2", "a3", "b3"]
    assert [heard for heard in bench.core.heard if heard[0] == "persisted"] == [("persisted", 1), ("persisted", 3)]


def test_a_finished_snapshot_job_does_not_release_messages() -> None:
    bench = Bench()
    bench.record(1, ("n2", "vote"))
    bench.replica.job_done(SNAPSHOT, bench.jobs[0].number, bench.now)
    assert bench.turn().peers == []
    assert ("persisted", 1) not in bench.core.heard


def test_a_message_that_the_core_adds_in_persisted_waits_for_the_later_tickets() -> None:
    bench = Bench()
    bench.record(1)
    bench.record(2)
    bench.core.then(lambda out: out.wait.append(("n2", "ack")))
    first, second = bench.jobs

    assert bench.finish(first).peers == []
    assert bench.finish(second).peers == [("n2", "ack")]


def test_a_job_that_is_reported_twice_is_handled_once() -> None:
    bench = Bench()
    bench.record(1, ("n2", "vote"))
    job = bench.jobs[0]
    bench.finish(job)
    bench.replica.job_done(job.lane, job.number, bench.now)
    assert bench.turn().peers == []
    assert bench.core.heard.count(("persisted", 1)) == 1


def test_records_of_one_turn_are_one_job_with_one_sync() -> None:
    bench = Bench()
    for ticket in (1, 2):

        def fill(out, ticket: int = ticket) -> None:
            out.records.append((1, b"x"))
            out.ticket = ticket

        bench.core.then(fill)
        bench.replica.receive_peer("n2", "anything", bench.now)
    bench.turn()
    assert len(bench.jobs) == 1
    assert [type(op).__name__ for op in bench.jobs[0].ops] == ["Append", "Sync"]


def test_pieces_of_snapshots_are_sent_separately_from_protocol_messages() -> None:
    bench = Bench()
    bench.replica.receive_peer("n2", ChunkRequest(5, 0), bench.now)
    effects = bench.turn()
    assert effects.peers == []
    assert [(dest, message.pieces) for dest, message in effects.bulk] == [("n2", 0)]


def test_while_the_disk_hangs_only_the_latest_messages_are_kept() -> None:
    bench = Bench()
    bench.record(1)
    for number in range(MAX_DELAYED + 10):
        bench.core_says(lambda out, number=number: out.wait.append(("n2", number)))
    sent = [message for _, message in bench.finish(bench.jobs[0]).peers]
    assert sent == list(range(10, MAX_DELAYED + 10))
