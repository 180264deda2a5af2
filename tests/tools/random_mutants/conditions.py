"""Finds the conditions in the source of protocols and nodes, and draws random changes of them (*random mutants*).

A *draw* is a random order of all possible changes. It depends on the number of the draw and on the text of each change, but not
on line numbers. So after an edit of the source, most changes keep their order.

This module imports nothing that a mutant may change (see `sim.selfcheck.mutants.catalogue`).
"""

import ast
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Final

_NODE: Final = ("node/*.py", "node/replica/*.py", "node/requests/*.py", "node/state/*.py", "node/storage/*.py")
SOURCES: Final = {protocol: ("consensus/*.py", f"consensus/{protocol}/**/*.py", *_NODE) for protocol in ("raft", "bft")}
"""Protocol -> the files whose conditions are changed: the protocol and the part of a node that does no I/O."""
_SHIFTED: Final[dict[type[ast.cmpop], tuple[str, str]]] = {
    ast.Lt: ("<", "<="), ast.LtE: ("<=", "<"), ast.Gt: (">", ">="), ast.GtE: (">=", ">"),
}  # fmt: skip
"""Comparison -> its text, and the comparison that differs only if both sides are equal."""

_PURE: Final = frozenset({"all", "any", "isinstance", "len", "max", "min", "sum", "type"})
"""Functions that only return a value. Any other call in a condition may also change the state of a node."""

Span = tuple[int, int]
"""Where an expression is in the text of its file: the first byte, and the byte after the last one."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Change:
    """A changed condition. `before` and `after`: the condition's text. `function`: the function that contains it, with the name
    of its class."""

    file: str
    line: int
    function: str
    before: str
    after: str
    span: Span
    only_if: bool | None
    """The change has no effect unless the original condition has this value. None: it may have an effect with any value."""
    nth: int = 1
    """If the function has several conditions with the text `before`: which of them this is, from 1."""


def changes(root: Path, protocol: str) -> list[Change]:
    """Returns every possible change of one condition in the `SOURCES` of a protocol, in the order of the source."""
    paths = sorted(path for pattern in SOURCES[protocol] for path in root.glob(pattern))
    return [change for path in paths for change in in_source(path.read_text(encoding="utf-8"), path.relative_to(root).as_posix())]


def in_source(text: str, file: str) -> list[Change]:
    """Returns every possible change of one condition in the text of a file."""
    finder = _Finder(text, file)
    finder.visit(ast.parse(text, file))
    return finder.found


@lru_cache(maxsize=4)
def draw(root: Path, protocol: str, number: int) -> list[Change]:
    """Returns all possible changes in the order of draw `number`."""
    seen: Counter[tuple[str, ...]] = Counter()
    ranked = []
    for change in changes(root, protocol):
        what = (change.file, change.function, change.before, change.after)
        seen[what] += 1
        ranked.append((sha256(repr((number, what, seen[what])).encode()).digest(), change))
    return [change for _, change in sorted(ranked, key=lambda item: item[0])]


def edit(text: str, change: Change) -> tuple[str, str]:
    """Returns (old, new): whole lines that occur only once in the text of the file, and the lines that replace them."""
    data = text.encode()
    start, end = change.span
    first = data.rfind(b"\n", 0, start) + 1
    last = data.find(b"\n", end)
    while data.count(data[first:last].lstrip(b"\n")) > 1:  # a mutant's file drops empty lines at the beginning
        first = data.rfind(b"\n", 0, first - 1) + 1
    return data[first:last].decode(), (data[first:start] + change.after.encode() + data[end:last]).decode()


def _is_mark(statement: ast.stmt) -> bool:
    """Whether a statement only counts that a branch was taken (`consensus.marks.sometimes`)."""
    call = statement.value if isinstance(statement, ast.Expr) else None
    return isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id == "sometimes"


def _may_act(condition: ast.expr) -> bool:
    """Whether the evaluation of a condition may do more than return its value."""
    return any(
        isinstance(node, ast.NamedExpr)
        or (isinstance(node, ast.Call) and not (isinstance(node.func, ast.Name) and node.func.id in _PURE))
        for node in ast.walk(condition)
    )


class _Finder(ast.NodeVisitor):
    """Collects the possible changes of a file."""

    def __init__(self, text: str, file: str) -> None:
        self.found: list[Change] = []
        self._file = file
        self._data = text.encode()
        self._lines = [0]
        """The first byte of each line."""
        for line in self._data.splitlines(keepends=True):
            self._lines.append(self._lines[-1] + len(line))
        self._spans: dict[tuple[str, str], list[Span]] = {}
        """(function, text of a condition) -> where it is."""
        self._scope: tuple[str, ...] = ()
        self._returns_bool = False

    def _span(self, node: ast.expr) -> Span:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        return self._lines[node.lineno - 1] + node.col_offset, self._lines[node.end_lineno - 1] + node.end_col_offset

    def _text(self, start: int, end: int) -> str:
        return self._data[start:end].decode()

    def _add(self, node: ast.expr, after: str) -> None:
        """Add a change, unless it is outside of functions: such a condition is evaluated only once, when a process starts."""
        start, end = self._span(node)
        before = self._text(start, end)
        if self._scope and self._scope[-1].endswith("()") and after != before:
            name = ".".join(self._scope).replace("()", "")
            # A constant has no effect where the condition has the same value, unless its evaluation does more.
            only_if = {"True": False, "False": True}.get(after) if not _may_act(node) else None
            spans = self._spans.setdefault((name, before), [])
            if (start, end) not in spans:
                spans.append((start, end))
            nth = spans.index((start, end)) + 1
            self.found.append(
                Change(
                    file=self._file,
                    line=node.lineno,
                    function=name,
                    before=before,
                    after=after,
                    span=(start, end),
                    only_if=only_if,
                    nth=nth,
                )
            )

    def _negate(self, node: ast.expr) -> None:
        self._add(node, f"not ({self._text(*self._span(node))})")

    def _test(self, test: ast.expr) -> None:
        self._negate(test)
        self._add(test, "True")
        self._add(test, "False")

    def visit_ClassDef(self, node: ast.ClassDef) -> None:
        self._enter(node.name, node.body, False)

    def visit_FunctionDef(self, node: ast.FunctionDef) -> None:
        self._enter(f"{node.name}()", node.body, isinstance(node.returns, ast.Name) and node.returns.id == "bool")

    def _enter(self, name: str, body: Sequence[ast.stmt], returns_bool: bool) -> None:
        outside = self._scope, self._returns_bool
        self._scope, self._returns_bool = (*self._scope, name), returns_bool
        for statement in body:
            self.visit(statement)
        self._scope, self._returns_bool = outside

    def visit_If(self, node: ast.If) -> None:
        if node.orelse or not all(map(_is_mark, node.body)):  # a coverage mark does not change what a node does
            self._test(node.test)
            self.generic_visit(node)

    def visit_While(self, node: ast.While) -> None:
        self._test(node.test)
        self.generic_visit(node)

    def visit_IfExp(self, node: ast.IfExp) -> None:
        self._test(node.test)
        self.generic_visit(node)

    def visit_comprehension(self, node: ast.comprehension) -> None:
        for test in node.ifs:
            self._test(test)
        self.generic_visit(node)

    def visit_Return(self, node: ast.Return) -> None:
        if self._returns_bool and node.value is not None:
            self._negate(node.value)
        self.generic_visit(node)

    def visit_BoolOp(self, node: ast.BoolOp) -> None:
        neutral = isinstance(node.op, ast.And)
        for operand in node.values:
            if isinstance(operand, ast.Constant) or ast.unparse(operand) in ("()", "[]", "{}"):
                continue  # a default value, as in `x or 0`
            self._negate(operand)
            self._add(operand, str(neutral))
        self.generic_visit(node)

    def visit_Compare(self, node: ast.Compare) -> None:
        start, end = self._span(node)
        sides = [node.left, *node.comparators]
        for left, op, right in zip(sides, node.ops, node.comparators, strict=False):
            if type(op) in _SHIFTED:
                old, new = _SHIFTED[type(op)]
                until, begin = self._span(left)[1], self._span(right)[0]
                between = self._text(until, begin).replace(old, new, 1)
                self._add(node, self._text(start, until) + between + self._text(begin, end))
        self.generic_visit(node)

    def visit_Assert(self, node: ast.Assert) -> None:
        """Skip assertions: without an error elsewhere, they never fail."""

    def visit_JoinedStr(self, node: ast.JoinedStr) -> None:
        """Skip f-strings: their conditions choose only the words of a message."""


# --------------------------------------------------------------------------------------------------- values of conditions

_values: Final[set[tuple[Span, str, bool]]] = set()


def note(file: str, start: int, end: int, value: object) -> object:
    """Remember whether the value of a condition is true, and return the value. `watched` inserts calls of this function."""
    _values.add(((start, end), file, bool(value)))
    return value


def noted() -> Iterator[tuple[str, Span, bool]]:
    """Yield (file, span, value) for the values that watched conditions have had since the last call."""
    for span, file, value in sorted(_values):
        yield file, span, value
    _values.clear()


def watched(text: str, file: str, spans: Iterable[Span]) -> str:
    """Returns the text of a file, changed so that the conditions at `spans` report their values to `note`."""
    data = text.encode()
    inserts = []
    for start, end in set(spans):
        # At the same place, calls end before others begin, and outer calls begin before inner ones.
        inserts.append((start, 1, -end, f"_note({file!r}, {start}, {end}, ("))
        inserts.append((end, 0, 0, "))"))
    parts, done = [], 0
    for place, _, _, insert in sorted(inserts):
        parts += [data[done:place], insert.encode()]
        done = place
    changed = b"".join([*parts, data[done:]]).decode()
    return f"from tests.tools.random_mutants.conditions import note as _note\n{changed}"
