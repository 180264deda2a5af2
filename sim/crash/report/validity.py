"""What the cuts of a run can prove. A test passes only if a cut could have done harm, and the check would have seen it."""

import posixpath
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from node.wording import counted
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.subjects.subject import Finding, with_output
from sim.crash.wording import NOT_CHECKED, listed

_LISTED: Final = 5
_TO_FINISH: Final = {
    "seconds": "give more --seconds",
    "timeout": "give a longer --timeout",
    "size": "save less data",
    "": "let --run wait for its processes in the background",
}
"""How a user lets a save end, by the limit that has stopped it."""


def void_reasons(cuts: Sequence[tuple[RecordedRun, int]], undecided: Sequence[Finding]) -> Iterator[str]:
    """Yields why a test without a failure proves nothing. `cuts`: the run and the position of each that was judged.
    `undecided`: the findings of those whose recovery took too long."""
    if undecided:
        count = "1 cut" if len(undecided) == 1 else f"{len(undecided):,} cuts"
        yield f"the recovery from {count} was not over in time ({undecided[0].text})"
    if any(run.check_is_blind for run, _ in cuts):
        yield (
            "--check also accepts an empty folder, and files that hold noise (let it fail if acknowledged data is missing, and "
            "let --run keep its data in $RIDETHROUGH_DATA)"
        )
    if cuts and all(run.changed_nothing for run, _ in cuts):
        run = cuts[0][0]
        if run.from_start or run.subject != "--run":
            yield "the program changed no file on the test's disk"
        else:
            yield "--run changed no file on the test's disk after its first line (with --setup, cuts also come before that line)"
    if stopped := next((run.omissions for run, _ in cuts if run.omissions.stopped_in_first_save), None):
        yield (
            "--run was stopped before it had acknowledged the first save that the cuts cover "
            f"({_TO_FINISH[stopped.stopped_by]}, and print a line after each save)"
        )
    promised = (write.promised(position) for run, position in cuts for write in run.writes)
    if cuts and not any(run.from_start for run, _ in cuts) and not any(promised):
        yield "no write was acknowledged before any of the cuts (give more --cuts)"


def notes(runs: Sequence[RecordedRun], undecided: Sequence[Finding]) -> Iterator[str]:
    """Yields the first recovery that took too long, and the size of the load, from which a user can tell whether it has reached
    the thresholds of a program."""
    if undecided:
        yield with_output(f"a cut was not judged: {undecided[0].text}", list(undecided[0].details))
    if not runs:
        return
    run = max(runs, key=lambda run: (sum(value_sizes(run)), run.end - run.first))
    writes = len(run.acknowledgements())
    text = f"only a load of this size was tested: a run acknowledged {counted(writes, 'write')}"
    if sizes := value_sizes(run):
        text += f" ({_size(sum(sizes))} of values, the largest of {_size(max(sizes))})"
    yield f"{text}, and sent {_size(run.end - run.first)} to the disk"


def omission_notes(outside_files: Sequence[str], ended_processes: Sequence[str]) -> Iterator[str]:
    if outside_files:
        names = listed(_in_short(outside_files), _LISTED)
        yield f"{NOT_CHECKED}what the program changed outside the data folder, where no cut reaches: {names}"
    if ended_processes:
        names = listed(ended_processes, _LISTED)
        yield f"{NOT_CHECKED}the further work of background processes, which the test killed when --run had ended: {names}"


def _in_short(paths: Sequence[str]) -> list[str]:
    """Joins the files of the deepest and fullest folders until the list is short, so that one large tree hides no other file."""
    groups = {path: [path] for path in paths}
    while len(groups) > _LISTED:
        entries = Counter(folder for key in groups for folder in _folders_above(key))
        most = max(entries.values(), default=0)
        if most < 2:
            break
        # A folder always has at least as many as one within it, so the deepest of the large ones is taken.
        large = [folder for folder, count in entries.items() if count > max(1, most // _LISTED)]
        folder = max(large, key=lambda folder: (folder.count("/"), entries[folder]))
        joined: dict[str, list[str]] = {}
        for key, files in groups.items():
            joined.setdefault(folder if key.startswith(f"{folder}/") else key, []).extend(files)
        groups = joined
    return [key if len(files) == 1 else f"{len(files):,} files in {key}" for key, files in groups.items()]


def _folders_above(path: str) -> Iterator[str]:
    while (path := posixpath.dirname(path)) != "/":
        yield path


def value_sizes(run: RecordedRun) -> list[int]:
    """Returns the size of each acknowledged value. Of `--run` only the lines are known, which are no values."""
    return [len(write.value) for write in run.writes if write.key and write.acknowledged is not None]


def _size(count: int) -> str:
    if count >= 1 << 20:
        return f"{count / (1 << 20):,.1f} MiB"
    if count >= 1 << 10:
        return f"{count >> 10:,} KiB"
    return f"{count} bytes"
