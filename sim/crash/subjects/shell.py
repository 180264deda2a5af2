"""A program in any language: one shell command writes and prints what it acknowledges, and another judges the folder."""

import copy
import os
import re
import select
import shlex
import time
import tty
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path
from random import Random
from typing import Final

from sim.crash.recording.recorded_run import RecordedRun, Write
from sim.crash.recording.trace import Printed, now_us
from sim.crash.subjects.own_files import OwnFiles, is_own, is_program
from sim.crash.subjects.subject import (
    DATA,
    MAX_LOG_BYTES,
    OUTPUT,
    PLACE,
    POLL_S,
    TAIL_LINES,
    CrashTestError,
    Finding,
    Kind,
    PackedCheck,
    Session,
    empty_in_place_of,
    garbled_in_place_of,
    with_output,
)
from sim.crash.wording import NOT_CHECKED, listed
from sim.foreign import sandbox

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
_LINGER_S: Final = 0.5
"""Helpers such as Python's resource tracker end just after their program. They get this long, so that no note names them."""
_SLOW_CHECK_S: Final = 0.5
_SLOW_CHECKS_REPEATED: Final = 0.2
"""A check that takes longer than `_SLOW_CHECK_S` is repeated only after this share of the cuts."""
_FOLDER_HINT: Final = 'The commands start in the data folder, so give your own files with a full path, such as "$PWD/NAME"'
_PATH: Final = re.compile(r"""(?<=')/[^']+(?=')|(?<=")/[^"]+(?=")|(?<![\w@}])/[^\s'"=:,;<>|&()]+""")
_PYTHON_ALIAS: Final = """\
# Outside of a virtual environment, many machines have only python3.
if ! command -v python > /dev/null; then
    mkdir bin && printf '#!/bin/sh\\nexec python3 "$@"\\n' > bin/python && chmod +x bin/python && PATH=$PATH:$work/bin
fi
"""
_ARCHIVED_CHECK: Final = """\
export RIDETHROUGH_DATA="$work/data" RIDETHROUGH_ACKNOWLEDGED="$work/acknowledged" TERM=dumb NO_COLOR=1
cd data && sh -c "$(sed "s|@WORK@|$work|g" ../command)" < ../acknowledged
code=$?
echo "The check has ended with exit code $code."
exit $code
"""


class ShellSubject:
    """`timeout`: seconds for `setup`, until the first line of `run`, and for each `check`."""

    name = "--run"
    syncs_before_first_cut = False

    def __init__(self, run: str, check: str, timeout: float, setup: str | None = None) -> None:
        self._setup = setup
        self.from_start = setup is not None
        self._run = run
        self._check = check
        self.timeout = timeout
        self._check_repeats: bool | None = None

    def install(self) -> None:
        if self._setup is None:
            return
        with self._start("", self._setup) as program:
            code = program.wait(self.timeout)
        if code is None:
            text = f"--setup did not end within {self.timeout:g} s; allow more time with --timeout"
            raise CrashTestError(with_output(text, program.tail(TAIL_LINES)))
        if code:
            raise CrashTestError(with_output(f"--setup ended with exit code {code}. {_FOLDER_HINT}", program.tail(TAIL_LINES)))

    def control_start(self) -> None:
        if finding := self._ask(RecordedRun(subject=self.name), 0, self.timeout):
            text = (
                f"{finding.text} on the folder that --setup has made. A cut can come before --run has done anything, so the "
                "check must accept that folder, and an input without any line"
            )
            raise CrashTestError(with_output(text, list(finding.details)))

    def not_covered(self, names: Sequence[str]) -> str:
        return f"{NOT_CHECKED}changes to {listed(names)} before the first line of --run, because only --setup allows cuts there"

    def write_check(self, folder: Path, run: RecordedRun, position: int) -> PackedCheck:
        (folder / "acknowledged").write_bytes(_lines_before(run, position))
        command = self._check.replace(str(DATA), "@WORK@/data")
        paths = [Path(word) for word in _PATH.findall(command)]
        named, programs = list(filter(is_own, paths)), list(filter(is_program, paths))
        own = OwnFiles(named)
        moved = {path: f"@WORK@/{own.place(path)}" for path in named} | {path: path.name for path in programs}
        command = _PATH.sub(lambda word: moved.get(Path(word[0]), word[0]), command)
        (folder / "command").write_bytes(os.fsencode(f"{command}\n"))
        script = own.copy_to(folder)
        if programs:
            script += f"PATH={shlex.quote(':'.join(dict.fromkeys(str(path.parent) for path in programs)))}:$PATH\n"
        if any(re.search(r"\bpython\b", text) for text in (command, *own.sources.values())):
            script += _PYTHON_ALIAS
        commands = {"set-up": self._setup, "run": self._run, "check": self._check}
        return PackedCheck(
            script=script + _ARCHIVED_CHECK,
            command=self._check,
            commands={purpose: text for purpose, text in commands.items() if text},
            files=own.files,
            sources=own.sources,
        )

    def _start(self, redirection: str, command: str, tracer: sandbox.Tracer | None = None, **variables: str) -> sandbox.Program:
        # TERM and NO_COLOR: the lines must not have colours because they go to a terminal.
        env = {"RIDETHROUGH_DATA": str(DATA), "PWD": str(DATA), "TERM": "dumb", "NO_COLOR": "1", **variables}
        shell = ["/bin/sh", "-c", f'exec /bin/sh -c "$0" {redirection}', command]
        linger_s = _LINGER_S if tracer else 0
        return sandbox.Program(shell, OUTPUT, cwd=DATA, env=env, reach=[PLACE, Path.cwd()], tracer=tracer, linger_s=linger_s)

    def record(self, session: Session) -> RecordedRun:
        run = RecordedRun(subject=self.name, from_start=self.from_start)
        line_ends: list[int] = []
        ours, theirs = os.openpty()  # most languages buffer what they print to a pipe, and not what they print to a terminal
        try:
            tty.setraw(theirs)
            os.fchown(theirs, sandbox.user()[0], -1)
            with self._start(f"> {os.ttyname(theirs)}", self._run, session.observer) as program:
                code, size = self._listen(program, ours, session, run, line_ends)
            terminal = os.fstat(theirs).st_rdev
        finally:
            os.close(ours)
            os.close(theirs)
        run.omissions.ended_processes = program.left_behind
        if code:
            output = [write.value for write in run.writes[-3:]] + program.tail(TAIL_LINES)
            hint = "" if len(run.writes) > 3 else f". {_FOLDER_HINT}"
            raise CrashTestError(with_output(f"--run ended with exit code {code}, without any power cut{hint}", output))
        _date_back(run.writes, line_ends, [one for one in session.observer.printed() if one.terminal == terminal], size)
        if not run.writes and self.from_start:
            if code is None:
                run.notes.append(f"--run was stopped after {self.timeout:g} s (--timeout), in which it had printed no line")
            return run
        if not run.writes:
            when = f"within {self.timeout:g} s (--timeout)" if code is None else "before it ended"
            run.notes.append(with_output(f"--run printed no line on standard output {when}", program.tail(TAIL_LINES)))
            return run
        moments = sorted(set(run.acknowledgements()))
        if not self.from_start:  # a check must never meet a folder that is not set up yet
            run.first, run.first_us = moments[0], run.writes[0].acknowledged_us
        if len(run.writes) > 1 and (len(moments) == 1 or len(run.writes) >= _BURST * len(moments)):
            run.bursts = len(moments)
        return run

    def _listen(
        self, program: sandbox.Program, terminal: int, session: Session, run: RecordedRun, line_ends: list[int]
    ) -> tuple[int | None, int]:
        """Note the lines, and where in the output each of them ends, until the program ends or must be stopped. Returns its exit
        code, or None if it was stopped, and the size of its output."""
        clock = session.observer.program_time
        deadline, rest, size, noted = clock() + self.timeout, b"", 0, 0

        def note(lines: Sequence[bytes]) -> None:
            nonlocal noted
            position, time_us = session.position(), now_us()
            for line in lines:
                noted = min(noted + len(line) + 1, size)
                if line.strip():
                    run.writes.append(Write("", os.fsdecode(line), 0, position, acknowledged_us=time_us))
                    line_ends.append(noted)

        while True:
            code = program.poll()
            if select.select([terminal], [], [], POLL_S)[0]:
                data = os.read(terminal, 1 << 16)
                size += len(data)
                *lines, rest = (rest + data).split(b"\n")
                silent = not run.writes
                note(lines)
                if silent and run.writes:
                    deadline = clock() + session.seconds
            elif code is not None:
                note([rest])
                return code, size
            if len(run.writes) >= MAX_LINES or size >= MAX_BYTES or session.position() >= MAX_LOG_BYTES:
                run.notes.append(f"--run was stopped after {len(run.writes):,} lines, because the recording was full")
                run.omissions.stopped_by = "size"
                return None, size
            if code is None and clock() >= deadline:
                run.omissions.stopped_by = "seconds" if run.writes else "timeout"
                if run.writes:
                    run.notes.append(f"--run was stopped {session.seconds:g} s after its first line (--seconds)")
                return None, size

    def control(self, run: RecordedRun) -> None:
        began = time.monotonic()
        if finding := self._ask(run, run.end, self.timeout):
            if finding.undecided:
                raise CrashTestError(with_output(f"without any power cut, {finding.text}", list(finding.details)))
            text = (
                f"{finding.text} without any power cut, so it cannot judge one. Either the check is wrong, or --run prints lines "
                f"for writes that it has not even given to the kernel. {_FOLDER_HINT}"
            )
            if run.omissions.stopped_by or run.omissions.ended_processes:
                text += (
                    ". The test has killed processes of --run, so the check may also be too strict: it must tolerate a write "
                    "that was not acknowledged yet"
                )
            raise CrashTestError(with_output(text, list(finding.details)))
        run.read_s = time.monotonic() - began
        if self._check_repeats is not None:
            run.check_repeats = self._check_repeats
            return
        again = self._ask(run, run.end, self.timeout)
        run.check_repeats = again is None
        # --run may count on an empty folder, and nothing says how its new lines would relate to the old ones.
        run.notes.append(f"{NOT_CHECKED}writes after a recovery, unless your --check makes some and reads them back")
        if again is not None:
            run.notes.append(f"{NOT_CHECKED}a restart after a recovery or a cut during one, because on a second try {again.text}")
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
            run.notes.append(f"{NOT_CHECKED}lost writes, because --check also accepts an empty folder")

    def with_timeout(self, seconds: float) -> ShellSubject:
        hasty = copy.copy(self)
        hasty.timeout = min(self.timeout, seconds)
        return hasty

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
        _LINES.write_bytes(_lines_before(run, position))
        with self._start(f"< {_LINES}", self._check, RIDETHROUGH_ACKNOWLEDGED=str(_LINES)) as program:
            code = program.wait(seconds)
        if code == 0:
            return None
        output = tuple(program.tail(TAIL_LINES))
        if code is None:
            text = f"--check did not end within {seconds:g} s; allow more time with --timeout"
            return Finding(Kind.NO_START, text, output, hung=True, undecided=True)
        return Finding(EXIT_CODES.get(code, Kind.CHECK_FAILED), f"--check ended with exit code {code}", output, exit_code=code)


def _lines_before(run: RecordedRun, position: int) -> bytes:
    return b"".join(os.fsencode(write.value) + b"\n" for write in run.writes if write.promised(position))


def _date_back(lines: Sequence[Write], line_ends: Sequence[int], printed: Sequence[Printed], size: int) -> None:
    """Move each acknowledgement from the moment at which its line has arrived to that at which the program has printed it. A
    sync in between would otherwise count as having come first."""
    totals = list(accumulate(one.length for one in printed))
    if not totals or totals[-1] < size:  # some output has come by a call that is not traced
        return
    for line, end in zip(lines, line_ends, strict=True):
        call = printed[bisect_left(totals, end)]
        line.acknowledged, line.acknowledged_us = call.position, call.time_us
