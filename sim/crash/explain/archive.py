"""An archive for a program's maintainer: the damaged folder, the explanation, and a script that shows the failure without root
and without Ridethrough."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from sim.crash.cut.differences import Difference
from sim.crash.cut.job import Outcome
from sim.crash.cut.replay import Replay, Unmountable
from sim.crash.explain import tarball
from sim.crash.recording.recorded_run import copy_config, special_files
from sim.crash.subjects.subject import CONFIG, DATA, OUTPUT, PLACE, Subject
from sim.crash.wording import cut_in_words
from sim.local import sandbox

MAX_BYTES: Final = 256 << 20
SCRIPT: Final = "check.sh"
_FOLDER: Final = PLACE / "archive"
_WIDTH: Final = 100
_DIFFERENCES: Final = 20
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
    """Pack an archive and try it. Returns why there is none or why it may not show the failure, or else an empty text."""
    shutil.rmtree(_FOLDER, ignore_errors=True)
    try:
        replay.build(outcome.cut, outcome.second_cut)
        with replay.mounted():
            if sum(path.lstat().st_size for path in DATA.rglob("*")) > MAX_BYTES:
                return f"there is no archive, because the folder has more than {MAX_BYTES >> 20} MiB"
            shutil.copytree(DATA, _FOLDER / "data", symlinks=True, ignore=special_files)
        shutil.rmtree(CONFIG, ignore_errors=True)
        copy_config(replay.folder / CONFIG.name, CONFIG)
        script = subject.write_check(_FOLDER, replay.run, outcome.cut.cut.position)
        (_FOLDER / SCRIPT).write_text(_BEGINNING + script, errors="surrogateescape")
        (_FOLDER / SCRIPT).chmod(0o755)
        text = "\n".join(_explanation(replay, outcome, cause, differences, about))
        (_FOLDER / "README.txt").write_text(f"{text}\n", errors="backslashreplace")
        tarball.pack(_FOLDER, target)
    except (OSError, Unmountable) as error:
        target.unlink(missing_ok=True)
        return f"the archive could not be made: {error}"
    return _try_script(seconds)


def add_advice(target: Path, paragraphs: Sequence[str]) -> None:
    """Add to the explanation in a finished archive. Raises OSError."""
    text = "".join(f"\n{textwrap.fill(paragraph, _WIDTH)}\n" for paragraph in paragraphs)
    tarball.extend_readme(target, text.encode(errors="backslashreplace"), before=b"\nTo see the failure")


def _try_script(seconds: float) -> str:
    """Run the script of the latest archive as its recipient would, with the test's disk gone. Returns why it may not show the
    failure, or an empty text. A script that hangs shows one."""
    sandbox.give(_FOLDER)
    code, output = sandbox.run_to_end([_FOLDER / SCRIPT], OUTPUT, seconds, reach=[PLACE, Path.cwd()])
    if code == 0:
        return f"its {SCRIPT} passes, because the failure needs more than one start on this folder"
    if code in (2, 126, 127):
        return f"its {SCRIPT} may need your help; it ends with exit code {code}: {' '.join(output[-1:])}"
    return ""


def _explanation(
    replay: Replay, outcome: Outcome, cause: Sequence[str], differences: Sequence[Difference], about: Sequence[str]
) -> Iterator[str]:
    assert outcome.finding is not None
    yield from textwrap.wrap(
        f"The folder data/ is what a power cut has left of a program's files, on {replay.run.mounted_as()} under Linux. The "
        "writes and flushes of the disk were recorded, and the cut has lost only what was not flushed yet. "
        f"{cut_in_words(outcome.cut)}",
        _WIDTH,
    )
    yield from ["", *about] if about else []
    yield from ["", f"What went wrong: {outcome.finding.text}", *(f"  | {line}" for line in outcome.finding.details), ""]
    for paragraph in cause:
        yield from textwrap.wrap(f"Cause: {paragraph}", _WIDTH)
    if not cause:
        yield "The cause is not clear."
    if differences:
        yield from ["", "How the folder differs from what the program saw at the moment of the cut:"]
        yield from (f"  {difference}" for difference in differences[:_DIFFERENCES])
    yield from ["", f"To see the failure, run ./{SCRIPT}. It works on a copy, and needs the program on PATH, but no root."]
