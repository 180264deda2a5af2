"""Turns the folder of a drill (a run with planned power cuts and faults) into frames. A frame is the state of the whole cluster
at one moment, for the dashboard. docs/reference/run-folder.md describes the files in the folder."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from node.admin.errors import ClusterError
from sim.check.verdict import FAILED, PASSED, VOID, exit_code
from sim.dashboard.board import KINDS, STEP_US, Board, time_of
from sim.dashboard.feed import Feed
from sim.json_lines import NewLines
from sim.report import simulated
from sim.report.run_folder import RunFolderError, check_format, read_facts, read_verdict

SAMPLES, HISTORY = "metrics.jsonl", "history.jsonl"
MAX_FRAMES: Final = 4000
"""How many frames a finished run has at most. In a long run, they are further apart."""
MAX_BYTES: Final = 64 << 20
"""Size of the largest `metrics.jsonl` that can be played back. It is sorted in memory."""
_OPERATIONS: Final = {"write": KINDS[0], "query": KINDS[1]}
"""`op` in the history -> kind of request."""

type Found = tuple[dict[str, Any], list[dict[str, Any]]]
"""A frame, and the events since the previous one."""


class Recording:
    """Makes frames from samples, events and operations in the order of their times."""

    def __init__(self, domains: Mapping[str, str], step_us: int = STEP_US) -> None:
        """`domains`: node -> its power domain. `step_us`: the time between frames."""
        self._board = Board(domains=domains)
        self._step = step_us
        self._next = 0
        """Number of the next frame; 0 before the first sample or event. Frame n shows the state at the time n * `step_us`."""
        self._operations: dict[int, dict[str, list[int]]] = {}
        """Number of a frame -> kind of request -> [how many were answered since the last frame, sum of their latencies (us)]."""

    def add_operations(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Add operations from the history. Only successful ones are counted."""
        for row in rows:
            kind = _OPERATIONS.get(row["op"])
            if kind is not None and row["outcome"] == "ok":
                number = max(row["return"] // self._step + 1, self._next)
                counts = self._operations.setdefault(number, {kind: [0, 0] for kind in KINDS})[kind]
                counts[0] += 1
                counts[1] += row["return"] - row["invoke"]

    def frames(self, rows: Sequence[Mapping[str, Any]]) -> Iterator[Found]:
        """Add samples and events. Yields the frames that this completes."""
        for row in sorted(rows, key=time_of):
            number = time_of(row) // self._step + 1
            self._next = self._next or number
            while self._next < number:
                yield self.finish()
            if row.get("event", "role") == "role":
                self._board.sample(row)
            else:
                self._board.change(row)
                self._board.event(row)

    def finish(self) -> Found:
        """Return the next frame, even if it is not complete yet."""
        for kind, (count, total_us) in self._operations.pop(self._next, {}).items():
            self._board.add_requests(kind, count)
            self._board.add_latency(kind, count, total_us)
        frame = self._board.frame(self._next * self._step)
        self._next += 1
        return frame, self._board.take_events()


class Follower:
    """Reads the folder of a drill that is still running."""

    def __init__(self, run: Path, domains: Mapping[str, str]) -> None:
        """`run`: the run's folder. `domains`: node -> its power domain."""
        self._recording = Recording(domains)
        self._samples = NewLines(run / SAMPLES)
        history = run / HISTORY
        # Skip the operations that are already in the file. They belong to frames in the past.
        self._history = NewLines(history, history.stat().st_size if history.exists() else 0)

    def read(self) -> Iterator[Found]:
        """Yield the frames that were completed since the last call. Raises OSError."""
        self._recording.add_operations(self._history.read())
        yield from self._recording.frames(self._samples.read())


def play_back(run: Path, progress: Callable[[int], None] = lambda percent: None) -> Feed:
    """Read the folder of a finished run, and return all of its frames and events. `progress` is called with the part that has
    been read, in percent. Raises ClusterError if the folder cannot be played back, or OSError."""
    try:
        check_format(run)
    except RunFolderError as error:
        raise ClusterError(str(error)) from None
    samples, history = run / SAMPLES, run / HISTORY
    if not samples.is_file():
        raise ClusterError(f"{run}: not the folder of a run (it has no {SAMPLES}); `ridethrough drill run` makes one in runs/")
    if samples.stat().st_size > MAX_BYTES:
        raise ClusterError(f"{samples}: larger than {MAX_BYTES >> 20} MiB; such a long run cannot be played back")
    try:
        rows = _all_lines(samples)
        domains = {row["node"]: row["domain"] for row in rows if "event" not in row}
        times = [time_of(row) for row in rows]
        if not domains:
            raise ClusterError(f"{samples}: has no samples of nodes; the run ended before its cluster was ready")
        begin, end = min(times), max(times)
        recording = Recording(dict(sorted(domains.items())), max(STEP_US, (end - begin) // MAX_FRAMES + 1))
        size = history.stat().st_size if history.is_file() else 0
        operations = NewLines(history)
        while lines := operations.read():
            recording.add_operations(lines)
            progress(100 * operations.position // size)
        feed = Feed(MAX_FRAMES + 2, MAX_FRAMES)
        for found in recording.frames(rows):
            feed.add(*found)
        feed.add(*recording.finish())
    except (KeyError, TypeError, ValueError) as error:
        raise ClusterError(f"{run}: damaged, or written by another version ({type(error).__name__}: {error})") from None
    feed.info = {"mode": "recording", "title": _title(run), "begin_us": begin, "nodes": nodes_of(domains)}
    feed.info |= _subject(run)
    # Seen from the samples, because a run that was interrupted has no run.json.
    feed.info["roles_only"] = not any("term" in row for row in rows)
    return feed


def nodes_of(domains: Mapping[str, str]) -> list[dict[str, str]]:
    """Return the nodes and their domains, ordered by domain, for `Feed.info`."""
    return [{"id": node, "domain": domain} for node, domain in sorted(domains.items(), key=lambda item: (item[1], item[0]))]


def _all_lines(path: Path) -> list[dict[str, Any]]:
    lines, found = NewLines(path), []
    while more := lines.read():
        found += more
    return found


def _subject(run: Path) -> dict[str, str]:
    """Return what the run has recorded for `Feed.info`: `machine`, which decides what the page calls a read, and `simulated`,
    which is a note on virtual time."""
    try:
        facts = read_facts(run)
    except RunFolderError:
        return {}
    subject = {"machine": facts["machine"]} if "machine" in facts else {}
    if simulated.is_simulated(facts):
        subject["simulated"] = simulated.NOTE
    return subject


def _title(run: Path) -> str:
    """Return the scenario and the result of a run, or the folder's name if they are not known."""
    try:
        verdict = read_verdict(run)
        # A check that failed counts even in a void run.
        result = {PASSED: "passed", VOID: "void", FAILED: "failed"}[exit_code(verdict)]
        system = f" of {verdict['system']['name']}" if "system" in verdict else ""
        return f"{verdict['scenario']}{system}, seed {verdict['seed']}: {result}"
    except OSError, ValueError, KeyError, TypeError:
        return run.resolve().name
