"""An archive for a program's maintainer: the damaged folder, the explanation, and a script that shows the failure without root
and without Ridethrough."""

import contextlib
import os
import re
import shutil
import stat
import textwrap
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from sim.crash.cut.differences import Comparison, Difference
from sim.crash.cut.job import Outcome
from sim.crash.cut.replay import Replay, Unmountable
from sim.crash.explain import tarball
from sim.crash.explain.archive_trial import SCRIPT, Trial, mentioned_variables
from sim.crash.explain.excerpt import calls_around
from sim.crash.explain.repair import repair
from sim.crash.recording.recorded_run import NumberedCut, copy_config, special_files
from sim.crash.subjects.subject import CONFIG, DATA, PLACE, PackedCheck, Subject
from sim.crash.wording import cut_in_words
from sim.foreign import sandbox
from sim.foreign.recorded_disk.images import copy_sparse, data_ranges
from sim.foreign.recorded_disk.recording import Cut

MAX_BYTES: Final = 256 << 20
"""Holes do not count."""
_DAMAGED, _INTACT = PLACE / "archive", PLACE / "intact-archive"
_WIDTH: Final = 100
_DIFFERENCES: Final = 20
_SHORTEST_SECRET: Final = 6
"""A shorter value of a variable, such as `1` or `true`, appears in a text by chance."""
_AFTER_CAUSE: Final = "\nTo see the failure, run"
_BEGINNING: Final = """\
#!/bin/sh
# Runs the check on a copy of the damaged folder. The exit code is 0 if it passes.
work=$(mktemp -d) || exit 2
trap 'rm -rf "$work"' EXIT
cp -a "$(dirname "$0")/." "$work" && cd "$work" || exit 2
"""


def write(
    target: Path,
    subject: Subject,
    replay: Replay,
    outcome: Outcome,
    *,
    cause: Sequence[str],
    guilty_calls: Sequence[int],
    differences: Sequence[Difference],
    about: Sequence[str],
    seconds: float,
) -> str:
    """Pack an archive and try it. Returns why there is none or why it may not show the failure, or else an empty text.

    `cause`: paragraphs, or none if it is not clear. `guilty_calls`: their numbers in the trace. `seconds`: how long its script
    may take."""
    assert outcome.finding is not None
    try:
        replay.build(outcome.cut, outcome.second_cut)
        with replay.mounted():
            check = _fill(_DAMAGED, subject, replay, outcome.cut)
        view = replay.view(outcome.cut)
        calls = calls_around(view, guilty_calls) if view else []
        doubt, needed = _try(check, subject, replay, outcome, seconds)
        variables = sorted({*needed, *mentioned_variables(check)})
        lines = [
            *_failure(replay, outcome, about, variables),
            _paragraphs([f"Cause: {cause[0]}", *cause[1:]] if cause else ["The cause is not clear."]).rstrip(),
            *_instructions(check, doubt, variables),
            *_section("How the folder differs from what the program saw at the moment of the cut:", differences[:_DIFFERENCES]),
            *_section(f"The program's calls around {'the cause (>) and ' * bool(guilty_calls)}the cut:", calls),
        ]
        (_DAMAGED / tarball.README).write_text("\n".join(lines) + "\n", "utf-8", "backslashreplace")
        tarball.pack(_DAMAGED, target)
        return doubt
    except (OSError, Unmountable) as error:
        return f"the archive could not be made: {error}"
    finally:
        shutil.rmtree(_DAMAGED, ignore_errors=True)
        shutil.rmtree(_INTACT, ignore_errors=True)


def add_advice(target: Path, paragraphs: Sequence[str]) -> None:
    """Add paragraphs to the cause in a finished archive. Raises OSError, and leaves the archive as it was then."""
    tarball.extend_readme(target, _paragraphs(paragraphs).encode(errors="backslashreplace"), before=_AFTER_CAUSE.encode())


def _fill(folder: Path, subject: Subject, replay: Replay, cut: NumberedCut) -> PackedCheck:
    """The disk of the cut must be mounted."""
    _copy_data(folder / "data")
    shutil.rmtree(CONFIG, ignore_errors=True)
    copy_config(replay.folder / CONFIG.name, CONFIG)
    check = subject.write_check(folder, replay.run, cut.cut.position)
    (folder / SCRIPT).write_text(_BEGINNING + check.script, errors="surrogateescape")
    (folder / SCRIPT).chmod(0o755)
    sandbox.give(folder)
    return check


class _TooLarge(Exception):
    """It is no OSError, because `copytree` would go on after one."""


def _copy_data(target: Path) -> None:
    """Copy what the archive will keep, which includes holes and hard links, but no extended attributes of files."""
    copies: dict[int, str] = {}
    size = 0

    def copy(source: str, name: str) -> None:
        nonlocal size
        found = os.stat(source)
        if copies.setdefault(found.st_ino, name) != name:
            os.link(copies[found.st_ino], name)
            return
        with open(source, "rb") as original, open(name, "wb") as file:
            # Space that is only reserved counts as a hole until it is in the cache, so nothing may be read ahead.
            os.posix_fadvise(original.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
            size += sum(end - start for start, end in data_ranges(original.fileno()))
            if size > MAX_BYTES:
                raise _TooLarge
            copy_sparse(original.fileno(), file.fileno())
        os.chmod(name, stat.S_IMODE(found.st_mode))
        os.utime(name, ns=(found.st_atime_ns, found.st_mtime_ns))

    try:
        shutil.copytree(DATA, target, symlinks=True, ignore=special_files, copy_function=copy)
    except _TooLarge:
        raise OSError(f"the folder has more than {MAX_BYTES >> 20} MiB of data") from None


def _try(check: PackedCheck, subject: Subject, replay: Replay, outcome: Outcome, seconds: float) -> tuple[str, list[str]]:
    """Returns the doubt, and the variables that the script needs."""
    assert outcome.finding is not None
    end, intact = replace(outcome.cut, cut=Cut(replay.run.end, "nothing")), None
    with contextlib.suppress(OSError, Unmountable), _undamaged(replay, end):
        _fill(_INTACT, subject, replay, end)
        intact = _INTACT

    def intact_passes() -> bool:
        with _undamaged(replay, end):
            return replay.take(subject.with_timeout(seconds).recover, end) is None

    try:
        trial = Trial(check, outcome.finding, damaged=_DAMAGED, intact=intact, intact_passes=intact_passes, seconds=seconds)
        return trial.doubt(), trial.variables
    except (OSError, Unmountable) as error:
        return f"its {SCRIPT} could not be tried: {error}", []


@contextlib.contextmanager
def _undamaged(replay: Replay, cut: NumberedCut) -> Iterator[None]:
    """Mount the folder that the program saw at a cut, as far as the trace knows it."""
    replay.build(cut)
    with replay.mounted():
        if view := replay.view(cut):
            repair(view, DATA, [one.name for one in Comparison(view, DATA, limit=None).differences])
        yield


def _failure(replay: Replay, outcome: Outcome, about: Sequence[str], variables: Collection[str]) -> Iterator[str]:
    assert outcome.finding is not None
    yield from textwrap.wrap(
        f"The folder data/ is what a power cut has left of a program's files, on {replay.run.mounted_as()} under Linux. The "
        "writes and flushes of the disk were recorded, and the cut has lost only what was not flushed yet. "
        f"{cut_in_words(outcome.cut)}",
        _WIDTH,
    )
    yield from ["", *about] if about else []
    yield f"\nWhat went wrong: {_without_values(outcome.finding.text, variables)}"
    yield from (f"  | {_without_values(line, variables)}" for line in outcome.finding.details)


def _instructions(check: PackedCheck, doubt: str, variables: Sequence[str]) -> Iterator[str]:
    yield f"{_AFTER_CAUSE} ./{SCRIPT}. It works on a copy, and needs the program on PATH, but no root."
    if doubt:
        yield _paragraphs([f"The sender of this archive was warned that {_without_values(doubt, variables)}"]).rstrip()
    commands = [f"{name}: {_without_values(command, variables)}" for name, command in check.commands.items()]
    yield from _section("The commands of the test:", commands)
    yield from _section("They read these variables, whose values you must get from the sender:", variables)


def _without_values(text: str, variables: Collection[str]) -> str:
    """Put the names of variables in the place of their values. Folders such as $PWD stay, unless the commands read them."""
    names = {
        value: f"${{{name}}}"
        for name, value in sorted(os.environ.items(), key=lambda pair: pair[0] in variables)
        if len(value) >= _SHORTEST_SECRET and (name in variables or not (value.startswith("/") or value.isalpha()))
    }
    values = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(values, lambda value: names[value[0]], text) if names else text


def _section(title: str, lines: Sequence[object]) -> list[str]:
    return ["", title, *(f"  {line}" for line in lines)] if lines else []


def _paragraphs(paragraphs: Sequence[str]) -> str:
    """Each follows an empty line. Paths stay whole, and line breaks stay where they are."""
    wrapper = textwrap.TextWrapper(_WIDTH, break_long_words=False, break_on_hyphens=False)
    return "".join("\n" + "\n".join(map(wrapper.fill, paragraph.splitlines())) + "\n" for paragraph in paragraphs)
