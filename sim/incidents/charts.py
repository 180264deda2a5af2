"""Draws what happened in each configuration of an incident: the nodes' power, what the users got, and the load beside the
capacity. All charts of an incident have the same scales, so that they can be compared by eye."""

from collections.abc import Sequence
from typing import Final

from sim.incidents.compare import Outcome
from sim.incidents.incident import NODES
from sim.report.html import style
from sim.report.svg import HATCH, LabelRow, Scale, line, path, picture, rect, text, text_width, ticks

WIDTH: Final = 380
"""A chart is about as wide as a phone, so its letters stay legible there."""
HEIGHT: Final = 272
LEFT: Final = 42
RIGHT: Final = WIDTH - 8
POWER_TOP: Final = 32
ROW: Final = 10
ANSWERS: Final = (146, 86)
LOAD: Final = (252, 172)
"""The lower and the upper edge of a panel."""
LEGEND: Final = {
    "answered-fresh": "fresh ranking in time",
    "answered-otherwise": "stale or popular items",
    "unanswered": "no answer in time",
    "power-on": "node has power",
    "power-off": "no power",
    "requests": "new requests",
    "retries": "retries",
    "capacity": "capacity",
}
"""A class of `style.css` -> what it shows."""


def result_of(outcome: Outcome) -> str:
    """Returns what a chart shows, in a few words."""
    again_s = outcome.goodput["well_again_s"]
    words = f"{outcome.share:.1%} answered in time"
    if outcome.is_down_at_end:
        return f"{words}; never recovered"
    return f"{words}; last dip {again_s:g} s after power was back" if again_s else words


def chart(outcome: Outcome, among: Sequence[Outcome]) -> str:
    """Returns the chart of one configuration, for a page that has the style sheet."""
    return picture([HATCH, *_parts(outcome, among)], WIDTH, HEIGHT, f"{outcome.name}: {result_of(outcome)}", "timeline")


def swatch(kind: str) -> str:
    """Returns the small picture that stands before an entry of `LEGEND`."""
    return picture([_swatch(kind, 0, 0)], 14, 12, "", "timeline swatch", sized=True)


def _swatch(kind: str, x: float, y: float) -> str:
    return line(x, y + 6, x + 14, y + 6, kind) if kind == "capacity" else rect(x, y, 14, 12, kind, radius=2)


def all_charts(outcomes: Sequence[Outcome]) -> str:
    """Returns a picture that needs no page: the legend, and the charts in two columns."""
    gap, head, top = 24, 36, 56
    width, height = 2 * WIDTH + 2 * gap, top + (len(outcomes) + 1) // 2 * (head + HEIGHT + 8)
    parts = [f"<style>{style('style.css')}</style>", HATCH, rect(0, 0, width, height, "paper")]

    x, y = gap / 2, 8
    for kind, label in LEGEND.items():
        if kind == "requests":  # one line for each panel
            x, y = gap / 2, y + 20
        parts += [_swatch(kind, x, y), text(x + 19, y + 10, label)]
        x += text_width(label) + 20

    for number, outcome in enumerate(outcomes):
        row, column = divmod(number, 2)
        parts.append(f'<g transform="translate({gap / 2 + column * (WIDTH + gap):g} {top + head + row * (head + HEIGHT + 8)})">')
        parts += [text(0, -20, outcome.name.capitalize(), "heading"), text(0, -5, result_of(outcome))]
        parts += [*_parts(outcome, outcomes), "</g>"]
    return picture(parts, width, height, "What users got in each configuration", "timeline", sized=True)


def _parts(outcome: Outcome, among: Sequence[Outcome]) -> list[str]:
    x = Scale(0, max(len(one.goodput["seconds"]) for one in among), LEFT, RIGHT)
    most_sent = max(sent for one in among for *_, sent in one.goodput["seconds"])
    most_load = max(most_sent, *(per_s for _, per_s in outcome.capacity))
    axis = LabelRow(HEIGHT - 5, 0, WIDTH)
    return [
        *_power(outcome, x),
        *_answers(outcome, x),
        *_load(outcome, x, Scale(0, most_load, *LOAD)),
        *_marks(outcome, x),
        *(axis.label(x(at_s), f"{at_s:g} s", "tick") for at_s in ticks(0, x.high, 6)),
    ]


def _power(outcome: Outcome, x: Scale) -> list[str]:
    parts = []
    end = x(len(outcome.goodput["seconds"]))
    for number, node in enumerate(NODES):
        y = POWER_TOP + number * ROW
        parts += [text(LEFT - 5, y + 8, node, "tick", "end"), rect(LEFT, y, end - LEFT, ROW - 2, "power-on")]
        for at_s, until_s in (span for name, *span in outcome.dark if name == node):
            title = f"{node} has no power from {at_s:.1f} to {until_s:.1f} s"
            parts.append(rect(x(at_s), y, min(x(until_s), end) - x(at_s), ROW - 2, "power-off", title))
    return parts


def _answers(outcome: Outcome, x: Scale) -> list[str]:
    y = Scale(0, 1, *ANSWERS)
    parts = [_title("What users got", y), *(text(LEFT - 5, y(share) + 4, f"{share:.0%}", "tick", "end") for share in (0, 1))]
    # Each area covers the lower part of the one before it.
    for place, kind in enumerate(("unanswered", "answered-otherwise", "answered-fresh")):
        shares = [second[place] / second[0] if second[0] else 0.0 for second in outcome.goodput["seconds"]]
        parts.append(_area(shares, x, y, kind))
    return parts


def _load(outcome: Outcome, x: Scale, y: Scale) -> list[str]:
    seconds = outcome.goodput["seconds"]
    ends_s = [*(at_s for at_s, _ in outcome.capacity[1:]), len(seconds)]
    steps = zip(outcome.capacity, ends_s, strict=True)
    capacity = [(x(min(edge, len(seconds))), y(per_s)) for (at_s, per_s), end_s in steps for edge in (at_s, end_s)]
    return [
        _title("Requests a second", y),
        *(text(LEFT - 5, y(value) + 4, f"{value:g}", "tick", "end") for value in ticks(0, y.high, 3)),
        _area([sent for *_, sent in seconds], x, y, "retries"),
        _area([asked for asked, *_ in seconds], x, y, "requests"),
        path(capacity, "capacity", LEGEND["capacity"]),
        line(LEFT, y(0), RIGHT, y(0), "axis"),
    ]


def _title(words: str, y: Scale) -> str:
    return text(RIGHT, y.stop - 6, words, "label", "end")


def _area(values: Sequence[float], x: Scale, y: Scale, kind: str) -> str:
    points = [(x(second + edge), y(value)) for second, value in enumerate(values) for edge in (0, 1)]
    return path(points, kind, LEGEND[kind], close_at=y(0))


def _marks(outcome: Outcome, x: Scale) -> list[str]:
    """Mark the first loss of power, and the moment from which all nodes have it again."""
    if not outcome.dark:
        return []
    marks = [(min(at_s for _, at_s, _ in outcome.dark), "power lost", "cut-line")]
    if outcome.restored_s is not None:
        marks.append((outcome.restored_s, "power back", "restore-line"))

    parts = []
    for row, (at_s, words, kind) in enumerate(marks):
        y = 12 + 13 * row
        is_at_right = x(at_s) + text_width(words) > WIDTH
        parts.append(line(x(at_s), y - 9, x(at_s), LOAD[0], kind))
        parts.append(text(x(at_s) + (-4 if is_at_right else 4), y, words, anchor="end" if is_at_right else "start"))
    return parts
