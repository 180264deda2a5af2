"""Input and output of the general checker: operations on cells, and verdicts.

A *cell* is one register or one key. It contains one value, initially `None`. Linearizability is local (Herlihy and Wing
1990, theorem 1): a history is linearizable if and only if each cell's part of it is. So each cell is checked separately.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, fields
from enum import Enum
from typing import Any, Final

from sim.check.assertable import Assertable

READ: Final = "read"
WRITE: Final = "write"
CAS: Final = "cas"
APPEND: Final = "append"
KINDS: Final = (READ, WRITE, CAS, APPEND)


class Outcome(Enum):
    """Result of a check."""

    LINEARIZABLE = "linearizable"
    NOT = "not linearizable"
    UNDECIDED = "undecided"


@dataclass(slots=True)
class Op:
    """One operation on one cell, as its client saw it.

    A `read` without an answer is ignored. A `write`, `cas` or `append` without an answer (`returned` is None) may take
    effect at any time after `invoke`, or never. Operations that are known to have had no effect are not part of a
    history. The exception is a failed compare-and-set that found another value (`ok` is False).
    """

    kind: str
    """One of `KINDS`."""
    key: Hashable
    process: Hashable
    """The client process. Only used in output."""
    invoke: int
    """Time of the invocation, on any integer clock that all operations share."""
    returned: int | None
    """Time of the answer; None if there was none. If one operation returns at the time when another is invoked, they are
    concurrent."""
    value: Any = None
    """Read: the value returned. Other kinds: the value that is written, appended or set."""
    expected: Any = None
    """Cas: the value that the cell must contain."""
    ok: bool = True
    """Cas: False if the cell did not contain `expected`, so that nothing changed."""
    length: int | None = None
    """Append: length of the value afterwards, if the answer contained it."""
    line: int | None = None
    """Line in the history file, for output."""
    name: str = ""
    """Name of the operation in its history, for output. Set if it describes the operation better than the change of the
    value."""


def return_time(op: Op) -> int:
    """Return the time at which an operation returned. It must have an answer."""
    assert op.returned is not None
    return op.returned


def without_unseen(ops: Sequence[Op]) -> list[Op]:
    """Leave out the changes with an unknown outcome whose values nobody saw. Values are unique, so these explain nothing, but
    each could double the work of the search."""
    seen = {op.value if op.kind == READ else op.expected for op in ops}
    return [op for op in ops if op.returned is not None or op.value in seen]


def describe(op: Op) -> str:
    """Describe an operation in a few words."""
    if op.name:
        text = op.name
    elif op.kind == READ:
        text = f"read -> {show(op.value)}"
    elif op.kind == CAS:
        text = f"cas {show(op.expected)} -> {show(op.value)}{'' if op.ok else ' (mismatch)'}"
    else:
        text = f"{op.kind} {show(op.value)}"
        if op.length is not None:
            text += f" (then {op.length} long)"
    return text if op.returned is not None else text + " ?"


def show(value: Any, most: int = 40) -> str:
    """Return a value as short text. Long values are shortened in the middle."""
    text = "nil" if value is None else printable(repr(value))
    if len(text) <= most:
        return text
    half = (most - 3) // 2
    return f"{text[:half]}...{text[-half:]}"


def printable(text: str) -> str:
    """Escape the characters that a terminal cannot print, such as control characters and lone surrogates."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode("ascii") for each in text)


@dataclass(slots=True, kw_only=True, repr=False)
class CellVerdict(Assertable):
    """Result for one cell. Operations are identified by their index in the checked sequence."""

    key: Hashable
    outcome: Outcome
    method: str
    """How the result was found: `search` (`search.py`), `zones` or `append order` (`unique.py`)."""
    operations: int
    seconds: float
    configurations: int = 0
    """Number of configurations that the search visited (`search.py` defines them)."""
    linearization: list[int] | None = None
    """If linearizable: an order of the operations that proves it. Operations without an answer may be missing if no read saw
    them."""
    failed: int | None = None
    """If not linearizable: the operation with whose return the history stops being linearizable. Up to the previous return, it
    still has a valid order. Changes that return later already count with their answers: the length after an append, or that a
    compare-and-set failed. So if a read contradicts such an answer, this is the read, because it returned first."""
    partials: list[list[int]] = field(default_factory=list)
    """If not linearizable: the longest valid orders of the operations invoked before `failed` returned, without `failed`."""
    values: list[Any] = field(default_factory=list)
    """If not linearizable: values that the cell may have had when `failed` returned."""
    reason: str = ""
    """If undecided: the reason."""

    @property
    def passed(self) -> bool:
        """Whether the cell is known to be linearizable."""
        return self.outcome is Outcome.LINEARIZABLE

    def _explain(self) -> str:
        subject = "the history" if self.key is None else f"key {show(self.key)}"
        if self.outcome is Outcome.NOT:
            return f"FAILED: {subject} is not linearizable, because no order explains the operation with index {self.failed}"
        if self.outcome is Outcome.UNDECIDED:
            return f"VOID: {subject} is undecided: {self.reason}"
        return f"PASSED: {subject} is linearizable"


class Counterexample(CellVerdict):
    """The cell that `Verdict.failure` names. It is true, because `assert not verdict.failure` must not hold if there is one."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return True


@dataclass(slots=True, repr=False)
class Verdict(Assertable):
    """Result for a history."""

    outcome: Outcome
    cells: list[CellVerdict]
    operations: int
    seconds: float
    has_answers: bool = True
    """Whether any operation has an answer. If none has, the history is linearizable whatever the system did."""

    @property
    def failure(self) -> CellVerdict | None:
        """The cell that is not linearizable, or None. If there are several, the one whose failed operation returned first."""
        for cell in self.cells:
            if cell.outcome is Outcome.NOT:
                return Counterexample(**{key.name: getattr(cell, key.name) for key in fields(cell)})
        return None

    @property
    def passed(self) -> bool:
        """Whether the history is known to be linearizable, and had something to check."""
        return self.outcome is Outcome.LINEARIZABLE and self.has_answers

    def _explain(self) -> str:
        if self.outcome is not Outcome.LINEARIZABLE:
            return next(cell for cell in self.cells if cell.outcome is self.outcome)._explain()
        if not self.has_answers:
            return "VOID: nothing was checked, because no operation has an answer"
        return f"PASSED: the history is linearizable (operations: {self.operations:,})"


def verify(ops: Sequence[Op], order: Sequence[int], initial: Any = None) -> str | None:
    """Check a linearization of one cell by executing it. Returns a description of the first mistake, or None.

    This function shares no code with the search. Every operation with an answer must be in `order` exactly once. The order must
    agree with real time: if A returned before B was invoked, A must come before B. Each operation must be legal at its position.
    Operations without an answer may be missing. Takes linear time.
    """
    seen: set[int] = set()
    state = initial
    latest, latest_number = None, -1
    for number in order:
        op = ops[number]
        if number in seen:
            return f"operation {number} is in the order twice"
        seen.add(number)
        if latest is not None and op.returned is not None and op.returned < latest:
            return f"operation {number} returned before operation {latest_number} was invoked, but comes after it in the order"
        if latest is None or op.invoke > latest:
            latest, latest_number = op.invoke, number
        if op.kind == READ:
            legal = op.returned is None or same(state, op.value)
        elif op.kind == WRITE:
            legal, state = True, op.value
        elif op.kind == CAS:
            legal = same(state, op.expected) == op.ok
            state = op.value if op.ok and legal else state
        else:
            state = op.value if state is None else state + op.value
            legal = op.length is None or len(state) == op.length
        if not legal:
            return f"operation {number} ({describe(op)}) is not legal where the value is {show(state)}"
    for number, op in enumerate(ops):
        if op.returned is not None and number not in seen:
            return f"operation {number} ({describe(op)}) is missing"
    return None


def same(one: Any, other: Any) -> bool:
    """Return True if two values are equal and have the same type, also within tuples. 1, 1.0 and True differ; NaN equals
    NaN."""
    if one.__class__ is not other.__class__:
        return False
    if isinstance(one, tuple):
        return len(one) == len(other) and all(map(same, one, other, strict=True))
    return bool(one == other or (one != one and other != other))


def typed(value: Any) -> Any:
    """Return a dictionary key for a value. Two keys are equal exactly if `same` is true for the values."""
    kind = value.__class__
    if kind is int or kind is str or kind is bytes or value is None:
        return (kind, value)
    if isinstance(value, tuple):
        return (kind, tuple(map(typed, value)))
    return (kind, value if value == value else "not a number")
