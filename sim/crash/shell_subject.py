"""A program in any language: one shell command writes and prints what it acknowledges, and another judges the folder."""

from __future__ import annotations

import os
import select
import time
import tty
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from sim.crash.recorded_run import RecordedRun, Write
from sim.crash.subject import (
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

EXIT_CODES: Final = {10: Kind.LOST, 11: Kind.NO_START, 12: Kind.WRONG}
"""How a check can say what it saw."""
MAX_LINES: Final = 100_000
MAX_BYTES: Final = 32 << 20
"""The run is stopped when it has printed this many lines or bytes."""
_LINES: Final = PLACE / "acknowledged"
_BURST: Final = 20
"""So many lines for each moment at which any arrived suggest a buffer."""
_FOLDER_HINT: Final = 'Both commands start in the data folder, so give your own files with a full path, such as "$PWD/NAME"'


class ShellSubject:
    """`timeout`: seconds until the first line of `run`, and for each `check`."""

    name = "--run"

    def __init__(self, run: str, check: str, timeout: float) -> None:
        self._run = run
        self._check = check
        self._timeout = timeout

    def install(self) -> None:
        pass

    def _start(self, redirection: str, command: str, folder: Path = DATA, **variables: str) -> sandbox.Program:
        # TERM and NO_COLOR: the lines must not have colours because they go to a terminal.
        env = {"RIDETHROUGH_DATA": str(folder), "PWD": str(folder), "TERM": "dumb", "NO_COLOR": "1", **variables}
        shell = ["/bin/sh", "-c", f'exec /bin/sh -c "$0" {redirection}', command]
        return sandbox.Program(shell, OUTPUT, cwd=folder, env=env, reach=[PLACE, Path.cwd()])

    def record(self, session: Session) -> RecordedRun:
        run = RecordedRun(subject=self.name)
        ours, theirs = os.openpty()  # most languages buffer what they print to a pipe, and not what they print to a terminal
        try:
            tty.setraw(theirs)
            os.fchown(theirs, sandbox.user()[0], -1)
            with self._start(f"> {os.ttyname(theirs)}", self._run) as program:
                code = self._listen(program, ours, session, run)
        finally:
            os.close(ours)
            os.close(theirs)
        if code:
            output = [write.value for write in run.writes[-3:]] + program.tail(TAIL_LINES)
            hint = "" if len(run.writes) > 3 else f". {_FOLDER_HINT}"
            raise CrashTestError(with_output(f"--run ended with exit code {code}, without any power cut{hint}", output))
        if not run.writes:
            when = f"within {self._timeout:g} s (--timeout)" if code is None else "before it ended"
            run.notes.append(with_output(f"--run printed no line on standard output {when}", program.tail(TAIL_LINES)))
            return run
        moments = sorted(set(run.acknowledgements()))
        run.first = moments[0]  # so that a check never meets a folder that is not set up yet
        if len(run.writes) > 1 and (len(moments) == 1 or len(run.writes) >= _BURST * len(moments)):
            run.bursts = len(moments)
        return run

    def _listen(self, program: sandbox.Program, terminal: int, session: Session, run: RecordedRun) -> int | None:
        """Note the lines until the program ends or must be stopped. Returns its exit code, or None if it was stopped."""
        deadline, rest, size = time.monotonic() + self._timeout, b"", 0

        def note(lines: Sequence[bytes]) -> None:
            position = session.position()
            run.writes += [Write("", os.fsdecode(line), 0, position) for line in lines if line.strip()]

        while True:
            session.tick()
            code = program.poll()
            if select.select([terminal], [], [], POLL_S)[0]:
                data = os.read(terminal, 1 << 16)
                size += len(data)
                *lines, rest = (rest + data).split(b"\n")
                silent = not run.writes
                note(lines)
                if silent and run.writes:
                    deadline = time.monotonic() + session.seconds
            elif code is not None:
                note([rest])
                return code
            if len(run.writes) >= MAX_LINES or size >= MAX_BYTES or session.position() >= MAX_LOG_BYTES:
                run.notes.append(f"--run was stopped after {len(run.writes):,} lines, because the recording was full")
                return None
            if code is None and time.monotonic() >= deadline:
                if run.writes:
                    run.notes.append(f"--run was stopped {session.seconds:g} s after its first line (--seconds)")
                return None

    def control(self, run: RecordedRun) -> None:
        if finding := self.judge(run, run.end):
            text = (
                f"{finding.text} without any power cut, so it cannot judge one. Either the check is wrong, or --run prints lines "
                f"for writes that it has not even given to the kernel. {_FOLDER_HINT}"
            )
            raise CrashTestError(with_output(text, list(finding.details)))
        empty = PLACE / "empty"
        empty.mkdir()
        sandbox.give(empty)
        if self._ask(run, run.end, empty, min(self._timeout, 5)) is None:
            run.notes.append("--check also accepts an empty folder, so it cannot notice a lost write")

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        return self._ask(run, position, DATA, self._timeout)

    def _ask(self, run: RecordedRun, position: int, folder: Path, seconds: float) -> Finding | None:
        _LINES.write_bytes(b"".join(os.fsencode(write.value) + b"\n" for write in run.writes if write.promised(position)))
        with self._start(f"< {_LINES}", self._check, folder, RIDETHROUGH_ACKNOWLEDGED=str(_LINES)) as program:
            code = program.wait(seconds)
        if code == 0:
            return None
        output = tuple(program.tail(TAIL_LINES))
        if code is None:
            return Finding(Kind.NO_START, f"--check did not end within {seconds:g} s", output, hung=True)
        return Finding(EXIT_CODES.get(code, Kind.CHECK_FAILED), f"--check ended with exit code {code}", output)
