"""The times that a history states. The order of its lines is the order of events; the times are a second opinion."""

import contextlib
from collections.abc import Hashable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from node.admin.tables.source import UnreadableTable
from sim.check.general import Op, Outcome, Verdict, check_history, verify
from sim.check.general.operations import typed
lazy from node.admin.tables.times import read_times

type Time = int | float


def to_times(written: Sequence[Any]) -> list[Time | None]:
    """Convert the times of a history. None for one that is missing, or neither a number nor an unambiguous date."""
    times = [_to_time(each) for each in written]
    dates = {place: each for place, each in enumerate(written) if times[place] is None and type(each) is str and len(each) < 100}
    if dates:
        with contextlib.suppress(UnreadableTable):
            for place, time_us in zip(dates, read_times(list(dates.values())), strict=True):
                times[place] = None if time_us is None else time_us / 1e6
    return times


def _to_time(written: Any) -> Time | None:
    """Convert a number, a number in a string, or a date of ISO 8601. Returns None for anything else."""
    if type(written) is str:
        for convert in (int, float, _seconds):
            try:
                written = convert(written.strip())
                break
            except ValueError, OverflowError:
                continue
    if isinstance(written, Decimal):
        written = float(written)
    # The bound also excludes infinity and NaN.
    return written if type(written) in (int, float) and abs(written) < 1e300 else None


def _seconds(text: str) -> float:
    date = datetime.fromisoformat(text)
    return date.replace(tzinfo=date.tzinfo or UTC).timestamp()


def ranks(times: Sequence[Time]) -> list[int]:
    """Return the place of each time among the sorted ones. Equal times keep their order."""
    rank = [0] * len(times)
    for place, number in enumerate(sorted(range(len(times)), key=times.__getitem__)):
        rank[number] = place
    return rank


def outcome_by_time(by_time: Sequence[Op], verdict: Verdict, budget_s: float, initial: Any) -> Outcome:
    """Return the outcome for `LoadedHistory.by_time`, given the verdict for `LoadedHistory.ops`. Jepsen's times step back a
    little in most histories, so a cell is searched again only if the order that was found for it does not fit the times."""
    numbers: dict[Hashable, list[int]] = {}
    for number, op in enumerate(by_time):
        numbers.setdefault(typed(op.key), []).append(number)
    again: list[Op] = []
    for cell in verdict.cells:
        places = {number: place for place, number in enumerate(numbers[typed(cell.key)])}
        ops = [by_time[number] for number in places]
        if cell.linearization is None or verify(ops, [places[number] for number in cell.linearization], initial):
            again += ops
    return check_history(sorted(again, key=lambda op: op.invoke), budget_s, initial=initial).outcome
