"""The style of all plots, which matplotlib draws. They are meant for papers and pages: SVG or PDF, with a caption that says what
was measured. Timelines need tooltips and two themes, so `sim.report.svg` draws them."""

from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO, StringIO
from math import isfinite
from pathlib import Path
from textwrap import fill
from typing import Any, Final

lazy import matplotlib
lazy from matplotlib.figure import Figure
lazy from matplotlib.text import Text
lazy from matplotlib.ticker import LogFormatter, LogFormatterMathtext

from node import escape
from node.io import private_files

COLOURS: Final = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#56b4e9", "#e69f00")
"""Okabe and Ito's colours. People with any kind of colour vision can tell them apart."""
STYLE: Final[Any] = {
    "font.size": 8,
    "axes.titlesize": 8,
    "axes.prop_cycle": f"cycler(color={list(COLOURS)})",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "grid.linewidth": 0.3,
    "legend.frameon": False,
    "lines.linewidth": 1,
    "text.parse_math": False,  # a label may have dollar signs
    "svg.fonttype": "none",  # store text as text, not as outlines
    "pdf.fonttype": 42,
    "svg.hashsalt": "bench",  # so that the same figures give the same file
}
_LETTERS_AN_INCH: Final = 23
"""How many letters of a caption fit into an inch."""


@contextmanager
def plotting(to: Path | StringIO, width: float, height: float, caption: str = "", *, private: bool = False) -> Iterator[Any]:
    """Provide an empty matplotlib figure of this size in inches, and `save` it at the end of `with`. `private`: the plot
    may be made of users' data, so that its file is for its owner alone."""
    with matplotlib.rc_context(rc=STYLE):
        canvas = Figure(figsize=(width, height), layout="constrained")
        yield canvas
        save(canvas, to, caption, private=private)


def save(canvas: Any, path: Path | StringIO, caption: str, *, private: bool = False) -> None:
    """Write a plot with a caption in small print below it: to a file, in the format that its name says, or as SVG text. SVG gets
    no date, so that the same figures give the same file. Raises OSError, and ValueError if the file's type is unknown."""
    for axis in (axis for axes in canvas.axes for axis in (axes.xaxis, axes.yaxis)):
        # The labels of a logarithmic axis are formulas by default, and those are not parsed.
        if isinstance(axis.get_major_formatter(), LogFormatterMathtext):
            axis.set_major_formatter("{x:,.12g}")
        if isinstance(axis.get_minor_formatter(), LogFormatterMathtext):
            axis.set_minor_formatter(LogFormatter())
    for text in canvas.findobj(Text):
        text.set_text(escape.lines(text.get_text()))
    if caption:
        canvas.supxlabel(fill(escape.lines(caption), int(_LETTERS_AN_INCH * canvas.get_figwidth())), fontsize=5)
    kind = "svg" if isinstance(path, StringIO) else path.suffix.removeprefix(".")
    options = {"metadata": {"Date": None}} if kind == "svg" else {}
    if private and isinstance(path, Path):
        picture = BytesIO()
        canvas.savefig(picture, format=kind, **options)
        private_files.write_bytes(path, picture.getvalue())
    else:
        canvas.savefig(path, format=kind or None, **options)


def colour(number: int) -> str:
    """Returns the colour of a series, by its number from 0."""
    return COLOURS[number % len(COLOURS)]


def bar(axes: Any, place: float, value: float, high: float, **style: Any) -> None:
    """Draw a horizontal bar. Its error bar reaches up to `high`, and as far down; if `high` is infinite, there is none."""
    error = high - value if isfinite(high) else None
    axes.barh(place, value, xerr=error, error_kw={"linewidth": 0.8, "capsize": 2}, **style)


def legend(canvas: Any, axes: Any, columns: int, title: str | None = None) -> None:
    """Name the series of `axes` above the whole plot, each label once. Pass the plot's title here, because Matplotlib would
    print a `suptitle` over the legend."""
    handles, labels = axes.get_legend_handles_labels()
    named = dict(zip(labels, handles, strict=True))
    canvas.legend(named.values(), named, loc="outside upper center", ncols=columns, title=title, title_fontsize="large")
