"""How near the runs of a Byzantine protocol came to danger. A campaign in which nothing was at stake passes with any protocol,
even with one that has no locks, so its summary must say that."""

from collections import Counter
from typing import Final

from sim.virtual.records.result import AIMED_RESTARTS, FORGERIES, NEAR_FORK, RunResult

_DANGERS: Final = {
    NEAR_FORK: ("near_fork", "one correct member decided, while a quorum went on to a later round without that decision"),
    AIMED_RESTARTS: ("aimed_restart", "a correct member lost power just after somebody had signed or committed"),
    FORGERIES: ("forgery", "a twin sent forged messages"),
}
"""A note of a run -> its key in JSON, and what it means."""
FEW_NEAR_FORKS: Final = 30
"""With fewer such runs, even a bug that forks one in ten of them has a fair chance to be missed."""


def met_in(result: RunResult) -> tuple[str, ...]:
    return tuple(note for note in _DANGERS if note in result.notes)


def as_json(runs: Counter[str]) -> dict[str, int]:
    """`runs`, here and below: a danger -> how many runs have met it."""
    return {key: runs[note] for note, (key, _) in _DANGERS.items()}


def lines(runs: Counter[str]) -> list[str]:
    return ["This many runs came near danger:", *(f"  {runs[note]:>7,}  {text}" for note, (_, text) in _DANGERS.items())]


def warning(runs: Counter[str]) -> list[str]:
    """Returns what must be said beside a pass."""
    count = runs[NEAR_FORK]
    if count >= FEW_NEAR_FORKS:
        return []
    few = f"Hardly any runs came near a fork (only {count})" if count else "No run came near a fork"
    return [f"{few}, so this says little about safety. It takes at least {FEW_NEAR_FORKS} such runs."]
