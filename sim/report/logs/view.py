"""`ClusterView`: the nodes of a cluster and their logs. It prints as a table, and a notebook shows it as a picture."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from sim.report.facts import clean, seconds
from sim.report.logs import picture
from sim.report.logs.nodes import STAND_INS, Entry, NodeView, columns

ENTRIES: Final = 12
"""How many entries of each log are shown by default."""
GAP: Final = ".."


@dataclass(slots=True, frozen=True, repr=False)
class ClusterView:
    """A cluster at the virtual time `at_us`.

    `by_rounds`: whether the protocol is a Byzantine one, which has rounds in place of terms, and tells no votes. `shown`: how
    many entries of each log are printed. `remarks`: lines to show below them."""

    at_us: int
    nodes: dict[str, NodeView]
    by_rounds: bool = False
    shown: int = ENTRIES
    remarks: Sequence[str] = ()

    def __repr__(self) -> str:
        return "\n".join([f"at {seconds(self.at_us)} s", *self.lines()])

    def svg(self) -> str:
        """Returns the picture as the text of an SVG file."""
        title = f"at {seconds(self.at_us)} s"
        return picture.draw(list(self.nodes.values()), self._columns(), self._term_word, title, self._remarks())

    def _repr_svg_(self) -> str:
        return self.svg()

    def lines(self, more: Mapping[str, Mapping[str, object]] = frozendict()) -> list[str]:
        """Returns the table, and below it what its entries contain. `more`: further columns, as title -> node -> value."""
        indexes, nodes = self._columns(), self.nodes.values()
        table: dict[str, Sequence[object]] = {
            "node": list(self.nodes),
            "role": [node.role for node in nodes],
            self._term_word: [node.term for node in nodes],
        }
        if not self.by_rounds:
            table["vote"] = [node.vote for node in nodes]
        table["durable"] = [node.durable_index for node in nodes]
        table["commit"] = [node.commit_index for node in nodes]
        for title, values in more.items():
            table[title] = [values.get(name) for name in self.nodes]

        cells = [[title, *("-" if value is None else clean(value) for value in values)] for title, values in table.items()]
        cells.append(_logs(list(nodes), indexes))
        cells.append(["", *(clean(node.state) for node in nodes)])
        widths = [max(map(len, column)) for column in cells]
        rows = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in zip(*cells, strict=True)]
        return [*rows, *self._legend(indexes), *self._contents(indexes), *self._remarks()]

    @property
    def _term_word(self) -> str:
        return "round" if self.by_rounds else "term"

    def _columns(self) -> list[int | None]:
        return columns(self.nodes.values(), self.shown)

    def _legend(self, indexes: Sequence[int | None]) -> list[str]:
        if not indexes:
            return []
        meanings = ["[term] committed", "term on disk", "(term) not on disk yet"]
        if self.by_rounds:
            meanings = ["[round] committed", "(round) not committed yet"]
        used = {node.stand_in(index) for node in self.nodes.values() for index in indexes if index and not node.entry(index)}
        meanings += [f"{sign} {meaning}" for sign, meaning in STAND_INS.items() if sign in used]
        return [f"entries: {', '.join(meanings)}"]

    def _contents(self, indexes: Sequence[int | None]) -> list[str]:
        """Returns a line for each index, with every entry that some node has there."""
        lines = []
        for index in filter(None, indexes):
            entries = filter(None, (node.entry(index) for node in self.nodes.values()))
            versions = sorted({(entry.term, entry.command) for entry in entries})
            if len(versions) == 1:
                lines.append(f"  {index}: {versions[0][1]}")
            elif versions:
                lines.append(f"  {index}: " + " | ".join(f"{command} in {self._term_word} {term}" for term, command in versions))
        return lines

    def _remarks(self) -> list[str]:
        """With rounds, no role tells who leads."""
        newest = max(self.nodes.values(), key=lambda node: node.term, default=None)
        if self.by_rounds and newest is not None and newest.leader:
            return [clean(f"{newest.leader} leads round {newest.term}"), *self.remarks]
        return list(self.remarks)


def _logs(nodes: Sequence[NodeView], indexes: Sequence[int | None]) -> list[str]:
    """Returns the title of the column with the logs, and each log as a text in which the entries of an index are aligned."""
    grid = [[GAP if index is None else f" {index} " for index in indexes]]
    grid += [["" if index is None else _cell(node, index) for index in indexes] for node in nodes]
    widths = [max(map(len, column)) for column in zip(*grid, strict=True)]
    title, *logs = [" ".join(map(str.rjust, row, widths, strict=True)) for row in grid]
    return [f"log {title}", *(f"    {log}" for log in logs)]


def _cell(node: NodeView, index: int) -> str:
    entry: Entry | None = node.entry(index)
    if entry is None:
        return f" {node.stand_in(index)} "
    if entry.committed:
        return f"[{entry.term}]"
    return f" {entry.term} " if entry.durable else f"({entry.term})"
