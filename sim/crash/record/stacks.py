"""Names the lines of source from which a stopped thread makes its system call.

Two optional tools do the work: py-spy reads the stack of Python, and elfutils that of a program with debug information."""

import ctypes
import json
import os
import re
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from ctypes import CFUNCTYPE, byref, c_bool, c_char_p, c_int, c_uint64, c_void_p
from pathlib import Path
from typing import Final, NamedTuple

from sim.crash.record import ptrace

MAX_LINES: Final = 4
_MAX_FRAMES: Final = 48
"""A damaged stack may have no end."""
_TOOL_TIMEOUT_S: Final = 5.0
_PTHREAD_BYTES: Final = 4096
"""Python knows a thread by its `pthread_t`, which is an address at most this far from the thread's local storage."""
_UNREADABLE: Final = (OSError, subprocess.SubprocessError, ValueError, LookupError, TypeError, struct.error)
"""The thread was killed, or a tool has failed, or its output has another form."""

_PYTHON: Final = re.compile(rb"/(python[\d.]*[dmt]*|libpython\d[^/\n]*)$", re.MULTILINE)
_RUNTIME_BINARY: Final = re.compile(rb"/(ld-|lib(c|pthread|stdc\+\+|c\+\+|ffi)[.-])[^/]*$|/lib-dynload/")
_INTERPRETER: Final = re.compile(
    r"(perl|ruby|php(-cgi|-fpm)?|lua(jit)?|(ba|da|z|k|mk|tc|fi|tcl|pw)?sh|busybox|[gmn]?awk|java|dotnet|mono(-sgen)?|pypy"
    r"|micropython|R|julia|beam\.smp|guile|racket|sbcl|ocamlrun|qjs|deno|bun)[-\d.]*"
)
"""The names of programs whose native frames say nothing about the script that they run."""
_INTERPRETER_LIBRARY: Final = re.compile(rb"/lib(perl|ruby|php|lua|luajit|tcl|jvm|java|nio|guile|R)[-\d.]*\.so[^/]*$")
"""A compiled program may embed an interpreter. It then keeps its own frames."""
_ELFUTILS_FOR_GO: Final = 191
"""Before this minor version, elfutils finds lines only through the section `.debug_aranges`, which Go and clang do not write."""
_STANDARD_SOURCE: Final = re.compile(
    r"""
    ^<frozen | /lib(64)?/python\d[\d.]*t?/(?!(site|dist)-packages/)  # Python
    | ^/usr/include/ | /include/c\+\+/ | /sysdeps/                   # C and C++
    | ^/rustc/ | (^|/)library/(std|core|alloc)/src/                  # Rust
    | (^|/go[^/]*/src/)(bufio|fmt|internal|io|os|runtime|syscall)/.*\.(go|s)$  # Go
    """,
    re.VERBOSE,
)


class _Frame(NamedTuple):
    file: str
    line: int
    function: str


def source_lines(thread: int) -> list[str]:
    """Returns the innermost frames outside the language's own library, such as `/src/store.py:12 in save`, the innermost first.
    The list is empty if they cannot be read. Only the thread's tracer may call this, while the thread is stopped."""
    # A thread that an extension of Python has started has only native frames.
    for read_stack in (_python_frames, _native_frames):
        try:
            frames = [frame for frame in read_stack(thread) if not _STANDARD_SOURCE.search(frame.file)]
        except _UNREADABLE:
            continue
        if frames:
            return [f"{frame.file}:{frame.line} in {frame.function}" for frame in frames[:MAX_LINES]]
    return []


def missing_tool(thread: int) -> str:
    """If `source_lines` has found nothing: returns the package that would help, such as `py-spy`, or else an empty text."""
    try:
        if _is_python(thread):
            return "" if _find("py-spy") else "py-spy"
        if _is_interpreter(thread) or not _sections(thread).keys() & {b".debug_line", b".zdebug_line"}:
            return ""
        new_elfutils = f"elfutils 0.{_ELFUTILS_FOR_GO} or newer"
        if (tool := _find("eu-addr2line")) is None:
            return "elfutils" if b".debug_aranges" in _sections(thread) else new_elfutils
        version = re.search(r" 0\.(\d+)", _output(tool, "--version"))
        if version and int(version[1]) < _ELFUTILS_FOR_GO:
            return new_elfutils
    except _UNREADABLE:
        pass
    return ""


def _find(tool: str) -> str | None:
    """sudo takes a virtual environment off the PATH, so this also looks beside our Python."""
    return shutil.which(tool, path=os.path.dirname(sys.executable)) or shutil.which(tool)


def _output(*command: str) -> str:
    """The tool is reaped before this returns, so `ptrace.follow`, which waits for any child, never meets it."""
    offline = {name: value for name, value in os.environ.items() if name != "DEBUGINFOD_URLS"}
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, env=offline, timeout=_TOOL_TIMEOUT_S)
    return ended.stdout.decode(errors="replace")


def _process_of(thread: int) -> int:
    return int(Path(f"/proc/{thread}/status").read_bytes().partition(b"\nTgid:")[2].split()[0])


def _is_python(thread: int) -> bool:
    return _PYTHON.search(Path(f"/proc/{thread}/maps").read_bytes()) is not None


def _is_interpreter(thread: int) -> bool:
    program = f"/proc/{thread}/exe"
    if _INTERPRETER.fullmatch(os.path.basename(os.readlink(program))):
        return True
    # A user's own server may be called `node`, so Node is known by its library, or by the interface that it offers to add-ons.
    offset, size = _sections(thread).get(b".dynstr", (0, 0))
    with open(program, "rb") as file:
        symbols = os.pread(file.fileno(), size, offset)
    return b"\0libnode.so." in symbols or b"napi_module_register\0" in symbols


def _sections(thread: int) -> dict[bytes, tuple[int, int]]:
    """Returns the offset and the size of each section in the thread's program, which must be a 64-bit ELF file."""
    with open(f"/proc/{thread}/exe", "rb") as file:
        # These are `e_shoff`, `e_shnum` and `e_shstrndx` of the ELF header.
        headers_at, count, names_index = struct.unpack("=40xQ12xHH", file.read(64))
        header = struct.Struct("=I20xQQ24x")  # `sh_name`, `sh_offset` and `sh_size`
        headers = list(header.iter_unpack(os.pread(file.fileno(), count * header.size, headers_at)))
        _, names_at, names_bytes = headers[names_index]
        names = os.pread(file.fileno(), names_bytes, names_at)
    return {names[name_at : names.index(0, name_at)]: (offset, size) for name_at, offset, size in headers}


def _python_frames(thread: int) -> Iterator[_Frame]:
    tool = _find("py-spy")
    if tool is None or not _is_python(thread):
        return
    # The kernel's id of a thread is no help: it is another one in the sandbox, and Python before 3.11 does not keep it.
    pointer = ptrace.thread_pointer(thread)
    for stack in json.loads(_output(tool, "dump", "--nonblocking", "--json", "--pid", str(_process_of(thread)))):
        if abs(stack["thread_id"] - pointer) < _PTHREAD_BYTES:
            yield from (_Frame(frame["filename"], frame["line"], frame["name"]) for frame in stack["frames"])


def _native_frames(thread: int) -> Iterator[_Frame]:
    """Debug information can be huge, so a process with a time limit reads it."""
    tool = _find("eu-addr2line")
    if tool is None or _is_interpreter(thread) or not (addresses := _call_addresses(thread)):
        return
    options = ("--functions", "--inlines", "--demangle", "--absolute", f"--linux-process-map=/proc/{thread}/maps")
    lines = _output(tool, *options, *map(hex, addresses)).splitlines()
    # Each frame has two lines: its function, and FILE:LINE or FILE:LINE:COLUMN. The line is 0 if it is not known.
    for function, location in zip(lines[::2], lines[1::2], strict=True):
        if found := re.fullmatch(r"(.+?):(\d+)(:\d+)?", location):
            name = re.sub(r"::h[0-9a-f]{16}$", "", function.partition(" inlined at ")[0])  # Rust appends a hash
            if line := int(found[2]):
                yield _Frame(os.path.normpath(found[1]), line, name)


def _call_addresses(thread: int) -> list[int]:
    """Returns an address within each call on the stack, except for those in the C library or in an interpreter.

    `eu-stack` cannot do this, because a thread has only one tracer. Its library can work on behalf of that tracer."""
    libdw, process = ctypes.CDLL("libdw.so.1"), _process_of(thread)
    libdw.dwfl_begin.restype = libdw.dwfl_addrmodule.restype = c_void_p
    libdw.dwfl_module_info.restype = c_char_p
    find_no_debug_file = CFUNCTYPE(c_int)(lambda: -1)  # the usual search may ask a server
    finders = [ctypes.cast(finder, c_void_p) for finder in (libdw.dwfl_linux_proc_find_elf, find_no_debug_file)]
    callbacks = (c_void_p * 4)(*finders)  # a `Dwfl_Callbacks`, whose last two fields stay NULL
    addresses: list[int] = []

    def note_frame(frame: int, _: int) -> bool:
        """Returns whether to stop."""
        address = c_uint64()
        if not libdw.dwfl_frame_pc(c_void_p(frame), byref(address), None):
            return True
        addresses.append(address.value - 1)  # the address of the return may belong to the next line
        return len(addresses) >= _MAX_FRAMES

    def is_in_program(address: int) -> bool:
        module = c_void_p(libdw.dwfl_addrmodule(session, c_uint64(address)))
        binary = libdw.dwfl_module_info(module, *[None] * 7)  # we want none of its seven further results
        return bool(binary) and not any(other.search(binary) for other in (_RUNTIME_BINARY, _PYTHON, _INTERPRETER_LIBRARY))

    session = c_void_p(libdw.dwfl_begin(callbacks))
    try:
        if libdw.dwfl_linux_proc_report(session, thread) or libdw.dwfl_report_end(session, None, None):
            return []
        assume_ptrace_stopped = c_bool(True)
        if libdw.dwfl_linux_proc_attach(session, process, assume_ptrace_stopped):
            return []
        libdw.dwfl_getthread_frames(session, thread, CFUNCTYPE(c_int, c_void_p, c_void_p)(note_frame), None)
        return [address for address in addresses if is_in_program(address)]
    finally:
        libdw.dwfl_end(session)
