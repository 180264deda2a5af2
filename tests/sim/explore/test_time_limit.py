"""Tests that the time limit ends a run that hangs, affects nothing else, and restores the previous signal handlers."""

import gc
import signal
import threading
import time
from collections.abc import Iterator

import pytest

from sim.explore import time_limit
from sim.explore.time_limit import Hung, limited

LONG_S = 30


@pytest.fixture(autouse=True)
def no_collections() -> Iterator[None]:
    """Disable garbage collection: in a callback of the collector, the exception of the time limit would be lost."""
    gc.disable()
    yield
    gc.enable()


def wait(seconds: float) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


def handlers() -> list[object]:
    return [signal.getsignal(signal.SIGPROF), signal.getsignal(signal.SIGALRM)]


def timers() -> list[tuple[float, float]]:
    return [signal.getitimer(signal.ITIMER_PROF), signal.getitimer(signal.ITIMER_REAL)]


def test_code_that_ends_in_time_is_not_interrupted() -> None:
    before = handlers()
    with limited(LONG_S):
        assert handlers() != before
    assert handlers() == before
    assert timers() == [(0.0, 0.0), (0.0, 0.0)]


def test_code_that_does_not_end_is_interrupted_and_no_alarm_remains(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.explore.time_limit.WAITING", 1000)  # on a busy machine, the limit on real time would come first
    before = handlers()
    with pytest.raises(Hung, match=r"^0\.1 s of CPU time$"), limited(0.1):
        wait(LONG_S)
    assert handlers() == before
    assert timers() == [(0.0, 0.0), (0.0, 0.0)]


def test_code_that_waits_for_ever_is_interrupted_although_it_uses_no_processor_time() -> None:
    with pytest.raises(Hung, match=r"^0\.1 s of real time$"), limited(0.01):
        threading.Event().wait(LONG_S)


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_the_time_limit_interrupts_again_if_its_first_exception_was_lost_in_a_destructor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_limit, "AGAIN_S", 0.2)
    heard: list[bool] = []

    class Last:
        def __del__(self) -> None:
            try:
                wait(LONG_S)
            except Hung:
                heard.append(True)
                raise

    def run() -> None:
        Last()
        assert heard == [True]  # the exception was raised in `__del__`, where Python ignores it
        wait(LONG_S)

    with pytest.raises(Hung), limited(0.05):
        run()


def test_in_another_thread_there_is_no_limit() -> None:
    ran: list[bool] = []

    def run() -> None:
        with limited(0.0001):
            wait(0.05)
        ran.append(True)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    assert ran == [True]


@pytest.mark.medium
def test_a_limit_on_processor_time_does_not_count_time_in_which_the_process_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.explore.time_limit.WAITING", 1000)  # on a busy machine, the limit on real time would come first
    with limited(0.2):
        time.sleep(0.3)
    with pytest.raises(Hung), limited(0.2):
        wait(LONG_S)
    assert signal.getitimer(signal.ITIMER_PROF) == (0.0, 0.0)
