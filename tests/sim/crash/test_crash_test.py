"""The crash test on a real disk."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sim.crash import CrashTestError, run_crash_test
from sim.foreign.recorded_disk.device import Unsupported, mke2fs
from sim.systems.sqlite import Sqlite

pytestmark = pytest.mark.slow
COMMAND = [sys.executable, "-m", "ridethrough", "crash-test"]
CHECK = "while read n; do grep -qax $n log || exit 10; done"


@pytest.fixture(autouse=True)
def real_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        mke2fs()
    except Unsupported as reason:
        pytest.skip(str(reason))
    if subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True).returncode:
        pytest.skip("root may not make namespaces here")
    monkeypatch.chdir(tmp_path)


def namespaces() -> list[str]:
    return [os.readlink(f"/proc/thread-self/ns/{kind}") for kind in ("mnt", "net")]


def test_sqlite_keeps_its_writes_and_the_caller_its_namespaces():
    before = namespaces()
    result = run_crash_test("sqlite", cuts=8, seconds=1)
    assert result, str(result)
    assert result.cuts == 8
    assert namespaces() == before
    assert [path.name for path in result.folder.iterdir()] == ["result.json"]


def test_a_class_of_the_test_itself_that_does_not_sync_loses_writes():
    class Hasty(Sqlite):
        synchronous = "OFF"

    result = run_crash_test(Hasty, cuts=2, seconds=0.5, jobs=1, losses=["everything"])
    assert (result.exit_code, result.failures[0].kind) == (1, "lost")
    assert "acknowledged: " in str(result)


def test_a_sync_after_the_acknowledgement_is_found_and_the_printed_command_repeats_the_cut():
    late = "for n in $(seq 20); do echo $n >> log; echo $n; sleep 0.02; sync log; done"
    result = run_crash_test(run=late, check=CHECK, cuts=8)
    first = result.failures[0]
    assert first.kind == "lost"
    done = subprocess.run([*COMMAND, *shlex.split(first.command.partition(" crash-test ")[2]), "--json"], capture_output=True)
    (again,) = json.loads(done.stdout)["failures"]
    assert (done.returncode, again["surroundings"]) == (1, list(first.surroundings))
    assert first.image.stat().st_blocks * 512 < first.image.stat().st_size / 10
    with first.image.open("rb") as one, open(again["image"], "rb") as other:
        assert one.read(1 << 20) == other.read(1 << 20)


def test_backup_and_recover_are_all_or_nothing_and_durable():
    program = shlex.join([sys.executable, str(Path(__file__).with_name("backups_under_test.py"))])
    result = run_crash_test(run=f"{program} run", check=f"{program} check", cuts=12, seconds=60)
    assert result.passed, str(result)


def test_a_program_that_syncs_first_and_never_ends_passes():
    result = run_crash_test(
        run="n=0; while n=$((n+1)); do echo $n >> log; sync log; echo $n; done", check=CHECK, cuts=15, seconds=1
    )
    assert result, str(result)


def test_buffered_output_and_a_blind_check_are_pointed_out():
    result = run_crash_test(run="seq 50 | tee log | sort", check="true", cuts=1)
    assert "flush after each line" in str(result)
    assert (result.exit_code, "accepts an empty folder" in result.summary) == (2, True)


def test_a_check_of_integrity_alone_passes_and_is_said_to_miss_lost_writes():
    only_digits = "! grep -qsav '^[0-9]*$' log"
    result = run_crash_test(run="for n in 1 2 3; do echo $n >> log; sync log; echo $n; done", check=only_digits, cuts=1)
    assert result.passed, str(result)
    assert "Not checked: lost writes" in str(result)


def test_a_run_without_an_acknowledgement_is_void():
    result = run_crash_test(run="touch log", check=CHECK)
    assert (result.passed, result.exit_code, result.cuts) == (False, 2, 0)


def test_a_check_that_fails_without_a_cut_is_no_finding():
    with pytest.raises(CrashTestError, match=r"(?s)without any power cut.*no such table"):
        run_crash_test(run="echo 1", check="echo no such table; exit 1")
    assert not list(Path("runs").iterdir())


def test_two_cuts_that_hang_end_the_test_as_void():
    result = run_crash_test(
        run="touch log; echo 1; touch more; echo 2", check="test -e log || sleep 100", timeout=2, losses=["everything"]
    )
    assert result.exit_code == 2
    assert "from 2 cuts was not over in time" in result.summary
    assert "--timeout" in result.summary


def processes(mark: str) -> list[str]:
    """Returns the command lines of the processes that have inherited a variable with this value."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"CRASH_TEST_MARK={mark}".encode() in (process / "environ").read_bytes():
                found.append((process / "cmdline").read_text())
    return found


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_no_process_is_left_when_the_command_is_killed(number: signal.Signals, tmp_path: Path):
    def wait_until(condition):
        until = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < until, processes(str(tmp_path))
            time.sleep(0.05)

    words = ["--run", "echo 1 > log; sleep 100", "--check", CHECK]
    with subprocess.Popen([*COMMAND, *words], env={**os.environ, "CRASH_TEST_MARK": str(tmp_path)}) as command:
        wait_until(lambda: any(line.startswith("sleep") for line in processes(str(tmp_path))))
        command.send_signal(number)
        assert command.wait() == (-number if number == signal.SIGKILL else 130)
    wait_until(lambda: not processes(str(tmp_path)))  # the recorder ends only when the disk is not mounted any more


def test_our_own_commands_are_all_or_nothing_and_durable():
    program = shlex.join([sys.executable, str(Path(__file__).with_name("commands_under_test.py"))])
    result = run_crash_test(setup="true", run=f"{program} run", check=f"{program} check", cuts=16, seconds=60)
    assert result, str(result)
