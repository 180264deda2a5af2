"""One node of a `System` under the crash test: its load, the controls of the set-up, and the steps after a cut."""

import contextlib
import copy
import inspect
import json
import shlex
import shutil
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from sim.crash.recording.recorded_run import RecordedRun, Write, copy_config
from sim.crash.recording.trace import now_us
from sim.crash.subjects import archived_check, load
from sim.crash.subjects.allowed_values import allowed_values, continued
from sim.crash.subjects.load import LoadSize
from sim.crash.subjects.own_files import OwnFiles, is_own
from sim.crash.subjects.subject import (
    CONFIG,
    DATA,
    OUTPUT,
    PLACE,
    TAIL_LINES,
    CrashTestError,
    Finding,
    Kind,
    PackedCheck,
    Session,
    empty_in_place_of,
    with_output,
)
from sim.crash.subjects.system_client import NODE, SETTLE_S, SHORT_SETTLE_S, NoAnswer, SystemClient, describe_error, in_child
from sim.crash.wording import NOT_CHECKED, listed
from sim.foreign import sandbox
from sim.systems.system import System

INSTALL_S: Final = 120
_SHIPPED: Final = "sim.systems"
_TRIAL_S: Final = 3.0
"""A trial of large values writes for at most this much longer than the run will."""
_DISK_SHARE: Final = 16
"""The large values take at most one part in so many of the disk."""


class SystemSubject:
    """`timeout`: seconds that the node may take to start and to answer, unless the system states its `recovery_s`."""

    from_start = False
    syncs_before_first_cut = True

    def __init__(self, name: str, system: System, timeout: float) -> None:
        size = system.max_value_bytes
        if size is not None and (not isinstance(size, int) or size < 0):
            raise CrashTestError(f"{name}: max_value_bytes must be a number of bytes or None, not {size!r}")
        self.name = name
        self.timeout = max(timeout, system.recovery_s or 0)
        self._recovery_s = system.recovery_s or timeout
        self._system = system
        # A worker gets a class of the user's script by value, and cannot tell where it has come from.
        file = getattr(sys.modules.get(type(system).__module__), "__file__", None)
        self._module = Path(file).absolute() if file else None
        self._settle_s = SETTLE_S
        self._earlier_size: LoadSize | None = None

    @contextlib.contextmanager
    def _adapter(self, method: str) -> Iterator[None]:
        try:
            yield
        except (Exception, SystemExit) as error:
            traceback.print_exc()
            raise CrashTestError(f"{self.name}: {method}() failed: {describe_error(error)}") from None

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

    def control_start(self) -> None:
        pass

    def not_covered(self, names: Sequence[str]) -> str:
        return f"{NOT_CHECKED}cuts during the program's first start and create(), which changed {listed(names)}"

    def write_check(self, folder: Path, run: RecordedRun, position: int) -> PackedCheck:
        kind, module = type(self._system), self._module
        if module is None or not module.is_file():
            raise OSError(f"the class {kind.__name__} has no source file")
        with self._adapter("command"):
            command = [str(word) for word in self._command(self._system.command(NODE, [NODE]))]
        named = [
            Path(word) for word in command if word.startswith("/") and not word.startswith(str(PLACE)) and is_own(Path(word))
        ]
        bases = [base for base in kind.__mro__ if base.__module__.startswith(f"{_SHIPPED}.") and base is not System]
        shipped = [Path(inspect.getfile(base)) for base in bases]
        name = module.stem if kind.__module__ == "__main__" else kind.__module__
        # The folder from which the class was imported lies one level up for each package around it.
        top = module.parents[: name.count(".") + (module.stem == "__init__") + 1][-1]
        own = OwnFiles([module, *shipped, *named], imported=None if kind in bases else (top, name))
        script = own.copy_to(folder)
        shutil.copy(inspect.getfile(System), folder / "contract.py")
        shutil.copy(archived_check.__file__, folder / "check.py")
        copy_config(CONFIG, folder / "config")
        values = allowed_values(run.writes, position)
        plan = {
            "module": name, "class": kind.__name__, "host": NODE.host, "ports": NODE.ports, "timeout_s": self._recovery_s,
            "shipped": [str(own.place(file)) for file in shipped],
            "moved": {str(one): str(own.place(one)) for one in named},
            "allowed": {key: [archived_check.digest(value) for value in allowed] for key, allowed in values.items()},
        }  # fmt: skip
        (folder / "plan.json").write_text(json.dumps(plan))
        return PackedCheck(
            script=f"{script}PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH\npython3 check.py\n",
            command=shlex.join([sys.executable, *command]),
            commands={
                "run": shlex.join(command),
                "check": f"check.py, which starts the program and reads its keys with {self.name}",
            },
            files=own.files,
            sources=own.sources,
        )

    def _start(self, tracer: sandbox.Tracer | None = None) -> sandbox.Program:
        with self._adapter("command"):
            command = self._command(self._system.command(NODE, [NODE]))
        return sandbox.Program(command, OUTPUT, reach=[PLACE], tracer=tracer)

    def _unusable(self, error: NoAnswer, program: sandbox.Program) -> CrashTestError:
        program.kill()
        hint = "; --timeout allows more time" if error.slow else ""
        return CrashTestError(with_output(f"{self.name} fails without any power cut: {error}{hint}", program.tail(TAIL_LINES)))

    # --------------------------------------------------------------------------------------------------------- the recorded run

    def record(self, session: Session) -> RecordedRun:
        size, notes = self._load_size(session)
        with self._start(session.observer) as program:
            try:
                limit = 3 * self.timeout + (1 + load.WRITERS) * session.seconds
                run = in_child(lambda: self._load(session, size), program, limit)
            except NoAnswer as error:
                raise self._unusable(error, program) from None
        run.notes += notes
        run.max_value_bytes, run.max_large_bytes = size.value_bytes, size.total_bytes
        return run

    def with_timeout(self, seconds: float) -> SystemSubject:
        hasty = copy.copy(self)
        hasty.timeout, hasty._recovery_s = min(self.timeout, seconds), min(self._recovery_s, seconds)
        return hasty

    def learn(self, run: RecordedRun) -> None:
        self._earlier_size = LoadSize(run.max_value_bytes, run.max_large_bytes)

    def _load(self, session: Session, size: LoadSize) -> RecordedRun:
        client = SystemClient(self._system, self.timeout)
        client.create()
        run = RecordedRun(subject=self.name, first=session.position(), first_us=now_us())
        run.writes = client.load(session, size)
        write_errors = client.errors.pop("write", [])
        if failed := sum(write.acknowledged is None for write in run.writes):
            why = f"the last error was {write_errors[-1]}" if write_errors else "write() did not return"
            run.notes.append(f"{failed:,} of {len(run.writes):,} writes were not acknowledged; {why}")
        began = time.monotonic()
        if run.acknowledgements() and (finding := client.verify(run.writes, session.position())):
            hint = ". If it cannot store large values, lower its max_value_bytes" if size.value_bytes else ""
            raise NoAnswer(f"read() does not return the strings that write() was given: {'; '.join(finding.details[:2])}{hint}")
        run.read_s = time.monotonic() - began
        for method, errors in client.errors.items():
            run.notes.append(f"{method}() has raised without any power cut, the last of {len(errors):,} times {errors[-1]}")
        return run

    def _load_size(self, session: Session) -> tuple[LoadSize, list[str]]:
        """Returns how much the run may write, and notes for the verdict."""
        if self._earlier_size is not None:
            return self._earlier_size, []
        total = min(int(load.BYTES_PER_S * session.seconds), load.MAX_TOTAL_BYTES, shutil.disk_usage(DATA).free // _DISK_SHARE)
        stated = self._system.max_value_bytes
        if stated is not None:
            return (LoadSize(min(stated, total), total) if stated >= load.SHORT_BYTES else load.ONLY_SHORT), []
        chosen, refusal = load.ONLY_SHORT, ""
        for size in load.sizes_to_try(total):
            try:
                with empty_in_place_of(DATA), empty_in_place_of(CONFIG):
                    result = self._try(size, session)
            except (CrashTestError, OSError) as error:  # if the system itself is broken, the run will say so
                refusal = f"no trial of larger ones could be made in a temporary folder ({str(error).splitlines()[0]})"
                break
            if isinstance(result, LoadSize):
                chosen = result
                break
            refusal = f"a trial of values of {size.value_bytes:,} bytes failed without any power cut ({result})"
        if not refusal:
            return chosen, []
        largest = f"at most {chosen.value_bytes:,}" if chosen.value_bytes else f"under {load.SHORT_BYTES}"
        return chosen, [
            f"the load is small, and may not reach rotation or compaction: its values have {largest} bytes, because {refusal}. "
            "The system's max_value_bytes replaces the trial"
        ]

    def _try(self, size: LoadSize, session: Session) -> LoadSize | str:
        """Write a load to an empty node, restart it and read. Returns how much of the load is safe, or else what went wrong.

        A system that states no limit may be made for short values only. It may cut a large one off, overwrite the next record,
        or stop reading its log there. That must not look like the work of a power cut, so it is tried on a folder of its own."""
        trial = replace(session, seconds=session.seconds + _TRIAL_S, position=lambda: 0)
        client = SystemClient(self._system, self.timeout, SHORT_SETTLE_S if self._system.linearizable else SETTLE_S)

        def write() -> list[Write]:
            # With a margin, because the run's short values take room, too.
            writes = client.load(trial, LoadSize(size.value_bytes, size.total_bytes * 5 // 4), hurry=True)
            if "write" in client.errors:
                raise NoAnswer(f"write() raises {client.errors['write'][0]}")
            if any(write.acknowledged is None for write in writes):
                raise NoAnswer("write() does not return")
            return writes

        self.install()
        with self._start() as program:
            try:
                in_child(client.create, program, self.timeout)
            except NoAnswer as error:
                raise self._unusable(error, program) from None
            try:
                writes = in_child(write, program, trial.seconds + self.timeout)
            except NoAnswer as error:
                return str(error)
        with self._start() as program:
            try:
                finding = in_child(lambda: client.verify(writes, 0), program, self.timeout + trial.seconds)
            except NoAnswer as error:
                return f"at a restart, {error}"
        if finding:
            return f"after a restart, {finding.text}"
        return LoadSize(size.value_bytes, min(size.total_bytes, sum(len(write.value) for write in writes) * 4 // 5))

    def control(self, run: RecordedRun) -> None:
        """Make sure that the writes are in the data folder, where a cut can reach them. `record` has read them back, and what a
        node loses because it is killed is a finding."""
        if self._earlier_size is not None:
            return
        client = SystemClient(self._system, self.timeout)

        def read() -> dict[str, object]:
            client.create()
            return client.read(run.writes, run.end, time.monotonic() + self.timeout)

        with empty_in_place_of(DATA):
            try:
                self.install()
                with self._start() as program:
                    found = in_child(read, program, 2 * self.timeout + 5 * run.read_s)
            except (NoAnswer, CrashTestError) as error:
                run.notes.append(f"{NOT_CHECKED}whether all its data is in node.data, because in an empty one {error}")
                return
        if kept := sum(found.get(write.key) == write.value for write in run.writes):
            raise CrashTestError(
                f"{self.name} keeps its data outside of node.data, where no power cut reaches it: started on an empty folder, it "
                f"still had {kept:,} of the values. Let command() give the program node.data"
            )

    # -------------------------------------------------------------------------------------------------------------- after a cut

    def survives_restarts(self, run: RecordedRun) -> bool:
        return True

    def recover(self, run: RecordedRun, position: int) -> Finding | None:
        return self._restart(run, lambda client: client.verify(run.writes, position))

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        def read_and_write(client: SystemClient) -> Finding | list[Write]:
            if finding := client.verify(run.writes, position):
                return finding
            try:
                return client.write_again(run.writes, position)
            except NoAnswer as error:
                raise NoAnswer(f"it has its data, but takes no writes: {error}", error.hung, error.slow) from None

        later = self._restart(run, read_and_write)
        if isinstance(later, Finding):
            return later
        history = continued(run.writes, position, later)
        finding = self._restart(run, lambda client: client.verify(history, position))
        return finding and finding.during("when it had recovered, taken new writes and been killed and restarted")

    def _restart[T](self, run: RecordedRun, work: Callable[[SystemClient], T]) -> T | Finding:
        """Start the node, let a client work, and kill the node."""
        client = SystemClient(self._system, self._recovery_s, self._settle_s)
        limit = 2 * self._recovery_s + SETTLE_S + 5 * run.read_s  # a slow client is no fault of the program
        with self._start() as program:
            try:
                result = in_child(lambda: work(client), program, limit)
            except NoAnswer as error:
                program.kill()
                return self._no_start(error, program.tail(TAIL_LINES))
        if isinstance(result, Finding) and self._system.linearizable:
            self._settle_s = SHORT_SETTLE_S
        return result

    def _no_start(self, error: NoAnswer, output: Sequence[str]) -> Finding:
        if not error.slow:
            return Finding(Kind.NO_START, str(error), tuple(output), error.hung)
        if self._system.recovery_s:
            return Finding(Kind.NO_START, f"{error}; the system's recovery_s allows no more", tuple(output), hung=True)
        text = f"{error}; allow more time with --timeout, or set the system's recovery_s to make this a failure"
        return Finding(Kind.NO_START, text, tuple(output), hung=True, undecided=True)
