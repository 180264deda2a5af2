"""Prepares the history of one cell (a register, or one key of a store) for the search: numbers the values, orders the events and
drops irrelevant operations. A *mismatch* is a compare-and-set that failed, because the cell did not contain the expected
value."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sim.check.general.operations import APPEND, CAS, READ, WRITE, Op, typed

FOREVER: Final = 1 << 60
"""Position of the return of an operation that never returned. A position is an index in the sequence of all invocations and
returns of the cell, ordered by time."""
DEAD: Final = 0
"""State for all values that no remaining operation can observe. They need not be told apart."""

# Kinds of steps.
IS_READ: Final = 0
IS_MISMATCH: Final = 1
IS_WRITE: Final = 2
IS_CAS: Final = 3
IS_APPEND: Final = 4


@dataclass(slots=True)
class Step:
    """An operation in the form that the search uses. States are numbers from `States`."""

    number: int
    """Index of the operation in the checked sequence."""
    kind: int
    state: int
    """Read or cas: the state it must find. Mismatch: the state it must not find."""
    result: int
    """State after a write or a cas."""
    text: int
    """Append: number of the appended text."""
    length: int
    """Append: length of the value afterwards, or -1 if unknown."""
    invoked: int
    """Position of the invocation among the cell's events."""
    returned: int
    """Position of the return; FOREVER if it never returned."""
    useful: int
    """Last position at which another operation could observe its effect. Only used for operations that never returned."""


class States:
    """Numbers the values of a cell. State 0 is `DEAD`. If appends report lengths, there is one dead state per length.

    `until[s]` is the last position at which an operation could observe state s or, with appends, a state that grows out of s. (A
    mismatch observes its expected value, too: it shows that the cell did not contain it.) After that position the search replaces
    s by a dead state. This loses nothing, because no remaining operation can tell the difference.
    """

    def __init__(self, watched: dict[Any, int], concatenates: bool, lengths: bool) -> None:
        """`watched`: value -> last position at which an operation observes it. Keys are made by `typed`. `concatenates`: whether
        there are appends. `lengths`: whether any of them reports the length of the value."""
        # These lists have one element for each state.
        self.values: list[Any] = [None]
        self.until: list[int] = [FOREVER]
        self.length: list[int] = [-1]
        self._numbers: dict[Any, int] = {}
        self._dead: dict[int, int] = {}
        self._watched = watched
        self._lengths = lengths
        self._concatenates = concatenates
        self._texts: list[Any] = []
        self._last: list[int] = []
        self._longest = max(watched.values(), default=-1)
        if concatenates:
            self._texts = sorted(key[1] for key in watched if key[1] is not None)
            self._last = [watched[typed(text)] for text in self._texts]
        self._grown: dict[tuple[int, int], int] = {}

    def watched_until(self, value: Any) -> int:
        """Return the last position at which the value can be observed (see `until`), or -1 if it never is."""
        if not self._concatenates:
            return self._watched.get(typed(value), -1)
        if value is None:
            return self._longest
        size = len(value)
        low = bisect_left(self._texts, value)
        high = bisect_right(self._texts, value, lo=low, key=lambda text: text[:size])
        return max(self._last[low:high], default=-1)

    def number(self, value: Any) -> int:
        """Return the number of the state in which the cell contains `value`."""
        key = typed(value)
        number = self._numbers.get(key)
        if number is None:
            until = self.watched_until(value)
            if until < 0:
                return self.dead(len(value) if self._lengths and value is not None else 0)
            number = self._numbers[key] = len(self.values)
            self.values.append(value)
            self.until.append(until)
            self.length.append(len(value) if self._concatenates and value is not None else 0)
        return number

    def dead(self, length: int) -> int:
        """Return the dead state, or the dead state of this length if lengths matter."""
        if not self._lengths:
            return DEAD
        number = self._dead.get(length)
        if number is None:
            number = self._dead[length] = len(self.values)
            self.values.append(None)
            self.until.append(-1)
            self.length.append(length)
        return number

    def grow(self, state: int, text: int, texts: Sequence[Any]) -> int:
        """Return the number of the state after an append to `state`. `text`: index of the appended text in `texts`."""
        grown = self._grown.get((state, text))
        if grown is None:
            added = texts[text]
            if state == DEAD or self.until[state] < 0:
                grown = self.dead(self.length[state] + len(added))
            else:
                old = self.values[state]
                grown = self.number(added if old is None else old + added)
            self._grown[(state, text)] = grown
        return grown


@dataclass(slots=True)
class Cell:
    """The prepared history of one cell."""

    events: list[Step]
    """Events in order. A step that returns appears twice; the first one is its invocation."""
    states: States
    texts: list[Any]
    start: int
    """State of the cell at the beginning."""
    inert: bool
    """True if there are no mismatches and no append reported a length. Then the search can leave out every change that no
    operation observes."""
    steps: int
    """Number of operations that were not dropped."""


def prepare(ops: Sequence[Op], initial: Any = None) -> Cell:
    """Prepare a cell for the search.

    Drops operations that cannot affect the result: reads without an answer and, if the cell is `inert`, changes without an answer
    whose value no later operation observes. Raises ValueError if appends are mixed with values that are not text.
    """
    considered = [number for number, op in enumerate(ops) if op.returned is not None or (op.kind != READ and op.ok)]
    positions = _positions(ops, considered)
    concatenates = any(ops[number].kind == APPEND for number in considered)
    lengths = any(ops[number].length is not None for number in considered)
    inert = not lengths and all(ops[number].ok for number in considered)
    if concatenates:
        _check_texts([ops[number] for number in considered], initial)
    states = States(_watched(ops, considered, positions, concatenates, inert), concatenates, lengths)
    texts: list[Any] = []
    text_numbers: dict[Any, int] = {}
    placed: list[tuple[int, Step]] = []
    steps = 0
    for number in considered:
        op = ops[number]
        invoked, returned = positions[number]
        state = result = 0
        text, useful = -1, FOREVER
        if op.kind == READ:
            kind, state = IS_READ, states.number(op.value)
        elif op.kind == WRITE:
            kind, result = IS_WRITE, states.number(op.value)
            useful = states.watched_until(op.value)
        elif op.kind == CAS:
            kind = IS_CAS if op.ok else IS_MISMATCH
            state, result = states.number(op.expected), states.number(op.value) if op.ok else 0
            useful = states.watched_until(op.value)
        else:
            kind = IS_APPEND
            text = text_numbers.setdefault(op.value, len(texts))
            if text == len(texts):
                texts.append(op.value)
            if returned == FOREVER and inert:
                useful = _seen_until(ops, considered, positions, op.value)
        if returned == FOREVER and inert and useful < invoked:
            continue
        length = -1 if op.length is None else op.length
        step = Step(number, kind, state, result, text, length, invoked, returned, useful if inert else FOREVER)
        steps += 1
        placed.append((invoked, step))
        if returned != FOREVER:
            placed.append((returned, step))
    placed.sort(key=lambda item: item[0])
    return Cell([step for _, step in placed], states, texts, states.number(initial), inert, steps)


def _positions(ops: Sequence[Op], considered: Sequence[int]) -> dict[int, tuple[int, int]]:
    """Return the positions of invocation and return of the `considered` operations. At equal times invocations come first, so
    that an operation is concurrent with one that begins when it returns."""
    times: list[tuple[int, int, int]] = []
    for number in considered:
        op = ops[number]
        times.append((op.invoke, 0, number))
        if op.returned is not None:
            if op.returned < op.invoke:
                raise ValueError(f"operation {number} returned at {op.returned}, before its invocation at {op.invoke}")
            times.append((op.returned, 1, number))
    times.sort()
    positions: dict[int, tuple[int, int]] = {}
    for position, (_, returned, number) in enumerate(times):
        positions[number] = (positions[number][0], position) if returned else (position, FOREVER)
    return positions


def _watched(
    ops: Sequence[Op], considered: Sequence[int], positions: dict[int, tuple[int, int]], concatenates: bool, inert: bool
) -> dict[Any, int]:
    """Return value -> last position at which one of the `considered` operations can observe it. `concatenates`: whether there are
    appends. `inert`: see `Cell`."""
    watched: dict[Any, int] = {}
    unanswered_cas: list[tuple[Any, Any]] = []
    for number in considered:
        op = ops[number]
        if op.kind not in (READ, CAS):
            continue
        key = typed(op.value if op.kind == READ else op.expected)
        returned = positions[number][1]
        if returned == FOREVER and inert and not concatenates:
            unanswered_cas.append((key, typed(op.value)))
        else:
            watched[key] = max(watched.get(key, -1), returned)
    # A cas that never returned matters only while some operation can observe the value it sets. Iterate to the least fixed
    # point.
    changed = True
    while changed:
        changed = False
        for key, result in unanswered_cas:
            until = watched.get(result, -1)
            if until > watched.get(key, -1):
                watched[key] = until
                changed = True
    return watched


def _seen_until(ops: Sequence[Op], considered: Sequence[int], positions: dict[int, tuple[int, int]], text: Any) -> int:
    """Return the last position at which an operation observes a value that contains `text`."""
    last = -1
    for number in considered:
        op = ops[number]
        if op.kind == READ:
            looked = op.value
        elif op.kind == CAS:
            looked = op.expected
        else:
            looked = None
        if looked is not None and positions[number][1] > last and text in looked:
            last = positions[number][1]
    return last


def _check_texts(ops: Sequence[Op], initial: Any) -> None:
    kind = next(op.value.__class__ for op in ops if op.kind == APPEND)
    if kind not in (str, bytes):
        raise ValueError(f"only texts can be appended, not {kind.__name__}; write it as a string")
    for op in ops:
        for value in (op.value, op.expected, initial):
            if value is not None and value.__class__ is not kind:
                where = f"line {op.line}: " if op.line is not None else ""
                raise ValueError(
                    f"{where}a key with appended {kind.__name__} values also holds {value!r:.40} of type "
                    f"{value.__class__.__name__}; write all values of such a key as {kind.__name__}"
                )
