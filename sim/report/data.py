"""Reads the folder of a drill for its report. docs/reference/run-folder.md documents the file formats."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from node.io.documents import UnreadableFile, read_text
from sim.check.history import Operation, read_history
from sim.check.records import FaultRecord
from sim.check.run.availability import NEW_GAP_US
from sim.check.verdict import RunVerdict
from sim.report.run_folder import iterate_metrics, read_verdict

EVERY: Final = "all"
"""The `domain` of a power cut that hit all power domains at once."""


@dataclass(slots=True)
class Stretch:
    """A node in one role and term from `begin` to `end` (us)."""

    begin: int
    end: int
    role: str
    term: int


@dataclass(slots=True)
class Samples:
    """What was recorded of one node's status over time."""

    node: str
    domain: str
    rows: list[dict[str, Any]] = field(default_factory=list)
    """Its rows in metrics.jsonl, in time order."""
    stretches: list[Stretch] = field(default_factory=list)
    """Periods with one role and term, made from `rows`."""


@dataclass(slots=True, kw_only=True)
class Run:
    """The data of a run that the report uses. Times are microseconds, on the clock of the client history."""

    folder: Path
    verdict: RunVerdict
    operations: list[Operation]
    nodes: list[Samples]
    """Sorted by domain, then by name."""
    domains: list[str]
    dark: dict[str, list[tuple[int, int]]]
    """Domain -> its periods (begin, end) without power."""
    begin_us: int
    end_us: int
    scenario: str
    """Text of the scenario file; empty if the folder has none."""
    faults: list[FaultRecord] = field(default_factory=list)
    """Network and process faults, as in `verdict.json`."""


_LONGEST_GAP_US = 1_000_000
"""If the time between two samples of a node is longer, its role between them is not drawn."""


def load_run(folder: Path) -> Run:
    """Read `verdict.json` and `history.jsonl`, and also `metrics.jsonl` and `scenario.toml` if they exist.

    Raises RunFolderError, OSError, or HistoryError for an invalid history.
    """
    verdict = read_verdict(folder)
    operations = read_history(folder / "history.jsonl")
    rows = sorted(iterate_metrics(folder), key=lambda row: int(row["t"]))
    times = [o.invoke for o in operations] + [o.returned for o in operations if o.returned is not None]
    times += [row["t"] for row in rows]
    begin = verdict.get("begin_us") or min(times, default=0)
    end = max(times, default=begin + 1)
    nodes, domains = _nodes(rows)
    for cut in verdict["cuts"]:
        if cut["domain"] not in (*domains, EVERY):
            domains.append(cut["domain"])
    dark = _dark(verdict["cuts"], domains, end)
    for samples in nodes:
        samples.stretches = _stretches(samples, dark[samples.domain], end)
    scenario_path = folder / "scenario.toml"
    scenario = _scenario_text(scenario_path)
    faults = verdict.get("faults", [])
    return Run(
        folder=folder,
        verdict=verdict,
        operations=operations,
        nodes=nodes,
        domains=domains,
        dark=dark,
        begin_us=begin,
        end_us=max(end, begin + 1),
        scenario=scenario,
        faults=faults,
    )


def later_gaps(verdict: RunVerdict) -> list[dict[str, Any]]:
    """Return the pauses of writes that no cut caused (`Outage.later`), if they are long enough to be worth a mention."""
    gaps = [outage.get("later") for outage in verdict["write_outages"]]  # older runs do not have the key
    return [gap for gap in gaps if gap and gap["gap_us"] >= NEW_GAP_US]


def _scenario_text(path: Path) -> str:
    try:
        return read_text(path)
    except UnreadableFile:
        return ""  # the report only quotes it


def _nodes(rows: list[dict[str, Any]]) -> tuple[list[Samples], list[str]]:
    found: dict[str, Samples] = {}
    for row in rows:
        node = row.get("node")
        if node is None or row.get("event", "role") != "role":
            continue
        samples = found.setdefault(node, Samples(node, ""))
        samples.domain = row.get("domain") or samples.domain
        samples.rows.append(row)
    nodes = sorted(found.values(), key=lambda samples: (samples.domain, samples.node))
    return nodes, list(dict.fromkeys(samples.domain for samples in nodes))


def _dark(cuts: list[dict[str, Any]], domains: list[str], end: int) -> dict[str, list[tuple[int, int]]]:
    dark: dict[str, list[tuple[int, int]]] = {domain: [] for domain in domains}
    for cut in cuts:
        restored = cut.get("restored_at_us")
        for domain in domains if cut["domain"] == EVERY else (cut["domain"],):
            dark[domain].append((cut["at_us"], end if restored is None else restored))
    return dark


def _stretches(samples: Samples, dark: list[tuple[int, int]], end: int) -> list[Stretch]:
    """Merge consecutive samples with the same role and term. `dark`: periods without power. `end`: the end of the run."""
    found: list[Stretch] = []
    term = 0
    for row in samples.rows:
        t, role = row["t"], row.get("role")
        if role is None or any(begin <= t < stop for begin, stop in dark):
            continue
        term = row.get("term", term)
        if found:
            last = found[-1]
            # A node keeps its role until it reports another one, loses power, or sends no samples for a long time.
            cut = next((begin for begin, _ in dark if last.end <= begin <= t), None)
            if cut is not None:
                last.end = cut
            elif t - last.end <= _LONGEST_GAP_US:
                last.end = t
            if (last.role, last.term) == (role, term) and last.end == t:
                continue
        found.append(Stretch(t, t, role, term))
    if found:
        last = found[-1]
        cut = next((begin for begin, _ in dark if begin >= last.end), end)
        last.end = min(cut, last.end + _LONGEST_GAP_US, end)
    return found
