"""Which causes are claimed on a real disk when a program clones, sets attributes, or makes a call that the tracer misses."""

import json
import shlex
import sys

import pytest

from sim.crash import run_crash_test
from sim.crash.recording.trace import CALLS, load_trace
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow


def python(program: str) -> str:
    return shlex.join([sys.executable, "-ISc", f"import os, shutil\n{program}"])


def failed(run: str, promise: str, **options):
    """`promise`: a command that must succeed once `run` is acknowledged."""
    check = f"if read line; then {promise} || exit 10; fi"
    result = run_crash_test(
        setup="seq 100 > book", run=f"{run}; echo done", check=check, cuts=3, write_back=False, jobs=1, **options
    )
    assert result.failures
    return result


def causes(result) -> str:
    return " ".join(cause.text or "" for cause in result.causes)


def test_a_clone_that_is_not_synced_gets_its_cause():
    result = failed("cp --reflink=always book copy", "cmp book copy", file_system="xfs")

    assert "copy was" in causes(result)


@pytest.mark.parametrize(
    ("run", "promise", "lost"),
    [
        ("chmod +x book", "test -x book", "mode"),
        ("chmod 750 .", "test $(stat -c %a .) = 750", "mode"),
        ("touch -d @5 book", "test $(stat -c %Y book) = 5", "modification time"),
        (python("os.setxattr('book', 'user.a', b'1')"), python("os.getxattr('book', 'user.a')"), "extended attributes"),
    ],
    ids=["mode", "mode of the data folder", "time", "extended"],
)
def test_a_lost_attribute_is_shown_and_not_blamed_on_a_kill(run, promise, lost):
    result = failed(run, promise)

    assert "kill" not in causes(result)
    assert [cause.confirmed for cause in result.causes] == [True]
    assert lost in result.failures[0].differences[0]


@pytest.mark.parametrize(
    ("run", "promise"),
    [
        (python("shutil.copy2('book', 'copy')"), "test -s copy -a ! copy -nt book"),
        ("cp book copy; chmod +x copy", "test -x copy"),
        ("umask 077; cp book copy", 'test "$(stat -c %a copy)" = 600'),
        ("mkfifo copy", "test -p copy"),
    ],
    ids=["copy2", "chmod", "umask", "pipe"],
)
def test_a_lost_file_is_rebuilt_with_its_attributes_and_so_keeps_its_cause(run, promise):
    assert "copy was" in causes(failed(run, promise))


def test_attributes_that_have_survived_do_not_keep_a_kill_from_being_blamed():
    run = "touch book; chmod 600 book; sync book; echo early; seq 9 > other; sync other; seq 9 > late; sync late ."

    result = run_crash_test(
        setup="seq 100 > book", run=run, cuts=4, write_back=False, jobs=1, check="if read line; then test -s late || exit 10; fi"
    )

    assert "kill" in causes(result)


def test_a_file_that_differs_from_the_trace_gets_a_note_instead_of_a_cause():
    # The tracer does not know XFS_IOC_ZERO_RANGE.
    zero = python("import fcntl, struct; fcntl.ioctl(open('copy', 'r+'), 0x40305839, struct.pack('8xqq24x', 0, 9))")

    result = failed(f"seq 100 > copy; {zero}", "test -s copy")

    assert "copy" not in causes(result)
    assert "kill" not in causes(result)
    assert any("copy" in note and "trace" in note for note in result.notes)


def test_a_trace_of_format_3_still_loads(tmp_path):
    row = ["create", 0, 1, "log", "a", "file", "", False, 0, 0, None, 0, None, 0]
    (tmp_path / CALLS).write_text(json.dumps({"before": [], "calls": [row], "complete_until": None}))

    trace = load_trace(tmp_path)

    assert (str(trace.calls[0]), trace.attributes, trace.mismatches) == ("create log", [], {})
