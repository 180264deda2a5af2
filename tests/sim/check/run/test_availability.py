"""Tests of how long writes stop after a power cut, of progress during a fault and after it, and of the share of rank requests
that are answered."""

import pytest

from sim.check.history import Operation
from sim.check.run.availability import (
    Gap,
    Outage,
    check_outages,
    ends_of_effects,
    failure,
    longest_gap,
    percentiles,
    rank_availability,
    rates,
    time_to_first,
    write_outages,
)
from sim.check.run.progress import Stretch, Window, check_progress_after, check_progress_during
from sim.check.verdict import Cut, Requirements

MS = 1000


def writes(ack_ms: list[float], invoke_ms: list[float] | None = None) -> list[Operation]:
    """Returns writes that were acknowledged at the times `ack_ms`, and writes that began at `invoke_ms` and were never
    acknowledged."""
    made = [
        Operation("write", "c", int((t - 1) * MS), int(t * MS), "ok", session=1, seq=i, index=i, place=0)
        for i, t in enumerate(ack_ms, 1)
    ]
    return made + [Operation("write", "c", int(t * MS), None, "unknown", session=1, seq=0) for t in invoke_ms or []]


def gaps(operations: list[Operation], cuts_ms: list[int], end_ms: int | None = None) -> list[float]:
    """Returns the write outage after each power cut, in milliseconds."""
    cuts = [cut * MS for cut in cuts_ms]
    return [o.gap_ms for o in write_outages(operations, cuts, None if end_ms is None else end_ms * MS)]


def test_an_outage_is_measured_from_the_cut_and_not_from_the_last_acknowledgement_before_it() -> None:
    assert gaps(writes([10, 20, 90, 100, 110]), [30]) == [60]


def test_the_outage_is_the_longest_gap_after_the_cut_and_not_the_first() -> None:
    assert gaps(writes([10, 20, 31, 32, 182, 190]), [30]) == [150]


def test_a_gap_counts_for_its_own_cut_and_a_gap_that_lasts_over_two_cuts_counts_for_both() -> None:
    assert gaps(writes([10, 60, 70, 80, 100, 110]), [20, 75]) == [40, 20]
    assert gaps(writes([10, 200, 210]), [20, 75]) == [180, 125]


def test_if_no_write_is_acknowledged_again_the_outage_has_not_ended() -> None:
    operations = writes([10, 20], invoke_ms=[50, 900])
    (outage,) = write_outages(operations, [30 * MS])
    assert (outage.gap_ms, outage.ended) == (870, False)


def test_missing_acknowledgements_until_the_end_of_the_load_are_an_outage_even_after_a_short_gap() -> None:
    (outage,) = write_outages(writes([10, 35], invoke_ms=[600]), [30 * MS])
    assert (outage.gap_ms, outage.ended) == (565, False)


def test_an_outage_that_begins_just_before_the_next_cut_and_never_ends_counts_only_for_that_cut() -> None:
    operations = writes([10 * i for i in range(1, 100)], invoke_ms=[3000])
    harmless, harmful = write_outages(operations, [500 * MS, 1000 * MS])
    assert (harmless.gap_ms, harmless.ended) == (10, True)
    assert (harmful.gap_ms, harmful.ended) == (2000, False)


def test_the_load_offered_around_a_cut_is_counted() -> None:
    (outage,) = write_outages(writes([10 * i for i in range(1, 101)]), [500 * MS])
    assert outage.offered_per_s == pytest.approx(100, rel=0.05)
    (idle,) = write_outages([], [500 * MS])
    assert (idle.gap_ms, idle.offered_per_s) == (0, 0)


def test_cuts_at_the_same_moment_share_the_load_that_was_offered_after_them() -> None:
    operations = writes([10 * i for i in range(1, 101)])
    for second_ms in (300, 301):
        outages = write_outages(operations, [300 * MS, second_ms * MS, 700 * MS])
        assert [outage.offered_per_s for outage in outages] == pytest.approx([100, 100, 100], rel=0.05)


def outages_with_pause(begin_ms: int, end_ms: int, *cuts: tuple[int, int], fault_ms: int | None = None) -> list[Outage]:
    """Writes are acknowledged every 10 ms for 12 s, except in the pause. `cuts`: when the power went and came back."""
    operations = writes([at for at in range(10, 12_001, 10) if not begin_ms < at < end_ms])
    made = [
        Cut(
            domain="A",
            at_us=at * MS,
            leader_domain=False,
            between_write_and_fsync=False,
            unsynced_bytes_dropped=0,
            restored_at_us=back * MS,
        )
        for at, back in cuts
    ]
    faults = [] if fault_ms is None else [{"at_us": fault_ms * MS}]
    return write_outages(operations, [cut.at_us for cut in made], 12_000 * MS, ends_of_effects(made, faults))


def test_a_pause_long_after_the_restore_is_not_charged_to_the_cut_but_fails_the_check() -> None:
    outages = outages_with_pause(8000, 10_000, (1000, 2000))
    assert (outages[0].gap_ms, outages[0].later) == (10, Gap(2000 * MS, 8000 * MS, 10_000 * MS))
    check = check_outages(outages, Requirements())
    assert not check.passed
    assert check.detail == "not caused by a cut: no write was acknowledged for 2000 ms, beginning 7.0 s after cut 1"
    assert not check_outages(outages_with_pause(11_500, 13_000, (1000, 2000)), Requirements()).passed  # it never ends
    short = check_outages(outages_with_pause(8000, 8300, (1000, 2000)), Requirements())
    assert short.passed
    assert short.detail.endswith("longest write outage 10 ms, allowed below 1000 ms; not caused by a cut: 300 ms")


def test_a_pause_while_nodes_rejoin_is_charged_to_the_cut_unless_a_fault_has_begun() -> None:
    assert outages_with_pause(4000, 6000, (1000, 2000))[0].gap_ms == 2000
    assert outages_with_pause(4000, 6000, (1000, 2000), fault_ms=4005)[0].gap_ms == 10


def test_a_pause_while_an_earlier_cut_lasts_is_caused_by_a_cut() -> None:
    assert outages_with_pause(8000, 9000, (500, 9000), (1000, 2000))[1].gap_ms == 1000


def test_cuts_out_of_order_are_refused() -> None:
    with pytest.raises(ValueError, match="order of time"):
        write_outages([], [2, 1])


def rank(took_ms: float, outcome: str = "ok", source: str | None = "model", tier: str | None = "fresh") -> Operation:
    return Operation("query", "q", 0, int(took_ms * MS), outcome, consistency="any", source=source, tier=tier, node="n1")


def test_a_rank_request_fails_if_it_is_late_unanswered_or_not_answered_by_the_model() -> None:
    assert failure(rank(500)) is None
    assert failure(rank(500.1)) == "slower than 500 ms"
    assert failure(rank(1, source="popularity", tier="popularity")) == "answered by popularity"
    assert failure(rank(1, outcome="failed")) == "failed"


def test_availability_counts_every_request_once_by_tier_and_reason() -> None:
    found = rank_availability(
        [rank(1), rank(2, tier="stale"), rank(900), rank(3, "failed", None, None), rank(4, source="static", tier="static")],
        {"n1": "east"},
    )
    assert (found.requests, found.failed) == (5, 3)
    assert found.by_tier == {"fresh": 2, "none": 1, "stale": 1, "static": 1}
    assert found.failed_by_reason == {"answered by static": 1, "failed": 1, "slower than 500 ms": 1}
    assert found.by_domain == {"east": 4}
    assert found.latency_us["max"] == 900 * MS
    assert len(found.examples) == 3


def test_percentiles_are_values_that_occurred() -> None:
    assert percentiles(range(1, 101)) == {"p50": 50, "p90": 90, "p99": 99, "p999": 100, "max": 100}
    assert percentiles([7]) == dict.fromkeys(("p50", "p90", "p99", "p999", "max"), 7)
    assert percentiles([]) == {}


def test_rates_sum_to_the_events_within_the_range() -> None:
    begins, per_second = rates([0, 1, 250_000, 999_999, 5_000_000], 0, 1_000_000, 250_000)
    assert begins[:4] == [0, 250_000, 500_000, 750_000]
    assert per_second[:4] == [8, 4, 0, 4]


S = 1_000_000
BOUND = 3 * S


def acks(*seconds: float) -> list[Operation]:
    """Returns writes that were acknowledged at these times, in seconds."""
    return [
        Operation("write", "c", int(at * S) - 10, int(at * S), "ok", 1, seq, seq, 0, command=b"", result=b"")
        for seq, at in enumerate(seconds, 1)
    ]


def window(begin: float, end: float, progress: bool = True, name: str = "fault 1") -> Window:
    return Window(name, int(begin * S), int(end * S), [Stretch(int(begin * S), int(end * S))] * progress)


def test_the_longest_gap_is_measured_from_the_begin_to_the_end_of_the_fault() -> None:
    times = [1 * S, 4 * S, 5 * S]
    assert longest_gap(times, 2 * S, 9 * S) == 4 * S
    assert longest_gap(times, 0, 5 * S) == 3 * S
    assert longest_gap([], 2 * S, 9 * S) == 7 * S
    assert time_to_first(times, 4 * S) == 1 * S
    assert time_to_first(times, 5 * S) is None


def test_the_check_passes_if_writes_continue_during_a_fault_and_fails_after_a_long_pause() -> None:
    good = check_progress_during(acks(1, 3.5, 6, 8), [window(2, 9)], BOUND, 20 * S)
    assert (good.passed, good.counted) == (True, 1)
    assert "longest pause 2500 ms" in good.detail
    bad = check_progress_during(acks(1, 2.5, 8.9), [window(2, 9)], BOUND, 20 * S)
    assert not bad.passed
    assert "fault 1: no write was acknowledged for 6400 ms" in bad.detail


def test_writes_may_stop_during_a_fault_that_leaves_no_quorum() -> None:
    check = check_progress_during(acks(1), [window(2, 9, progress=False)], BOUND, 20 * S)
    assert (check.passed, check.counted, check.needs_count) == (True, 0, False)


def test_a_fault_that_is_not_longer_than_the_allowed_pause_is_not_counted() -> None:
    assert check_progress_during([], [window(2, 5)], BOUND, 20 * S).counted == 0


def test_after_a_fault_a_write_must_be_acknowledged_within_the_allowed_time() -> None:
    good = check_progress_after(acks(1, 6), [window(2, 5)], BOUND, 10 * S)
    assert (good.passed, good.counted) == (True, 1)
    assert "the longest wait was 1000 ms" in good.detail
    late = check_progress_after(acks(1, 8.5), [window(2, 5)], BOUND, 10 * S)
    assert not late.passed
    assert "no write was acknowledged for 3500 ms" in late.detail
    never = check_progress_after(acks(1), [window(2, 5)], BOUND, 10 * S)
    assert "no write was acknowledged ever again" in never.detail


def test_progress_after_a_fault_is_not_checked_during_another_fault_or_if_the_run_ends_too_soon() -> None:
    assert check_progress_after([], [window(2, 5), window(4, 12, name="fault 2")], BOUND, 12 * S).counted == 0
    assert check_progress_after([], [window(2, 5)], BOUND, 7 * S).counted == 0
    assert check_progress_after([], [window(2, 5)], BOUND, 20 * S, [(7 * S, 9 * S)]).counted == 0
    # But if a write was acknowledged, the check counts.
    assert check_progress_after(acks(5.5), [window(2, 5)], BOUND, 7 * S).counted == 1


def test_refused_and_unknown_writes_are_no_progress() -> None:
    operations = acks(6)
    operations[0].outcome = "refused"
    assert not check_progress_after(operations, [window(2, 5)], BOUND, 20 * S).passed


@pytest.mark.parametrize(("stopping", "delays_ms"), [({}, [(1000, 2500), (990, 2500)]), ({2: "no quorum is left"}, [])])
def test_a_gap_that_begins_just_before_a_cut_is_a_delay_only_if_that_cut_must_not_stop_writes(stopping, delays_ms) -> None:
    outages = write_outages(writes([600, 990, 2500, 2600]), [500 * MS, 1000 * MS], 2600 * MS)
    check = check_outages(outages, Requirements(), stopping)
    assert [(delay.begin_us // MS, delay.end_us // MS) for delay in check.delays] == delays_ms
    assert check.passed is not bool(delays_ms)
