"""One node of a `System` under the crash test: its writers, and what may be read after a cut.

The system's client runs in a child process, because it may hang, or keep files of the disk open."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from multiprocessing import Pipe
from random import Random
from typing import Any, Final, TypeVar, cast

from sim.crash.recorded_run import RecordedRun, Write
from sim.crash.subject import (
    CONFIG,
    DATA,
    MAX_LOG_BYTES,
    OUTPUT,
    PLACE,
    POLL_S,
    TAIL_LINES,
    CrashTestError,
    Finding,
    Kind,
    Session,
    with_output,
)
from sim.local import sandbox
from sim.local.process import die_with
from sim.systems.system import PORTS, TIMEOUT_S, Node, Refused, System

NODE: Final = Node(1, "127.0.0.1", tuple(range(21001, 21001 + PORTS)), DATA, CONFIG)
"""Each worker has a network of its own, so these ports are free."""
WRITERS: Final = 4
INSTALL_S: Final = 120
_MAX_PAUSE_S: Final = 0.03
"""A writer pauses between its writes, so that they are spread over the run, and few enough to be read after each cut."""
_KEYS_AT_ONCE: Final = 200
_SHOWN_KEYS: Final = 5
_SETTLE_S: Final = 2.0
"""A node may call itself ready before it has applied its whole log. So a missing write is asked for again, for this long."""
_SHORT_SETTLE_S: Final = 0.1
"""The same after a failure is certain, if the system promises fresh reads."""

T = TypeVar("T")


def compare(writes: Sequence[Write], position: int, found: Mapping[str, object]) -> Finding | None:
    """Judge the values that were read after a cut. A write that was not acknowledged may be there or not."""
    by_key: dict[str, list[Write]] = {}
    for write in writes:
        by_key.setdefault(write.key, []).append(write)
    lost, wrong = [], []
    for key, history in by_key.items():
        value = found.get(key)
        promised = [write for write in history if write.promised(position)]
        source = next((write for write in history if write.value == value), None)
        if value is None:
            if promised:
                lost.append(f"{key} is missing; {_short(promised[-1].value)} was acknowledged")
        elif source is None:
            wrong.append(f"{key} has {_short(value)}, which was never written there")
        elif source.refused or source.began > position:
            wrong.append(f"{key} has {_short(value)}, which was {'refused' if source.refused else 'written after the cut'}")
        elif source in promised[:-1]:
            lost.append(f"{key} has the older value {_short(value)}; {_short(promised[-1].value)} was acknowledged")
    if wrong:
        also = f", and {len(lost):,} lost an acknowledged write" if lost else ""
        return Finding(Kind.WRONG, f"{_keys(len(wrong))} had wrong data{also}", tuple(wrong[:_SHOWN_KEYS]))
    if lost:
        return Finding(Kind.LOST, f"{_keys(len(lost))} lost an acknowledged write", tuple(lost[-_SHOWN_KEYS:]))
    return None


def _keys(count: int) -> str:
    return "1 key" if count == 1 else f"{count:,} keys"


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 28 else f"{text[:16]}...{text[-9:]}"


def _describe_error(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:500]


class _NoAnswer(Exception):
    """The node did not do what its client asked. `hung`: that took the whole timeout."""

    def __init__(self, text: str, hung: bool = True) -> None:
        super().__init__(text)
        self.hung = hung


class SystemSubject:
    """`timeout`: seconds that the node may take to start and to answer."""

    def __init__(self, name: str, system: System, timeout: float) -> None:
        self.name = name
        self._system = system
        self._timeout = timeout
        self._settle_s = _SETTLE_S

    # ------------------------------------------------------------------------------------------------------------ in the worker

    @contextlib.contextmanager
    def _adapter(self, method: str) -> Iterator[None]:
        try:
            yield
        except (Exception, SystemExit) as error:
            traceback.print_exc()
            raise CrashTestError(f"{self.name}: {method}() failed: {_describe_error(error)}") from None

    def _command(self, words: Any) -> list[Any]:
        if isinstance(words, str | bytes):
            raise TypeError(f"a command line must be a list of words, not {words!r}")
        sandbox.give(CONFIG)
        return list(words)

    def install(self) -> None:
        with self._adapter("install"):
            commands = [self._command(words) for words in self._system.install(NODE, [NODE])]
        sandbox.give(DATA)
        for command in commands:
            code, output = sandbox.run_to_end(command, OUTPUT, INSTALL_S, reach=[PLACE])
            if code != 0:
                how = f"did not end within {INSTALL_S} s" if code is None else f"ended with exit code {code}"
                raise CrashTestError(with_output(f"{self.name}: {command[0]}, a command of install(), {how}", output))

    def _start(self) -> sandbox.Program:
        with self._adapter("command"):
            command = self._command(self._system.command(NODE, [NODE]))
        return sandbox.Program(command, OUTPUT, reach=[PLACE])

    def record(self, session: Session) -> RecordedRun:
        with self._start() as program:
            try:
                limit = 2 * self._timeout + (1 + WRITERS) * session.seconds
                return self._in_child(lambda: self._load(session), program, limit, session.tick)
            except _NoAnswer as error:
                text = f"{self.name} fails without any power cut: {error}"
        raise CrashTestError(with_output(text, program.tail(TAIL_LINES)))

    def control(self, run: RecordedRun) -> None:
        """`record` has read the writes back. What a node loses because it is killed is a finding."""

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        limit = self._timeout + _SETTLE_S + 5 * run.read_s  # a slow client is no fault of the program
        with self._start() as program:
            try:
                finding = self._in_child(lambda: self._verify(run.writes, position), program, limit)
            except _NoAnswer as error:
                program.kill()
                return Finding(Kind.NO_START, str(error), tuple(program.tail(TAIL_LINES)), error.hung)
        if finding and self._system.linearizable:
            self._settle_s = _SHORT_SETTLE_S
        return finding

    def _in_child(
        self, work: Callable[[], T], program: sandbox.Program, seconds: float, tick: Callable[[], None] = lambda: None
    ) -> T:
        """Returns what `work` returns in a child process. Raises _NoAnswer, also as soon as the program has ended."""
        answers, answer = Pipe(duplex=False)
        parent = os.getpid()
        child = os.fork()
        if child == 0:
            try:
                die_with(parent)
                try:
                    result: tuple[bool, Any] = True, work()
                except _NoAnswer as error:
                    result = False, str(error)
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
                tick()
                if (code := program.poll()) is not None:
                    raise _NoAnswer(f"it ended with {f'signal {-code}' if code < 0 else f'exit code {code}'}", hung=False)
                if time.monotonic() > deadline:
                    raise _NoAnswer(f"its client still waited for an answer after {seconds:g} s")
            done, value = answers.recv()
        except EOFError:
            raise CrashTestError(f"{self.name}: its client has ended the process that called it") from None
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
            answers.close()
        if not done:
            raise _NoAnswer(value)
        return cast(T, value)

    # ------------------------------------------------------------------------------------------------------------- in the child

    def _close(self, connection: Any) -> None:
        if connection is not None:
            with contextlib.suppress(Exception):
                self._system.close(connection)

    def _insist(self, deadline: float, *steps: tuple[str, Callable[[Any], Any]]) -> Any:
        """Make a connection and take these steps, until none raises or returns False. Returns the result of the last."""
        while True:
            connection, method = None, "connect"
            try:
                connection = self._system.connect(NODE)
                for method, step in steps:  # noqa: B007 - for the error text
                    if (result := step(connection)) is False:
                        break
                else:
                    return result
                why = f"{method}() says no"
            except Exception as error:
                why = f"{method}() raises {_describe_error(error)}"
            finally:
                self._close(connection)
            if time.monotonic() > deadline:
                raise _NoAnswer(f"after {self._timeout:g} s (--timeout), {why}")
            time.sleep(0.02)

    def _ready(self, connection: Any) -> bool:
        return bool(self._system.ready(connection))

    def _verify(self, writes: Sequence[Write], position: int) -> Finding | None:
        keys = list(dict.fromkeys(write.key for write in writes if write.began <= position))

        def read(connection: Any) -> dict[str, object]:
            found: dict[str, object] = {}
            for start in range(0, len(keys), _KEYS_AT_ONCE):
                found.update(self._system.read_many(connection, keys[start : start + _KEYS_AT_ONCE]))
            return found

        deadline, before, since = time.monotonic() + self._timeout, None, 0.0
        while True:
            found = self._insist(deadline, ("ready", self._ready), ("read", read))
            now = time.monotonic()
            if found != before:
                before, since = found, now
            finding = compare(writes, position, found)
            if finding is None or now - since >= self._settle_s or now > deadline:
                return finding
            time.sleep(_SHORT_SETTLE_S)

    def _load(self, session: Session) -> RecordedRun:
        def create(connection: Any) -> None:
            self._system.create(connection, [NODE])

        deadline = time.monotonic() + self._timeout
        self._insist(deadline, ("create", create))
        self._insist(deadline, ("ready", self._ready))
        subprocess.run(["sync", "-f", DATA], check=True)  # as in a database that was set up long ago
        run = RecordedRun(subject=self.name, first=session.position())
        writes: list[Write] = []
        errors: list[str] = []
        until = time.monotonic() + session.seconds
        writers = [
            threading.Thread(target=self._write, args=(number, session, until, writes, errors), daemon=True)
            for number in range(1, WRITERS + 1)
        ]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join(until + 2 * TIMEOUT_S - time.monotonic())
        run.writes = [replace(write) for write in list(writes)]  # a writer that hangs may still change its own
        if failed := sum(write.acknowledged is None for write in run.writes):
            why = f"the last error was {errors[-1]}" if errors else "write() did not return"
            run.notes.append(f"{failed:,} of {len(run.writes):,} writes were not acknowledged; {why}")
        began = time.monotonic()
        if run.acknowledgements() and (finding := self._verify(run.writes, session.position())):
            raise _NoAnswer(f"read() does not return the strings that write() was given: {'; '.join(finding.details[:2])}")
        run.read_s = time.monotonic() - began
        return run

    def _write(self, writer: int, session: Session, until: float, writes: list[Write], errors: list[str]) -> None:
        """Write new keys, and overwrite some. Each value is unique, and each key has a single writer."""
        rng, connection, keys, count = Random(f"{session.seed} writer {writer}"), None, 0, 0
        while time.monotonic() < until and session.position() < MAX_LOG_BYTES:
            count += 1
            if keys and rng.random() < 0.5:
                key = rng.randint(1, keys)
            else:
                key = keys = keys + 1
            write = Write(f"k{writer}-{key}", f"v{writer}-{count}-{rng.randbytes(rng.randint(1, 40)).hex()}", session.position())
            writes.append(write)
            try:
                if connection is None:
                    connection = self._system.connect(NODE)
                self._system.write(connection, write.key, write.value)
                write.acknowledged = session.position()
            except Exception as error:
                write.refused = isinstance(error, Refused)
                errors.append(_describe_error(error))
                self._close(connection)
                connection = None
            time.sleep(rng.uniform(0, _MAX_PAUSE_S))
        self._close(connection)
