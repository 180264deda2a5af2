"""The result of a crash test, and its report."""

import json
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from node.wording import counted
from sim.check.assertable import Assertable
from sim.crash.subjects.subject import Kind
from sim.crash.wording import NOT_CHECKED, listed, moment_in_words
from sim.foreign.recorded_disk.file_systems import DEFAULT

RESULT: Final = "result.json"
INTERRUPTED: Final = 130
"""The exit code after Ctrl-C."""
_LISTED_CUTS: Final = 10


@dataclass(slots=True, frozen=True, kw_only=True)
class CrashFailure:
    """A cut after which something was wrong."""

    cut: int
    kind: str
    """`lost`, `no-start`, `wrong` or `check-failed`."""
    text: str
    details: tuple[str, ...]
    """Some of the keys concerned, or the last lines of the program's output."""
    aim: str
    loss: str
    command: str
    """The shell command that repeats exactly this cut."""
    write_back: bool = False
    """Whether the cut is of the run during which write-back was provoked."""
    unsynced: tuple[str, ...] = ()
    """The files that had data which was not durable at the cut, a line for each."""
    differences: tuple[str, ...] | None = None
    """How the folder differs from what the program saw, the most suspicious first. None if that is not known."""
    surroundings: tuple[str, ...] = ()
    """What happened before and after the cut. Only the first failure of each kind and of each cause has this, and an image."""
    image: Path | None = None
    """The disk as the cut has left it."""

    def lines(self) -> Iterator[str]:
        yield f"cut {self.cut}: {self.text}"
        yield from (f"  | {line}" for line in self.details)
        yield f"  {moment_in_words(self.aim, self.loss)}"
        if self.differences:
            yield "  how the folder differs from what the program saw:"
            yield from (f"    {line}" for line in self.differences)
        elif self.differences is None and self.unsynced:
            yield "  not synced at the cut:"
            yield from (f"    {line}" for line in self.unsynced)
        yield "  around the cut, in the run with write-back:" if self.write_back else "  around the cut:"
        yield from (f"    {line}" for line in self.surroundings)
        if self.image is not None:
            yield f"  see the disk:   mount -o loop {shlex.quote(str(self.image))} /mnt  # the files are in /mnt/data"
        yield f"  repeat the cut: {self.command}"


@dataclass(slots=True, frozen=True, kw_only=True)
class CrashCause:
    """Failed cuts that have the same cause, or those of one kind whose cause is not clear."""

    text: str
    """The cause in a sentence or two. It is empty if the evidence is not clear."""
    remedy: str
    """The syncs that the program lacks, a line for each. It is empty unless they have removed this cause in a trial."""
    evidence: str
    cuts: tuple[int, ...]
    example: int
    """The cut that the report shows."""
    archive: Path | None = None
    """Has the example's damaged folder, the explanation and the check."""
    archive_doubt: str = ""
    """Why there is no archive, or why it may not show the failure."""
    parts: tuple[tuple[str, str], ...] = ()
    """`text` and `remedy` as a pair, if the cause is clear."""
    confirmed: bool = False
    """The program has run again with the remedy, and has passed all cuts."""
    source_lines: tuple[str, ...] = ()
    """Where the program makes the calls at fault, and where the syncs belong."""
    other_failures: int = 0
    """How many cuts still failed with the remedy, for another cause that no sync removes."""
    check_may_be_too_strict: bool = False
    """Only data that was not acknowledged yet has made `--check` fail."""

    def lines(self, title: str, example: CrashFailure) -> Iterator[str]:
        yield f"{title}: {self.text or 'The evidence does not show why these cuts failed.'}"
        if self.check_may_be_too_strict:
            yield (
                "  Only data that was not acknowledged yet makes --check fail, so it may be too strict. It must tolerate later "
                "writes, and parts of them, wherever your program does."
            )
        yield from (f"  {line}" for line in self.remedy.splitlines())
        yield from (f"    {line}" for line in self.source_lines)
        yield from [f"  {self.evidence}"] if self.evidence else []
        if len(self.cuts) > 1:
            numbers = listed([str(cut) for cut in self.cuts], _LISTED_CUTS)
            yield f"  {counted(len(self.cuts), 'cut')} failed in this way: {numbers}."
        yield from example.lines()
        if self.archive is not None:
            yield f"  for the program's maintainer: {self.archive}" + (f" ({self.archive_doubt})" if self.archive_doubt else "")
        elif self.archive_doubt:
            yield f"  {self.archive_doubt}"


@dataclass(slots=True, frozen=True, repr=False)
class CrashResult(Assertable):
    """A finished crash test."""

    passed: bool
    """No cut failed, and the test is not void."""
    summary: str
    """The verdict in a sentence."""
    cuts: int
    """How many were judged."""
    acknowledged_writes: int
    failures: tuple[CrashFailure, ...]
    void_reasons: tuple[str, ...]
    """Why the test proves nothing."""
    notes: tuple[str, ...]
    seed: int
    folder: Path
    """Has `result.json`, and after a failure the recording and the images."""
    system: dict[str, Any] = field(default_factory=dict)
    """Its name, version, settings and promise."""
    file_system: str = DEFAULT.name
    mount_options: str = ""
    distinct_disks: int = 0
    """How many different disks the judged cuts have left."""
    unmountable_cuts: int = 0
    """How many cuts were not judged, because the file system itself did not survive them."""
    cuts_with_write_back: int = 0
    """How many of the judged cuts were of the run during which write-back was provoked."""
    interrupted: bool = False
    acknowledged_bytes: int = 0
    """The size of the values that a system has acknowledged."""
    cuts_of_recoveries: int = 0
    """How many further cuts, made while the program recovered from one of `cuts`, were judged."""
    states: int | None = None
    """How many crash states the recorded runs have. None for an older recording, whose cuts are drawn at random."""
    causes: tuple[CrashCause, ...] = ()
    unreached: tuple[str, ...] = ()
    """After a pass: the places at which the program went on before a change was synced, and at which no cut has lost it."""
    outside_files: tuple[str, ...] = ()
    """The real paths of the files that the program changed outside the data folder, where no cut reaches."""
    ended_processes: tuple[str, ...] = ()
    """The names of the processes that `--run` left in the background, and that the test killed."""
    stopped_by: str = ""
    """The limit at which the test killed `--run` with all its processes: `seconds`, `timeout`, or the recording's `size`."""
    stopped_in_first_save: bool = False
    """The test ended a run before it had seen a whole save, and so it cannot pass."""
    missing_tool: str = ""
    """What must be installed to get the `source_lines` of the causes."""

    def _explain(self) -> str:
        return f"{self.summary}; see {self.folder}"

    def __str__(self) -> str:
        """The report for people."""
        lines = [f"{name}: {self.system[name]}" for name in ("version", "settings", "promise") if self.system.get(name)]
        by_cut = {failure.cut: failure for failure in self.failures}
        for number, cause in enumerate(self.causes, 1):
            title = "Cause" if len(self.causes) == 1 else f"Cause {number} of {len(self.causes)}"
            lines += ["", *cause.lines(title if cause.text else "No clear cause", by_cut[cause.example])]
        if self.failures:
            lines += ["", f"All failed cuts are in {self.folder / RESULT}."]
        return "\n".join([*lines, *_note_lines(self.notes), self.summary]).lstrip("\n")

    @property
    def exit_code(self) -> int:
        if self.interrupted:
            return INTERRUPTED
        if self.failures:
            return 1
        if self.void_reasons:
            return 2
        return 0

    def as_json(self) -> str:
        kinds = Counter(failure.kind for failure in self.failures)
        more = {"failed": {kind.value: kinds[kind] for kind in Kind}, "exit_code": self.exit_code}
        if self.interrupted:
            more["error"] = "interrupted"
        return json.dumps({**asdict(self), **more}, default=str)


def _note_lines(notes: Sequence[str]) -> list[str]:
    """What was not checked comes last, so that it stands next to the verdict."""
    limits = [f"Not checked: {note.removeprefix(NOT_CHECKED)}" for note in notes if note.startswith(NOT_CHECKED)]
    lines = [*(f"Note: {note}" for note in notes if not note.startswith(NOT_CHECKED)), *limits]
    # A note of several lines ends with the output of a program.
    return [line if "\n" in line or line.endswith(".") else f"{line}." for line in lines]


class CrashTestInterrupted(KeyboardInterrupt):
    """Ctrl-C during a crash test. `result`: what was found until then."""

    def __init__(self, result: CrashResult) -> None:
        super().__init__(result.summary)
        self.result = result
