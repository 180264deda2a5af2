"""What the cuts of a run can prove. A test passes only if a cut could have done harm, and the check would have seen it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from node.wording import counted
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.subjects.subject import Finding, with_output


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


def value_sizes(run: RecordedRun) -> list[int]:
    """Returns the size of each acknowledged value. Of `--run` only the lines are known, which are no values."""
    return [len(write.value) for write in run.writes if write.key and write.acknowledged is not None]


def _size(count: int) -> str:
    if count >= 1 << 20:
        return f"{count / (1 << 20):,.1f} MiB"
    if count >= 1 << 10:
        return f"{count >> 10:,} KiB"
    return f"{count} bytes"
