"""The supervisor: a process that runs the nodes of one cluster folder and cuts their power. It answers requests on a Unix socket.

    python -m sim.local.supervisor.daemon FOLDER

A request is one line of JSON: {"op": name, "args": {...}}. The answer is one line, too: {"ok": true, "result": ...} or
{"ok": false, "error": text, "code": exit code}. After {"op": "watch"}, the connection carries events, one per line.
The folder's supervisor.json contains the socket path and the process id. A lock on `supervisor.lock` prevents a second
supervisor. The kernel releases it when the process ends.
"""

import argparse
import contextlib
import dataclasses
import fcntl
import inspect
import json
import os
import random
import re
import resource
import shutil
import signal
import socket
import sys
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final, TextIO

import trio

from node.admin.errors import FAILED, USAGE, ClusterError
from node.admin.folder import withdraw, write_text
from node.io import fork, private_files
from node.io.config import plugins
from node.io.file_lookup import exists, explain
from node.io.server.tuning import ask_for_short_slices
from sim.exception_groups import first
from sim.installation import module_command
from sim.local import power_loss
from sim.local.folder import layout
from sim.local.folder.layout import MARKER, RELAY, LocalClusterFolder, LocalNode
from sim.local.network import namespaces
from sim.local.network.links import Links, LinksError
from sim.local.network.namespaces import NamespaceLinks
from sim.local.network.relay import Relay
from sim.local.process import gone, is_alive
from sim.local.supervisor.node_processes import Command
from sim.local.supervisor.supervisor import Supervisor
from sim.native import INTERPRETED_NODE, node_program
from sim.system_calls import adopt_orphans

STATE_FILE: Final = "supervisor.json"
LOCK_FILE: Final = "supervisor.lock"
EVENTS_FILE: Final = "events.jsonl"
SOCKET_FILE: Final = "control.sock"
AFTER_RENAMING: Final = ("status", "stop", "kill", "down")
"""The operations that work after the folder was renamed. Others would use the old path, where another cluster may be."""
MAX_SOCKET_PATH_BYTES: Final = 100
"""Bytes. The kernel's own limit is 107."""
MAX_REQUEST_BYTES: Final = 64 * 1024
"""Bytes. A connection that sends a longer request is closed."""
LOG_FILE: Final = "supervisor.log"
# Commands read these two kinds of lines in a stored log, so their words must stay.
_START_LINE: Final = "supervisor {pid} has started"
_STARTED: Final = re.compile("^" + _START_LINE.format(pid=r"(\d{1,9})") + "\n", re.MULTILINE)
_REASON: Final = "supervisor ends: "
_TAIL_BYTES: Final = 1 << 18


# The log has the supervisor's output. It tells other processes why a supervisor has ended.


def note_start() -> None:
    """Record that this process is the folder's supervisor. Earlier lines are from other ones."""
    _note(_START_LINE.format(pid=os.getpid()))


def note_end(reason: str) -> None:
    """Record why this supervisor ends, unless it was asked to by `down`."""
    _note(_REASON + " ".join(reason.split()))


def _note(line: str) -> None:
    with contextlib.suppress(OSError):  # a cluster also runs on a full disk
        os.write(sys.stderr.fileno(), f"{line}\n".encode(errors="replace"))


def read_log(folder: Path, start: int = 0) -> str:
    """Return the end of the log, from the byte `start` on at the earliest."""
    try:
        with (folder / LOG_FILE).open("rb") as log:
            log.seek(max(start, log.seek(0, os.SEEK_END) - _TAIL_BYTES))
            return log.read().decode(errors="replace")
    except OSError:
        return ""


def last_run(folder: Path) -> tuple[int | None, str]:
    """Return the process id of the latest supervisor, and its output. (None, "") if the log shows none."""
    parts = _STARTED.split(read_log(folder))
    return (int(parts[-2]), parts[-1]) if len(parts) > 1 else (None, "")


def noted_reason(output: str) -> str:
    """Return what a supervisor with this output has given to `note_end`, or an empty text."""
    return next((line.removeprefix(_REASON) for line in reversed(output.splitlines()) if line.startswith(_REASON)), "")


def sudden_end(output: str, code: int | None) -> str:
    """Describe the end of a supervisor that could not note a reason. `code`: as in `Popen.returncode`; None if unknown."""
    if code is None:
        how = "it was killed or crashed, or the machine was restarted"
    elif code < 0:
        how = f"it was killed by signal {-code} ({signal.strsignal(-code)})"
    else:
        how = f"it exited with code {code}"
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return f"{how}; its last message: {lines[-1]}" if lines else how


# The process


def plain(value: Any) -> Any:
    """Convert data for JSON: dataclasses become objects, paths become text."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {item.name: plain(getattr(value, item.name)) for item in dataclasses.fields(value)}
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    return value if value is None or isinstance(value, bool | int | float | str) else str(value)


class RealDisks:
    """Implements `sim.local.power_loss.Disks` for real nodes. Their disk layer records in the folder `marks_folder` which data is
    durable."""

    def arm_trap(self, marks_folder: Path) -> None:
        """Make the node wait between its next write and the following fsync."""
        power_loss.arm_trap(marks_folder)

    def hang(self, marks_folder: Path, on: bool) -> None:
        """With `on`, make every fsync of the node hang. Without, let them return again."""
        power_loss.hang(marks_folder, on)

    def slow(self, marks_folder: Path, delay_us: int) -> None:
        """Make every fsync of the node take this much longer."""
        power_loss.slow(marks_folder, delay_us)

    def is_held(self, marks_folder: Path) -> bool:
        """Return whether the node is now waiting between a write and its fsync."""
        return power_loss.trap_state(marks_folder) == "holding"

    def cut_power(self, data: Path, marks_folder: Path, rng: random.Random, sure: bool) -> power_loss.PowerLoss:
        """Drop or corrupt what is not durable in the folder `data`. With `sure`, some of it is certainly lost. Returns counts of
        what was lost."""
        fates = power_loss.LOST if sure else power_loss.FATES
        return power_loss.cut_power(data, marks_folder, rng, fates)


@contextlib.contextmanager
def folder_lock(folder: Path) -> Iterator[None]:
    """Hold the folder's lock inside the `with` block. If another supervisor has it, raises ClusterError with its pid."""
    with open(folder / LOCK_FILE, "ab", opener=private_files.opener) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            try:
                pid = json.loads((folder / STATE_FILE).read_text(encoding="utf-8"))["pid"]
            except OSError, ValueError, KeyError, TypeError, RecursionError:
                pid = "unknown, just starting or ending"
            raise ClusterError(
                f"{folder}: its cluster is already running (supervisor's pid: {pid}); `status` shows it, `down` stops it"
            ) from None
        yield


def is_locked(folder: Path) -> bool:
    """Return whether a supervisor holds the folder's lock. Raises OSError if the folder has never had one."""
    with fork.private_descriptor(folder / LOCK_FILE, os.O_RDONLY) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@contextlib.contextmanager
def anchored(folder: Path) -> Iterator[Path]:
    """Provide a short path that leads this process to a folder, even after the folder was renamed. Raises OSError."""
    descriptor = os.open(folder, os.O_PATH | os.O_DIRECTORY)
    try:
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def control_socket(folder: Path, anchor: Path) -> Iterator[tuple[socket.socket, Path]]:
    """Open a listening Unix socket in `folder`. If the path of the socket would be too long there, use a new temporary folder.
    `anchor`: the folder as `anchored` provides it."""
    path, extra = folder / SOCKET_FILE, None
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        short = len(os.fsencode(tempfile.gettempdir())) <= MAX_SOCKET_PATH_BYTES // 2  # TMPDIR may be too long, too
        extra = Path(tempfile.mkdtemp(prefix="ridethrough-", dir=None if short else "/tmp"))
        path = extra / SOCKET_FILE
    (anchor / SOCKET_FILE).unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        before = os.umask(0o177)  # only the owner may connect: a client can kill the cluster
        try:
            listener.bind(os.fsencode(path))
        finally:
            os.umask(before)
        listener.listen(64)
        yield listener, path
    finally:
        listener.close()
        (anchor / SOCKET_FILE).unlink(missing_ok=True)
        if extra is not None:
            shutil.rmtree(extra, ignore_errors=True)


class ControlServer:
    """Answers requests by calling the operations of a `Supervisor`."""

    def __init__(self, supervisor: Supervisor, finished: trio.Event, anchor: Path) -> None:
        """`anchor`: the cluster's folder as `anchored` provides it."""
        self._anchor = anchor
        self._supervisor = supervisor
        self._finished = finished
        names = (
            "status", "start", "stop", "upgrade", "kill", "begin_on_node", "end_on_node", "throttled",
            "damage", "erase", "declare_lost", "cut", "restore", "battery", "reload", "silence", "unsilence", "down",
        )  # fmt: skip
        of_links = ("begin_on_links", "partition", "heal", "faults")
        self._operations: dict[str, Callable[..., Awaitable[object]]] = {
            **{name: getattr(supervisor, name) for name in names},
            **{name: getattr(supervisor.faults, name) for name in of_links},
        }

    async def serve(self, stream: trio.SocketStream) -> None:
        """Answer the requests of one connection until it is closed."""
        buffer = bytearray()
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async with stream:
                while data := await stream.receive_some(MAX_REQUEST_BYTES):
                    buffer += data
                    while (end := buffer.find(b"\n")) >= 0:
                        await self._answer(stream, buffer.take_bytes(end + 1).removesuffix(b"\n"))
                    if len(buffer) > MAX_REQUEST_BYTES:
                        return

    async def _answer(self, stream: trio.SocketStream, line: bytes) -> None:
        op = None
        try:
            request = json.loads(line)
            op = request["op"]
            if op == "watch":
                await self._watch(stream)
                return
            operation = self._operations.get(op)
            if operation is None:
                raise ClusterError(f"unknown operation {op!r}; there are: {', '.join(self._operations)}, watch")
            if op not in AFTER_RENAMING:
                self._refuse_if_renamed()
            args = request.get("args", {})
            inspect.signature(operation).bind(**args)
            answer = {"ok": True, "result": await operation(**args)}
        except ClusterError as error:
            answer = {"ok": False, "error": str(error), "code": error.code}
        except (ValueError, KeyError, TypeError) as error:
            answer = {"ok": False, "error": f"bad request for {op!r}: {error}", "code": USAGE}
        except OSError as error:
            answer = {"ok": False, "error": f"{op}: {explain(error)}", "code": FAILED}
        except Exception as error:
            answer = {"ok": False, "error": f"{op}: {type(error).__name__}: {error}", "code": FAILED}
        try:
            await stream.send_all(json.dumps(plain(answer)).encode() + b"\n")
        finally:
            if op == "down" and answer["ok"]:  # also if the caller was interrupted and does not read the answer
                self._finished.set()

    def _refuse_if_renamed(self) -> None:
        before = self._supervisor.cluster.folder
        if not (exists(before) and before.samefile(self._anchor)):
            raise ClusterError(f"{self._anchor.resolve()}: the cluster was started as {before}; run `down`, then `up`", FAILED)

    async def _watch(self, stream: trio.SocketStream) -> None:
        async with self._supervisor.events.subscribe() as events:
            await stream.send_all(b'{"ok": true, "result": {}}\n')
            async for event in events:
                await stream.send_all(json.dumps(plain(event)).encode() + b"\n")
        await stream.aclose()


def make_links(cluster: LocalClusterFolder) -> Links:
    """Create the network links that cluster.toml asks for. Raises ClusterError if this machine does not support them."""
    domains = {place.id: place.domain for place in cluster.nodes}
    if cluster.network == RELAY:
        return Relay(cluster.relay_links(), domains, further_accounts=cluster.http_accounts)
    try:
        namespaces.require_tools()
        namespaces.clean()
    except LinksError as error:
        raise ClusterError(str(error)) from None
    return NamespaceLinks(domains)


async def run(
    cluster: LocalClusterFolder,
    command: Command,
    newest: Command,
    ready: Callable[[dict[str, Any]], None],
    parent: int | None = None,
) -> None:
    """Run a cluster until it is stopped. The caller must hold the folder's lock. `command` returns the command line of a node,
    and `newest` that of a node after the operation `upgrade`. `parent`: all nodes are killed when this process ends.

    Calls `ready` when the links and the control socket exist and the nodes' processes have been started. Raises
    ClusterError.
    """
    layout.check_ports(cluster)
    with contextlib.ExitStack() as stack:
        events = open(cluster.folder / EVENTS_FILE, "a", encoding="utf-8", opener=private_files.opener)  # noqa: SIM115
        stack.callback(_close, events)
        anchor = stack.enter_context(anchored(cluster.folder))
        listener, path = stack.enter_context(control_socket(cluster.folder, anchor))
        links = make_links(cluster)
        supervisor = Supervisor(cluster, command, RealDisks(), events, links, newest)
        finished = trio.Event()
        server = ControlServer(supervisor, finished, anchor)
        state_path = cluster.folder / STATE_FILE
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(supervisor.run)
                handler = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
                nursery.start_soon(trio.serve_listeners, server.serve, [handler])
                nursery.start_soon(_stop_on_signal, supervisor, finished)
                if parent is not None:
                    nursery.start_soon(_end_with, parent, finished)
                state = {"version": 1, "pid": os.getpid(), "control": str(path), "cluster": cluster.cluster}
                state["takes_any_kind"] = True  # without it, the commands of 0.8.0 send other requests for faults
                if isinstance(links, NamespaceLinks):
                    state["namespaces"] = links.run_id
                write_text(state_path, json.dumps(state) + "\n")
                supervisor.start_all()
                ready(state)
                await finished.wait()
                nursery.cancel_scope.cancel()
        finally:
            withdraw(anchor / STATE_FILE)


def _close(events: TextIO) -> None:
    with contextlib.suppress(OSError):  # on a full disk the last events are lost
        events.close()


async def _stop_on_signal(supervisor: Supervisor, finished: trio.Event) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async for number in signals:
            if not supervisor.stopping.is_set():
                note_end(f"it received {signal.Signals(number).name}")
                await supervisor.down()
                finished.set()


async def _end_with(parent: int, finished: trio.Event) -> None:
    # Not `process.die_with`: that follows the thread that started this process, which may end long before its program does.
    await gone(parent)
    note_end(_parent_ended(parent))
    finished.set()


def _parent_ended(parent: int) -> str:
    return f"the program that started the cluster (pid {parent}) has ended"


def node_command(template: list[str], folder: Path) -> Command:
    """Return a function that builds a node's command line. For an honest node, this is `template` with `{config}` and `{node}`
    replaced. For a Byzantine node, it begins with `ADVERSARY`, the program that changes the node's messages."""

    def command(place: LocalNode) -> list[str]:
        config = str(folder / "nodes" / place.id / "config.toml")
        if place.lies:
            return [*ADVERSARY, "--config", config, "--strategy", place.lies]
        return [part.replace("{config}", config).replace("{node}", place.id) for part in template]

    return command


ADVERSARY: Final = module_command("sim.local.adversary")
DEFAULT_COMMAND: Final = [*INTERPRETED_NODE, "--config", "{config}"]
"""Runs a node from the sources, without compiled modules."""


def _usual_command(cluster: LocalClusterFolder) -> list[str]:
    """Return the command line of the cluster's nodes. Without plugins, nodes use compiled modules if there are any. A plugin
    needs the interpreted modules, because its classes may be derived from classes in them."""
    if plugins.is_plugin(cluster.protocol) or plugins.is_plugin(cluster.machine):
        return DEFAULT_COMMAND
    return [*node_program(), "--config", "{config}"]


def main() -> None:
    """Entry point. Started by `sim.local.supervisor.control.start`."""
    parser = argparse.ArgumentParser(description="Supervise one local cluster.")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--die-with-parent", type=int, metavar="PID", help="end when this process ends")
    parser.add_argument(
        "--ready-fd", type=int, help="file descriptor for one line of JSON: the supervisor's state after the start, or an error"
    )
    parser.add_argument("--node-command", help="a node's command line as a JSON list; {config} and {node} are replaced")
    args = parser.parse_args()
    adopt_orphans()
    ask_for_short_slices()  # the relay must not delay the nodes' messages
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))

    def report(state: dict[str, Any]) -> None:
        descriptor, args.ready_fd = args.ready_fd, None  # only once: afterwards the number may belong to another file
        if descriptor is not None:
            with contextlib.suppress(BrokenPipeError):
                os.write(descriptor, json.dumps(state).encode() + b"\n")
            os.close(descriptor)

    locked = False
    try:
        cluster = layout.load(args.folder)
        with folder_lock(cluster.folder):
            locked = True
            note_start()
            if args.die_with_parent is not None and not is_alive(args.die_with_parent):
                raise ClusterError(_parent_ended(args.die_with_parent), FAILED)
            (cluster.folder / MARKER).unlink(missing_ok=True)  # left by a drill that was killed
            command = newest = node_command(_usual_command(cluster), cluster.folder)
            if args.node_command is not None:
                command = node_command(json.loads(args.node_command), cluster.folder)
            trio.run(run, cluster, command, newest, report, args.die_with_parent)
    except Exception as error:
        failure = first(error)
        reason = str(failure)
        if isinstance(failure, ClusterError):
            code = failure.code
        elif isinstance(failure, LinksError):
            code = USAGE
        else:
            code = FAILED
        if not isinstance(failure, ClusterError | LinksError | OSError):
            reason = f"the supervisor failed with {type(failure).__name__}: {failure}"
            with contextlib.suppress(OSError):
                traceback.print_exc()
        if locked or args.ready_fd is None:  # otherwise the log may be that of another supervisor, which goes on
            note_end(reason)
        report({"error": reason, "code": code})
        sys.exit(code)


if __name__ == "__main__":
    main()
