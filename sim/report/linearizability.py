"""Draws verdicts: a compact timeline for the terminal, and a self-contained HTML page.

Both show the events of one cell (a register, or one key of a store) in order, at equal distances, with one bar per operation. A
dot marks where the operation takes effect in the linearization, at the earliest time that the order allows. For a history that is
not linearizable, the longest partial linearization is shown.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from node import escape
from node.wording import plural
from sim.check.general.operations import (
    CAS,
    READ,
    CellVerdict,
    Op,
    Outcome,
    Verdict,
    describe,
    printable,
    return_time,
    same,
    show,
)
from sim.report import svg

ROWS: Final = 24
"""Maximum number of operations in the terminal's timeline."""
DRAWN: Final = 300
"""Maximum number of operations in a drawing. Of a longer history, the last ones up to the failure are drawn, or the first ones if
nothing failed."""


@dataclass(slots=True)
class Bar:
    """An operation in a picture. Positions count the events shown, from 0."""

    op: Op
    start: int
    end: int | None
    """None if it never returned, or returned after the last event shown."""
    point: float | None
    """Position at which it takes effect, between two events."""
    order: int | None
    """Its position in the linearization, from 1."""
    illegal: bool
    """True for the operation that no order explains."""


def bars(ops: Sequence[Op], cell: CellVerdict, most: int) -> list[Bar]:
    """Return the bars of a cell's operations, in order of invocation. `most`: maximum number of bars."""
    own = [number for number, op in enumerate(ops) if same(op.key, cell.key)]
    own.sort(key=lambda number: (ops[number].invoke, number))
    own = [number for number in own if ops[number].returned is not None or ops[number].kind != READ]
    order = cell.linearization or (cell.partials[0] if cell.partials else [])
    points: dict[int, int] = {}
    latest: int | None = None
    for number in order:
        invoke = ops[number].invoke
        latest = invoke if latest is None else max(latest, invoke)
        points[number] = latest
    places = {number: place for place, number in enumerate(order, 1)}
    if cell.failed is None:
        chosen = own[:most]
    else:
        end = return_time(ops[cell.failed])
        before = [number for number in own if ops[number].invoke <= end]
        if len(before) > most:
            # Keep the latest operations. Those without an answer are kept only if they are part of the linearization.
            before = [n for n in before if ops[n].returned is not None or n in points or n == cell.failed]
            before.sort(key=lambda number: _return_time_or(ops[number], end))
            before = before[-most:]
        chosen = sorted({*before, cell.failed}, key=lambda number: (ops[number].invoke, number))
    times: dict[tuple[int, int, int], int] = {}
    for number in chosen:
        op = ops[number]
        times[(op.invoke, 0, number)] = 0
        if op.returned is not None and (cell.failed is None or op.returned <= return_time(ops[cell.failed])):
            times[(op.returned, 1, number)] = 0
    for position, time in enumerate(sorted(times)):
        times[time] = position
    invokes = sorted((time[0], position) for time, position in times.items() if time[1] == 0)
    found = []
    for number in chosen:
        op = ops[number]
        start = times[(op.invoke, 0, number)]
        point = None
        if number in points:
            # An operation takes effect right after an invocation. If that is not shown, use the last shown invocation before it.
            shown = [position for invoke, position in invokes if invoke <= points[number]]
            point = float(max(start, max(shown, default=start)))
        end_at = times.get((op.returned, 1, number)) if op.returned is not None else None
        found.append(Bar(op, start, end_at, point, places.get(number), number == cell.failed))
    # Operations that take effect between the same two events are drawn side by side, in order.
    gaps: dict[float, list[Bar]] = {}
    for bar in sorted((bar for bar in found if bar.point is not None), key=lambda bar: bar.order or 0):
        assert bar.point is not None
        gaps.setdefault(bar.point, []).append(bar)
    for gap, sharing in gaps.items():
        for place, bar in enumerate(sharing, 1):
            bar.point = gap + place / (len(sharing) + 1)
    return found


def _return_time_or(op: Op, otherwise: int) -> int:
    return otherwise if op.returned is None else op.returned


def client(op: Op) -> str:
    """Return the name of the operation's process."""
    return f"process {printable(str(op.process))}"


def timeline(ops: Sequence[Op], cell: CellVerdict, width: int = 100) -> list[tuple[str, bool]]:
    """Return one line per operation, with a flag that is true for the operation that no order explains. `width`: characters of
    the terminal."""
    shown = bars(ops, cell, ROWS)
    if not shown:
        return []
    last = max(max(bar.start, bar.end or 0) for bar in shown)
    names = [client(bar.op) for bar in shown]
    texts = [describe(bar.op) for bar in shown]
    name_width = max(map(len, names))
    text_width = min(max(map(len, texts)), 44)
    room = max(width - name_width - text_width - 12, 20)
    step = min(2.0, (room - 2) / (last + 2))
    lines = []
    for bar, name, text in zip(shown, names, texts, strict=True):
        begin = round(bar.start * step)
        end = round((last + 1) * step) if bar.end is None else max(round(bar.end * step), begin + 1)
        drawn = [" "] * begin + ["├"] + ["─"] * (end - begin - 1) + ["▸" if bar.end is None else "┤"]
        if bar.point is not None:
            drawn[min(max(round(bar.point * step), begin), end)] = "●"
        if bar.illegal:
            drawn.append(" ✗")
        order = f"{bar.order:>4}" if bar.order is not None else "    "
        short = text if len(text) <= text_width else text[: text_width - 3] + "..."
        lines.append((f"{order}  {name:<{name_width}}  {short:<{text_width}}  {''.join(drawn)}", bar.illegal))
    return lines


_STYLE: Final = """
:root{color-scheme:light dark;--ink:#1b1f24;--quiet:#667079;--paper:#fff;--read:#7aa7d9;--change:#e0b04f;--cas:#9b87c9;
--bad:#d3342f;--grid:#e7e9ec}
@media(prefers-color-scheme:dark){:root{--ink:#e4e7ea;--quiet:#98a2ab;--paper:#16191d;--read:#48719f;--change:#9c7526;
--cas:#6b589c;--bad:#ff6b61;--grid:#2a2f35}}
body{font:14px/1.5 system-ui,sans-serif;color:var(--ink);background:var(--paper);margin:24px}
h1{font-size:20px;margin:0 0 4px}p{margin:4px 0;max-width:100ch}.bad{color:var(--bad);font-weight:600}
.quiet{color:var(--quiet)}.scroll{overflow-x:auto;border:1px solid var(--grid);margin:12px 0}
svg text{font:11px system-ui,sans-serif;fill:var(--ink)}svg .name{fill:var(--quiet)}
.read{fill:var(--read)}.change{fill:var(--change)}.cas{fill:var(--cas)}.illegal{fill:var(--bad)}
.open{opacity:.55}.point{fill:var(--ink)}.grid{stroke:var(--grid)}svg .white{fill:#fff}
svg .order{font-size:8px}
code{font:12px ui-monospace,monospace}
"""

_SCROLL: Final = "<script>for(const e of document.querySelectorAll('.scroll'))e.scrollLeft=e.scrollWidth</script>"
"""Scrolls to the failure when the page opens."""

_LANE: Final = 26
_STEP: Final = 66
_LEFT: Final = 110
_NAME: Final = 28
"""Maximum number of characters in the name of a lane."""


def page(ops: Sequence[Op], verdict: Verdict, title: str) -> str:
    """Return one self-contained HTML page: the verdict, and a drawing of the failed cell or of the first cells."""
    parts = [
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{escape.html(title)}</title><style>{_STYLE}</style>'
        f"<h1>{escape.html(title)}</h1>"
    ]
    kind = ' class="bad"' if verdict.outcome is Outcome.NOT else ""
    parts.append(
        f"<p><span{kind}>{verdict.outcome.value}</span>: {verdict.operations:,} operations on {len(verdict.cells):,} "
        f"{plural('cell', len(verdict.cells))}, {verdict.seconds:.3f} s</p>"
    )
    parts.append(
        '<p class="quiet">Events in their order from left to right. A bar is an operation from its invocation to its return; '
        "a pale bar did not return, or not before the failure. A dot shows where the operation takes effect in the "
        f"{'longest partial ' if verdict.outcome is Outcome.NOT else ''}linearization; the number is its position there.</p>"
    )
    failure = verdict.failure
    for cell in verdict.cells[:10] if failure is None else [failure]:
        parts.append(f"<h2>{escape.html('the register' if cell.key is None else 'key ' + show(cell.key))}</h2>")
        parts += [f"<p>{escape.html(line)}</p>" for line in describe_cell(ops, cell)]
        parts.append(f'<div class="scroll">{drawing(ops, cell)}</div>')
    parts.append(_SCROLL if failure is not None else "")
    return "".join(parts) + "</html>\n"


def describe_cell(ops: Sequence[Op], cell: CellVerdict) -> list[str]:
    """Describe the result for one cell."""
    if cell.outcome is Outcome.UNDECIDED:
        return [f"undecided: {cell.reason}"]
    if cell.failed is None:
        return [f"{cell.operations} operations, decided by {cell.method}"]
    op = ops[cell.failed]
    where = f" (line {op.line})" if op.line is not None else ""
    lines = [f"cannot be explained: {client(op)}: {describe(op)}{where}"]
    lines.append("all operations that returned earlier can be explained")
    if cell.values:
        held = ", ".join(show(value) for value in cell.values[:6])
        more = ", ..." if len(cell.values) > 6 else ""
        lines.append(f"possible values when it returned: {held}{more}")
    return lines


def drawing(ops: Sequence[Op], cell: CellVerdict, most: int = DRAWN, step: int = _STEP) -> str:
    """Return the SVG of one cell, with at most `most` operations and `step` pixels from one event to the next.

    Each process has its own lane, a horizontal row for its bars. The process gets further lanes for operations that
    began before an earlier one had returned.
    """
    shown = bars(ops, cell, most)
    left = max([_LEFT, *(round(svg.text_width(client(bar.op)[:_NAME])) + 12 for bar in shown)])
    last = max((max(bar.start, bar.end or 0) for bar in shown), default=0) + 1
    lanes: list[tuple[int, object]] = []
    place_of: list[int] = []
    for bar in shown:
        end = last + 1 if bar.end is None else bar.end
        free = (lane for lane, (until, who) in enumerate(lanes) if who == bar.op.process and until < bar.start)
        lane = next(free, len(lanes))
        if lane == len(lanes):
            lanes.append((end, bar.op.process))
        lanes[lane] = (end, bar.op.process)
        place_of.append(lane)
    width, height = left + (last + 1) * step + 20, len(lanes) * _LANE + 20
    parts = []
    named: set[int] = set()
    for bar, lane in zip(shown, place_of, strict=True):
        y = 10 + lane * _LANE
        if lane not in named:
            named.add(lane)
            parts += [svg.text(6, y + 14, client(bar.op)[:_NAME], "name"), svg.line(left, y + 22, width, y + 22, "grid")]
        x = left + bar.start * step
        x2 = left + (last if bar.end is None else bar.end) * step
        kind = "illegal" if bar.illegal else {READ: "read", CAS: "cas"}.get(bar.op.kind, "change")
        fading = " open" if bar.end is None else ""
        line = f", line {bar.op.line}" if bar.op.line is not None else ""
        order = f"; number {bar.order} in the order" if bar.order is not None else ""
        length = max(x2 - x, 8)
        drawn = [svg.rect(x, y, length, 20, kind + fading, radius=3)]
        later = (left + other.start * step for other, at in zip(shown, place_of, strict=True) if at == lane)
        inside, beside = _label(bar.op, length), _label(bar.op, min((at for at in later if at > x), default=width) - x - length)
        if len(beside) > len(inside):
            drawn.append(svg.text(x + length + 4, y + 14, beside))
        else:
            drawn.append(svg.text(x + 5, y + 14, inside, "white" if bar.illegal else ""))
        if bar.point is not None:
            px = left + round(bar.point * step)
            drawn += [svg.circle(px, y + 20, 3.5, "point"), svg.text(px + 5, y + 24, str(bar.order), "name order")]
        parts.append(svg.group(drawn, title=f"{client(bar.op)}: {describe(bar.op)}{line}{order}"))
    return svg.picture(parts, width, height, "The operations of each process", sized=True)


def _label(op: Op, width: int) -> str:
    """Return as much of the description as fits."""
    text = describe(op)
    most = max(width // 6 - 1, 3)
    return text if len(text) <= most else text[: most - 1] + "…"
