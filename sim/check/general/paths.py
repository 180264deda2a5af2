"""Builds a complete linearization from the path that the search has found.

A cell is one register, or one key of a store. The search (`search.py`) stores only part of the order: the changes that determine
the cell's value at each moment. This module adds the other operations. Those are the reads, the failed compare-and-sets, and the
*hidden changes*, which no operation observed, usually because a write replaced their value immediately.

An operation is identified by its index in `ops`, here called its number. A *position* is an index in the sequence of
all invocations and returns of the cell, ordered by time.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Any

from sim.check.general.cells import FOREVER, Cell, Step
from sim.check.general.operations import APPEND, CAS, READ, WRITE, Op, return_time, same, verify
from sim.check.general.search import Link


def unroll(link: Link | None) -> list[tuple[int, int, int]]:
    """Convert a path of the search, which is a linked list, to a list of its steps from first to last.

    Each step is a change of the cell, as a tuple (number, position, hidden). `number` is the operation that made the
    change. The search placed the change when it processed the return at `position`. `hidden` is the number of a
    compare-and-set that may have taken effect unobserved, just before this change, or -1.
    """
    steps: list[tuple[int, int, int]] = []
    while link is not None:
        link, number, position, hidden = link
        steps.append((number, position, hidden))
    steps.reverse()
    return steps


def full_order(ops: Sequence[Op], cell: Cell, link: Link | None, initial: Any, upto: int = FOREVER) -> list[int]:
    """Return the linearization that belongs to a path of the search, as a list of operation numbers.

    `link` is the end of the path, and `initial` the cell's first value. Operations that returned at position `upto` or
    later are left out, unless they are on the path.

    The changes on the path divide time into intervals in which the cell has one value. A read is placed in the first interval
    that overlaps it and has the value that it returned. A hidden change is placed at the end of an interval, before the write
    that replaces it. If no write replaces the value before an append returns, the append is placed in the last interval that
    it overlaps. Operations for which there is no such place are left out; `verify` then reports that they are missing.
    """
    visible = unroll(link)
    values = [initial]
    for number, _, _ in visible:
        values.append(_changed(ops[number], values[-1]))
    bounds = [-1, *(position for _, position, _ in visible), min(upto, FOREVER)]
    taken = {number for number, _, _ in visible}
    hidden_at = {hidden: place for place, (_, _, hidden) in enumerate(visible) if hidden >= 0}
    ends_with_write = [*(ops[number].kind == WRITE for number, _, _ in visible), False]
    # The operations that are placed at the start and at the end of each interval.
    at_start: list[list[int]] = [[] for _ in values]
    at_end: list[list[int]] = [[] for _ in values]
    for step in _steps(cell):
        number, op = step.number, ops[step.number]
        if number in taken or step.returned >= upto:
            continue
        # Possible intervals: from the first that ends after its invocation to the last that begins before its return.
        first = bisect_right(bounds, step.invoked) - 1
        last = min(bisect_right(bounds, step.returned) - 1, len(values) - 1)
        intervals = range(first, last + 1)
        if op.kind == READ or not op.ok:
            value = op.value if op.kind == READ else op.expected
            fitting = [place for place in intervals if same(values[place], value) == op.ok]
            if fitting:
                at_start[fitting[0]].append(number)
            continue
        if op.kind == CAS:
            if number in hidden_at:
                at_end[hidden_at[number]].append(number)
            continue
        place = next(
            (place for place in intervals if ends_with_write[place] and bounds[place + 1] <= step.returned),
            intervals[-1] if op.kind == APPEND and intervals else -1,
        )
        if place >= 0:
            at_end[place].append(number)
    order: list[int] = []
    for place in range(len(values)):
        order += sorted(at_start[place], key=lambda number: ops[number].invoke)
        # A hidden compare-and-set comes first, because it expects the value of this interval.
        order += sorted(at_end[place], key=lambda number: (ops[number].kind != CAS, ops[number].invoke))
        if place < len(visible):
            order.append(visible[place][0])
    return order


def _steps(cell: Cell) -> list[Step]:
    """Return each operation once, in order of invocation."""
    return list({step.number: step for step in cell.events}.values())


def _changed(op: Op, value: Any) -> Any:
    """Return the value of the cell after `op` has changed it from `value`."""
    if op.kind == APPEND:
        return op.value if value is None else value + op.value
    return op.value


def possible_values(ops: Sequence[Op], links: Sequence[Link | None], initial: Any, failed: int) -> list[Any]:
    """Return values that the cell may have had when operation number `failed` returned. The report of a history that is
    not linearizable shows them beside the answer of this operation.

    `links` are the ends of the paths that the search had found before this return. The result contains the last value
    of such paths, and the values after further changes that were in progress at that time. It has at most 50 values, so
    it may be incomplete.
    """
    end = return_time(ops[failed])
    in_progress = [
        number
        for number, op in enumerate(ops)
        if op.kind != READ and op.ok and op.invoke <= end and (op.returned is None or op.returned >= end)
    ][-12:]
    found: list[Any] = []
    for link in links[:16]:
        visible = unroll(link)
        value = initial
        for number, _, _ in visible:
            value = _changed(ops[number], value)
        taken = {number for number, _, _ in visible}
        waiting = [(value, frozenset(number for number in in_progress if number not in taken))]
        for value, left in waiting:
            if not any(same(value, other) for other in found):
                found.append(value)
            if len(waiting) > 200:
                continue
            for number in sorted(left):
                op = ops[number]
                if op.kind != CAS or same(value, op.expected):
                    waiting.append((_changed(op, value), left - {number}))
    return found[:50]


def checked_order(ops: Sequence[Op], cell: Cell, link: Link | None, initial: Any) -> list[int]:
    """Return the linearization that belongs to a path of the search (see `full_order`), after executing it with
    `verify`.

    Raises AssertionError if it is not valid. In that case the search has a bug, and its verdict must not be used.
    """
    order = full_order(ops, cell, link, initial)
    wrong = verify(ops, order, initial)
    if wrong is not None:
        raise AssertionError(f"the search returned an order that is not a linearization: {wrong}")
    return order
