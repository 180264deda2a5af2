"""Coverage marks: `sometimes("...")` counts how often a rare branch is taken. After a campaign (many simulated runs, each from
another seed), the counts show which safeguards were never exercised.

A mark does not change behaviour, and only test harnesses read the counts. `sim.explore.coverage` lists all marks with
their places in the source. A mark costs a tenth of a microsecond, so it belongs in branches that few messages take,
never on the path of every heartbeat. A mark's name is a literal string, a short sentence in lower case, and is used in one
place only.
"""

from typing import Final

_reached: Final[dict[str, int]] = {}


def sometimes(name: str) -> None:
    """Count that this branch was taken."""
    _reached[name] = _reached.get(name, 0) + 1


def reached() -> dict[str, int]:
    """Return how often each mark was reached in this process since `clear`. Marks that were never reached are not included."""
    return dict(_reached)


def restore(counts: dict[str, int]) -> None:
    """Go back to the counts that `reached` has returned."""
    _reached.clear()
    _reached.update(counts)


def clear() -> None:
    """Reset all counts."""
    _reached.clear()
