"""Says which limits apply to the runs of a grid.

A grid measures how long things take, so a mean without the slow runs would be too good. Only safety, or a limit that the user has
stated, excludes a run. The defaults of [require] and the limits of a shipped scenario are not the user's."""

from collections.abc import Collection

from sim.check.catalogue import RECOVERY, STOP, kind_of
from sim.check.reasons import in_words
from sim.check.verdict import REQUIRE_KEYS, Check, RunVerdict, Void
from sim.scenario.scenario import Scenario


def limits_of(verdict: RunVerdict, scenario: Scenario, stated: Collection[str]) -> set[str]:
    """Returns the limits for `decide`. `stated`: the keys of [require] that the user has stated."""
    limits = {*stated, STOP}
    if "system" in verdict:
        limits.add(RECOVERY)
    # A run measures nothing unless a planned cut has happened, and has hit its target.
    if not verdict["cuts"]:
        limits.add("min_cuts")
    if any(cut.domain == "leader" for cut in scenario.cuts):
        limits.add("leader_cut")
    return limits


def describe_missed(waived: Check | Void) -> str:
    """Says which limit a run has missed, and by how much."""
    if isinstance(waived, Void):
        return in_words(waived.why)
    keys = " or ".join(key for key in kind_of(waived.name).keys if key in REQUIRE_KEYS)
    return f"{waived.name} ([require] {keys}): {waived.detail}" if keys else f"{waived.name}: {waived.detail}"
