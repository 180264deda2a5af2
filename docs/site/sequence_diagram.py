"""Sphinx extension that draws the Mermaid sequence diagrams in the documentation as SVG, without Mermaid."""

import re
from html import escape
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

PARTICIPANT = re.compile(r"participant (\w+)(?: as (.+))?")
MESSAGE = re.compile(r"(\w+)->>(\w+): (.+)")
NOTE = re.compile(r"Note over (\w+)(?:,(\w+))?: (.+)")
LANE, ROW, TOP = 200, 36, 40
LETTER = 7.5
"""Average width of a letter, for the boxes of notes."""


def svg(text: str) -> str:
    """Returns a Mermaid sequence diagram as SVG. Raises ValueError if it contains anything but participants, plain
    messages and notes."""
    lanes: dict[str, int] = {}
    parts: list[str] = []
    y = TOP + 12
    for line in filter(None, map(str.strip, text.splitlines()[1:])):
        if found := PARTICIPANT.fullmatch(line):
            x = lanes[found[1]] = LANE // 2 + LANE * len(lanes)
            parts.append(f'<text class="participant" x="{x}" y="{TOP - 16}">{escape(found[2] or found[1])}</text>')
        elif (found := MESSAGE.fullmatch(line)) and found[1] in lanes and found[2] in lanes:
            y += ROW
            parts.append(arrow(lanes[found[1]], lanes[found[2]], y, found[3]))
        elif (found := NOTE.fullmatch(line)) and found[1] in lanes and (found[2] or found[1]) in lanes:
            y += ROW
            parts.append(note(lanes[found[1]], lanes[found[2] or found[1]], y, found[3]))
        else:
            raise ValueError(f"cannot draw {line!r}; sequence_diagram.py knows only participants, ->> between them, and notes")
    height = y + 20
    lines = [f'<line class="lane" x1="{x}" y1="{TOP}" x2="{x}" y2="{height}"/>' for x in lanes.values()]
    width = LANE * len(lanes)
    return (
        f'<svg class="sequence-diagram" viewBox="0 0 {width} {height}" width="{width}" role="img" aria-label="sequence diagram">'
        f'<defs><marker id="arrow" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8" orient="auto">'
        f'<path d="M0 0 8 4 0 8z"/></marker></defs>{"".join(lines + parts)}</svg>'
    )


def arrow(start: int, end: int, y: int, text: str) -> str:
    """Returns an arrow with its text above it. If `start` equals `end`, returns a loop with its text beside it."""
    if start == end:
        path, x, anchor, text_y = f"M{start} {y - 14}h28v14h-27", start + 36, "start", y - 3
    else:
        path, x, anchor, text_y = f"M{start} {y}H{end}", (start + end) // 2, "middle", y - 6
    label = f'<text x="{x}" y="{text_y}" text-anchor="{anchor}">{escape(text)}</text>'
    return f'<path class="message" d="{path}" marker-end="url(#arrow)"/>{label}'


def note(start: int, end: int, y: int, text: str) -> str:
    """Returns a box with text over the lanes from `start` to `end`."""
    x, width = (start + end) // 2, max(abs(end - start), round(len(text) * LETTER)) + 16
    box = f'<rect class="note" x="{x - width // 2}" y="{y - 20}" width="{width}" height="26" rx="4"/>'
    return f'{box}<text x="{x}" y="{y - 2}" text-anchor="middle">{escape(text)}</text>'


class Mermaid(SphinxDirective):
    has_content = True

    def run(self) -> list[nodes.Node]:
        try:
            return [nodes.raw("", svg("\n".join(self.content)), format="html")]
        except ValueError as error:
            raise self.error(str(error)) from None


def setup(app: Sphinx) -> dict[str, Any]:
    app.add_directive("mermaid", Mermaid)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
