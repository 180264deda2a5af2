"""What the crash test writes, and what it asks of a recovery, on a real disk."""

import socket
import sys
from pathlib import Path

import pytest

from sim.crash import CrashTestError, run_crash_test
from sim.systems import Refused, System
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow
STORE = Path(__file__).with_name("log_store.py")


def crash(flaw, *, max_value_bytes=0, recovery_s=None, folder="data", **options):
    class LogStore(System):
        def command(self, node, cluster):
            return [sys.executable, "-I", "-S", STORE, node.host, node.port, getattr(node, folder), flaw]

        def connect(self, node):
            with socket.create_connection((node.host, node.port), timeout=10) as connection:
                return connection.makefile("rw")

        def write(self, connection, key, value):
            assert self.read(connection, f"{key} {value}") == "ok"

        def read(self, connection, key):
            print(key, file=connection, flush=True)
            answer = connection.readline()
            if answer == "!refused\n":
                raise Refused("not this one")
            if answer.startswith("!") or not answer.endswith("\n"):
                raise OSError(answer)
            return answer[:-1] or None

    LogStore.max_value_bytes, LogStore.recovery_s = max_value_bytes, recovery_s
    return run_crash_test(LogStore, **{"cuts": 2, "seconds": 0.4, "jobs": 1, "write_back": False, **options})


def test_a_sound_store_passes_with_large_values_and_cut_recoveries():
    result = crash("none", max_value_bytes=None, cuts=5)
    assert result, str(result)
    assert result.acknowledged_bytes > 100_000
    assert result.cuts_of_recoveries > 0
    assert "the largest of 128 KiB" in str(result)


def test_writes_behind_a_torn_record_are_missed_after_the_next_restart():
    (failure,) = crash("leaves-a-torn-record", cuts=1).failures
    assert (failure.kind, "taken new writes" in failure.text) == ("lost", True)


def test_a_recovery_that_is_not_atomic_fails_and_its_cut_can_be_repeated():
    result = crash("compacts-in-place", cuts=5, losses=["everything"])
    (failure,) = result.failures
    assert (failure.cut, failure.kind, "cut again" in failure.text) == (5, "lost", True)
    # The sound store would never have left that disk, so the recovery is the recorded one.
    (again,) = crash("none", recording=result.folder, cut=5, losses=["everything"]).failures
    assert again.text == failure.text


def test_a_store_that_keeps_its_data_elsewhere_is_refused():
    with pytest.raises(CrashTestError, match=r"keeps its data outside of node\.data"):
        crash("none", folder="config")


def test_a_check_whose_repair_loses_data_fails_when_it_is_run_again():
    run = "echo 1 > log; sync log .; echo 1; touch closed"
    result = run_crash_test(run=run, check="test -s log || exit 10; test -e closed || : > log", cuts=2, write_back=False)
    assert "was run again" in result.failures[0].text
