"""How a run is divided into phases, and what is measured in each."""

from typing import Any

from sim.check.history import Operation
from sim.grid.phases import Phase, Span, measure, spans_of


def operation(sent_ms: int, answered_ms: int | None, op: str = "write") -> Operation:
    if answered_ms is None:
        return Operation(op, "c1", sent_ms * 1000, None, "unknown")
    return Operation(op, "c1", sent_ms * 1000, answered_ms * 1000, "ok")


def second(*operations: Operation) -> Phase:
    """Measure the time from 1 s to 2 s."""
    return measure(Span("cut 1", "", "during", 1_000_000, 2_000_000), operations, timeout_us=100_000)


def test_before_and_after_reach_to_the_nearest_change_and_nothing_outlasts_the_load() -> None:
    facts: Any = {
        "load_begin_us": 10,
        "load_end_us": 100,
        "cuts": [{"domain": "A", "at_us": 20, "restored_at_us": 50}],
        "faults": [{"number": 1, "kind": "pause", "what": "n1", "at_us": 40, "until_us": 120}],
    }
    spans = spans_of(facts, {"cuts": [1, 2], "faults": [3]})
    assert [(span.event, span.phase, span.begin_us, span.end_us) for span in spans] == [
        ("load", "during", 10, 100),
        ("cut 1", "before", 10, 20),
        ("cut 1", "during", 20, 50),
        ("cut 1", "after", 50, 100),
        ("fault 3", "before", 20, 40),
        ("fault 3", "during", 40, 100),
        ("fault 3", "after", 100, 100),
    ]


def test_latency_counts_where_a_write_was_sent_and_goodput_where_it_was_acknowledged() -> None:
    found = second(
        operation(800, 1050), operation(900, 1100), operation(1200, 1210), operation(1500, 2500), operation(1900, None)
    )
    assert (found.writes, found.goodput_per_s, found.writes_acknowledged_share) == (3, 3, 0.66667)
    assert (found.write_p50_ms, found.write_p99_ms) == (10, 1000)


def test_a_read_is_in_time_only_within_its_timeout() -> None:
    found = second(*(operation(1000, answered_ms, "query") for answered_ms in (1010, 1100, 1101, None)))
    assert (found.reads, found.reads_in_time_share, found.read_p99_ms) == (4, 0.5, 101)
    assert (found.writes, found.write_p50_ms, found.write_outage_ms) == (0, None, 0)


def test_an_outage_is_only_the_time_in_which_a_write_waits() -> None:
    assert second(operation(1000, 1005), operation(1900, 1907)).write_outage_ms == 7
    assert second(operation(1000, 1005), operation(1002, 1600)).write_outage_ms == 595
    assert second(operation(1000, 1005), operation(1300, None)).write_outage_ms == 700
    assert second(operation(500, 2500)).write_outage_ms == 1000


def test_refusals_are_an_outage_only_as_long_as_they_go_on() -> None:
    refused = [Operation("write", "c1", sent_ms * 1000, sent_ms * 1000 + 4000, "refused") for sent_ms in (1100, 1200, 1300)]
    assert second(refused[0]).write_outage_ms == 4
    assert second(*refused).write_outage_ms == 204


def test_a_phase_without_length_has_no_figures() -> None:
    found = measure(Span("cut 1", "", "after", 5, 5), [operation(0, 1)], timeout_us=1)
    assert (found.duration_s, found.goodput_per_s, found.write_outage_ms) == (0, None, None)
