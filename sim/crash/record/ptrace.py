"""Stops a program before and after chosen system calls. A seccomp filter chooses them, so that all others cost nothing.

`strace` could list these calls, but the crash test must also act while the program is stopped: it reads the position of the
disk's log and the data that was written, and it provokes the kernel at exactly that point."""

import ctypes
import mmap
import os
import re
import signal
import struct
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final, NamedTuple

_libc: Final = ctypes.CDLL(None, use_errno=True)

# The names are those of the kernel's headers, and of ptrace(2) and seccomp(2).
_PTRACE_CONT, _PTRACE_SYSCALL, _PTRACE_SEIZE, _PTRACE_LISTEN = 7, 24, 0x4206, 0x4208
_PTRACE_GET_SYSCALL_INFO, _PTRACE_GETREGSET = 0x420E, 0x4204
_PTRACE_O_TRACESYSGOOD, _PTRACE_O_TRACEEXEC, _PTRACE_O_TRACESECCOMP, _PTRACE_O_EXITKILL = 0x1, 0x10, 0x80, 0x100000
_PTRACE_EVENT_SECCOMP, _PTRACE_EVENT_STOP = 7, 128
_SECCOMP_RET_ALLOW, _SECCOMP_RET_TRACE = 0x7FFF0000, 0x7FF00000
_CAP_SYS_PTRACE: Final = 19

_ALL_THREADS: Final = 0x40000000
"""The option `__WALL` of `waitpid`."""
_FOLLOW_CHILDREN: Final = 0xE
"""The options `PTRACE_O_TRACEFORK`, `PTRACE_O_TRACEVFORK` and `PTRACE_O_TRACECLONE`."""
_RETURN: Final = signal.SIGTRAP | 0x80
"""With `PTRACE_O_TRACESYSGOOD`, a thread stops with this signal when its call returns."""
_STOP_SIGNALS: Final = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
_ARCHITECTURE, _ENTRY, _RESULT = struct.Struct("=4xI"), struct.Struct("=24xQ6Q8x"), struct.Struct("=24xq")
"""The parts of a `ptrace_syscall_info`. Before a call it has the number and six arguments, and after the call the result."""

_LOAD, _IF_EQUAL, _IF_ANY_BIT, _DECIDE = 0x20, 0x15, 0x45, 0x06
"""The instructions of classic BPF that the filter needs."""
_NUMBER_AT, _ARCHITECTURE_AT, _ARGUMENTS_AT = 0, 4, 16
"""The offsets in `seccomp_data`, from which the filter loads."""


class _Architecture(NamedTuple):
    code: int
    """Its `AUDIT_ARCH_` constant."""
    thread_pointer: tuple[int, int]
    """The set of registers that has the address of a thread's local storage, and the index of that register in the set."""
    numbers: dict[str, int]


_SAME_EVERYWHERE: Final = {
    "io_uring_setup": 425, "openat2": 437, "fchmodat2": 452, "setxattrat": 463, "removexattrat": 466, "file_setattr": 469,
}  # fmt: skip
_ARCHITECTURES: Final = {
    "x86_64": _Architecture(0xC000003E, (0x1, 21), {
        "write": 1, "open": 2, "mmap": 9, "pwrite64": 18, "writev": 20, "sendfile": 40, "fsync": 74, "fdatasync": 75,
        "truncate": 76, "ftruncate": 77, "rename": 82, "mkdir": 83, "rmdir": 84, "creat": 85, "link": 86, "unlink": 87,
        "symlink": 88, "ptrace": 101, "sync": 162, "io_setup": 206, "openat": 257, "mkdirat": 258, "unlinkat": 263,
        "renameat": 264, "linkat": 265, "symlinkat": 266, "splice": 275, "fallocate": 285, "pwritev": 296, "syncfs": 306,
        "renameat2": 316, "copy_file_range": 326, "pwritev2": 328, "mprotect": 10, "ioctl": 16, "msync": 26, "bind": 49,
        "chmod": 90, "fchmod": 91, "chown": 92, "fchown": 93, "lchown": 94, "utime": 132, "mknod": 133, "setxattr": 188,
        "lsetxattr": 189, "fsetxattr": 190, "removexattr": 197, "lremovexattr": 198, "fremovexattr": 199, "utimes": 235,
        "mknodat": 259, "fchownat": 260, "futimesat": 261, "fchmodat": 268, "utimensat": 280, "pkey_mprotect": 329,
        **_SAME_EVERYWHERE,
    }),
    "aarch64": _Architecture(0xC00000B7, (0x401, 0), {
        "io_setup": 0, "mkdirat": 34, "unlinkat": 35, "symlinkat": 36, "linkat": 37, "renameat": 38, "truncate": 45,
        "ftruncate": 46, "fallocate": 47, "openat": 56, "write": 64, "writev": 66, "pwrite64": 68, "pwritev": 70,
        "sendfile": 71, "splice": 76, "sync": 81, "fsync": 82, "fdatasync": 83, "ptrace": 117, "mmap": 222, "syncfs": 267,
        "renameat2": 276, "copy_file_range": 285, "pwritev2": 287, "setxattr": 5, "lsetxattr": 6, "fsetxattr": 7,
        "removexattr": 14, "lremovexattr": 15, "fremovexattr": 16, "ioctl": 29, "mknodat": 33, "fchmod": 52, "fchmodat": 53,
        "fchownat": 54, "fchown": 55, "utimensat": 88, "bind": 200, "mprotect": 226, "msync": 227, "pkey_mprotect": 288,
        **_SAME_EVERYWHERE,
    }),
}  # fmt: skip
FICLONE, FICLONERANGE, _FS_IOC_SETFLAGS, _FS_IOC_FSSETXATTR = 0x40049409, 0x4020940D, 0x40086602, 0x401C5820
_MS_SYNC: Final = 0x4
_ONLY_IF: Final = {
    "open": (1, _IF_ANY_BIT, [os.O_CREAT, os.O_TRUNC]),
    "openat": (2, _IF_ANY_BIT, [os.O_CREAT, os.O_TRUNC]),
    "mmap": (3, _IF_ANY_BIT, [mmap.MAP_SHARED]),
    "mprotect": (2, _IF_ANY_BIT, [mmap.PROT_WRITE]),
    "pkey_mprotect": (2, _IF_ANY_BIT, [mmap.PROT_WRITE]),
    "msync": (2, _IF_ANY_BIT, [_MS_SYNC]),
    "ioctl": (1, _IF_EQUAL, [FICLONE, FICLONERANGE, _FS_IOC_SETFLAGS, _FS_IOC_FSSETXATTR]),
}
"""These calls are traced only if the argument with this index passes this test with one of these values."""

type AfterCall = Callable[[int], None]
"""Gets the result of a system call, which is negative for an error."""
type BeforeCall = Callable[[int, str, Sequence[int]], AfterCall | None]
"""Gets the thread, the name of the system call and its arguments."""


def obstacle(*, own_child: bool = False) -> str:
    """Returns why no program can be traced on this machine, or an empty text. `own_child`: the program is the tracer's child and
    runs as the same user, so that no capability is needed."""
    if os.uname().machine not in _ARCHITECTURES:
        return f"system calls cannot be traced on {os.uname().machine}"
    status = dict(re.findall(r"(\w+):\s*(\w+)", Path("/proc/self/status").read_text("ascii", "replace")))
    if "Seccomp" not in status:
        return "this kernel has no seccomp"
    if not own_child and not int(status["CapEff"], 16) & (1 << _CAP_SYS_PTRACE):
        return "this container lacks the capability CAP_SYS_PTRACE"
    return ""


def call_filter(ignored: Collection[str] = ()) -> bytes:
    """Returns the seccomp filter that a traced program must install. `ignored`: the names of calls that are not to stop it."""
    architecture = _ARCHITECTURES[os.uname().machine]
    # An instruction has a code, how many instructions to skip if a test is true and if it is false, and a value.
    allow, trace = (_DECIDE, 0, 0, _SECCOMP_RET_ALLOW), (_DECIDE, 0, 0, _SECCOMP_RET_TRACE)
    # Every call of another architecture is traced, because its numbers have other meanings.
    program = [(_LOAD, 0, 0, _ARCHITECTURE_AT), (_IF_EQUAL, 1, 0, architecture.code), trace, (_LOAD, 0, 0, _NUMBER_AT)]
    for name, number in architecture.numbers.items():
        if name in ignored:
            continue
        decision = [trace]
        if name in _ONLY_IF:
            argument, test, values = _ONLY_IF[name]
            tests = [instruction for value in values for instruction in ((test, 0, 1, value), trace)]
            decision = [(_LOAD, 0, 0, _ARGUMENTS_AT + 8 * argument), *tests, allow]
        program += [(_IF_EQUAL, 0, len(decision), number), *decision]
    return b"".join(struct.pack("HBBI", *instruction) for instruction in [*program, allow])


def _request(kind: int, thread: int, address: int = 0, data: int = 0) -> bool:
    """Returns False if the request was refused, as it is when the thread was killed meanwhile."""
    return bool(_libc.ptrace(kind, thread, ctypes.c_void_p(address), ctypes.c_void_p(data)) >= 0)


def attach(pid: int) -> bool:
    """Make the calling thread the tracer of a process, and of all that it starts. They are killed when that thread ends."""
    options = _PTRACE_O_TRACESYSGOOD | _FOLLOW_CHILDREN | _PTRACE_O_TRACEEXEC | _PTRACE_O_TRACESECCOMP | _PTRACE_O_EXITKILL
    return _request(_PTRACE_SEIZE, pid, data=options)


def thread_pointer(thread: int) -> int:
    """Returns the address of a stopped thread's local storage, or 0 if the thread is gone."""
    register_set, index = _ARCHITECTURES[os.uname().machine].thread_pointer
    registers = (ctypes.c_uint64 * (index + 1))()
    vector = (ctypes.c_uint64 * 2)(ctypes.addressof(registers), ctypes.sizeof(registers))
    _request(_PTRACE_GETREGSET, thread, register_set, ctypes.addressof(vector))
    return int(registers[index])


def follow(before_call: BeforeCall) -> None:
    """Report the calls of the attached processes until all of them have ended. A call of another architecture, as a 32-bit
    program makes it, has the name `foreign`."""
    architecture = _ARCHITECTURES[os.uname().machine]
    names = {number: name for name, number in architecture.numbers.items()}
    info = ctypes.create_string_buffer(_ENTRY.size)
    in_call: dict[int, AfterCall] = {}
    while True:
        try:
            thread, status = os.waitpid(-1, _ALL_THREADS)
        except ChildProcessError:
            return
        after_call = in_call.pop(thread, None)
        if not os.WIFSTOPPED(status):
            continue
        stop_signal, event = os.WSTOPSIG(status), status >> 16
        if event == _PTRACE_EVENT_SECCOMP and _request(_PTRACE_GET_SYSCALL_INFO, thread, len(info), ctypes.addressof(info)):
            number, *arguments = _ENTRY.unpack(info.raw)
            is_native = _ARCHITECTURE.unpack_from(info)[0] == architecture.code
            name = names.get(number, "foreign") if is_native else "foreign"
            if after_call := before_call(thread, name, arguments):
                in_call[thread] = after_call
                _request(_PTRACE_SYSCALL, thread)  # it stops again when the call returns
            else:
                _request(_PTRACE_CONT, thread)
        elif stop_signal == _RETURN:
            if after_call and _request(_PTRACE_GET_SYSCALL_INFO, thread, len(info), ctypes.addressof(info)):
                after_call(_RESULT.unpack_from(info)[0])
            _request(_PTRACE_CONT, thread)
        elif event == _PTRACE_EVENT_STOP and stop_signal in _STOP_SIGNALS:
            _request(_PTRACE_LISTEN, thread)  # it stays stopped, as it would without a tracer
        elif event:
            _request(_PTRACE_CONT, thread)
        else:
            _request(_PTRACE_CONT, thread, data=stop_signal)  # the signal is meant for the program, so it is passed on
