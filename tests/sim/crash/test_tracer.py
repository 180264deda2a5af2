"""The trace of real calls predicts the folder that they leave, and the audit notices where it does not."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from sim import system_calls
from sim.crash.record import tracer
from sim.crash.record.audit import mismatches
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import WRITTEN, Op, Trace
from sim.crash.recording.view import History
from tests.sim.crash.test_crash_test import real_disk  # noqa: F401 - a fixture
from tests.sim.crash.tracing import follow, in_own_process

pytestmark = pytest.mark.slow
PRELUDE = """\
import ctypes, fcntl, mmap, os, socket, struct, threading
from ctypes import c_long
libc = ctypes.CDLL(None)
libc.mmap.restype = c_long
old, other = os.open("old", os.O_RDWR), os.open("other", os.O_RDWR)
def new(flags=0): return os.open("new", os.O_RDWR | os.O_CREAT | flags)
def fallocate(mode, offset, length): assert libc.fallocate(old, mode, c_long(offset), c_long(length)) == 0
def read_only_map(): return c_long(libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, old, c_long(0)))
RWF_DSYNC, RWF_APPEND = 0x2, 0x10
def pwritev2(file, data, offset, flags):  # conda-forge's Python has `os.pwritev` without flags
    vector = struct.pack("PN", ctypes.cast(data, ctypes.c_void_p).value, len(data))
    if libc.pwritev2(file, vector, 1, c_long(offset), flags) != len(data): raise OSError("pwritev2")
"""
SIZE = 16384
# With this, the audit knows the whole content of the file.
REWRITE = f"os.write(old, os.urandom({SIZE})); "


def _trace(program: str, missed: str, killed_in: str) -> Trace:
    """It runs on xfs, which can clone, collapse and insert ranges."""
    here, data = Path.cwd(), Path("data").absolute()
    system_calls.private_mounts()
    data.mkdir()
    subprocess.run(["mkfs.xfs", "-q", "-d", "file,name=image,size=300m"], check=True)
    subprocess.run(["mount", "-o", "loop", "image", data], check=True)
    Path("image").unlink()
    for name in ("old", "other"):
        (data / name).write_bytes(name[1].encode() * SIZE)
    announced = []

    def before_call(thread, name, arguments):
        after_call = None if name == missed else follower.before_call(thread, name, arguments)
        return None if name == killed_in else after_call

    with open(WRITTEN, "wb") as written:
        follower = tracer.Tracer(data, lambda: 0, written, None)
        follower.interceptor = lambda _, call: announced.append((call.op, call.name, call.offset))
        follow([sys.executable, "-ISBc", PRELUDE + program], data, here / "log", before_call)
    assert Path("log").read_text() == ""
    result = follower.trace()
    assert {(call.op, call.name, call.offset) for call in result.calls if call.op == Op.WRITE} <= set(announced)
    result.mismatches = mismatches(History(here, RecordedRun(subject="--run"), result), data)
    return result


def trace(program: str, missed: str = "", killed_in: str = "") -> Trace:
    """The tracer does not see the call `missed` at all, and does not see `killed_in` return."""
    if not shutil.which("mkfs.xfs"):
        pytest.skip("xfsprogs is not installed")
    return in_own_process(_trace, program, missed, killed_in)


CALLS = {
    "clone": ("fcntl.ioctl(new(), 0x40049409, old)", "create write"),
    "clone of a range": (REWRITE + "fcntl.ioctl(old, 0x4020940D, struct.pack('4Q', other, 0, 4096, 8192))", "write write"),
    "clone up to the end": ("fcntl.ioctl(new(), 0x4020940D, struct.pack('4Q', old, 4096, 0, 8192))", "create write"),
    "huge clone": ("os.ftruncate(old, 1 << 40); fcntl.ioctl(new(), 0x40049409, old)", "resize create unseen resize"),
    "RWF_APPEND": ("pwritev2(old, b'end', 0, RWF_APPEND)", "write"),
    "pwrite with O_APPEND": ("os.pwrite(os.open('old', os.O_WRONLY | os.O_APPEND), b'end', 0)", "write"),
    "hole": (REWRITE + "fallocate(0x3, 100, 1 << 40)", "write write"),
    "zeros across the end": (REWRITE + "fallocate(0x10, 100, 1 << 20)", "write write resize"),
    "zeros behind the end": ("fallocate(0x10, 1 << 20, 1 << 20)", "resize"),
    "collapse": (REWRITE + "fallocate(0x8, 4096, 4096)", "write write resize"),
    "insert": (REWRITE + "fallocate(0x20, 4096, 4096)", "write write"),
    "reserved space": ("fallocate(0x1, 0, 1 << 20)", ""),
    "huge sparse file": ("os.pwrite(new(), b'x', 1 << 42)", "create write"),
    "O_DIRECT": ("block = mmap.mmap(-1, 512); block[0] = 1; os.pwrite(new(os.O_DIRECT), block, 512)", "create write"),
    "pipe and socket": ("os.mkfifo('pipe'); socket.socket(socket.AF_UNIX).bind('socket')", "create create"),
    "O_TMPFILE": (
        "file = os.open('.', os.O_TMPFILE | os.O_RDWR); os.write(file, b'x'); "
        "os.link(f'/proc/self/fd/{file}', 'new', src_dir_fd=file)",
        "write create",
    ),
    "/proc/self": ("os.mkdir(f'/proc/self/fd/{os.open(os.curdir, 0)}/new'); open(f'/dev/fd/{old}', 'w')", "create resize"),
    "/proc/PID": ("os.truncate(f'/proc/{os.getpid()}/fd/{old}', 1)", "resize"),
    "symbolic link": ("os.symlink('target', 'new'); new(); os.truncate('new', 5)", "create create resize"),
    "rename onto the same file": ("os.link('old', 'new'); os.rename('old', 'new')", "create"),
    "read-only mapping": ("read_only_map()", ""),
    "mprotect": ("at = read_only_map(); libc.mprotect(at, 4096, 3); libc.memset(at, 1, 9)", "unseen"),
    "msync": ("mmap.mmap(old, 0).flush()", "unseen sync"),
    "msync of a part": ("mmap.mmap(old, 0).flush(0, 4096)", "unseen"),
    "failed sync": ("assert libc.fsync(os.open('old', os.O_PATH)) == -1", ""),
    "synchronous write": (REWRITE + "os.fsync(old); pwritev2(old, b'x', 0, RWF_DSYNC)", "write sync write sync"),
    "synchronous write beside unsynced data": (REWRITE + "pwritev2(old, b'x', 0, RWF_DSYNC)", "write write"),
    "bad arguments": ("libc.ioctl(old, 0x4020940D, None); libc.fallocate(old, 3, c_long(-1), c_long(-1)); libc.chmod(1, 0)", ""),
}


@pytest.mark.parametrize(("program", "ops"), CALLS.values(), ids=CALLS)
def test_the_trace_predicts_the_folder(program, ops):
    result = trace(program)

    assert [call.op for call in result.calls] == ops.split()
    assert (result.mismatches, result.interrupted) == ({}, [])


def test_a_write_that_overrides_the_flag_to_append_is_at_its_offset():
    # Before Linux 6.9, the call fails and changes nothing.
    program = "file = new(os.O_APPEND); os.write(file, b'abc')\ntry: pwritev2(file, b'x', 1, 0x20)\nexcept OSError: pass"

    assert trace(program).mismatches == {}


@pytest.mark.parametrize("flags", ["0", "os.O_APPEND"])
def test_threads_may_write_through_one_descriptor_at_once(flags):
    work = "lambda: [os.write(file, os.urandom(size)) for size in range(300)]"

    assert trace(f"file = new({flags})\nfor _ in range(4): threading.Thread(target={work}).start()").mismatches == {}


def test_attributes_are_kept_apart_from_the_calls():
    flags = "fcntl.ioctl(old, 0x40086602, struct.pack('l', 0x40))"

    result = trace(f"os.chmod('old', 0o700); os.setxattr(old, 'user.a', b'1'); os.utime(old, ns=(5, 7)); {flags}")

    mode, extended, times, flagged = result.attributes
    assert (mode.mode & 0o777, extended.extended, times.modified_ns) == (0o700, {"user.a": "31"}, 7)
    assert (times.is_partial, flagged.is_partial) == (False, True)
    assert (result.calls, result.mismatches) == ([], {})


CHANGES = {
    "growth": (f"os.pwrite(old, b'x', {SIZE})", "pwrite64", ["old"]),
    "old data": ("os.pwrite(old, b'x', 5)", "pwrite64", ["old"]),
    "written data": (REWRITE + "os.pwrite(old, b'x' * 9, 5)", "pwrite64", ["old"]),
    "hole": ("os.ftruncate(old, 1 << 40); os.pwrite(old, b'x', 1 << 39)", "pwrite64", ["old"]),
    "rename": ("os.rename('old', 'new', src_dir_fd=os.open('.', 0))", "renameat", ["new", "old"]),
}


@pytest.mark.parametrize(("program", "call", "names"), CHANGES.values(), ids=CHANGES)
def test_a_change_that_the_tracer_has_missed_is_a_mismatch(program, call, names):
    assert list(trace(program, missed=call).mismatches) == names


@pytest.mark.parametrize("change", ["growth", "rename"])
def test_a_change_in_which_the_program_was_killed_is_no_mismatch(change):
    program, call, _ = CHANGES[change]

    assert trace(f"{program}; os._exit(0)", killed_in=call).mismatches == {}
