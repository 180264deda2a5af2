"""A program in any language: one shell command writes and prints what it acknowledges, and another judges the folder."""

from __future__ import annotations

import os
import select
import time
import tty
from collections.abc import Sequence
from pathlib import Path
from random import Random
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
    empty_in_place_of,
    garbled_in_place_of,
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
_EMPTY_S: Final = 5.0
"""A check may wait for its program for ever in an empty folder. It gets about this long there."""
_SLOW_CHECK_S: Final = 0.5
_SLOW_CHECKS_REPEATED: Final = 0.2
"""A check that takes longer than `_SLOW_CHECK_S` is repeated only after this share of the cuts."""
_FOLDER_HINT: Final = 'Both commands start in the data folder, so give your own files with a full path, such as "$PWD/NAME"'


class ShellSubject:
    """`timeout`: seconds until the first line of `run`, and for each `check`."""

    name = "--run"

    def __init__(self, run: str, check: str, timeout: float) -> None:
        self._run = run
        self._check = check
        self.timeout = timeout
        self._check_repeats: bool | None = None

    def install(self) -> None:
        pass

    def _start(self, redirection: str, command: str, **variables: str) -> sandbox.Program:
        # TERM and NO_COLOR: the lines must not have colours because they go to a terminal.
        env = {"RIDETHROUGH_DATA": str(DATA), "PWD": str(DATA), "TERM": "dumb", "NO_COLOR": "1", **variables}
        shell = ["/bin/sh", "-c", f'exec /bin/sh -c "$0" {redirection}', command]
        return sandbox.Program(shell, OUTPUT, cwd=DATA, env=env, reach=[PLACE, Path.cwd()])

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
            when = f"within {self.timeout:g} s (--timeout)" if code is None else "before it ended"
            run.notes.append(with_output(f"--run printed no line on standard output {when}", program.tail(TAIL_LINES)))
            return run
        moments = sorted(set(run.acknowledgements()))
        run.first = moments[0]  # so that a check never meets a folder that is not set up yet
        if len(run.writes) > 1 and (len(moments) == 1 or len(run.writes) >= _BURST * len(moments)):
            run.bursts = len(moments)
        return run

    def _listen(self, program: sandbox.Program, terminal: int, session: Session, run: RecordedRun) -> int | None:
        """Note the lines until the program ends or must be stopped. Returns its exit code, or None if it was stopped."""
        deadline, rest, size = time.monotonic() + self.timeout, b"", 0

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
        began = time.monotonic()
        if finding := self._ask(run, run.end, self.timeout):
            if finding.undecided:
                raise CrashTestError(with_output(f"without any power cut, {finding.text}", list(finding.details)))
            text = (
                f"{finding.text} without any power cut, so it cannot judge one. Either the check is wrong, or --run prints lines "
                f"for writes that it has not even given to the kernel. {_FOLDER_HINT}"
            )
            raise CrashTestError(with_output(text, list(finding.details)))
        run.read_s = time.monotonic() - began
        if self._check_repeats is not None:
            run.check_repeats = self._check_repeats
            return
        again = self._ask(run, run.end, self.timeout)
        run.check_repeats = again is None
        # --run may count on an empty folder, and nothing says how its new lines would relate to the old ones.
        run.notes.append("not checked: writes after a recovery, unless --check itself writes, restarts and reads")
        if again is not None:
            run.notes.append(f"not checked: a restart after a recovery, or a cut during one; when run twice, {again.text}")
        self._find_what_the_check_sees(run)

    def _find_what_the_check_sees(self, run: RecordedRun) -> None:
        """A check of integrity alone accepts an empty folder, and still has its use. One that also accepts noise has none."""
        seconds = min(self.timeout, _EMPTY_S + 2 * run.read_s)
        with empty_in_place_of(DATA):
            sees_loss = self._ask(run, run.end, seconds) is not None
        if sees_loss:
            return
        with garbled_in_place_of(DATA):
            sees_damage = self._ask(run, run.end, seconds) is not None
        run.check_is_blind = not sees_damage
        if sees_damage:
            run.notes.append("not checked: lost writes; --check rejects damaged files, but it also accepts an empty folder")

    def learn(self, run: RecordedRun) -> None:
        self._check_repeats = run.check_repeats

    def survives_restarts(self, run: RecordedRun) -> bool:
        return run.check_repeats

    def recover(self, run: RecordedRun, position: int) -> Finding | None:
        return self._ask(run, position, self.timeout)

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        finding = self._ask(run, position, self.timeout)
        if finding or not run.check_repeats:
            return finding
        if run.read_s > _SLOW_CHECK_S and Random(position).random() > _SLOW_CHECKS_REPEATED:
            return None
        finding = self._ask(run, position, self.timeout)
        return finding and finding.during("when it had passed once and was run again")

    def _ask(self, run: RecordedRun, position: int, seconds: float) -> Finding | None:
        _LINES.write_bytes(b"".join(os.fsencode(write.value) + b"\n" for write in run.writes if write.promised(position)))
        with self._start(f"< {_LINES}", self._check, RIDETHROUGH_ACKNOWLEDGED=str(_LINES)) as program:
            code = program.wait(seconds)
        if code == 0:
            return None
        output = tuple(program.tail(TAIL_LINES))
        if code is None:
            text = f"--check did not end within {seconds:g} s; allow more time with --timeout"
            return Finding(Kind.NO_START, text, output, hung=True, undecided=True)
        return Finding(EXIT_CODES.get(code, Kind.CHECK_FAILED), f"--check ended with exit code {code}", output)
