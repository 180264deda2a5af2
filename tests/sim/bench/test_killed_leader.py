"""Tests of benchmarks that kill the leader under load."""

import threading
import time
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from sim.bench import timeouts
from sim.bench.loads import Load, LoadRecorder
from sim.bench.systems.system import killed


def test_the_process_that_leads_at_the_moment_of_the_kill_is_killed() -> None:
    done = threading.Event()
    leader = SimpleNamespace(signal_group=lambda number: done.set())
    answers: list[Any] = [None, None, leader]  # at first, an election is under way
    recorder = LoadRecorder(Load(1, failover=True), time.perf_counter() - 60, 0.0, 100.0)  # its middle is over
    with killed(lambda: answers.pop(0), recorder):
        assert done.wait(10)
    assert answers == []


@pytest.mark.parametrize(("outage_s", "ends"), [(4.5, True), (60.0, False)])
def test_outages_of_several_time_outs_are_measured(
    outage_s: float, ends: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def measure(load: Load, warm_up: float, seconds: float) -> SimpleNamespace:
        recorder = LoadRecorder(load, 0.0, warm_up, seconds)
        middle = (recorder.measure_from + recorder.end) / 2
        if load.failover:
            for tenth in range(int(recorder.end * 10)):
                if not middle + 0.15 < tenth / 10 < middle + 0.15 + outage_s:  # the kill comes a little late
                    recorder.finish(0.0, tenth / 10)
        return SimpleNamespace(recorder=recorder)

    running = SimpleNamespace(term=lambda: 1, measure=measure)
    monkeypatch.setattr(timeouts.cluster, "running", lambda *rest: nullcontext(running))
    said: list[str] = []
    (result,) = timeouts.measure([1000], 1.0, 1, tmp_path, said.append)
    assert result.outages_ms == (pytest.approx(4500 if ends else 5000, abs=200),)
    assert any("had not ended" in line for line in said) is not ends
