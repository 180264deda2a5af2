"""Linearizability check for a client history whose replies carry log positions. Takes linear time after one sort.

A general checker (Wing and Gong 1993; Lowe 2017) has to search for an order of the operations. Here the replies name it.
A log entry can hold several commands, so a command has the position (index of the entry, place in the entry). A query comes
after all commands of the last entry that the answering node had applied.

So two checks suffice. This module checks that the order agrees with real time (Herlihy and Wing 1990, section 2.3).
`sim.check.run.acknowledged_writes` checks that a replay in this order gives the same results.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

import numpy as np
from numpy.typing import NDArray

from sim.check.history import Operation

PLACES: Final = 1 << 24
"""Maximum number of commands in one entry. A position is the integer `index * PLACES + place`; queries use the last place."""

Positions = dict[tuple[int, int], tuple[int, int]]
"""(client session, number of the command in it) -> (index, place) at which the command took effect in the replayed log."""


@dataclass(slots=True)
class Finding:
    """Result of one check. `counted`: how many cases (for example, replies) were checked. If this is 0, the result proves
    nothing."""

    name: str
    counted: int
    problems: int
    examples: list[str]
    """Descriptions of the first few problems."""

    @property
    def passed(self) -> bool:
        """True if no problem was found."""
        return self.problems == 0


EXAMPLES: Final = 5
"""Number of problems that each check describes. Further ones are only counted."""


class Collector:
    """Counts the problems of one check and keeps descriptions of the first few."""

    __slots__ = ("counted", "examples", "name", "problems")

    def __init__(self, name: str) -> None:
        self.name = name
        self.counted = 0
        self.problems = 0
        self.examples: list[str] = []

    def problem(self, text: str) -> None:
        self.problems += 1
        if len(self.examples) < EXAMPLES:
            self.examples.append(text)

    def finding(self) -> Finding:
        return Finding(self.name, self.counted, self.problems, self.examples)


def describe(operation: Operation) -> str:
    """Describe an operation with its client, times and position."""
    if operation.op == "query":
        what = f"{operation.consistency} query"
    elif operation.op == "open":
        what = f"opening of session {operation.session}"
    else:
        what = f"write {operation.session}:{operation.seq}"
    if operation.index is None:
        where = "without a position"
    elif operation.op == "query":
        where = f"answered after entry {operation.index}"
    else:
        where = f"at entry {operation.index} place {operation.place if operation.place is not None else '?'}"
    until = "never" if operation.returned is None else f"{operation.returned} us"
    at_node = f" by {operation.node}" if operation.node else ""
    return f"{what} of {operation.client} (invoked {operation.invoke} us, returned {until}, {where}{at_node})"


def check_real_time(operations: Sequence[Operation], replayed: Positions | None = None) -> Finding:
    """Check that the order of the log agrees with real time.

    A violation is a pair of operations: A returned before B was invoked, but A comes after B in the log.

    - A is an acknowledged write, an acknowledged open (of a session), or a query that the state machine answered, with any
      consistency. Answers of a fallback do not count. Once a client has seen entry i, no B that starts later may come before i.
    - B is an acknowledged write or open, a linearizable query, or an unacknowledged write that the replay found in the log.

    `replayed`: the positions of all commands that the replay found; None if the log was not replayed.
    """
    answered: list[int] = []
    unacknowledged: list[tuple[int, tuple[int, int]]] = []
    for number, operation in enumerate(operations):
        if operation.outcome == "ok":
            if operation.index is not None and (operation.op != "query" or operation.source == "model"):
                answered.append(number)
        elif replayed is not None and operation.op == "write":
            found = replayed.get((operation.session or 0, operation.seq or 0))
            if found is not None:
                unacknowledged.append((number, found))
    placed = [operations[number] for number in answered]
    numbers = np.array(answered, dtype=np.int64)
    entries = _column(placed, "index") * PLACES
    # An open may lack its place. Use the place that can cause no false violation: the lowest as A, the highest as B.
    ended = (_column(placed, "returned"), entries + _places(placed, 0), numbers)
    strong = np.fromiter((o.op != "query" or o.consistency == "linearizable" for o in placed), dtype=np.bool_, count=len(placed))
    begun = (
        _extended(_column(placed, "invoke")[strong], [operations[number].invoke for number, _ in unacknowledged]),
        _extended(
            (entries + _places(placed, PLACES - 1))[strong], [index * PLACES + place for _, (index, place) in unacknowledged]
        ),
        _extended(numbers[strong], [number for number, _ in unacknowledged]),
    )
    collector = Collector("real_time_order")
    collector.counted = len(begun[0])
    if len(begun[0]) and placed:
        _sweep(operations, ended, begun, replayed or {}, collector)
    return collector.finding()


type _Columns = tuple[NDArray[np.int64], NDArray[np.int64], NDArray[np.int64]]
"""(times, positions in the log, indexes in the history) of some operations. Times are those of the return or the invocation."""


def _column(operations: Sequence[Operation], name: str) -> NDArray[np.int64]:
    """Return one integer field of all operations. None of them may lack it."""
    return np.fromiter(map(attrgetter(name), operations), dtype=np.int64, count=len(operations))


def _place(operation: Operation, missing: int) -> int:
    if operation.op == "query":
        return PLACES - 1
    return missing if operation.place is None else operation.place


def _places(operations: Sequence[Operation], missing: int) -> NDArray[np.int64]:
    """Return the place of each operation within its entry. A query comes after all commands of the entry. `missing`: the place
    of an open whose reply did not name it."""
    places = (_place(operation, missing) for operation in operations)
    return np.fromiter(places, dtype=np.int64, count=len(operations))


def _extended(column: NDArray[np.int64], more: Sequence[int]) -> NDArray[np.int64]:
    return np.concatenate((column, np.array(more, dtype=np.int64)))


def _sweep(operations: Sequence[Operation], ended: _Columns, begun: _Columns, replayed: Positions, collector: Collector) -> None:
    """Find each operation B in `begun` that violates the order: an operation A in `ended` returned before B was invoked, but
    comes after B in the log. A running maximum makes it unnecessary to compare all pairs."""
    order = np.argsort(ended[0], kind="stable")
    ends, positions, numbers = ended[0][order], ended[1][order], ended[2][order]
    highest = np.maximum.accumulate(positions)
    # Count the operations that returned strictly before each B was invoked. Equal times count as concurrent.
    before = np.searchsorted(ends, begun[0], side="left")
    some = before > 0
    bad = np.zeros(len(before), dtype=bool)
    bad[some] = highest[before[some] - 1] > begun[1][some]
    violations = np.flatnonzero(bad)
    violations = violations[np.argsort(begun[0][violations], kind="stable")]
    for violation in violations[:EXAMPLES]:
        first = int(np.argmax(positions[: before[violation]]))
        one, two = operations[int(numbers[first])], operations[int(begun[2][violation])]
        message = describe(two)
        if two.outcome != "ok":
            index, place = replayed[(two.session or 0, two.seq or 0)]
            message += f" (not acknowledged, but found in the log at entry {index} place {place})"
        collector.problem(f"{describe(one)} had returned before {message} was invoked, but comes after it in the log")
    collector.problems = len(violations)


def check_unique_places(operations: Sequence[Operation]) -> Finding:
    """Check that acknowledged writes have unique positions (index, place) and unique numbers (session, seq)."""
    collector = Collector("places_unique")
    at: dict[int, int] = {}
    of: dict[tuple[int, int], int] = {}
    for number, operation in enumerate(operations):
        if operation.op != "write" or operation.outcome != "ok":
            continue
        assert operation.index is not None
        assert operation.place is not None
        collector.counted += 1
        position = operation.index * PLACES + operation.place
        other = at.setdefault(position, number)
        if other != number:
            collector.problem(f"two writes were told the same position: {describe(operations[other])} and {describe(operation)}")
        name = (operation.session or 0, operation.seq or 0)
        other = of.setdefault(name, number)
        if other != number:
            collector.problem(
                f"two writes have the same sequence number: {describe(operations[other])} and {describe(operation)}"
            )
    return collector.finding()


def check_chains_agree(operations: Sequence[Operation]) -> Finding:
    """Check that all replies that name the same log index also name the same chain value (a hash over the log up to there).

    This finds a fork of the log from the clients' history alone, without the nodes' folders.
    """
    collector = Collector("chains_agree")
    seen: dict[int, int] = {}
    for number, operation in enumerate(operations):
        if operation.outcome != "ok" or operation.chain is None or operation.index is None:
            continue
        collector.counted += 1
        other = operations[seen.setdefault(operation.index, number)]
        if other.chain != operation.chain:
            assert other.chain is not None
            collector.problem(
                f"fork at entry {operation.index}: {other.chain.hex()[:16]}... was told to {describe(other)}, "
                f"{operation.chain.hex()[:16]}... to {describe(operation)}"
            )
    return collector.finding()
