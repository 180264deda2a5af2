"""Describes a simulated run as text for a terminal: one line per moment (a recorded event), one column per node.

A column always shows the state of its node: `L7` is leader in term 7, `f7` is follower, `c7` and `p7` are candidate and
pre-candidate, `##` is down, `==` is paused, and `?` is unknown. If the moment happened at this node, a sign for the kind of
moment follows (`GLYPHS`), such as `>` in the sender's column or `<` in the receiver's. The moment's description comes last.
`legend()` explains all signs in one line.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final

from sim.report.facts import RunFacts, clean, describe_moment, seconds
from sim.virtual.records.trace import KINDS, Moment, Trace

GLYPHS: Final = {
    "send": ">",
    "deliver": "<",
    "drop": "x",
    "role": "*",
    "log": "+",
    "write": "w",
    "sync": "s",
    "boot": "^",
    "down": "#",
    "pause": "=",
    "bite": "b",
    "event": "~",
    "mark": "m",
    "violation": "!",
}
_ROLES: Final = {"leader": "L", "follower": "f", "candidate": "c", "precandidate": "p"}


class TerminalError(ValueError):
    """There is no such kind of moment, or the run has no such node. The message lists those that exist."""


def legend() -> str:
    """Return the meaning of all signs in one line."""
    signs = " ".join(f"{sign} {kind}" for kind, sign in GLYPHS.items())
    return f"L leads, f follows, c candidate, p pre-candidate (with the term), ? not known yet, ## down, == paused; {signs}"


def lines(
    trace: Trace,
    facts: RunFacts,
    *,
    around_us: int | None = None,
    at_us: int | None = None,
    kinds: Collection[str] | None = None,
    nodes: Collection[str] | None = None,
) -> Iterator[str]:
    """Yield the run as lines of plain text: title, legend, column names, one line per moment, and how many moments were
    shown.

    `around_us`: show only moments at most this far from `at_us`. By default, `at_us` is the time of the violation, or the end of
    the run if there was none. `kinds`: show only these kinds. `nodes`: show only moments at these nodes, the messages that they
    send or receive, and moments without a node (faults, phases, the violation). Raises TerminalError for an unknown kind or
    node.
    """
    for asked, known, what in ((kinds, KINDS, "kind of event"), (nodes, facts.nodes, "node")):
        for name in sorted(asked or ()):
            if name not in known:
                raise TerminalError(f"no {what} {name!r}; there are {', '.join(known)}")
    centre, reach = _window(trace, facts, around_us, at_us)
    yield f"seed {facts.seed}: {clean(facts.command)}"
    if facts.violation is not None:
        v = facts.violation
        yield f"{clean(v.oracle)} violated at {v.at / 1e6:.6f} s: {clean(v.text)}"
    yield legend()
    columns = _Columns(facts)
    yield f"{'seconds':>12}  {columns.names()}"
    shown = 0
    for moment in trace.moments:
        columns.follow(moment)
        if abs(moment.at - centre) > reach or (kinds is not None and moment.kind not in kinds):
            continue
        if nodes is not None and moment.node and moment.node not in nodes and moment.peer not in nodes:
            continue
        shown += 1
        yield f"{seconds(moment.at):>12}  {columns.row(moment)}  {describe_moment(moment, columns.sent(moment))}"
    yield f"{shown:,} of {len(trace.moments):,} events shown"


def _window(trace: Trace, facts: RunFacts, around_us: int | None, at_us: int | None) -> tuple[int, int]:
    """Return the centre and half the length of the time range to show."""
    end = trace.moments[-1].at if trace.moments else 0
    if at_us is not None:
        centre = at_us
    elif facts.violation is not None:
        centre = facts.violation.at
    else:
        violations = (moment.at for moment in trace.moments if moment.kind == "violation")
        centre = next(violations, end)
    return (centre, around_us) if around_us is not None else (0, max(end, 0) + 1)


class _Columns:
    """The current state of every node, derived from the moments."""

    def __init__(self, facts: RunFacts) -> None:
        self._nodes = list(facts.nodes)
        self._role = dict.fromkeys(self._nodes, "?")
        self._down: dict[str, bool] = dict.fromkeys(self._nodes, False)
        self._paused = dict.fromkeys(self._nodes, -1)
        self._sent: dict[Any, dict[str, Any]] = {}
        self._widths = {node: max(len(clean(node)), 6) for node in self._nodes}

    def names(self) -> str:
        return " ".join(clean(node).ljust(self._widths[node]) for node in self._nodes)

    def sent(self, moment: Moment) -> dict[str, Any] | None:
        """Return the data of the `send` that a `deliver` or `drop` belongs to, or None."""
        return self._sent.get(moment.data.get("id")) if moment.kind in ("deliver", "drop") else None

    def follow(self, moment: Moment) -> None:
        """Update the states from a moment. Must be called for every moment, even if it is not shown."""
        kind, node, data = moment.kind, moment.node, moment.data
        if kind == "send":
            if data.get("id") is not None:
                self._sent[data["id"]] = data
        elif node not in self._role:
            return
        elif kind == "role":
            role = clean(data.get("role", "?"), 20)
            self._role[node] = f"{_ROLES.get(role, role[:1])}{clean(data.get('term', '?'), 12)}"
        elif kind == "boot":
            self._down[node], self._role[node], self._paused[node] = False, "?", -1
        elif kind == "down":
            self._down[node] = True
        elif kind == "pause":
            self._paused[node] = int(data.get("until") or 0)

    def row(self, moment: Moment) -> str:
        """Return the columns for the line of a moment."""
        here = moment.peer if moment.kind == "deliver" else moment.node
        cells = []
        for node in self._nodes:
            state = self._role[node]
            if self._down[node]:
                state = "##"
            elif moment.at < self._paused[node]:
                state = "=="
            sign = GLYPHS.get(moment.kind, "~") if node == here else ""
            cells.append(f"{state:<4}{sign}".ljust(self._widths[node]))
        return " ".join(cells)
