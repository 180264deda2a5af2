"""What all sections of docs/reference/benchmarks.md share: the sentences on the conditions, the rule for figures that are too
uncertain to print, and Markdown. The terminal and the JSON output show every figure and every setting instead."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import floor, log10
from textwrap import fill
from typing import Final

from node import escape
from node.wording import counted, duration
from sim.bench.machine import HostDescription
from sim.bench.ratios import ratio_text
from sim.bench.statistics import Interval

DASH: Final = "-"
"""Replaces a figure that is too uncertain."""
NOT_MEASURED: Final = "n/a"
BASELINE: Final = "1"
"""Among ratios, the cell of the system with which the others are compared."""
WIDEST_INTERVAL: Final = 0.5
"""The widest confidence interval with which a figure is printed: from its low to its high end, as a share of the figure."""
LINE_LENGTH: Final = 140
_UNBROKEN: Final = re.compile(r"`[^`]*`|\[[^\]]*\]\(")
"""Code and the text of links stay on one line, so that a search finds them."""
_NAMES: Final = {"raft": "Raft", "bft": "BFT", "nats": "NATS", "pysyncobj": "PySyncObj"}
_COMPILED: Final = "[compiled nodes](../how-to/install.md#compiled-nodes)"
_INSTALLATIONS: Final = {
    "compiled": f"The figures need {_COMPILED}.",
    "interpreted": f"The figures are of the interpreted nodes that a plain `pip install` gives you, and need no {_COMPILED}.",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """How the figures of real processes were measured."""

    machine: HostDescription
    """From `sim.bench.machine.describe_machine`."""
    repetitions: int
    length: str = ""
    """How long a repetition lasts, such as `3 s`."""
    competitors: Mapping[str, str] = field(default_factory=dict)
    """Name -> version."""

    def paragraph(self) -> str:
        """Returns Markdown that says which installation the figures need, and how they were measured."""
        return f"{_INSTALLATIONS[self.machine['nodes']]} {escape.markdown(self._sentences('They'))}"

    def caption(self) -> str:
        """Returns the plain text below a plot, which lets a reader cite it without the page."""
        return self._sentences(f"These figures of {self.machine['nodes']} nodes")

    def legend(self) -> str:
        """Returns the sentences that explain the cells of `figure_table`."""
        if self.repetitions == 1:
            return "Each figure is of a single run, and so has no confidence interval."
        return (
            "A figure is the mean of the runs, and a ± or a range in parentheses gives its 95 % confidence interval. A dash "
            "replaces a figure whose interval is wider than half its value. A figure without an interval is of a single run."
        )

    def _sentences(self, subject: str) -> str:
        machine = self.machine
        software = f"Python {machine['python']}"
        if "ridethrough" in machine:  # a stored result may lack it
            software = f"release {machine['ridethrough']} and {software}"
        runs = "once" if self.repetitions == 1 else f"{self.repetitions} times"
        if self.length:
            runs += f" for {self.length}"
        if self.competitors:
            runs += f", beside {series([f'{proper_name(name)} {version}' for name, version in self.competitors.items()])}"
        return (
            f"{subject} were measured on {machine['date']} with {software}. All processes shared "
            f"{counted(machine['cores'], 'core')} ({machine['cpu']}), and one fdatasync took "
            f"{duration(machine['fdatasync_us'])}. Each measurement ran {runs}."
        )


def proper_name(system: str) -> str:
    """Returns the name of a system in results as a sentence spells it."""
    return _NAMES.get(system, system)


def series(words: Sequence[str]) -> str:
    """Returns a phrase such as `a, b and c`."""
    return f"{', '.join(words[:-1])} and {words[-1]}" if len(words) > 1 else "".join(words)


def _is_too_uncertain(found: Interval) -> bool:
    return found.repetitions > 1 and found.high - found.low > WIDEST_INTERVAL * found.middle


def mean(found: Interval | None) -> str:
    """Returns the cell of a mean, with three significant digits, such as `52,100 ± 900`. None: it was not measured."""
    if found is None:
        return NOT_MEASURED
    if _is_too_uncertain(found):
        return DASH
    if not found.middle:
        return "0"
    place = 2 - floor(log10(float(f"{found.middle:.3g}")))  # of the last digit after the point; 999.7 counts as 1,000
    values = [found.middle]
    if found.repetitions > 1:
        values.append(max(found.high - found.middle, 10**-place))  # `± 0` would claim that the figure is exact
    return " ± ".join(f"{round(value, place):,.{max(place, 0)}f}" for value in values)


def ratio(found: Interval | None) -> str:
    """Returns the cell of a ratio, such as `7.7 (7.12 to 8.32)`. None: it was not measured."""
    if found is None:
        return NOT_MEASURED
    return DASH if _is_too_uncertain(found) else ratio_text(found)


def is_figure(cell: str) -> bool:
    """Returns whether `mean` or `ratio` has put a figure into the cell."""
    return cell not in (NOT_MEASURED, BASELINE, DASH)


def figure_table(columns: Sequence[str], rows: Sequence[Sequence[str]], labels: int) -> str:
    """Returns a table without the rows that have no figure. The first `labels` cells of a row say what was measured, and the
    others are from `mean` and `ratio`. A first cell that repeats the one above it stays empty."""
    body, uncertain, above = [], [], ""
    for row in rows:
        if any(map(is_figure, row[labels:])):
            body.append(["" if row[0] == above else row[0], *row[1:]])
            above = row[0]
        elif DASH in row[labels:]:
            uncertain.append(", ".join(row[:labels]))
    parts = [table(columns, body)] if body else []
    if uncertain:  # without a word, the lack of our strongest competitor would flatter us
        parts.append(escape.markdown(f"These rows varied too much for any figure, and are left out: {'; '.join(uncertain)}."))
    return "\n\n".join(parts)


def table(columns: Sequence[str], body: Sequence[Sequence[str]]) -> str:
    """Returns a table in Markdown."""
    lines = [columns, *body]
    head, *rest = (f"| {' | '.join(map(escape.markdown, line))} |" for line in lines)
    return "\n".join([head, "|" + " --- |" * len(columns), *rest])


def bullets(*items: str) -> str:
    """Returns a list in Markdown."""
    # The nodes' logs help whoever runs the command, but not the reader of the page.
    without_logs = [item.partition(" Last log lines:")[0] for item in items]
    return "\n".join(f"- {escape.markdown(item)}" for item in without_logs)


def joined(*parts: str) -> str:
    """Returns a section from blocks of Markdown, of which empty ones are skipped. Long lines of text are wrapped."""
    text = "\n\n".join(filter(None, parts))
    return "\n".join(map(_wrapped, text.splitlines()))


def _wrapped(line: str) -> str:
    if line.startswith(("|", "#", "![")):
        return line
    indent = "  " if line.startswith("- ") else ""
    glued = _UNBROKEN.sub(lambda found: found[0].replace(" ", "\0"), line)
    wrapped = fill(glued, LINE_LENGTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return wrapped.replace("\0", " ")
