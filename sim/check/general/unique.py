"""Two linearizability checks in polynomial time, for histories in which the value of a read shows which operations it saw.

*Zones* (Gibbons and Korach 1997, section 4) is for registers without compare-and-set. Each value may be written only once,
and the initial value never. A value's *group* consists of its write and the reads of it. Its zone lies
between the first return and the last invocation in the group. If the return comes first, the zone is *forward*: the
register must contain the value during the whole zone. Otherwise it is *backward*: one moment within the zone is enough.
The history is linearizable if and only if no read returned before the write of its value was invoked, no two forward
zones overlap, and no backward zone lies within a forward one.

*Append order* is for keys with nothing but appends of different texts. The longest value read shows the order of all
appends that were seen. Every other read must return a prefix of it, and appends that no read saw come last. It remains to
check this order against real time.

Both decide in O(n log n) whether a history is linearizable. If it is not, a bisection finds the operation at which it fails,
which takes log n times as long. Bisection is possible because every prefix of a linearizable history is linearizable.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from sim.check.general.operations import APPEND, READ, WRITE, Op, typed


@dataclass(slots=True)
class Decision:
    """Result of a polynomial check."""

    method: str
    linearization: list[int] | None
    """None if the history is not linearizable."""
    failed: int | None = None
    """Number of the operation with whose return the history stops being linearizable. None if it never does. An append that
    returns later already counts with the length that it then reports, as in the search (`CellVerdict.failed`)."""
    before: list[int] | None = None
    """If the history fails: a linearization of the operations that returned before `failed`."""


def decide(ops: Sequence[Op], initial: Any = None) -> Decision | None:
    """Decide in polynomial time. Returns None if neither check applies to the history."""
    for method, fits, check in (("zones", fits_zones, _zones), ("append order", fits_appends, _append_order)):
        if not fits(ops, initial):
            continue
        ranked = _ranked(ops)
        order = check(ranked, initial)
        if order is _Unfit:
            return None
        if isinstance(order, list):
            return Decision(method, order)
        return _locate(method, ranked, initial, check)
    return None


class _Unfit:
    """Return value of a check that cannot decide this history. The class itself is returned, not an instance."""


type _Answer = list[int] | type[_Unfit] | None
type _Check = Callable[[Sequence[Op], Any], _Answer]


def _ranked(ops: Sequence[Op]) -> list[Op]:
    """Return the history with each time replaced by its rank, so that no two times are equal. If one operation begins at the
    time at which another returns, they count as concurrent."""
    times = [(op.invoke, 0, number) for number, op in enumerate(ops)]
    times += [(op.returned, 1, number) for number, op in enumerate(ops) if op.returned is not None]
    times.sort()
    ranked = [Op(op.kind, op.key, op.process, 0, None, op.value, length=op.length) for op in ops]
    for rank, (_, returned, number) in enumerate(times):
        if returned:
            ranked[number].returned = rank
        else:
            ranked[number].invoke = rank
    return ranked


def _locate(method: str, ops: Sequence[Op], initial: Any, check: _Check) -> Decision | None:
    """Find the first return that cannot be explained, by bisection. Returns None if the check does not apply to some prefix."""
    returns = sorted((op.returned, number) for number, op in enumerate(ops) if op.returned is not None)
    low, high = 0, len(returns) - 1
    before: list[int] = []
    while low <= high:
        middle = (low + high) // 2
        part, numbers = _upto(ops, returns[middle][0])
        order = check(part, initial)
        if order is _Unfit:
            return None
        if isinstance(order, list):
            low, before = middle + 1, [numbers[each] for each in order]
        else:
            high = middle - 1
    return Decision(method, None, returns[low][1], before)


def _upto(ops: Sequence[Op], time: int) -> tuple[list[Op], list[int]]:
    """Return the history up to a time, and the original number of each operation.

    Operations that had not returned by then count as unanswered. An append among them keeps `length` (of the whole value after
    it), although only its later reply tells this."""
    part: list[Op] = []
    numbers: list[int] = []
    for number, op in enumerate(ops):
        if op.invoke > time:
            continue
        if op.returned is None or op.returned > time:
            if op.kind == READ:
                continue
            op = Op(op.kind, op.key, op.process, op.invoke, None, op.value, length=op.length)
        part.append(op)
        numbers.append(number)
    return part, numbers


def fits_zones(ops: Sequence[Op], initial: Any = None) -> bool:
    """Return True if there are only reads and writes, and no write repeats the value of another one or the initial value."""
    written = {typed(initial)}
    for op in ops:
        if op.kind == WRITE:
            key = typed(op.value)
            if key in written:
                return False
            written.add(key)
        elif op.kind != READ:
            return False
    return True


@dataclass(slots=True)
class _ValueGroup:
    write: int
    """Number of the operation that wrote the value; -1 for the initial value."""
    members: list[int]
    first_return: float
    last_invoke: float
    written: float
    """Time at which the write was invoked."""


def _zones(ops: Sequence[Op], initial: Any) -> _Answer:
    """Apply the check for registers (*zones*, see the module docstring). Returns a linearization, or None if there is none."""
    groups: dict[Any, _ValueGroup] = {typed(initial): _ValueGroup(-1, [], float("-inf"), float("-inf"), float("-inf"))}
    for number, op in enumerate(ops):
        if op.kind == WRITE:
            end = float("inf") if op.returned is None else op.returned
            groups[typed(op.value)] = _ValueGroup(number, [number], end, op.invoke, op.invoke)
    for number, op in enumerate(ops):
        if op.kind != READ or op.returned is None:
            continue
        group = groups.get(typed(op.value))
        if group is None or op.returned < group.written:
            return None
        group.members.append(number)
        group.first_return = min(group.first_return, op.returned)
        group.last_invoke = max(group.last_invoke, op.invoke)
    # Writes without an answer whose value was never read need not have happened.
    zones = [group for group in groups.values() if group.first_return != float("inf") and group.members]
    forward = sorted((zone for zone in zones if zone.first_return < zone.last_invoke), key=lambda zone: zone.first_return)
    for one, other in pairwise(forward):
        if other.first_return < one.last_invoke:
            return None
    starts = [zone.first_return for zone in forward]
    rows = [(place, 0, zone.first_return, zone) for place, zone in enumerate(forward)]
    for zone in zones:
        low, high = zone.last_invoke, zone.first_return
        if high < low:
            continue
        # A backward zone is placed at its start. If its start lies within a forward zone, it is placed at the end of the forward
        # zone, and must reach beyond that end.
        place = bisect_right(starts, low) - 1
        if place >= 0 and low < forward[place].last_invoke:
            low = forward[place].last_invoke
            if high < low:
                return None
        rows.append((place, 1, low, zone))
    rows.sort(key=lambda row: (row[0], row[1], row[2], row[3].write))
    order: list[int] = []
    for *_, zone in rows:
        reads = [number for number in zone.members if number != zone.write]
        reads.sort(key=lambda number: ops[number].invoke)
        order += [zone.write, *reads] if zone.write >= 0 else reads
    return order


def fits_appends(ops: Sequence[Op], initial: Any = None) -> bool:
    """Return True if the key has no initial value, there are only appends and reads, all texts have one type, and none is empty
    or appended twice."""
    if initial is not None:
        return False
    texts: set[Any] = set()
    kinds: set[type] = set()
    for op in ops:
        if op.kind == APPEND:
            if not op.value or op.value in texts:
                return False
            texts.add(op.value)
            kinds.add(op.value.__class__)
        elif op.kind != READ:
            return False
        elif op.value is not None and op.returned is not None:
            if not op.value:
                return False
            kinds.add(op.value.__class__)
    return bool(texts) and len(kinds) == 1 and kinds <= {str, bytes}


def _append_order(ops: Sequence[Op], initial: Any) -> _Answer:
    """Apply the check for appends (*append order*, see the module docstring). Returns a linearization, None if there is none, or
    `_Unfit`."""
    longest: Any = None
    for op in ops:
        if op.kind == READ and op.returned is not None and op.value is not None:
            if longest is None:
                longest = op.value
            short, long = (op.value, longest) if len(op.value) < len(longest) else (longest, op.value)
            if not long.startswith(short):
                return None
            longest = long
    end_of = _end_positions(ops, longest)
    if not isinstance(end_of, dict):
        return end_of
    unseen = len(longest or "") + 1
    # Each row is (length of the value after the operation, 0 for an append or 1 for a read, invocation, number). Sorted, the rows
    # are the only possible order, apart from operations that can be exchanged.
    rows: list[tuple[int, int, int, int]] = []
    ends = set(end_of.values()) | {0}
    for number, op in enumerate(ops):
        if op.kind == READ:
            if op.returned is None:
                continue
            place = len(op.value) if op.value is not None else 0
            if place not in ends:
                return None
            rows.append((place, 1, op.invoke, number))
            continue
        end = end_of.get(op.value)
        if end is None:
            if op.returned is None:
                continue
            if op.length is not None:
                return _Unfit
            rows.append((unseen, 0, op.invoke, number))
        elif op.length is not None and op.length != end:
            return None
        else:
            rows.append((end, 0, op.invoke, number))
    rows.sort()
    # The order contradicts real time if A comes before B in it, but B returned before A was invoked.
    latest = float("-inf")
    for _, _, invoke, number in rows:
        returned = ops[number].returned
        if returned is not None and returned < latest:
            return None
        latest = max(latest, invoke)
    return [number for *_, number in rows]


def _end_positions(ops: Sequence[Op], longest: Any) -> dict[Any, int] | type[_Unfit] | None:
    """Return where each append that was seen ends within the longest value read.

    Returns None if the value does not consist of appended texts, each used once. Returns `_Unfit` if two appended texts fit at
    one position, so that it is unclear which of them comes there.
    """
    if longest is None:
        return {}
    sizes: dict[int, set[Any]] = {}
    for op in ops:
        if op.kind == APPEND:
            sizes.setdefault(len(op.value), set()).add(op.value)
    lengths = sorted(sizes)
    end_of: dict[Any, int] = {}
    at = 0
    while at < len(longest):
        pieces = [piece for size in lengths if (piece := longest[at : at + size]) in sizes[size]]
        if len(pieces) > 1:
            return _Unfit
        if not pieces or pieces[0] in end_of:
            return None
        at += len(pieces[0])
        end_of[pieces[0]] = at
    return end_of
