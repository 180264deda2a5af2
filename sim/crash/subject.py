"""What the crash test asks of the thing that it tests."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final, Protocol

from sim.crash.recorded_run import RecordedRun

PLACE: Final = Path("/dev/shm/ridethrough-crash-test")
"""Exists only in a worker's own mount namespace. It is the same path in each, because programs store paths in their files."""
MOUNT: Final = PLACE / "mount"
DATA: Final = MOUNT / "data"
CONFIG: Final = PLACE / "config"
OUTPUT: Final = PLACE / "program.log"

TAIL_LINES: Final = 10
MAX_LOG_BYTES: Final = 1 << 30
"""The load ends early when the disk's log, which is in memory, has this size."""
POLL_S: Final = 0.002


class CrashTestError(Exception):
    """The test cannot be made: its input or set-up is wrong, or this machine lacks something. The text says what to do."""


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


@dataclass(slots=True, frozen=True)
class Session:
    """What a subject gets while it is recorded."""

    seconds: float
    seed: int
    position: Callable[[], int]
    tick: Callable[[], None]
    """To be called every `POLL_S`."""


class Subject(Protocol):
    """The methods run in a worker, with `DATA` mounted. They leave no process behind, and may raise CrashTestError."""

    name: str

    def install(self) -> None:
        """Fill the empty folder."""

    def record(self, session: Session) -> RecordedRun:
        """Run the program under load, and note its writes and the position of the first cut."""

    def control(self, run: RecordedRun) -> None:
        """Make sure that the set-up is sound, on the folder as the run has left it. May change the folder."""

    def judge(self, run: RecordedRun, position: int) -> Finding | None:
        """Recover from a cut, and return what is wrong."""


def with_output(text: str, lines: list[str]) -> str:
    """Returns an error text, followed by a program's last lines."""
    return "\n".join([text, *(f"  | {line}" for line in lines)])
