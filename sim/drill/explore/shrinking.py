"""Makes a failing schedule smaller by running parts of it."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from sim.drill.explore.schedules import FIRST_S, Event

ATTEMPTS: Final = 2
"""Real runs differ. A part counts as harmless only if it has not failed in this many."""

type Fails = Callable[[Sequence[Event], int], bool]
"""Runs these cuts and faults for the n-th time, and returns whether the failure is there."""


def shrink(events: Sequence[Event], fails: Fails) -> list[Event]:
    """Returns a part of a failing schedule that has failed too, and of which no cut or fault can be left out."""
    smallest = list(events)
    while smaller := _failing_part(smallest, fails):
        smallest = smaller
    return smallest


def _failing_part(events: Sequence[Event], fails: Fails) -> list[Event]:
    # Most failures show at the first attempt, so every part gets one before any gets a second.
    for attempt in range(1, ATTEMPTS + 1):
        for part in map(_moved_to_start, _parts(events)):
            if fails(part, attempt):
                return part
    return []


def _parts(events: Sequence[Event]) -> Iterator[Sequence[Event]]:
    """Each alone, because that is the quickest run and the usual result; then all but one."""
    if len(events) > 1:
        yield from ([event] for event in sorted(events, key=lambda event: event.length_s))
    if len(events) > 2:
        yield from ([*events[:place], *events[place + 1 :]] for place in range(len(events)))


def _moved_to_start(events: Sequence[Event]) -> list[Event]:
    idle_s = events[0].at_s - FIRST_S
    return [Event({**event.keys, "at_s": round(event.at_s - idle_s, 1)}) for event in events]
