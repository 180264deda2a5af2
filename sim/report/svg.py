"""Builds the SVG elements of all timelines: scales, axes, shapes. Colours are CSS classes, so that one drawing supports two
themes."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from node import escape

HATCH: Final = (
    '<defs><pattern id="hatch" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">'
    '<rect width="6" height="6" class="off-ground"/><rect width="2.2" height="6" class="off-stripe"/></pattern></defs>'
)
"""The pattern that fills periods without power. A drawing that contains such periods must include it."""


@dataclass(slots=True)
class Scale:
    """Maps values in [low, high] to pixels in [start, stop], linearly or logarithmically."""

    low: float
    high: float
    start: float
    stop: float
    logarithmic: bool = False

    def __call__(self, value: float) -> float:
        """Return the position of a value in pixels. Values outside the range are drawn at its edge."""
        low, high, value = self.low, self.high, min(max(value, self.low), self.high)
        if self.logarithmic:
            low, high, value = math.log(low), math.log(high), math.log(value)
        return self.start + (self.stop - self.start) * ((value - low) / (high - low) if high > low else 0.0)


def ticks(low: float, high: float, most: int) -> list[float]:
    """Return about `most` round values from low to high, with steps of 1, 2 or 5 times a power of ten."""
    span = max(high - low, 1e-12)
    rough = span / max(most, 1)
    power = 10.0 ** math.floor(math.log10(rough))
    step = next(power * factor for factor in (1, 2, 5, 10) if power * factor >= rough * 0.999)
    first = math.ceil(low / step - 1e-9)
    return [round(number * step, 10) for number in range(first, math.floor(high / step + 1e-9) + 1)]


def decades(low: float, high: float) -> list[float]:
    """Return the powers of ten from low to high."""
    first, last = math.ceil(math.log10(low) - 1e-9), math.floor(math.log10(high) + 1e-9)
    return [10.0**power for power in range(first, last + 1)]


def number(value: float) -> str:
    """Format a coordinate with at most one decimal."""
    return f"{value:.1f}".removesuffix(".0")


def compact(value: float) -> str:
    """Format a count for an axis: 1500 -> 1.5k."""
    for size, suffix in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if abs(value) >= size:
            return f"{value / size:.4g}{suffix}"
    return f"{value:.4g}"


def picture(
    parts: Iterable[str], width: float, height: float, label: str, classes: str = "", sized: bool = False, **data: int
) -> str:
    """Return a whole drawing. `label` describes it to those who cannot see it. Unless it is `sized`, it is as wide as the page
    allows. `data`: attributes `data-NAME` for scripts."""
    named = f' class="{classes}"' if classes else ""
    size = f' width="{number(width)}" height="{number(height)}"' if sized else ""
    values = "".join(f' data-{name}="{value}"' for name, value in data.items())
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg"{named} viewBox="0 0 {number(width)} {number(height)}"{size} role="img" '
        f'aria-label="{escape.html(label)}"{values}>{"".join(parts)}</svg>'
    )


def group(parts: Iterable[str], classes: str = "", title: str = "") -> str:
    """Return elements with a common class or tooltip."""
    named = f' class="{classes}"' if classes else ""
    return f"<g{named}>{_tooltip(title)}{''.join(parts)}</g>"


def _tooltip(title: str) -> str:
    return f"<title>{escape.html(title)}</title>" if title else ""


def text(x: float, y: float, content: str, classes: str = "", anchor: str = "start") -> str:
    """Return one line of text."""
    named = f' class="{classes}"' if classes else ""
    placed = "" if anchor == "start" else f' text-anchor="{anchor}"'
    return f'<text x="{number(x)}" y="{number(y)}"{named}{placed}>{escape.html(content)}</text>'


def _letter_width(letter: str) -> float:
    if letter in " .,:-fijlrt":
        return 4.6
    return 11.5 if letter in "mwMW" else 7.9


def text_width(content: str) -> float:
    """Estimate the width of a text of 11 px. The reader's font is not known, so this assumes a wide one: DejaVu Sans, bold."""
    return sum(_letter_width(letter) for letter in content)


def fitting(width: float, *choices: str) -> str:
    """Return the first text that is not wider than `width`; an empty one if there is none."""
    return next((choice for choice in choices if text_width(choice) <= width), "")


def shortened(content: str, width: float) -> str:
    """Return as much of a text as fits into `width`. If a part is left out, it ends with an ellipsis."""
    return fitting(width, content, *(content[:length] + "…" for length in range(len(content) - 1, 0, -1)))


class LabelRow:
    """Labels on one line between `start` and `stop`. One that would overprint an earlier one is left out, so the shape that it
    describes needs a tooltip."""

    def __init__(self, y: float, start: float, stop: float) -> None:
        self._y = y
        self._start = start
        self._stop = stop
        self._taken: list[tuple[float, float]] = []

    def label(self, middle: float, content: str, classes: str) -> str:
        """Return a text that is centred at `middle`, or as near as the ends of the row allow. Empty if that place is taken."""
        half = text_width(content) / 2
        middle = min(max(middle, self._start + half), self._stop - half)
        left, right = middle - half - 2, middle + half + 2
        if not content or any(left < end and begin < right for begin, end in self._taken):
            return ""
        self._taken.append((left, right))
        return text(middle, self._y, content, classes, "middle")


def rect(x: float, y: float, width: float, height: float, classes: str, title: str = "", radius: float = 0) -> str:
    """Return a rectangle. `title` is its tooltip."""
    rounded = f' rx="{number(radius)}"' if radius else ""
    return (
        f'<rect x="{number(x)}" y="{number(y)}" width="{number(max(width, 0.5))}" height="{number(height)}"{rounded} '
        f'class="{classes}">{_tooltip(title)}</rect>'
    )


def line(x1: float, y1: float, x2: float, y2: float, classes: str) -> str:
    return f'<line x1="{number(x1)}" y1="{number(y1)}" x2="{number(x2)}" y2="{number(y2)}" class="{classes}"/>'


def circle(x: float, y: float, radius: float, classes: str) -> str:
    return f'<circle cx="{number(x)}" cy="{number(y)}" r="{number(radius)}" class="{classes}"/>'


def path(points: Sequence[tuple[float, float]], classes: str, title: str = "", close_at: float | None = None) -> str:
    """Return a line through points. With `close_at`, return the area between the line and that height."""
    if not points:
        return ""
    steps = "L".join(f"{number(x)} {number(y)}" for x, y in points)
    if close_at is not None:
        steps = f"{number(points[0][0])} {number(close_at)}L{steps}L{number(points[-1][0])} {number(close_at)}Z"
    return f'<path d="M{steps}" class="{classes}">{_tooltip(title)}</path>'


def dots(points: Iterable[tuple[float, float]], classes: str, title: str = "") -> str:
    """Return many dots as one short path, drawn with round line ends. Positions are rounded to half a pixel. Dots at the same
    position are drawn once."""
    seen = dict.fromkeys((round(x * 2) / 2, round(y * 2) / 2) for x, y in points)
    if not seen:
        return ""
    steps = "".join(f"M{number(x)} {number(y)}h0" for x, y in seen)
    return f'<path d="{steps}" class="{classes}">{_tooltip(title)}</path>'


def crosses(points: Iterable[tuple[float, float, str]], classes: str, size: float = 3.5) -> str:
    """Return one cross per point (x, y, tooltip)."""
    return "".join(
        f'<path d="M{number(x - size)} {number(y - size)}l{number(2 * size)} {number(2 * size)}'
        f'm0 {number(-2 * size)}l{number(-2 * size)} {number(2 * size)}" class="{classes}">'
        f"<title>{escape.html(title)}</title></path>"
        for x, y, title in points
    )
