"""The public `check_history`: the general checker, for a history in any of the forms that a program may have."""

import math
from collections.abc import Iterable, Mapping
from os import PathLike
from typing import Any

from node.plain import plain
from sim.check.formats.events import MODELS, Event, FormatError, LoadedHistory, fields, pair
from sim.check.formats.own import convert
from sim.check.general import check
from sim.check.general.operations import Op, Verdict
from sim.check.history import Operation, decode_operation


def check_history(
    ops: Iterable[Op] | Iterable[Operation] | Iterable[Mapping[str, Any]] | LoadedHistory,
    budget_s: float = check.BUDGET_S,
    memory: int = check.MEMORY_BYTES,
    *,
    initial: Any = None,
    polynomial: bool = True,
    model: str | None = None,
) -> Verdict:
    """Check whether a history is linearizable. Each key is checked separately.

    `ops`: `Operation`s of the key-value machine; dicts like the lines of a JSON history; or the result of `load_history`, or its
    `ops`. The numbers in the verdict are positions in that list. Events, such as `{"process": 0, "type": "invoke", "f": "read"}`,
    must be in the order in which they happened. Their `model` (see `load_history`) by default follows from their functions.

    `budget_s`: seconds for all keys together. Keys that are not finished by then are undecided. `memory`: highest allowed memory
    use of the process, in bytes. `initial`: initial value of every key. `polynomial`: False uses the search even where a faster
    check applies, for comparison. Raises ValueError for an invalid history."""
    if math.isnan(budget_s):
        raise ValueError("budget_s must be a number of seconds, not nan")
    given = _listed(ops)
    is_converted = not all(isinstance(one, Op) for one in given)
    checked = _converted(given, model) if is_converted else given
    verdict = check.check_history(checked, plain(budget_s), plain(memory), initial=plain(initial), polynomial=polynomial)
    if is_converted:
        positions = [(op.line or 1) - 1 for op in checked]
        verdict.cells[:] = [check.renumbered(cell, positions) for cell in verdict.cells]
    return verdict


def _listed(history: object) -> list[Any]:
    if isinstance(history, LoadedHistory):
        return history.ops
    if isinstance(history, str | bytes | PathLike | Mapping) or not isinstance(history, Iterable):
        raise FormatError(f"a history is a list of operations, not {history!r:.60}; read a file with load_history first")
    return list(history)


def _converted(given: list[Any], model: str | None) -> list[Op]:
    """Returns operations whose `line` is their position in `given`, counted from 1."""
    first = given[0]
    if isinstance(first, Operation) or (isinstance(first, Mapping) and "op" in first and "process" not in first):
        return convert(_operation(one, number) for number, one in enumerate(given, 1))
    events = [fields(_row(one, number).items(), number, "history", set()) for number, one in enumerate(given, 1)]
    loaded = pair(events, model or _model_of(events), "history", "jsonl")
    if loaded.step_back is not None:
        raise FormatError(f"history:{loaded.step_back[1]}: the time goes back here; sort the events, or leave out their times")
    return loaded.ops


def _row(given: object, number: int) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        raise FormatError(f"history:{number}: give only Operations, or only dicts with process, type, f and value: {given!r:.60}")
    return {name: plain(value) for name, value in given.items()}


def _operation(given: object, number: int) -> Operation:
    if isinstance(given, Operation):
        return given
    row = _row(given, number)
    try:
        return decode_operation({name: value.hex() if isinstance(value, bytes) else value for name, value in row.items()})
    except ValueError as error:
        raise FormatError(f"history:{number}: {error}") from None


def _model_of(events: list[Event]) -> str:
    functions = {event.f for event in events if event.process is not None}
    return max(MODELS, key=lambda model: len(functions & MODELS[model].keys()))
