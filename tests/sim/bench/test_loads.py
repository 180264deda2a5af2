"""Tests of loads: when operations start, what counts as latency, and when a run is void."""

import pytest

from sim.bench.loads import READ, Load, LoadRecorder, Usage, why_void


def test_a_closed_loop_starts_the_next_operation_when_one_is_acknowledged() -> None:
    recorder = LoadRecorder(Load(2), 0.0, 1.0, 10.0)
    assert recorder.due(0.0) == [0.0, 0.0]
    assert recorder.finish(0.0, 0.5)  # this operation began in the warm-up, so it is not counted
    assert recorder.finish(1.5, 2.0)
    assert not recorder.finish(10.0, 12.0)  # started before the end: its latency counts, but not its acknowledgement
    assert (list(recorder.latencies), recorder.acknowledged, recorder.open) == ([0.5, 2.0], 1, 1)
    recorder.give_up()
    assert not recorder.finish(9.0, 30.0, "the client was closed")
    assert recorder.errors == {"no answer": 1}


def test_in_an_open_loop_latency_counts_from_the_scheduled_time() -> None:
    recorder = LoadRecorder(Load(rate=10), 0.0, 0.0, 1.0)
    assert recorder.due(0.0) == [0.0]
    assert recorder.next_at == pytest.approx(0.1)
    late = recorder.due(0.35)  # the client slept too long
    assert late == pytest.approx([0.1, 0.2, 0.3])
    assert list(recorder.late) == pytest.approx([0.0, 0.25, 0.15, 0.05])
    assert not recorder.finish(late[0], 0.4)
    assert list(recorder.latencies) == pytest.approx([0.3])
    assert len(recorder.due(5.0)) == 6
    assert recorder.next_at > 1.0
    assert recorder.open == 9


def test_errors_have_no_latency_but_are_counted() -> None:
    recorder = LoadRecorder(Load(1), 0.0, 0.0, 1.0)
    recorder.due(0.0)
    assert recorder.finish(0.0, 0.5, "timed out")
    recorder.refuse("overloaded")
    assert not recorder.latencies
    assert recorder.errors == {"timed out": 1, "overloaded": 1}
    assert recorder.open == 0


@pytest.mark.parametrize(
    ("usage", "late", "words"),
    [
        (Usage(0.95, (0.4, 0.2), 0.5), 0.0, "95% of a core"),
        (Usage(0.95, (0.7, 0.3), 0.02), 0.0, ""),  # all cores are busy
        (Usage(0.95, (0.97, 0.3), 1.5), 0.0, ""),  # a server is at its limit
        (Usage(0.5, (0.4, 0.2), 0.9), 0.02, "20 ms behind its schedule"),
        (Usage(0.5, (0.4, 0.2), 0.9), 0.001, ""),
    ],
)
def test_a_run_is_void_if_the_client_was_the_bottleneck(usage: Usage, late: float, words: str) -> None:
    reason = why_void(usage, 1, late)
    assert words in reason
    assert bool(reason) == bool(words)


def test_a_load_is_described_in_words() -> None:
    assert str(Load(1)) == "1 update in flight"
    assert str(Load(64, operation=READ)) == "64 linearizable reads in flight"
    assert str(Load(rate=5000)) == "5,000 updates/s"
    assert str(Load(1000, bundle=32, dark=True)) == "1,000 updates in flight, 32 per signature, one node stopped"
