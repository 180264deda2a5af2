"""The client of a `System` under the crash test.

It runs in a child process, because it may hang, or keep files of the disk open."""

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from multiprocessing import Pipe
from random import Random
from typing import Any, Final, cast

from sim.crash.recording.recorded_run import Write
from sim.crash.recording.trace import now_us
from sim.crash.subjects.allowed_values import compare
from sim.crash.subjects.load import SHORT_BYTES, WRITERS, LoadSize, WriteSource, after_recovery
from sim.crash.subjects.subject import CONFIG, DATA, MAX_LOG_BYTES, POLL_S, CrashTestError, Finding, Session
from sim.foreign import sandbox
from sim.local.process import die_with
from sim.systems.system import PORTS, TIMEOUT_S, Node, Refused, System

NODE: Final = Node(1, "127.0.0.1", tuple(range(21001, 21001 + PORTS)), DATA, CONFIG)
"""Each worker has a network of its own, so these ports are free."""
SETTLE_S: Final = 2.0
"""A node may call itself ready before it has applied its whole log. So a missing write is asked for again, for this long."""
SHORT_SETTLE_S: Final = 0.1
"""The same after a failure is certain, if the system promises fresh reads."""
_MAX_PAUSE_S: Final = 0.03
"""A writer pauses between its writes, so that they are spread over the run, and few enough to be read after each cut."""
_RETRY_S: Final = 0.02
_KEYS_AT_ONCE: Final = 200


def describe_error(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:500]


class NoAnswer(Exception):
    """The node did not do what its client asked. `hung`: that took the whole timeout. `slow`: more time might have helped."""

    def __init__(self, text: str, hung: bool = True, slow: bool = False) -> None:
        super().__init__(text)
        self.hung = hung
        self.slow = slow

    def __reduce__(self) -> tuple[Any, ...]:
        return NoAnswer, (str(self), self.hung, self.slow)


def in_child[T](work: Callable[[], T], program: sandbox.Program, seconds: float) -> T:
    """Returns what `work` returns in a child process. Raises NoAnswer, also as soon as the program has ended."""
    answers, answer = Pipe(duplex=False)
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        try:
            die_with(parent)
            result: object
            try:
                result = work()
            except NoAnswer as error:
                result = error
            except BaseException as error:
                traceback.print_exc()
                result = CrashTestError(f"the system's client has failed: {describe_error(error)}")
            sys.stdout.flush()
            answer.send(result)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    answer.close()
    deadline = time.monotonic() + seconds + 2 * TIMEOUT_S
    try:
        while not answers.poll(POLL_S):
            if (code := program.poll()) is not None:
                raise NoAnswer(f"it ended with {f'signal {-code}' if code < 0 else f'exit code {code}'}", hung=False)
            if time.monotonic() > deadline:
                raise NoAnswer(f"its client still waited for an answer after {seconds:.0f} s", slow=True)
        value = answers.recv()
    except EOFError:
        raise CrashTestError("the system's client has ended the process that called it") from None
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        answers.close()
    if isinstance(value, NoAnswer | CrashTestError):
        raise value
    return cast(T, value)


def _batches(writes: Sequence[Write], position: int) -> Iterator[list[str]]:
    """Yields the keys to read after a cut. One that may have a large value is alone, because an answer's size may be limited."""
    keys = list(dict.fromkeys(write.key for write in writes if write.began <= position))
    large = {write.key for write in writes if len(write.value) >= SHORT_BYTES}
    short = [key for key in keys if key not in large]
    yield from (short[start : start + _KEYS_AT_ONCE] for start in range(0, len(short), _KEYS_AT_ONCE))
    yield from ([key] for key in keys if key in large)


def _is_timeout(error: BaseException) -> bool:
    """Client libraries have classes of their own for this."""
    words = describe_error(error).lower()
    return any(word in words for word in ("timeout", "timed out", "deadline"))


class SystemClient:
    """`timeout`: seconds that the node may take to start and to answer. `errors`: for each method of the system, what it has
    raised although the node was ready. The methods raise NoAnswer."""

    def __init__(self, system: System, timeout: float, settle_s: float = SETTLE_S) -> None:
        self._system = system
        self._timeout = timeout
        self._settle_s = settle_s
        self.errors: dict[str, list[str]] = {}

    def _note(self, method: str, error: Exception) -> None:
        if method not in self.errors:
            print(f"{method}() has raised:", *traceback.format_exception(error), file=sys.stderr, flush=True)
        self.errors.setdefault(method, []).append(describe_error(error))

    def _close(self, connection: Any) -> None:
        if connection is not None:
            try:
                self._system.close(connection)
            except Exception as error:
                self._note("close", error)

    def _retry_until(self, deadline: float, *steps: tuple[str, Callable[[Any], Any]]) -> Any:
        """Make a connection and take these steps, until none raises or returns False. Returns the result of the last."""
        while True:
            connection, method, slow = None, "connect", True
            try:
                connection = self._system.connect(NODE)
                for method, step in steps:  # noqa: B007 - for the error text
                    if (result := step(connection)) is False:
                        break
                else:
                    return result
                why = f"{method}() says no"
            except Exception as error:
                why = f"{method}() raises {describe_error(error)}"
                if method in ("read", "write"):  # the node has called itself ready, so an error is its answer
                    slow = _is_timeout(error) or (method == "read" and isinstance(error, Refused))
                    self._note(method, error)
            finally:
                self._close(connection)
            if time.monotonic() > deadline:
                raise NoAnswer(f"after {self._timeout:g} s, {why}", slow=slow)
            time.sleep(_RETRY_S)

    def _ready(self, connection: Any) -> bool:
        return bool(self._system.ready(connection))

    def create(self) -> None:
        """Prepare a node that has started for the first time."""

        def create(connection: Any) -> None:
            self._system.create(connection, [NODE])

        deadline = time.monotonic() + self._timeout
        self._retry_until(deadline, ("create", create))
        self._retry_until(deadline, ("ready", self._ready))
        subprocess.run(["sync", "-f", DATA], check=True)  # as in a database that was set up long ago

    def read(self, writes: Sequence[Write], position: int, deadline: float) -> dict[str, object]:
        """Wait until the node is ready, and return the values of the keys that were written before a cut."""

        def read(connection: Any) -> dict[str, object]:
            found: dict[str, object] = {}
            for keys in _batches(writes, position):
                found.update(self._system.read_many(connection, keys))
            return found

        return cast(dict[str, object], self._retry_until(deadline, ("ready", self._ready), ("read", read)))

    def verify(self, writes: Sequence[Write], position: int) -> Finding | None:
        """Read until the keys are right, or have stopped changing."""
        deadline, before, since = time.monotonic() + self._timeout, None, 0.0
        while True:
            found = self.read(writes, position, deadline)
            now = time.monotonic()
            finding = compare(writes, position, found)
            if finding is None:
                return None
            if found != before:
                if before is not None and now > deadline:
                    raise NoAnswer(f"after {self._timeout:g} s, its values were still changing", slow=True)
                before, since = found, now
            if now - since >= self._settle_s:
                return finding
            time.sleep(SHORT_SETTLE_S)

    def write_again(self, writes: Sequence[Write], position: int) -> list[Write]:
        """Write to a node that has recovered from a cut. Returns the attempts, as if they had been made at that position."""
        left = after_recovery(writes, position)
        attempts: list[Write] = []

        def write(connection: Any) -> None:
            while left:
                key, value = left[0]
                attempt = Write(key, f"{value}-{len(attempts)}", position)
                attempts.append(attempt)
                try:
                    self._system.write(connection, attempt.key, attempt.value)
                except Refused:
                    attempt.refused = True
                    raise
                attempt.acknowledged = position
                del left[0]

        self._retry_until(time.monotonic() + self._timeout, ("ready", self._ready), ("write", write))
        return attempts

    def load(self, session: Session, size: LoadSize, hurry: bool = False) -> list[Write]:
        """Write for the session's time. `hurry`: make no pauses, and end when the large values are written or a write fails."""
        writes: list[Write] = []
        until = time.monotonic() + session.seconds
        # A program writes a value more than once, and the disk must not fill up.
        reserve_bytes = shutil.disk_usage(DATA).free // 2

        def write(writer: int) -> None:
            rng = Random(f"{session.seed} writer {writer}")
            source, connection = WriteSource(writer, size, rng), None
            while (left_s := until - time.monotonic()) > 0 and session.position() < MAX_LOG_BYTES:
                if hurry and (source.finished or "write" in self.errors):
                    break
                progress = 1 if hurry else 1 - left_s / session.seconds
                if shutil.disk_usage(DATA).free < reserve_bytes:
                    progress = 0
                attempt = Write(*source.next(progress), session.position())
                writes.append(attempt)
                connection = self._write(connection, attempt, session)
                if not hurry:
                    time.sleep(rng.uniform(0, _MAX_PAUSE_S))
            self._close(connection)

        writers = [threading.Thread(target=write, args=(number,), daemon=True) for number in range(1, WRITERS + 1)]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join(until + 2 * TIMEOUT_S - time.monotonic())
        return [replace(write) for write in list(writes)]  # a writer that hangs may still change its own

    def _write(self, connection: Any, write: Write, session: Session) -> Any:
        """Returns the connection for the next write, or None."""
        try:
            if connection is None:
                connection = self._system.connect(NODE)
            self._system.write(connection, write.key, write.value)
        except Exception as error:
            write.refused = isinstance(error, Refused)
            self._note("write", error)
            self._close(connection)
            return None
        write.acknowledged, write.acknowledged_us = session.position(), now_us()
        return connection
