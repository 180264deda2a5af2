"""Starts the supervisor of a local cluster and sends requests to it. The supervisor is the process that runs the nodes and cuts
their power."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any, Final

import trio

from sim.installation import module_command
from sim.local.daemon import STATE_FILE, is_locked
from sim.local.layout import FAILED, NOT_RUNNING, ClusterError
from sim.local.process import is_alive, wait_gone
from sim.typed_table import shown

DOWN_SECONDS: Final = 20.0
"""How long the nodes, and then the supervisor, may take to stop."""
CALL_SECONDS: Final = 60.0
"""Timeout of an operation. If the operation itself waits, for example until nodes serve, callers add its longest wait."""

_children: dict[int, subprocess.Popen[bytes]] = {}
"""Supervisors that this process started. They must be reaped when they end."""


def start(folder: Path, *, die_with_parent: bool = False, node_command: Sequence[str] | None = None) -> int:
    """Start the supervisor of a cluster as a separate process. Returns its process id.

    When this returns, the links, the control socket and the nodes' processes exist, but the nodes do not serve yet.
    `die_with_parent`: kill the supervisor and all nodes when this process ends for any reason. Only possible in a call from the
    main thread. `node_command`: the command line to run instead of the real node. In it, `{config}` stands for the path of the
    node's configuration file, and `{node}` for its id. Raises ClusterError.
    """
    if not folder.is_dir():
        raise ClusterError(f"{folder}: no such folder")
    read_end, write_end = os.pipe()
    command = [*module_command("sim.local.daemon"), str(folder), "--ready-fd", str(write_end)]
    if die_with_parent:
        command += ["--die-with-parent", str(os.getpid())]
    if node_command is not None:
        command += ["--node-command", json.dumps(list(node_command))]
    try:
        with (folder / "supervisor.log").open("ab") as log:
            child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[write_end], start_new_session=True
            )
    except BaseException:
        os.close(read_end)
        raise
    finally:
        os.close(write_end)
    _children[child.pid] = child
    with open(read_end, "rb") as answer:
        line = answer.readline()  # returns when the child writes a line or ends
    try:
        state = json.loads(line)
    except ValueError:
        child.wait()
        raise ClusterError(
            f"the supervisor ended with code {child.returncode}; see {folder / 'supervisor.log'}", FAILED
        ) from None
    if "error" in state:
        child.wait()
        raise ClusterError(state["error"], state["code"])
    return child.pid


def parse_command(text: str) -> list[str]:
    """Parse a node's command line for `start` from JSON. Raises ClusterError."""
    try:
        words = json.loads(text)
    except (ValueError, RecursionError):
        words = None
    if not isinstance(words, list) or not words or not all(isinstance(word, str) for word in words):
        raise ClusterError(f"a node's command must be a JSON list of strings, not {shown(text)}")
    return words


class Control:
    """Client of a cluster's control socket. `call` executes an operation of `sim.local.supervisor.Supervisor`, given its name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def _state(self) -> dict[str, Any]:
        try:
            state = json.loads((self.folder / STATE_FILE).read_text(encoding="utf-8"))
            # Check the values: an edited file must not make `down` kill an unrelated process or process group.
            valid = type(state["pid"]) is int and state["pid"] > 1 and isinstance(state["control"], str)
            # After a restart of the machine, another process may have the pid. Test the lock last, and so as rarely as possible:
            # a supervisor that starts during the test is refused.
            if valid and is_alive(state["pid"]) and is_locked(self.folder):
                return dict(state)
        except (OSError, ValueError, KeyError, TypeError, RecursionError):
            pass
        raise ClusterError(f"no cluster is running in {self.folder}; start one with `up`", NOT_RUNNING)

    @property
    def pid(self) -> int:
        """The supervisor's process id. Raises ClusterError if none is running."""
        return int(self._state()["pid"])

    @property
    def running(self) -> bool:
        """Whether a supervisor is running."""
        with contextlib.suppress(ClusterError):
            return bool(self._state())
        return False

    @property
    def namespaces(self) -> str | None:
        """The id in the names of the cluster's network namespaces; None if its nodes are connected through the relay
        (`sim.local.relay`) instead. Raises ClusterError."""
        found = self._state().get("namespaces")
        return None if found is None else str(found)

    def call(self, op: str, timeout: float = CALL_SECONDS, **args: Any) -> dict[str, Any]:
        """Execute an operation and wait for its result. Raises ClusterError if the operation fails or the supervisor does not
        answer."""
        state = self._state()
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(timeout)
                connection.connect(state["control"])
                connection.sendall(_request(op, args))
                with connection.makefile("rb") as answers:
                    return _result(op, answers.readline())
        except OSError as error:
            raise ClusterError(f"the supervisor (pid {state['pid']}) does not answer: {error}", NOT_RUNNING) from None

    async def acall(self, op: str, **args: Any) -> dict[str, Any]:
        """Like `call`, for trio and without a timeout."""
        state = self._state()
        try:
            async with await trio.open_unix_socket(state["control"]) as stream:
                await stream.send_all(_request(op, args))
                return _result(op, await _Lines(stream).next())
        except (OSError, trio.BrokenResourceError) as error:
            raise ClusterError(f"the supervisor (pid {state['pid']}) does not answer: {error}", NOT_RUNNING) from None

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[trio.MemoryReceiveChannel[dict[str, Any]]]:
        """Provide a channel of all events from now on.

        The channel already receives events when the `async with` block begins. So it misses no effect of an operation in the
        block. The channel ends when the supervisor ends, or if thousands of events are unread.
        """
        async with await trio.open_unix_socket(self._state()["control"]) as stream:
            await stream.send_all(_request("watch", {}))
            lines = _Lines(stream)
            _result("watch", await lines.next())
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

    def down(self) -> dict[str, Any]:
        """Stop the cluster and check that no process is left. Raises ClusterError if there is one."""
        state = self._state()
        pid = int(state["pid"])
        result = self.call("down", DOWN_SECONDS)
        self._await_end(pid)
        left = [node for node in result["pids"] if is_alive(node)]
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
        line = bytes(self._buffer[: end + 1])
        del self._buffer[: end + 1]
        return line


def _request(op: str, args: dict[str, Any]) -> bytes:
    return json.dumps({"op": op, "args": args}).encode() + b"\n"


def _result(op: str, line: bytes) -> dict[str, Any]:
    if not line:
        raise ClusterError(f"the supervisor ended during `{op}`", NOT_RUNNING)
    answer = json.loads(line)
    if not answer["ok"]:
        raise ClusterError(answer["error"], answer["code"])
    result: dict[str, Any] = answer["result"]
    return result
