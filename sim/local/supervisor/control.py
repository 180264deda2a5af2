"""Starts the supervisor of a local cluster and sends requests to it."""

import atexit
import contextlib
import inspect
import json
import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Concatenate, Final, cast, get_type_hints

import trio

from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.results import from_json
from node.io import fork, private_files
from node.io.config import plugins
from node.io.file_lookup import exists, is_dir
from node.io.schema import shown
from sim.installation import module_command
from sim.linux import require_linux
from sim.local.process import is_alive, wait_gone
from sim.local.results import ClusterStopped
from sim.local.supervisor.daemon import (
    LOG_FILE,
    SOCKET_FILE,
    STATE_FILE,
    anchored,
    is_locked,
    last_run,
    noted_reason,
    read_log,
    sudden_end,
)
from sim.values import refuse_during_import

DOWN_SECONDS: Final = 20.0
"""How long the nodes, and then the supervisor, may take to stop."""
CALL_SECONDS: Final = 60.0
"""Timeout of an operation. If the operation itself waits, for example until nodes serve, callers add its longest wait."""
ENDING_SECONDS: Final = 2.0
"""How long to wait for the reason of a supervisor that seems to be ending."""

type Operation[**Arguments, Answer] = Callable[Concatenate[Any, Arguments], Awaitable[Answer]]
"""A method of `Supervisor` or `LinkFaults`, taken from the class."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Supervisors that this process started. They must be reaped when they end."""


@atexit.register
def _reap_children() -> None:
    """Reap the supervisors that were killed, or stopped by another process. Python would warn that they still run."""
    for child in _children.values():
        child.poll()


def _forget_in_child() -> None:
    """Only the parent can reap its supervisors, and one of its threads may hold their locks."""
    for child in _children.values():
        child.returncode = 0  # or Python would warn that it still runs
    _children.clear()


os.register_at_fork(after_in_child=_forget_in_child)


def start(
    folder: Path, *, die_with_parent: bool = False, parent: int | None = None, node_command: Sequence[str] | None = None,
    plugin_folders: Sequence[str] = (),
) -> int:  # fmt: skip
    """Start the supervisor of a cluster as a separate process. Returns its process id.

    When this returns, the links, the control socket and the nodes' processes exist, but the nodes do not serve yet.
    `die_with_parent`: end the supervisor and kill all nodes when the process `parent` (default: this one) ends for any reason.
    `node_command`: the command line to run instead of the real node. In it, `{config}` stands for the path of the node's
    configuration file, and `{node}` for its id. `plugin_folders`: where else the nodes look for plugins. Raises ClusterError.
    """
    require_linux("a local cluster")
    refuse_during_import(ClusterError)
    if not is_dir(folder):
        raise ClusterError(f"{folder}: no such folder")
    command = [*module_command("sim.local.supervisor.daemon"), str(folder)]
    if die_with_parent:
        command += ["--die-with-parent", str(parent or os.getpid())]
    if node_command is not None:
        command += ["--node-command", json.dumps(list(node_command))]
    environment = {**os.environ, plugins.PATH_VARIABLE: os.pathsep.join([*plugins.more_folders(), *plugin_folders])}
    with fork.postponed():  # a fork by another thread would keep the pipe open, and with it the wait for its end
        read_end, write_end = os.pipe()
        try:
            with open(folder / LOG_FILE, "ab", opener=private_files.opener) as log:
                log_start = log.tell()
                child = subprocess.Popen(
                    [*command, "--ready-fd", str(write_end)], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                    pass_fds=[write_end], start_new_session=True, env=environment,
                )  # fmt: skip
        except BaseException:
            os.close(read_end)
            raise
        finally:
            os.close(write_end)
    _children[child.pid] = child
    try:
        with open(read_end, "rb") as answer:
            line = answer.readline()  # returns when the child writes a line or ends
    except BaseException:  # after Ctrl-C, the caller would not know that there is a cluster to stop
        child.kill()
        _children.pop(child.pid).wait()
        raise
    try:
        state = json.loads(line)
    except ValueError:
        code = _children.pop(child.pid).wait()
        reason = sudden_end(read_log(folder, log_start), code)
        raise ClusterError(f"the supervisor ended at its start: {reason} (see {folder / LOG_FILE})", FAILED) from None
    if "error" in state:
        _children.pop(child.pid).wait()
        raise ClusterError(state["error"], state["code"])
    return child.pid


def parse_command(text: str) -> list[str]:
    """Parse a node's command line for `start` from JSON. Raises ClusterError."""
    try:
        words = json.loads(text)
    except ValueError, RecursionError:
        words = None
    if not isinstance(words, list) or not words or not all(isinstance(word, str) for word in words):
        raise ClusterError(f"a node's command must be a JSON list of strings, not {shown(text)}")
    return words


class Control:
    """Client of a cluster's control socket. `ask` executes a method of `Supervisor` or `LinkFaults` in the supervisor's process,
    as in `ask(Supervisor.kill, "n1")`. `call` does the same by name, without types."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def _state(self) -> dict[str, Any]:
        state = self._state_if_running()
        if state is None:
            raise self.not_running()
        return state

    def _state_if_running(self) -> dict[str, Any] | None:
        try:
            state = json.loads((self.folder / STATE_FILE).read_text(encoding="utf-8"))
            # Check the values: an edited file must not make `down` kill an unrelated process or process group.
            valid = type(state["pid"]) is int and state["pid"] > 1 and isinstance(state["control"], str)
            # After a restart of the machine, another process may have the pid. Test the lock last, and so as rarely as possible:
            # a supervisor that starts during the test is refused.
            if valid and is_alive(state["pid"]) and is_locked(self.folder):
                return dict(state)
        except OSError, ValueError, KeyError, TypeError, RecursionError:
            pass
        return None

    @contextlib.contextmanager
    def _socket_path(self, state: dict[str, Any]) -> Iterator[str]:
        """Provide the path of the control socket. If the folder was renamed, the path in `state` leads nowhere, or to another
        cluster. So it counts only if the socket is outside the folder."""
        with anchored(self.folder) as anchor:
            yield str(anchor / SOCKET_FILE) if exists(anchor / SOCKET_FILE) else state["control"]

    async def _connect(self, state: dict[str, Any]) -> trio.SocketStream:
        with self._socket_path(state) as path:
            return await trio.open_unix_socket(path)

    def not_running(self) -> ClusterError:
        """Return the error for a cluster that does not run. It says why the last supervisor has ended."""
        reason = self.end_reason()
        ended = f" ({reason})" if reason else ""
        return ClusterError(f"no cluster is running in {self.folder}{ended}; start one with `up`", NOT_RUNNING)

    def end_reason(self) -> str:
        """Say why the folder's last supervisor has ended. Empty if there was none, if it still runs, or if `down` ended it."""
        pid, _ = last_run(self.folder)
        # A supervisor closes its connections and withdraws its state before it writes its reason.
        if pid is None or not wait_gone(pid, ENDING_SECONDS):
            return ""
        _, output = last_run(self.folder)
        child = _children.get(pid)
        code = None if child is None else child.poll()
        reason = noted_reason(output)
        if not reason and exists(self.folder / STATE_FILE):
            reason = sudden_end(output, code)
        return reason and f"its supervisor has ended: {reason}; see {self.folder / LOG_FILE}"

    def _no_answer(self, pid: int, error: Exception) -> ClusterError:
        if self.end_reason() or not self.running:
            return self.not_running()
        return ClusterError(f"the supervisor (pid {pid}) does not answer: {error}", NOT_RUNNING)

    @property
    def pid(self) -> int:
        """The supervisor's process id. Raises ClusterError if none is running."""
        return int(self._state()["pid"])

    @property
    def running(self) -> bool:
        """Whether a supervisor is running."""
        return self._state_if_running() is not None

    @property
    def namespaces(self) -> str | None:
        """The id in the names of the cluster's network namespaces; None if its nodes are connected through the relay
        (`sim.local.network.relay`) instead. Raises ClusterError."""
        found = self._state().get("namespaces")
        return None if found is None else str(found)

    def ask[**Arguments, Answer](
        self, method: Operation[Arguments, Answer], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Answer:
        """Execute an operation and return its answer. Raises ClusterError like `call`. The timeout allows for the operation's own
        argument `wait`."""
        named = _named(method, args, kwargs)
        return _typed(method, self.call(method.__name__, CALL_SECONDS + named.get("wait", 0), **named))

    async def aask[**Arguments, Answer](
        self, method: Operation[Arguments, Answer], /, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Answer:
        """Like `ask`, for trio and without a timeout."""
        return _typed(method, await self.acall(method.__name__, **_named(method, args, kwargs)))

    def call(self, op: str, timeout: float = CALL_SECONDS, **args: Any) -> dict[str, Any]:
        """Execute an operation and wait for its result. Raises ClusterError if the operation fails or the supervisor does not
        answer."""
        state = self._state()
        try:
            with socket.socket(socket.AF_UNIX) as connection, self._socket_path(state) as path:
                connection.settimeout(timeout)
                connection.connect(path)
                connection.sendall(_request(op, args))
                with connection.makefile("rb") as answers:
                    return _result(answers.readline())
        except OSError as error:
            raise self._no_answer(state["pid"], error) from None

    async def acall(self, op: str, **args: Any) -> dict[str, Any]:
        """Like `call`, for trio and without a timeout."""
        state = self._state()
        try:
            async with await self._connect(state) as stream:
                await stream.send_all(_request(op, args))
                return _result(await _Lines(stream).next())
        except (OSError, trio.BrokenResourceError) as error:
            raise self._no_answer(state["pid"], error) from None

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[trio.MemoryReceiveChannel[dict[str, Any]]]:
        """Provide a channel of all events from now on.

        The channel already receives events when the `async with` block begins. So it misses no effect of an operation in the
        block. The channel ends when the supervisor ends, or if thousands of events are unread.
        """
        state = self._state()
        async with contextlib.AsyncExitStack() as stack:
            try:
                stream = await stack.enter_async_context(await self._connect(state))
                await stream.send_all(_request("watch", {}))
                lines = _Lines(stream)
                _result(await lines.next())
            except (OSError, trio.BrokenResourceError) as error:
                raise self._no_answer(state["pid"], error) from None
            send, receive = trio.open_memory_channel[dict[str, Any]](4096)

            async def pump() -> None:
                async with send:
                    with contextlib.suppress(trio.BrokenResourceError):
                        while line := await lines.next():
                            await send.send(json.loads(line))

            async with trio.open_nursery() as nursery, receive:
                nursery.start_soon(pump)
                yield receive
                nursery.cancel_scope.cancel()

    def down(self) -> ClusterStopped:
        """Stop the cluster and check that no process is left. Raises ClusterError if there is one."""
        state = self._state()
        pid = int(state["pid"])
        result = ClusterStopped.read(self.call("down", DOWN_SECONDS))
        self._await_end(pid)
        left = [node for node in result.pids if is_alive(node)]
        if left:
            raise ClusterError(f"processes are still running: {', '.join(map(str, left))}", FAILED)
        return result

    def _await_end(self, pid: int) -> None:
        if not wait_gone(pid, DOWN_SECONDS):
            os.kill(pid, signal.SIGKILL)  # the nodes end with the supervisor
            wait_gone(pid, DOWN_SECONDS)
        child = _children.pop(pid, None)
        if child is not None:
            child.wait()


class _Lines:
    """Reads lines from a stream."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def next(self) -> bytes:
        """Return the next line with its newline, or an empty value at the end of the stream."""
        while (end := self._buffer.find(b"\n")) < 0:
            data = await self._stream.receive_some()
            if not data:
                return b""
            self._buffer += data
        return self._buffer.take_bytes(end + 1)


def _named(method: Callable[..., object], args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, Any]:
    """Return the arguments of a call of this method by their names, as a request has them."""
    named = inspect.signature(method).bind(None, *args, **kwargs).arguments
    del named["self"]
    return named


def _typed[Answer](method: Callable[..., Awaitable[Answer]], answer: dict[str, Any]) -> Answer:
    """Return an answer as the type that this method returns."""
    return cast(Answer, from_json(get_type_hints(method)["return"], answer))


def _request(op: str, args: dict[str, Any]) -> bytes:
    return json.dumps({"op": op, "args": args}).encode() + b"\n"


def _result(line: bytes) -> dict[str, Any]:
    if not line:
        raise ConnectionError("it has closed the connection")
    answer = json.loads(line)
    if not answer["ok"]:
        raise ClusterError(answer["error"], answer["code"])
    result: dict[str, Any] = answer["result"]
    return result
