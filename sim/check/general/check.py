"""Entry points of the general checker. They take a history and return a verdict with its proof. A cell is one register, or one
key of a store."""

import time
from collections.abc import Hashable, Sequence
from typing import Any, Final

from sim.check.general.cells import prepare
from sim.check.general.operations import CellVerdict, Op, Outcome, Verdict, return_time, typed, verify
from sim.check.general.paths import checked_order, full_order, possible_values, unroll
from sim.check.general.search import Budget, SearchResult, search
from sim.check.general.unique import Decision, decide

BUDGET_S: Final = 60.0
"""Default time limit for a history in seconds."""
MEMORY_BYTES: Final = 1_600_000_000
"""Default memory limit of the process in bytes."""
PARTIALS: Final = 3
"""Number of partial linearizations (valid orders of some operations) reported for a cell that is not linearizable."""


def check_history(
    ops: Sequence[Op], budget_s: float = BUDGET_S, memory: int = MEMORY_BYTES, *, initial: Any = None, polynomial: bool = True
) -> Verdict:
    """Check whether a history is linearizable. Each cell (`Op.key`) is checked separately. If one of them is not linearizable,
    neither is the history.

    `budget_s`: seconds for all cells together. Cells that are not finished by then are undecided. `memory`: highest
    allowed memory use of the process, in bytes. `initial`: initial value of every cell. `polynomial`: False uses
    the search even where a faster check applies, for comparison.
    Raises ValueError for an invalid history (a return before its invocation, a text appended to a number).
    """
    began = time.monotonic()
    deadline = began + budget_s
    numbers: dict[Hashable, list[int]] = {}
    for number, op in enumerate(ops):
        numbers.setdefault(typed(op.key), []).append(number)
    verdicts: dict[Hashable, CellVerdict] = {}
    # One hard cell must not use up the time of the others. Each cell first gets an equal share; the undecided ones then share
    # what is left.
    waiting = sorted(numbers, key=lambda key: len(numbers[key]))
    for last_round in (False, True):
        left = waiting
        waiting = []
        for place, key in enumerate(left):
            now = time.monotonic()
            until = now + max(deadline - now, 0) / (len(left) - place)
            part = [ops[number] for number in numbers[key]]
            cell = check_cell(part, Budget(until, memory), initial=initial, polynomial=polynomial)
            verdicts[key] = renumbered(cell, numbers[key])
            if cell.outcome is Outcome.UNDECIDED and not last_round and len(left) > 1:
                waiting.append(key)
        if time.monotonic() >= deadline:
            break
    cells = [verdicts[key] for key in numbers]
    failed = [cell for cell in cells if cell.outcome is Outcome.NOT]
    if failed:
        outcome = Outcome.NOT
        first = min(failed, key=lambda cell: _failed_at(ops, cell))
        cells.remove(first)
        cells.insert(0, first)
    elif any(cell.outcome is Outcome.UNDECIDED for cell in cells):
        outcome = Outcome.UNDECIDED
    else:
        outcome = Outcome.LINEARIZABLE
    has_answers = any(op.returned is not None for op in ops)
    return Verdict(outcome, cells, len(ops), time.monotonic() - began, has_answers)


def check_cell(ops: Sequence[Op], budget: Budget, *, initial: Any = None, polynomial: bool = True) -> CellVerdict:
    """Check one cell: the operations of one key. Raises ValueError like `check_history`."""
    began = time.monotonic()
    key = ops[0].key if ops else None
    decided = decide(ops, initial) if polynomial else None
    if decided is not None and decided.linearization is not None:
        _verify_order(ops, decided.linearization, initial)
        seconds = time.monotonic() - began
        order = decided.linearization
        return CellVerdict(
            key=key,
            outcome=Outcome.LINEARIZABLE,
            method=decided.method,
            operations=len(ops),
            seconds=seconds,
            linearization=order,
        )
    verdict = _by_search(ops, initial, budget) if decided is None else _with_details(ops, decided, initial, budget)
    verdict.key, verdict.seconds = key, time.monotonic() - began
    return verdict


def _by_search(ops: Sequence[Op], initial: Any, budget: Budget) -> CellVerdict:
    """Check a cell with the general search."""
    cell = prepare(ops, initial)
    found = search(cell, budget)
    verdict = CellVerdict(
        key=None,
        outcome=Outcome.UNDECIDED,
        method="search",
        operations=len(ops),
        seconds=0.0,
        configurations=found.configurations,
    )
    if found.linearizable is None:
        verdict.reason = found.reason
    elif found.linearizable:
        verdict.outcome = Outcome.LINEARIZABLE
        if found.links:
            verdict.linearization = checked_order(ops, cell, found.links[0], initial)
    else:
        assert found.failed is not None
        verdict.outcome = Outcome.NOT
        verdict.failed = found.failed.number
        _add_details(verdict, ops, found, initial)
    return verdict


def _add_details(verdict: CellVerdict, ops: Sequence[Op], found: SearchResult, initial: Any) -> None:
    """Add details of the failure to the verdict: the longest partial linearizations and the values possible after them."""
    cell = prepare(ops, initial)
    longest = sorted(found.links[:200], key=lambda link: len(unroll(link)), reverse=True)[: 4 * PARTIALS]
    orders = {tuple(full_order(ops, cell, link, initial, found.position)): None for link in longest}
    verdict.partials = [list(order) for order in sorted(orders, key=len, reverse=True)[:PARTIALS]]
    assert found.failed is not None
    verdict.values = possible_values(ops, found.links, initial, found.failed.number)


def _with_details(ops: Sequence[Op], decided: Decision, initial: Any, budget: Budget) -> CellVerdict:
    """Build the verdict for a failure that a polynomial check found. To describe the failure, the general search repeats the
    check up to the return of the failed operation. If that takes more than a second, the description is shorter."""
    assert decided.failed is not None
    verdict = CellVerdict(
        key=None, outcome=Outcome.NOT, method=decided.method, operations=len(ops), seconds=0.0, failed=decided.failed
    )
    verdict.partials = [decided.before or []]
    quick = Budget(min(budget.deadline, time.monotonic() + 1.0), budget.memory)
    end = return_time(ops[decided.failed])
    numbers = [number for number, op in enumerate(ops) if op.invoke <= end]
    cell = prepare([ops[number] for number in numbers], initial)
    found = search(cell, quick)
    if found.failed is not None and numbers[found.failed.number] == decided.failed:
        verdict.configurations = found.configurations
        _add_details(verdict, [ops[number] for number in numbers], found, initial)
        verdict.partials = [[numbers[each] for each in order] for order in verdict.partials]
    return verdict


def _verify_order(ops: Sequence[Op], order: Sequence[int], initial: Any) -> None:
    """Verify the order that a polynomial check returned. Raises AssertionError if it is not a valid linearization."""
    wrong = verify(ops, order, initial)
    if wrong is not None:
        raise AssertionError(f"the check returned an order that is not a linearization: {wrong}")


def renumbered(cell: CellVerdict, numbers: Sequence[int]) -> CellVerdict:
    """Convert operation numbers of one cell to numbers of the whole history."""
    if cell.linearization is not None:
        cell.linearization = [numbers[each] for each in cell.linearization]
    if cell.failed is not None:
        cell.failed = numbers[cell.failed]
    cell.partials = [[numbers[each] for each in order] for order in cell.partials]
    return cell


def _failed_at(ops: Sequence[Op], cell: CellVerdict) -> int:
    """Return the time at which the failed operation of a cell returned."""
    assert cell.failed is not None
    return return_time(ops[cell.failed])
