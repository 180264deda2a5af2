"""Tests of goodput: the share of rank requests in a history that were answered in time."""

from sim.check.history import Operation
from sim.check.run.goodput import check_goodput, goodput
from sim.check.verdict import Requirements

S = 1_000_000


def asked(at: float, took_ms: int | None, tier: str = "fresh") -> Operation:
    """Returns a rank request that was answered after `took_ms`, or never."""
    begin = int(at * S)
    if took_ms is None:
        return Operation("query", "u", begin, begin + S, "failed")
    return Operation("query", "u", begin, begin + took_ms * 1000, "ok", tier=tier, age_us=5_000)


def test_late_answers_do_not_count_and_recovery_is_measured_from_the_last_restore() -> None:
    history = [asked(t / 10, 10) for t in range(20)]
    history += [asked(2 + t / 10, None) for t in range(20)]
    history += [asked(4 + t / 10, 400) for t in range(10)]
    history += [asked(5 + t / 10, 10, "popularity") for t in range(10)]
    history += [asked(6 + t / 10, 10) for t in range(20)]
    seen = goodput(history, 300_000, 0, 8 * S, [(2 * S, int(3.5 * S))])
    assert (seen.asked, seen.in_time) == (80, 50)
    assert seen.by_tier == {"fresh": 40, "popularity": 10}
    assert (seen.before, seen.worst) == (1.0, 0.0)
    assert (seen.well_again_s, seen.fresh_again_s) == (1.5, 2.5)
    in_time, fresh = check_goodput(seen, Requirements(min_in_time=0.9, max_recovery_s=3))
    assert (in_time.passed, fresh.passed) == (False, True)


def test_a_cut_in_the_first_second_leaves_nothing_to_compare_with() -> None:
    seen = goodput([asked(t / 10, 10) for t in range(40)], 300_000, 0, 4 * S, [(S // 2, S)])
    assert seen.before == 1.0


def test_without_answers_after_the_outage_there_is_no_recovery() -> None:
    history = [asked(t / 10, 10 if t < 20 else None) for t in range(60)]
    seen = goodput(history, 300_000, 0, 6 * S, [(2 * S, 3 * S)])
    assert seen.well_again_s is None
    (fresh,) = check_goodput(seen, Requirements(max_recovery_s=100))
    assert not fresh.passed
