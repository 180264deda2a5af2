"""Draws logs as Figures 6 to 8 of the Raft paper do: a row of boxes for each node, in a colour for each term.

The drawing has its own style and a white ground, because a notebook shows it as an image, on a page of any colour.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from sim.report import svg
from sim.report.facts import clean
from sim.report.logs.nodes import DOWN, STAND_INS, Entry, NodeView

# In pixels.
MARGIN: Final = 12
LABEL_WIDTH: Final = 168
BOX_WIDTH: Final = 88
BOX_HEIGHT: Final = 38
GAP_WIDTH: Final = 24
ROW_HEIGHT: Final = 48
LINE_HEIGHT: Final = 17
HEAD_HEIGHT: Final = 34
FIXED_LETTER_WIDTH: Final = 6.7
LEGEND_WIDTH: Final = 590

BOX_CHARS: Final = 12
"""Of a longer command, a box has only the beginning. The lines below the logs then have all of it."""
COLOURS: Final = ("#c9e7b8", "#ffe9a3", "#b9d7f5", "#f8c5b5", "#d9c8f0", "#b5e6e0")
"""Terms get them in turn."""
LEGENDS: Final = {
    "term": {"committed": "committed", "": "on disk", "unsynced": "not on disk yet"},
    "round": {"committed": "committed", "unsynced": "not committed yet"},  # such a core does not say what else is on its disk
}
"""By the word for a term: the class of a box -> what it means."""
STYLE: Final = (
    ".logs text{font:12px sans-serif;fill:#1b1b1b}.logs .ground{fill:#fff}.logs .strong{font-weight:bold}"
    ".logs .faint{fill:#5c5c5c}.logs .fixed{font:11px monospace;white-space:pre}.logs .down{opacity:.55}"
    ".logs .entry{fill:#eee;stroke:#555}.logs .committed{stroke:#111;stroke-width:3}"
    + "".join(f".logs .colour{number}{{fill:{colour}}}" for number, colour in enumerate(COLOURS))
    + ".logs .unsynced{fill-opacity:.35;stroke-dasharray:4 3}.logs .unknown{fill:#f4f4f4;stroke:#bbb}"
)


def draw(nodes: Sequence[NodeView], indexes: Sequence[int | None], term_word: str, title: str, remarks: Sequence[str]) -> str:
    """Returns the picture. `indexes`: from `nodes.columns`. `term_word`: what the protocol calls a term."""
    lefts, right = _places(indexes)
    shown = [entry for node in nodes for index in lefts if (entry := node.entry(index))]
    parts = [svg.text(MARGIN, HEAD_HEIGHT - 10, title, "faint"), *_heads(indexes, lefts)]

    top = HEAD_HEIGHT
    for node in nodes:
        row = [*_label(node, top, term_word)]
        for index, left in lefts.items():
            row += _box(node, index, left, top)
        parts.append(svg.group(row, "down" if node.role == DOWN else ""))
        top += ROW_HEIGHT

    if indexes:
        parts += _legend(top, term_word)
        top += LINE_HEIGHT + 6
    lines = [*_long_commands(shown, term_word), *(clean(f"{node.name}: {node.state}") for node in nodes if node.state), *remarks]
    for line in lines:
        top += LINE_HEIGHT
        parts.append(svg.text(MARGIN, top - 4, line, "fixed"))

    longest = max(map(len, lines), default=0) * FIXED_LETTER_WIDTH
    width = max(right, MARGIN + longest, LEGEND_WIDTH if indexes else 0) + MARGIN
    height = top + MARGIN
    ground = [f"<style>{STYLE}</style>", svg.rect(0, 0, width, height, "ground")]
    return svg.picture([*ground, *parts], width, height, f"The logs of the nodes {title}", "logs", sized=True)


def _places(indexes: Sequence[int | None]) -> tuple[dict[int, float], float]:
    """Returns index -> the left edge of its boxes, and where the last ones end."""
    lefts: dict[int, float] = {}
    left = MARGIN + LABEL_WIDTH
    for index in indexes:
        if index is None:
            left += GAP_WIDTH
        else:
            lefts[index] = left
            left += BOX_WIDTH
    return lefts, left


def _heads(indexes: Sequence[int | None], lefts: dict[int, float]) -> Iterator[str]:
    baseline = HEAD_HEIGHT - 10
    for before, index in zip([0, *indexes], indexes, strict=False):
        if index is None:
            continue
        yield svg.text(lefts[index] + BOX_WIDTH / 2, baseline, str(index), "faint", "middle")
        if before is None:
            yield svg.text(lefts[index] - GAP_WIDTH / 2, baseline, "\N{HORIZONTAL ELLIPSIS}", "faint", "middle")


def _label(node: NodeView, top: float, term_word: str) -> Iterator[str]:
    vote = f", voted for {node.vote}" if node.vote else ""
    yield svg.text(MARGIN, top + 15, clean(f"{node.name} {node.role}"), "strong" if node.role == "leader" else "")
    yield svg.text(MARGIN, top + 31, clean(f"{term_word} {node.term}{vote}"), "faint")


def _box(node: NodeView, index: int, left: float, top: float) -> Iterator[str]:
    entry, middle = node.entry(index), left + BOX_WIDTH / 2
    if entry is None:
        if sign := node.stand_in(index):
            yield svg.rect(left + 2, top, BOX_WIDTH - 4, BOX_HEIGHT, "entry unknown")
            yield svg.text(middle, top + 23, STAND_INS[sign], "faint", "middle")
        return

    colour = f"colour{(entry.term - 1) % len(COLOURS)}"
    yield svg.rect(left + 2, top, BOX_WIDTH - 4, BOX_HEIGHT, f"entry {colour} {_progress(entry)}".rstrip())
    yield svg.text(middle, top + 16, str(entry.term), "strong", "middle")
    yield svg.text(middle, top + 31, clean(entry.command, BOX_CHARS), "fixed", "middle")


def _progress(entry: Entry) -> str:
    if entry.committed:
        return "committed"
    return "" if entry.durable else "unsynced"


def _legend(top: float, term_word: str) -> Iterator[str]:
    left: float = MARGIN
    for classes, meaning in LEGENDS[term_word].items():
        yield svg.rect(left + 2, top + 2, 18, 13, f"entry {classes}".rstrip())
        yield svg.text(left + 26, top + 13, meaning, "faint")
        left += 36 + svg.text_width(meaning)
    yield svg.text(left, top + 13, f"The bold number is the {term_word}.", "faint")


def _long_commands(entries: Sequence[Entry], term_word: str) -> list[str]:
    long = sorted({(entry.index, entry.term, entry.command) for entry in entries if len(entry.command) > BOX_CHARS})
    return [f"entry {index} of {term_word} {term}: {command}" for index, term, command in long]
