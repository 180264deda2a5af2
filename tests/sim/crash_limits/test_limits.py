"""The crash test with programs that limit its load, its time or its checks. These tests take too long for each run of CI."""

import pytest

from sim.crash import run_crash_test
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture
from tests.sim.crash.test_recoveries import crash

pytestmark = pytest.mark.slow
APPENDS = "for n in 1 2 3; do echo $n >> log; sync log; echo $n; done"


def test_a_store_that_stops_syncing_when_its_log_is_long_fails():
    result = crash("no-sync-of-a-long-log", max_value_bytes=200_000, losses=["everything"], cuts=4)
    assert {failure.kind for failure in result.failures} == {"lost"}


def test_a_store_for_short_values_passes_and_the_verdict_says_why_the_load_is_small():
    result = crash("line-buffer", max_value_bytes=None)
    assert result, str(result)
    assert "at most 900 bytes, because a trial of values of 3,900 bytes failed" in str(result)


def test_a_refused_large_value_is_no_failure():
    result = crash("refuses-large-values", max_value_bytes=5000, cuts=4)
    assert result, str(result)
    assert "were not acknowledged; the last error was Refused" in str(result)


@pytest.mark.parametrize(
    ("flaw", "text"), [("read-only-after-recovery", "takes no writes"), ("unreadable-after-recovery", "read() raises OSError")]
)
def test_errors_of_a_store_that_calls_itself_ready_are_failures(flaw, text):
    (failure,) = crash(flaw, cuts=1, timeout=5).failures
    assert text in failure.text


def test_a_slow_recovery_is_void_unless_the_system_states_its_time():
    failed = crash("slow-recovery", cuts=1, recovery_s=0.2)
    assert [failure.kind for failure in failed.failures] == ["no-start"]
    void = crash("slow-recovery", cuts=1, timeout=0.2, recording=failed.folder)
    assert (void.exit_code, void.cuts, "--timeout" in void.summary) == (2, 0, True)


def test_a_check_that_cannot_be_repeated_is_run_once_and_the_verdict_says_so():
    check = "mkdir seen && test -s log"
    result = run_crash_test(setup="echo 0 > log", run=APPENDS, check=check, cuts=5, write_back=False)
    assert result, str(result)
    assert "Not checked: a restart after a recovery" in str(result)


@pytest.mark.parametrize(("code", "failures"), [(1, 0), (11, 1)])
def test_a_check_that_trips_over_its_own_files_after_a_second_cut_fails_only_if_it_says_so(code, failures):
    check = f"test -s log || exit 10; mkdir lock || exit {code}; rmdir lock"
    result = run_crash_test(setup="echo 0 > log", run=APPENDS, check=check, cuts=5, losses=["everything"], write_back=False)
    assert len(result.failures) == failures
    assert "when the power was cut again" in str(result)
