"""Runs a foreign program without privileges, so that it can be paused and killed with all its children, and leaves nothing."""

import contextlib
import errno
import marshal
import os
import pwd
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Protocol, Self

from node.io import private_files
from sim.foreign import janitor
from sim.installation import ROOT
from sim.local.process import TAIL_LINES, tail

NOBODY: Final = 65534
SBIN: Final = "/usr/local/sbin:/usr/sbin:/sbin"
"""Where servers and system tools are that an ordinary user's PATH lacks."""
_KILL_SECONDS: Final = 5
_WORD: Final = re.compile(r"""[^\s'"=:,;<>|&()]+""")
_SPECIAL: Final = re.compile(r"/+(proc|sys|dev(?!/shm))/")
"""Such a path may mean something else to the program than to us."""
_BESIDE_BIN: Final = ("lib", "lib64", "libexec", "share")
_SEARCH_PATHS: Final = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")


def user() -> tuple[int, int]:
    """Return the ids of the user and the group that programs run as: our own, or for root those of the user who called sudo, or
    else those of nobody."""
    own = os.geteuid(), os.getegid()
    if own[0] != 0:
        return own
    wanted = private_files.sudo_caller() or (NOBODY, NOBODY)
    with contextlib.suppress(FileNotFoundError):
        ranges = [[int(word) for word in line.split()] for line in Path("/proc/self/uid_map").read_text("ascii").splitlines()]
        if not any(first <= wanted[0] < first + count for first, _, count in ranges):
            return own  # a container with a single user, whose root is an ordinary user outside
    return wanted


def home() -> Path:
    """Return the home folder of `user()`. It need not exist."""
    try:
        return Path(pwd.getpwuid(user()[0]).pw_dir)
    except KeyError:
        return Path("/nonexistent")


def give(folder: Path) -> None:
    """Make the programs' user the owner of a folder that the run has made, and of all that is in it."""
    uid, gid = user()
    if uid != os.geteuid():
        os.chown(folder, uid, gid, follow_symlinks=False)
        for _, folders, files, parent in os.fwalk(folder):
            for name in folders + files:
                with contextlib.suppress(FileNotFoundError):
                    os.chown(name, uid, gid, dir_fd=parent, follow_symlinks=False)


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    """Provide a temporary folder that the programs' user can enter. It is removed even if this process is killed."""
    folder = janitor.make()
    try:
        if user()[0] != os.geteuid():
            folder.chmod(0o755)
        yield folder
    finally:
        janitor.remove(folder)


def _plan(
    words: list[str], cwd: Path, added: Mapping[str, str], reach: Iterable[Path], inherit_env: bool, hidden: Sequence[Path]
) -> dict[str, Any]:
    """Return what the keeper must know about a command line. Raises OSError."""
    if not words or any("\0" in word for word in words):
        raise OSError(errno.EINVAL, f"cannot run {words}: the command line is empty or has a null character")
    uid, gid = user()
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        account = None
    inherited = dict(os.environ) if inherit_env else {}
    env = {name: value for name, value in inherited.items() if not name.lower().endswith("_proxy")}  # nodes talk directly
    if uid != os.geteuid():
        name = account.pw_name if account else "ridethrough"
        env.update(USER=name, LOGNAME=name, HOME=str(home()))
    env.update(added)
    program = words[0] if "/" in words[0] else shutil.which(words[0], path=f"{env.get('PATH', os.defpath)}:{SBIN}")
    if program is None:
        raise OSError(errno.ENOENT, f"cannot run {words[0]}: it is not on PATH")
    # A path may be a part of a word, as in `--data=PATH` or in a command for a shell.
    named = {os.path.join(cwd, part) for word in (program, *words[1:]) for part in (word, *_WORD.findall(word))}
    named = {path for path in named if not _SPECIAL.match(path)}
    files = {os.path.realpath(path) for path in named if os.path.isfile(path)}
    searched = [*env.get(name, "").split(":") for name in _SEARCH_PATHS]
    searched += [f"{os.path.dirname(os.path.realpath(os.path.join(cwd, program)))}/../{name}" for name in _BESIDE_BIN]
    ours = [sys.executable, sys.prefix, sys.base_prefix, str(ROOT), *sys.path]
    implied = [] if hidden else [*searched, *ours]
    paths = named | {os.path.join(cwd, path) for path in (".", *map(os.path.dirname, files), *implied, *map(str, reach))}
    return {
        "program": program, "command": words, "cwd": str(cwd), "env": env, "user": (uid, gid), "nameless": account is None,
        "paths": sorted(paths), "files": sorted(files), "hidden": [str(folder) for folder in hidden],
    }  # fmt: skip


class Tracer(Protocol):
    """Follows the system calls of a program."""

    def attach(self, pid: int) -> bytes:
        """Begin to trace a process and all that it will start. Returns the seccomp filter that chooses the program's calls."""


class Program:
    """A running command line, with all processes that it starts. They end when the first one ends, or when this process does.

    It runs as `user()`, and cannot gain privileges. Where the kernel allows it, it has its own namespaces for processes, shared
    memory and mounts. In these it can reach its working folder, the search paths, our Python and the paths in its command line,
    even below a folder that is closed to its user. No mode of a real file changes. Any thread may call the methods."""

    def __init__(
        self,
        command: Sequence[str | int | Path],
        log: Path,
        *,
        pipe: bool = False,
        network: Path | None = None,
        cwd: Path | None = None,
        env: Mapping[str, str] = frozendict(),
        reach: Iterable[Path] = (),
        tracer: Tracer | None = None,
        inherit_env: bool = True,
        hidden: Sequence[Path] = (),
        linger_s: float = 0,
    ) -> None:
        """Start the program. Its output is appended to `log`; with `pipe`, its standard output goes to `stdout`. `network`:
        the file of a network namespace. `env`: additional variables. `reach`: more paths that it needs. `hidden`: folders
        in which it sees only its working folder, the paths in its command line and `reach`. `linger_s`: how long other
        processes may outlive the first. Those that must then be killed are named in `left_behind`. Raises OSError."""
        words = [str(word) for word in command]
        plan = _plan(words, (cwd or Path()).absolute(), env, [path.absolute() for path in reach], inherit_env, hidden)
        plan.update(pipe=pipe, network=str(network or ""), linger_s=linger_s)
        self.left_behind: list[str] = []
        self.log = log
        self._lock = threading.RLock()
        self._code = -signal.SIGKILL.value
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        try:
            with theirs, open(log, "a+b", opener=private_files.opener) as output:
                self._log_start = output.tell()
                self._keeper = subprocess.Popen(
                    [*janitor.bare_python("sim.foreign.keeper"), str(theirs.fileno()), str(os.getpid())],
                    stdin=subprocess.PIPE, stdout=subprocess.PIPE if pipe else subprocess.DEVNULL, stderr=output,
                    pass_fds=[theirs.fileno()], start_new_session=True,
                )  # fmt: skip
            self.stdout = self._keeper.stdout
            self.keeper_pid = self._keeper.pid
            plan["filter"] = tracer.attach(self.keeper_pid) if tracer else b""
            assert self._keeper.stdin is not None
            with contextlib.suppress(BrokenPipeError), self._keeper.stdin as stdin:
                stdin.write(marshal.dumps(plan))
            answer = self._hear()
        except BaseException:
            self._socket.close()
            raise
        if answer != "started":
            self.__exit__()
            _, code, reason = answer.split(" ", 2) if answer else ("", errno.EIO, " ".join(self.tail(1)))
            raise OSError(int(code), f"cannot run {words[0]}: {reason}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        if self.stdout is not None:
            self.stdout.close()

    def _hear(self) -> str:
        """Wait for the keeper's next message. It is empty if the keeper has ended."""
        try:
            message = self._socket.recv(8192).decode(errors="replace").strip()
        except ConnectionResetError:  # it has ended without reading an order; its last messages follow
            return self._hear()
        if message.startswith("left "):
            self.left_behind = message.removeprefix("left ").split("\0")
        if message.startswith("ended "):
            self._code = int(message.split()[1])
        return message

    @contextlib.contextmanager
    def signalling(self, number: int) -> Iterator[None]:
        """Order a signal for all processes. At the end of the block, each of them has it."""
        with self._lock:
            running = self.poll() is None
            if running:
                with contextlib.suppress(ConnectionError):
                    self._socket.send(bytes([number]), socket.MSG_NOSIGNAL)
            yield
            if running:
                self._hear()

    def _signal(self, number: int) -> None:
        with self.signalling(number):
            pass

    def poll(self) -> int | None:
        """Return the exit code, or minus the number of the signal that ended the program. None: a process is still there."""
        with self._lock:
            if self._socket.fileno() >= 0:
                if self._keeper.poll() is None:
                    return None
                self._socket.shutdown(socket.SHUT_WR)  # in case only the outer process was killed
                while self._hear():
                    pass
                self._socket.close()
            return self._code

    def wait(self, seconds: float | None = None) -> int | None:
        """Like `poll`, but wait for the end, at most for `seconds`."""
        deadline = time.monotonic() + (float("inf") if seconds is None else seconds)
        while (code := self.poll()) is None and (left := deadline - time.monotonic()) > 0:
            closed = select.poll()
            with contextlib.suppress(ValueError):  # another thread has seen the end
                closed.register(self._socket, select.POLLHUP)
                if closed.poll(min(left, 0.1) * 1000):
                    time.sleep(0.0005)  # the keeper is exiting
        return code

    def kill(self, wait: bool = True) -> None:
        """Kill all processes. `wait`: also wait some seconds until they are gone. A hung disk may keep one longer."""
        self._signal(signal.SIGKILL)
        if wait:
            self.wait(_KILL_SECONDS)

    def pause(self) -> None:
        """Stop all processes."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """End `pause`."""
        self._signal(signal.SIGCONT)

    def tail(self, lines: int = TAIL_LINES) -> list[str]:
        """Return the last lines that the program wrote to its log."""
        return tail(self.log, self._log_start, lines)


def kill_together(programs: Iterable[Program]) -> None:
    """Kill programs at the same moment. Their processes may still exist afterwards, but return from no system call."""
    with contextlib.ExitStack() as stack:
        for program in sorted(programs, key=id):  # each takes a lock
            stack.enter_context(program.signalling(signal.SIGKILL))


def run_to_end(command: Sequence[str | int | Path], log: Path, seconds: float, **options: Any) -> tuple[int | None, list[str]]:
    """Run a `Program` with these `options`. Returns its exit code, or None if it had to be killed after `seconds`, and its last
    lines. Raises OSError."""
    with Program(command, log, **options) as program:
        code = program.wait(seconds)
    return code, program.tail()
