"""The part of a drill's report that shows the operations that are not linearizable."""

from dataclasses import dataclass
from typing import Final

from markupsafe import Markup

from sim import invocation
from sim.check.formats.own import as_texts, convert
from sim.check.general import READ, WRITE, Op, check_history, describe
from sim.check.general.operations import show, without_unseen
from sim.report.data import Run
from sim.report.linearizability import bars, describe_cell, drawing

_SEARCH_S: Final = 20.0
"""Time limit for finding the violation again. The verdict only has a sentence about it."""
_DRAWN: Final = 12
_STEP: Final = 40
"""This many operations fit the width of the page, with this many pixels from one event to the next."""


@dataclass(slots=True, kw_only=True)
class Line:
    """An operation in the table below the drawing."""

    order: str
    client: str
    node: str
    text: str
    began: str
    returned: str
    illegal: bool


@dataclass(slots=True, kw_only=True)
class Counterexample:
    """The last operations on a key, up to the first that no order explains."""

    key: str
    sentences: list[str]
    picture: Markup
    lines: list[Line]
    command: str
    """Draws more of the history."""


def counterexample(run: Run) -> Counterexample | None:
    """Returns None unless the run has failed the general check of linearizability, and the violation is found again in time."""
    if not any(check["name"] == "general_linearizable" and not check["passed"] for check in run.verdict["checks"]):
        return None
    ops = without_unseen(as_texts(run.operations)) if "system" in run.verdict else convert(run.operations)
    observed = {op.key for op in ops if op.kind != WRITE}  # plain writes alone fit any order
    ops = [op for op in ops if op.key in observed]
    cell = check_history(ops, _SEARCH_S).failure
    if cell is None or cell.failed is None:
        return None
    failed, shown = ops[cell.failed], bars(ops, cell, _DRAWN)
    lines = [_line(run, bar.op, str(bar.order or ""), bar.illegal) for bar in shown]
    # A stale value may have been written long before the operations that are drawn.
    seen = failed.value if failed.kind == READ else failed.expected
    source = next((op for op in ops if op.key == failed.key and op.kind != READ and op.value == seen), None)
    if source is not None and not any(bar.op is source for bar in shown):
        lines.insert(0, _line(run, source, "not drawn", illegal=False))
    return Counterexample(
        key=show(cell.key),
        sentences=describe_cell(ops, cell),
        picture=Markup(drawing(ops, cell, most=_DRAWN, step=_STEP)),
        lines=lines,
        command=invocation.line("check-history", run.folder / "history.jsonl", "--model", "kv", "--picture", "history.html"),
    )


def _line(run: Run, op: Op, order: str, illegal: bool) -> Line:
    def time(at_us: int | None) -> str:
        return "never" if at_us is None else f"{(at_us - run.begin_us) / 1e6:.4f} s"

    assert op.line is not None
    return Line(
        order=order,
        client=str(op.process),
        node=run.operations[op.line - 1].node or "",
        text=describe(op),
        began=time(op.invoke),
        returned=time(op.returned),
        illegal=illegal,
    )
