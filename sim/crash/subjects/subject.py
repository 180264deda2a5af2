"""What the crash test asks of the thing that it tests."""

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from random import Random
from typing import Final, Protocol

from sim import system_calls as calls
from sim.crash.errors import CrashTestError as CrashTestError
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import Printed
from sim.foreign import sandbox

PLACE: Final = Path("/dev/shm/ridethrough-crash-test")
"""Exists only in a worker's own mount namespace. It is the same path in each, because programs store paths in their files."""
MOUNT: Final = PLACE / "mount"
DATA: Final = MOUNT / "data"
CONFIG: Final = PLACE / "config"
OUTPUT: Final = PLACE / "program.log"

TAIL_LINES: Final = 10
_MAX_NOISE_BYTES: Final = 1 << 16
MAX_LOG_BYTES: Final = 1 << 30
"""The load ends early when the disk's log, which is in memory, has this size."""
POLL_S: Final = 0.002


class Kind(StrEnum):
    """What went wrong after a cut."""

    LOST = "lost"
    NO_START = "no-start"
    WRONG = "wrong"
    CHECK_FAILED = "check-failed"


@dataclass(slots=True, frozen=True)
class Finding:
    kind: Kind
    text: str
    details: tuple[str, ...] = ()
    """The keys concerned, or the last lines of the program's output."""
    hung: bool = False
    """It took the whole timeout."""
    undecided: bool = False
    """The program might have recovered with more time. This is no failure, but the test cannot pass. `text` says what to do."""
    exit_code: int | None = None
    """That of `--check`."""

    def during(self, step: str) -> Finding:
        """Returns the same finding, with the step at which it was made."""
        return replace(self, text=f"{step}, {self.text}")


@dataclass(slots=True, frozen=True, kw_only=True)
class PackedCheck:
    """What a subject has put into an archive."""

    script: str
    """The lines of a shell script that runs the check in a copy of the archive's folder, which is `$work`."""
    command: str
    """What that script starts, with the paths of this machine."""
    commands: Mapping[str, str]
    """All commands of the test by their purpose, for the reader."""
    files: Collection[Path]
    """The user's files that were copied."""
    sources: Mapping[Path, str]
    """The text of the scripts among them."""


class Observer(sandbox.Tracer, Protocol):
    """Watches the program of a recorded run, which must be started with it as its tracer."""

    def program_time(self) -> float:
        """Returns seconds on a clock that stands still while the harness keeps the program stopped."""

    def printed(self) -> Sequence[Printed]:
        """Returns what the program has written to terminals. Call this when it has ended."""


@dataclass(slots=True, frozen=True)
class Session:
    """What a subject gets while it is recorded."""

    seconds: float
    seed: int
    position: Callable[[], int]
    observer: Observer


class Subject(Protocol):
    """The methods run in a worker, with `DATA` mounted. They leave no process behind, and may raise CrashTestError."""

    name: str
    timeout: float
    """The most seconds that one start of the program may take."""
    from_start: bool
    """The cuts cover the whole run."""
    syncs_before_first_cut: bool
    """`record` syncs the disk at the position of the first cut."""

    def install(self) -> None:
        """Fill the empty folder."""

    def control_start(self) -> None:
        """With `from_start`: make sure that the folder passes as `install` has left it. May change the folder."""

    def not_covered(self, names: Sequence[str]) -> str:
        """Returns a note about the files that the program has changed before the first cut."""

    def write_check(self, folder: Path, run: RecordedRun, position: int) -> PackedCheck:
        """Fill an archive's folder with what the check of a cut needs, beside `data`. Raises OSError."""

    def record(self, session: Session) -> RecordedRun:
        """Run the program under load, and note its writes and the position of the first cut."""

    def control(self, run: RecordedRun) -> None:
        """Make sure that the set-up is sound, on the folder as the run has left it. May change the folder."""

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        """Recover from a cut, go on as far as the subject allows, and return what is wrong."""

    def with_timeout(self, seconds: float) -> Subject:
        """Returns the same subject, which waits at most this long for its program after a cut."""

    def learn(self, run: RecordedRun) -> None:
        """Called in the caller's process after a recording. A further one need not repeat its trials and controls."""

    def survives_restarts(self, run: RecordedRun) -> bool:
        """Whether a folder that it has recovered may be judged again. Only then is `recover` called."""

    def recover(self, run: RecordedRun, position: int) -> Finding | None:
        """Only recover from a cut, and return what is wrong. A cut meanwhile must leave a disk from which it recovers."""


def with_output(text: str, lines: list[str]) -> str:
    """Returns an error text, followed by a program's last lines."""
    return "\n".join([text, *(f"  | {line}" for line in lines)])


@contextlib.contextmanager
def garbled_in_place_of(folder: Path) -> Iterator[None]:
    """Hide a folder behind one whose files have the same names, and hold noise."""
    folders = [path for path in sorted(folder.rglob("*")) if path.is_dir()]
    sizes = {path: path.stat().st_size for path in folder.rglob("*") if path.is_file() and not path.is_symlink()}
    with empty_in_place_of(folder):
        for path in folders:
            path.mkdir()
            sandbox.give(path)
        for path, size in sizes.items():
            # Each file has its own, because a check may only compare one file with another.
            noise = Random(bytes(path.relative_to(folder)))
            path.write_bytes(noise.randbytes(min(size, _MAX_NOISE_BYTES)))
            sandbox.give(path)
        yield


@contextlib.contextmanager
def empty_in_place_of(folder: Path) -> Iterator[None]:
    """Hide a folder behind an empty one that is not on the recorded disk. The path stays, because programs store it."""
    with sandbox.scratch() as scratch:
        empty = scratch / "empty"
        empty.mkdir(folder.stat().st_mode & 0o777)
        sandbox.give(empty)
        calls.bind(str(empty), str(folder))
        try:
            yield
        finally:
            calls.unmount(str(folder), lazily=True)
