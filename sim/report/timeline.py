"""Draws the main timeline in the report of a drill. It has one time axis and several panels, one above the other: power,
faults, roles, log, writes, rank requests and staleness.

A rank request is a query for a ranking of items. Staleness is the age of a node's state: the time since the node requested its
last successful read barrier, from which it learns how far the log is committed."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from node.wording import duration
from sim.check.history import SYSTEM, Operation
from sim.check.run.availability import RANK_LIMIT_US, failure, rates
from sim.report.data import Run, Samples, later_gaps
from sim.report.svg import (
    HATCH,
    LabelRow,
    Scale,
    compact,
    crosses,
    decades,
    dots,
    fitting,
    group,
    line,
    path,
    picture,
    rect,
    shortened,
    text,
    text_width,
    ticks,
)

LEFT: Final = 150
RIGHT: Final = 18
NAME_WIDTH: Final = LEFT - 30
"""Room for the names before a row."""
LINE_HEIGHT: Final = 13
PANELS: Final = ("power", "faults", "nodes", "log", "writes", "reads", "age")
CLOSE_PANELS: Final = ("power", "faults", "nodes", "acks", "reads")
TIERS: Final = ("fresh", "stale")
ROLE_LABELS: Final = {"leader": "leader", "follower": "follower", "candidate": "candidate", "precandidate": "pre-candidate"}


@dataclass(slots=True)
class Frame:
    """Drawing area and time range of a panel."""

    run: Run
    x: Scale
    """Converts times (us) to pixels."""
    top: float
    """Upper edge of the panel in pixels."""
    width: float
    """Width of the whole drawing in pixels."""
    origin_us: int
    """Time that the axis labels as 0."""
    close: bool = False
    """True for a close-up, which shows single operations instead of rates."""

    def when(self, us: int) -> str:
        """Format a time relative to `origin_us`."""
        return f"{(us - self.origin_us) / 1e6:.3f} s"

    def visible(self, us: int | None) -> bool:
        """Return whether a time is within the range drawn."""
        return us is not None and self.x.low <= us <= self.x.high


type Panel = Callable[[Frame], tuple[str, float]]
"""Draws a panel. Returns its SVG elements and its height in pixels."""


def timeline(
    run: Run,
    begin_us: int | None = None,
    end_us: int | None = None,
    *,
    panels: Sequence[str] = PANELS,
    width: int = 1180,
    origin_us: int | None = None,
    label: str = "Timeline of the run",
) -> str:
    """Return the timeline as one SVG element.

    Draws [begin_us, end_us], by default the whole run. Times are shown relative to `origin_us`, by default the start of
    the run.
    """
    begin = run.begin_us if begin_us is None else begin_us
    end = run.end_us if end_us is None else end_us
    x = Scale(begin, max(end, begin + 1), LEFT, width - RIGHT)
    origin = run.begin_us if origin_us is None else origin_us
    body: list[str] = []
    top = 16.0
    for name in panels:
        if name in ("log", "age") and "system" in run.verdict:  # neither is known of another program
            continue
        drawn, height = _PANELS[name](Frame(run, x, top, width, origin, panels is not PANELS))
        if drawn:
            body.append(group([drawn], f"panel {name}"))
        top += height
    parts = [HATCH, _cut_lines(run, x, top - 8), *body, _axis(x, origin, top)]
    data = {"begin": begin, "end": max(end, begin + 1), "left": LEFT, "right": width - RIGHT, "origin": origin}
    return picture(parts, width, top + 30, label, "timeline", sized=True, **data)


def _axis(x: Scale, origin: int, bottom: float) -> str:
    low, high = (x.low - origin) / 1e6, (x.high - origin) / 1e6
    narrow = high - low < 5
    parts = [line(x.start, bottom - 8, x.stop, bottom - 8, "axis")]
    labels = LabelRow(bottom + 10, 0, x.stop + RIGHT)
    for value in ticks(low, high, 10 if x.stop > 800 else 6):
        at = x(value * 1e6 + origin)
        parts.append(line(at, bottom - 8, at, bottom - 3, "axis"))
        label = f"{value * 1000:g} ms" if narrow else f"{value:g} s"
        parts.append(labels.label(at, label, "tick"))
    return "".join(parts)


def _cut_lines(run: Run, x: Scale, bottom: float) -> str:
    parts = []
    for cut in run.verdict["cuts"]:
        for at, kind in ((cut["at_us"], "cut-line"), (cut.get("restored_at_us"), "restore-line")):
            if at is not None and x.low <= at <= x.high:
                parts.append(line(x(at), 6, x(at), bottom, kind))
    return "".join(parts)


def _title(frame: Frame, label: str, unit: str) -> str:
    y = frame.top + 12
    return text(8, y, label, "label") + text(8, y + 14, unit, "tick")


def _power(frame: Frame) -> tuple[str, float]:
    parts = []
    y = frame.top
    for domain in frame.run.domains:
        parts.append(text(8, y + 12, shortened(domain, NAME_WIDTH), "label"))
        parts.append(
            rect(
                x=frame.x.start,
                y=y + 2,
                width=frame.x.stop - frame.x.start,
                height=12,
                classes="power-on",
                title=f"{domain}: power on",
                radius=2,
            )
        )
        for begin, end in frame.run.dark.get(domain, ()):
            if end < frame.x.low or begin > frame.x.high:
                continue
            left, right = frame.x(begin), frame.x(end)
            title = f"{domain}: dark from {frame.when(begin)} to {frame.when(end)} ({duration(end - begin)})"
            parts.append(rect(left, y + 2, right - left, 12, "power-off", title))
            if label := fitting(right - left - 4, f"dark {duration(end - begin)}", duration(end - begin)):
                parts.append(text((left + right) / 2, y + 11.5, label, "on-dark", "middle"))
        y += 18
    return "".join(parts), y - frame.top + 10


def _faults(frame: Frame) -> tuple[str, float]:
    """Draw one row for each kind of fault that happened. The height is 0 without faults."""
    parts = []
    y = frame.top
    for kind in dict.fromkeys(fault["kind"] for fault in frame.run.faults):
        parts.append(text(8, y + 12, kind, "label"))
        # Faults of one kind may overlap. Their labels are drawn last, so that no bar covers them.
        row, labels = LabelRow(y + 11.5, frame.x.start, frame.x.stop), []
        for fault in frame.run.faults:
            begin, end = fault["at_us"], fault["until_us"] or frame.run.end_us
            if fault["kind"] != kind or end < frame.x.low or begin > frame.x.high:
                continue
            left, right = frame.x(begin), frame.x(end)
            title = f"{fault['label']}, {kind} {fault['what']}: {frame.when(begin)} to {frame.when(end)}; {fault_counts(fault)}"
            parts.append(rect(x=left, y=y + 2, width=right - left, height=12, classes="fault", title=title, radius=2))
            labels.append(row.label((left + right) / 2, fitting(right - left - 4, fault["what"]), "on-fault"))
        parts += labels
        y += 18
    return "".join(parts), (y - frame.top + 10 if parts else 0.0)


def fault_counts(fault: Mapping[str, Any]) -> str:
    """Describe the counted effects of a fault, such as `dropped bytes 1,024`."""
    counts = [
        duration(count) if name.endswith("_us") else f"{name.replace('_', ' ')} {count:,}"
        for name, count in fault["counts"].items()
    ]
    return ", ".join(counts) or "no data was lost or delayed"


def _nodes(frame: Frame) -> tuple[str, float]:
    parts = []
    y = frame.top
    for samples in frame.run.nodes:
        name = shortened(samples.node, NAME_WIDTH * 0.6)
        parts.append(text(8, y + 13, name, "label"))
        parts.append(text(frame.x.start - 8, y + 13, shortened(samples.domain, NAME_WIDTH - text_width(name)), "tick", "end"))
        for begin, end in frame.run.dark.get(samples.domain, ()):
            if end >= frame.x.low and begin <= frame.x.high:
                left, right = frame.x(begin), frame.x(end)
                parts.append(rect(left, y + 1, right - left, 16, "node-off", f"{samples.node}: no power"))
        for stretch in samples.stretches:
            if stretch.end < frame.x.low or stretch.begin > frame.x.high:
                continue
            left, right = frame.x(stretch.begin), frame.x(stretch.end)
            label = ROLE_LABELS.get(stretch.role, stretch.role)
            term = "" if "system" in frame.run.verdict else f" in term {stretch.term}"
            title = f"{samples.node}: {label}{term}, {frame.when(stretch.begin)} to {frame.when(stretch.end)}"
            parts.append(rect(left, y + 1, right - left, 16, f"role {stretch.role.replace('serving', 'follower')}", title))
            named = stretch.role == "leader"
            choices = [f"term {stretch.term}" if term else label]
            if named and term:
                choices.insert(0, f"leader, term {stretch.term}")
            if content := fitting(right - left - 6, *choices):
                parts.append(text(left + 5, y + 13, content, "on-leader" if named else "on-follower"))
        y += 21
    return "".join(parts), y - frame.top + 10


def _grid(frame: Frame, y: Scale, values: Sequence[float], format_value: Callable[[float], str]) -> str:
    parts = []
    labelled_at = math.inf
    for value in values:
        at = y(value)
        parts.append(line(frame.x.start, at, frame.x.stop, at, "grid"))
        if labelled_at - at >= LINE_HEIGHT:
            parts.append(text(frame.x.start - 8, at + 4, format_value(value), "tick", "end"))
            labelled_at = at
    return "".join(parts)


def _curve(samples: Samples, frame: Frame, name: str, y: Scale) -> list[list[tuple[float, float]]]:
    """Return the points of a node's curve. The curve is interrupted where the node had no power."""
    pieces: list[list[tuple[float, float]]] = [[]]
    dark = frame.run.dark.get(samples.domain, ())
    for row in samples.rows:
        value, t = row.get(name), row["t"]
        if any(begin <= t < end for begin, end in dark) or not frame.visible(t):
            if pieces[-1]:
                pieces.append([])
        elif value is not None:
            if pieces[-1] and any(pieces[-1][-1][0] < frame.x(begin) <= frame.x(t) for begin, _ in dark):
                pieces.append([])
            pieces[-1].append((frame.x(t), y(value)))
    return [piece for piece in pieces if piece]


def _domain_class(frame: Frame, domain: str) -> str:
    return f"d{frame.run.domains.index(domain) % 6}"


def _log(frame: Frame) -> tuple[str, float]:
    height = 96.0
    rows = [*samples.rows for samples in frame.run.nodes]
    high = max((row.get("commit") or 0 for row in rows), default=0)
    y = Scale(0, max(high, 1) * 1.05, frame.top + height, frame.top)
    parts = [_title(frame, "Log", "entries"), _grid(frame, y, ticks(0, high, 3), compact)]
    best, outline = 0, []
    for t, commit in sorted((row["t"], row.get("commit") or 0) for row in rows):
        if commit > best and frame.visible(t):
            best = commit
            outline.append((frame.x(t), y(best)))
    parts.append(
        path(outline, "committed", "committed: the highest index that any node knew to be committed", frame.top + height)
    )
    for samples in frame.run.nodes:
        for piece in _curve(samples, frame, "applied", y):
            title = f"{samples.node} ({samples.domain}): applied"
            parts.append(path(piece, f"curve {_domain_class(frame, samples.domain)}", title))
    return "".join(parts), height + 26


def _write_outages(frame: Frame, height: float) -> str:
    verdict = frame.run.verdict
    gaps = [(f"cut {place}", "gap", outage) for place, outage in enumerate(verdict["write_outages"], 1)]
    gaps += [("not caused by a cut", "gap later", gap) for gap in later_gaps(verdict)]
    # Where labels compete for a place, a close-up shows that of its own cut, and otherwise the longest gap wins.
    gaps.sort(key=lambda row: (row[2].get("at_us") != frame.origin_us, -row[2]["gap_us"]))
    labels = LabelRow(frame.top - 3, frame.x.start, frame.x.stop)
    parts = []
    for cause, classes, outage in gaps:
        begin, end = outage["begin_us"], outage["end_us"]
        if end <= begin or end < frame.x.low or begin > frame.x.high:
            continue
        left, right = frame.x(begin), frame.x(end)
        label = f"{outage['gap_us'] / 1000:.0f} ms"
        title = f"{cause}: no write acknowledged for {label}, from {frame.when(begin)} to {frame.when(end)}"
        parts.append(rect(left, frame.top, max(right - left, 1.5), height, classes, title))
        parts.append(labels.label((left + right) / 2, label, classes.replace("gap", "gap-text")))
    return "".join(parts)


def _acks(run: Run) -> list[Operation]:
    return [o for o in run.operations if o.op == "write" and o.outcome == "ok"]


def _writes(frame: Frame) -> tuple[str, float]:
    height, frame.top = 96.0, frame.top + 12
    span = int(frame.x.high - frame.x.low)
    bin_us = max(20_000, -(-span // 400 // 10_000) * 10_000)
    times = [o.returned for o in _acks(frame.run) if o.returned is not None]
    begins, values = rates(times, int(frame.x.low), int(frame.x.high), bin_us)
    high = max(values, default=0.0)
    y = Scale(0, max(high, 1.0) * 1.05, frame.top + height, frame.top)
    steps = []
    for begin, value in zip(begins, values, strict=True):
        steps += [(frame.x(begin), y(value)), (frame.x(begin + bin_us), y(value))]
    parts = [
        _title(frame, "Writes", "acked per s"),
        _grid(frame, y, ticks(0, high, 3), compact),
        path(steps, "acked", f"acknowledged writes a second, in steps of {bin_us // 1000} ms", frame.top + height),
        _write_outages(frame, height),
    ]
    return "".join(parts), height + 38


def _ack_ticks(frame: Frame) -> tuple[str, float]:
    height, frame.top = 84.0, frame.top + 12
    shown = [o for o in _acks(frame.run) if frame.visible(o.returned)]
    slowest = max(((o.returned or 0) - o.invoke for o in shown), default=1)
    y = Scale(100, max(slowest * 1.3, 10_000), frame.top + height, frame.top, True)
    points = [(frame.x(o.returned or 0), y((o.returned or 0) - o.invoke)) for o in shown]
    parts = [
        _title(frame, "Writes", "time to ack"),
        _grid(frame, y, decades(y.low, y.high), duration),
        _write_outages(frame, height),
        dots(points, "dot write", "each dot is an acknowledged write: when it returned, and how long it took"),
    ]
    return "".join(parts), height + 38


def _reads(frame: Frame) -> tuple[str, float]:
    height = 84.0 if frame.close else 132.0
    queries = [o for o in frame.run.operations if o.op == "query" and frame.visible(o.returned)]
    taken = [(o, (o.returned or 0) - o.invoke) for o in queries]
    slowest = max((time for _, time in taken), default=0)
    y = Scale(100, max(slowest * 1.3, RANK_LIMIT_US * 1.6), frame.top + height, frame.top, True)
    is_ranking = "system" not in frame.run.verdict and frame.run.verdict.get("workload", "ranking") == "ranking"
    parts = [
        _title(frame, "Ranking" if is_ranking else "Reads", "latency"),
        _grid(frame, y, decades(y.low, y.high), duration),
        line(frame.x.start, y(RANK_LIMIT_US), frame.x.stop, y(RANK_LIMIT_US), "limit"),
    ]
    good = [(o, time) for o, time in taken if failure(o) is None]
    for tier in TIERS:
        points = [(frame.x(o.returned or 0), y(time)) for o, time in good if o.tier == tier]
        parts.append(dots(points, f"dot {tier}", f"answers of tier {tier}: {len(points):,}"))
    if points := [(frame.x(o.returned or 0), y(time)) for o, time in good if o.tier == SYSTEM]:
        parts.append(dots(points, "dot fresh", f"answers: {len(points):,}"))
    bad = [
        (frame.x(o.returned or 0), y(time), f"{frame.when(o.invoke)}: {failure(o)}")
        for o, time in taken
        if failure(o) is not None
    ]
    parts.append(crosses(bad[:2000], "failed"))
    # Last, so that no cross covers it.
    parts.append(text(frame.x.stop, y(RANK_LIMIT_US) - 4, f"limit {duration(RANK_LIMIT_US)}", "limit-text", "end"))
    return "".join(parts), height + 26


def _age(frame: Frame) -> tuple[str, float]:
    height = 84.0
    ages = [row["age_us"] for samples in frame.run.nodes for row in samples.rows if row.get("age_us") is not None]
    y = Scale(1000, max([*ages, 100_000]) * 1.3, frame.top + height, frame.top, True)
    parts = [_title(frame, "Staleness", "age of state"), _grid(frame, y, decades(y.low, y.high), duration)]
    for samples in frame.run.nodes:
        for piece in _curve(samples, frame, "age_us", y):
            title = f"{samples.node} ({samples.domain}): age of its state"
            parts.append(path(piece, f"curve {_domain_class(frame, samples.domain)}", title))
    return "".join(parts), height + 24


_PANELS: Final[dict[str, Panel]] = {
    "power": _power,
    "faults": _faults,
    "nodes": _nodes,
    "log": _log,
    "writes": _writes,
    "acks": _ack_ticks,
    "reads": _reads,
    "age": _age,
}
