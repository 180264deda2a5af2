"""The processes between the harness and a foreign program: see `sim.foreign.sandbox.Program`.

The outer process makes the namespaces, and watches the harness. Its child, the keeper, is process 1 in them. It starts the
program, reaps orphans, copies the output to the log, and sends signals to all processes. A crash test starts hundreds of keepers,
so this module imports little.

The harness and the keeper talk in lines over a socket. The harness sends the number of a signal, and gets `sent`. The keeper also
says `started`, `failed ERRNO TEXT`, `left NAMES` and `ended CODE`. When the socket closes, everything is killed.
"""

import contextlib
import errno
import marshal
import os
import select
import signal
import stat
import sys
import time
lazy from typing import Any, Final, NoReturn  # it would take a quarter of a keeper's time

from sim import system_calls as calls

MAX_LOG_BYTES: Final = 32 << 20
"""Of a program that prints more than this, the middle of the output is left out."""
_POLL_SECONDS: Final = 0.1
_SHARED_MEMORY: Final = "/dev/shm"
_MAX_LINKS: Final = 40
_MAX_NAMES: Final = 100
"""The names of so many processes fit into one message."""


# What the program sees


def _permits(found: os.stat_result, user: tuple[int, int], wanted: int) -> bool:
    if found.st_uid == user[0]:
        shift = 6
    elif found.st_gid == user[1]:
        shift = 3
    else:
        shift = 0
    return found.st_mode >> shift & wanted == wanted


def _steps(path: str) -> list[tuple[str, str]]:
    """Return each (folder, name) that the kernel looks up on the way to an absolute path, also through symbolic links."""
    steps, folder, names, links = [], "/", path.split("/"), 0
    while names and links < _MAX_LINKS:
        name = names.pop(0)
        there = os.path.normpath(os.path.join(folder, name))
        if not os.path.lexists(there):
            break
        if name not in ("", ".", ".."):
            steps.append((folder, name))
        if os.path.islink(there):
            target = os.readlink(there)
            names, folder, links = target.split("/") + names, "/" if target.startswith("/") else folder, links + 1
        else:
            folder = there
    return steps


def _open_the_way(paths: list[str], user: tuple[int, int]) -> None:
    """Let the user reach these paths. Each folder on the way that is closed to the user is covered by an open one, which has only
    the entries that lead on. If it is itself one of the paths, it has all entries. /dev/shm is covered too, so that shared memory
    ends with the program."""
    entries: dict[str, set[str]] = {_SHARED_MEMORY: set()} if os.path.isdir(_SHARED_MEMORY) else {}
    for path in paths:
        for folder, name in _steps(path):
            entries.setdefault(folder, set()).add(name)
        real = os.path.realpath(path)
        with contextlib.suppress(OSError):
            if not _permits(os.stat(real), user, os.R_OK | os.X_OK):
                names = os.listdir(real)
                entries.setdefault(real, set()).update(names)
    ends = {os.path.realpath(path) for path in paths}
    for folder in sorted(entries):  # parents first
        if folder == _SHARED_MEMORY:
            calls.cover(folder, entries[folder], 0o1777)
        elif os.geteuid() == 0 and not _permits(os.stat(folder), user, os.R_OK | os.X_OK if folder in ends else os.X_OK):
            calls.cover(folder, entries[folder], 0o755)


def _hide(folders: list[str], paths: list[str]) -> None:
    """Leave nothing in these folders but the paths, and the ways to them."""
    entries: dict[str, set[str]] = {folder: set() for folder in folders}
    hidden, whole = tuple(f"{folder}/" for folder in folders), tuple(f"{os.path.realpath(path)}/" for path in paths)
    for folder, name in [*_steps(path) for path in paths]:
        if f"{folder}/".startswith(hidden) and not f"{folder}/".startswith(whole):
            entries.setdefault(folder, set()).add(name)
    for folder in sorted(entries):  # parents first
        if os.path.isdir(folder):
            calls.cover(folder, entries[folder], 0o1777 if os.stat(folder).st_mode & stat.S_ISVTX else 0o755)


def _replace(file: str, content: bytes, mode: int) -> None:
    """Cover a file with another one, in this mount namespace."""
    copy = f"{_SHARED_MEMORY}/ridethrough-copy-{os.urandom(8).hex()}"
    with open(copy, "xb") as out:
        out.write(content)
    try:
        os.chmod(copy, mode)
        calls.bind(copy, file)
    finally:
        os.unlink(copy)


def _prepare_files(plan: dict[str, Any]) -> None:
    user = plan["user"]
    with contextlib.suppress(OSError):  # refused in a container that hides parts of /proc
        calls.mount("proc", "/proc", "proc")
    if plan["hidden"]:
        _hide(plan["hidden"], plan["paths"])
    _open_the_way(plan["paths"], user)
    for file in plan["files"]:
        found = os.stat(file)
        needed = os.R_OK | (os.X_OK if found.st_mode & stat.S_IXUSR else 0)
        if os.geteuid() == 0 and not _permits(found, user, needed):
            with open(file, "rb") as original:
                _replace(file, original.read(), needed * 0o111)
    if plan["nameless"]:  # PostgreSQL refuses a user without a name
        with contextlib.suppress(OSError), open("/etc/passwd", "rb") as users:
            _replace("/etc/passwd", b"ridethrough:x:%d:%d::/nonexistent:/bin/false\n" % user + users.read(), 0o444)


def _number_processes_from(pid: int) -> None:
    """A new namespace would give a program the same process id at each start. It would then take the id in its own stale lock
    for that of a living process."""
    with contextlib.suppress(OSError), open("/proc/sys/kernel/ns_last_pid", "wb", 0) as last:
        last.write(b"%d" % pid)


def _require_open_way(plan: dict[str, Any]) -> None:
    """Without a mount namespace, nothing can open the way to the files in the command line. Raises OSError."""
    if plan["hidden"]:
        raise OSError(errno.EPERM, "no folder can be hidden, because this machine refuses namespaces")
    for folder, _ in [*_steps(file) for file in plan["files"]]:
        if plan["user"][0] != os.geteuid() and not _permits(os.stat(folder), plan["user"], os.X_OK):
            remedy = "give the container the capability CAP_SYS_ADMIN, move the files, or run this as an ordinary user"
            raise OSError(errno.EACCES, f"{folder} is closed to user {plan['user'][0]}, and root may not mount here; {remedy}")


# The program


def _become_program(plan: dict[str, Any], output: int, failure: int) -> NoReturn:
    try:
        os.setsid()
        os.dup2(output, 2)
        if not plan["pipe"]:
            os.dup2(output, 1)
        os.chdir(plan["cwd"])
        uid, gid = plan["user"]
        if uid != os.geteuid():
            for stream in (1, 2):
                os.fchown(stream, uid, gid)  # or it could not open /dev/stdout
            os.setgroups([])
            os.setgid(gid)
            os.setuid(uid)
        calls.drop_privileges()
        for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        environment = plan["env"]
        if not os.access(environment.get("TMPDIR", "/"), os.W_OK):
            environment.pop("TMPDIR", None)
        if plan["filter"]:
            calls.filter_system_calls(plan["filter"])
        os.execve(plan["program"], plan["command"], environment)
    except OSError as error:
        hint = f"; user {plan['user'][0]} must be able to read and execute it" if error.errno == errno.EACCES else ""
        if error.errno == errno.ENOEXEC:
            hint = "; a script must begin with a line such as #!/bin/sh"
        elif error.errno == errno.ENOENT and os.path.exists(plan["program"]):
            hint = ": its interpreter or its working folder"
        os.write(failure, f"failed {error.errno} {error.strerror}{hint}".encode())
    finally:
        os._exit(127)


def _descendants() -> set[int]:
    children: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError), open(f"/proc/{name}/stat", "rb") as file:
            children.setdefault(int(file.read().rpartition(b")")[2].split()[1]), []).append(int(name))
    found = list(children.get(os.getpid(), ()))
    for pid in found:
        found += children.pop(pid, ())
    return set(found)


def _still_running_after(seconds: float) -> list[str]:
    """Wait at most so long for the program's remaining processes to end, and return the names of those that have not."""
    deadline = time.monotonic() + seconds
    try:
        while time.monotonic() < deadline:
            if not os.waitpid(-1, os.WNOHANG)[0]:
                time.sleep(_POLL_SECONDS)
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return []
    names = set()
    if os.readlink("/proc/self") == str(os.getpid()):  # otherwise /proc has the numbers of another namespace
        for pid in _descendants():
            with contextlib.suppress(OSError), open(f"/proc/{pid}/comm", "rb") as file:
                names.add(os.fsdecode(file.read().strip()))
    return sorted(names)[:_MAX_NAMES] or ["unknown"]


def _signal_all(number: int) -> None:
    if os.getpid() == 1:  # of the PID namespace that `main` has made, so -1 means the program's processes and no others
        with contextlib.suppress(ProcessLookupError):
            os.kill(-1, number)
        return
    done: set[int] = set()
    while new := _descendants() - done:  # again, because a process may have forked meanwhile
        for pid in new:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        done |= new
        if number == signal.SIGCONT:
            return


class _Log:
    def __init__(self, output: int) -> None:
        self._output = output
        self._start = os.fstat(2).st_size

    def copy(self) -> bool:
        """Move some output to the log. Returns False at its end."""
        data = os.read(self._output, 1 << 16)
        with contextlib.suppress(OSError):  # a full disk must not end the program
            size = os.fstat(2).st_size
            if size - self._start > MAX_LOG_BYTES:
                data = b"\n[output left out]\n" + os.pread(2, 4096, size - 4096) + data
                os.ftruncate(2, self._start + MAX_LOG_BYTES // 2)
            os.write(2, data)
        return bool(data)


def _say(harness: int, line: str) -> None:
    with contextlib.suppress(OSError):
        os.write(harness, os.fsencode(line) + b"\n")


def _keep(plan: dict[str, Any], harness: int) -> None:
    calls.adopt_orphans()
    (output, their_output), (failure, their_failure), (woken, wake) = os.pipe(), os.pipe(), os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    program = os.fork()
    if program == 0:
        _become_program(plan, their_output, their_failure)
    for descriptor in (their_output, their_failure, 1):
        os.close(descriptor)
    os.chdir("/")
    _say(harness, os.read(failure, 4096).decode() or "started")
    log, sources = _Log(output), [harness, woken, output]
    try:
        while True:
            ready = select.select(sources, [], [])[0]
            if harness in ready:
                order = os.read(harness, 1)
                if not order:
                    return
                _signal_all(order[0])
                _say(harness, "sent")
            if output in ready and not log.copy():
                sources.remove(output)
            if woken in ready:
                os.read(woken, 4096)
                while (child := os.waitpid(-1, os.WNOHANG))[0]:
                    if child[0] == program:
                        if plan["linger_s"] and (names := _still_running_after(plan["linger_s"])):
                            _say(harness, "left " + "\0".join(names))
                        _say(harness, f"ended {os.waitstatus_to_exitcode(child[1])}")
                        return
    finally:
        _signal_all(signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            while True:
                os.wait()
        while select.select([output], [], [], 0)[0] and log.copy():
            pass


def _separate() -> bool:
    """Give this process's children namespaces for processes, shared memory and mounts. Returns False if the kernel refuses."""
    kinds = calls.NEW_PID | calls.NEW_IPC | calls.NEW_MOUNTS
    try:
        try:
            calls.unshare(kinds)
        except PermissionError:
            if os.geteuid() == 0 or not calls.user_namespaces_work():
                return False
            calls.own_user_namespace(kinds)
    except OSError:
        return False
    try:
        calls.follow_mounts()
    except OSError:
        return False
    return True


def main() -> None:
    """Run the program that the plan on stdin describes. Arguments: the socket, and the process id of the harness."""
    parent = int(sys.argv[2])
    harness = os.dup(int(sys.argv[1]))  # a low number, as `select` needs it
    os.close(int(sys.argv[1]))
    # Whoever ends all Python processes must not leave the program without its keeper.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    try:
        plan = marshal.loads(sys.stdin.buffer.read())
    except EOFError:
        return  # the harness has ended
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
    try:
        if plan["network"]:
            with open(plan["network"], "rb") as network:
                calls.enter(network.fileno())
        separate = _separate()
        outer = os.getpid()
        keeper = os.fork()
        if keeper == 0:
            if separate:
                _prepare_files(plan)
                _number_processes_from(outer)
            else:
                _require_open_way(plan)
            _keep(plan, harness)
            os._exit(0)
    except OSError as error:
        _say(harness, f"failed {error.errno} {error.strerror}" + (f": {error.filename}" if error.filename else ""))
        os._exit(1)
    os.close(1)
    os.chdir("/")
    while not os.waitpid(keeper, os.WNOHANG)[0]:
        signal.sigtimedwait([signal.SIGCHLD], _POLL_SECONDS)
        if os.getppid() != parent:  # a fork of the harness may still hold the socket open
            calls.hang_up(harness)
    os._exit(0)
