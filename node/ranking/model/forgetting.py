"""The small values of the state by which neighbours fade, and the limit that keeps a burst from making them fade.

The *drift* measures how fast popularity moves (`node.ranking.arithmetic.blend_loops`). With `forgetting=1`, nothing limits it, so
one flash sale halves all neighbours a dozen times. On a news site popularity moves all the time, and in a shop only in bursts. So
with `forgetting=2`, time is divided into *periods* of about one half-life. A period's *speed* is how far the drift would have
advanced in it without a limit. The *usual* speed is the lower quartile of the latest ones, and in each period the drift may
advance by a multiple of that. A burst of any size cannot raise the usual speed, unless it lasts for three quarters of these
periods. The median would give way to a long season of sales, and what is forgotten by mistake does not come back.

A state or a version that has never had the setting lacks its values. The constants here are part of the meaning of old logs, and
must never change."""

from typing import Any, Final

import numpy as np

from node.ranking.arithmetic import layout
from node.ranking.arithmetic.layout import EPOCH_SHIFT, MAX_CLOCK, Int64s
from node.ranking.model import regulars
from node.ranking.model.recent import CLOCK
from node.ranking.model.versions import Version
from node.ranking.settings import STEADY_FORGETTING

PERIODS: Final = 128
"""The speeds of so many periods are kept. With more, a shop would outlast longer bursts, but a news site would wait longer before
it forgets after a calm time, such as an import that is not in the order of time."""
MULTIPLE: Final = 8
"""The drift may be so many times as fast as usual. That leaves room for a news site's busy hours, and costs a shop little,
because its usual speed is hundreds of times lower."""
FIRST_HALF_LIVES: Final = 3
"""In a model that is younger than this, all votes are recent. So it cannot tell yet whether popularity moves."""
CALM_PERIODS: Final = 16
"""A model that gets `forgetting=2` late has no speeds of its past. Up to so many of its earlier half-lives count as periods
without any drift. Otherwise a sale just after the switch would be all that it knows."""

_DRIFT: Final = "drift"
_ALL_LIFETIME_VOTES: Final = "all_lifetime_votes"
_SPEEDS: Final = "drift_speeds"
"""The key of `State.extra` with the speeds of the latest periods, oldest first. It stays when the setting changes again."""
_SPEED: Final = "drift_speed"
"""The speed of the present period so far."""
_LIMIT: Final = "drift_limit"
"""The drift must not pass this value in the present period."""
_PERIOD_BEGAN: Final = "drift_period_began"
"""The clock of recent popularity when the present period began."""
_ELEMENT: Final = np.dtype("<i8")


def epoch(version: Version) -> int:
    """Return how often the neighbours of a version have been halved."""
    drift: int = (version.extra or {}).get(_DRIFT, 0)
    return drift >> EPOCH_SHIFT


def has_speeds(extra: dict[str, Any]) -> bool:
    """Return whether a model has, or has had, `forgetting=2`."""
    return _SPEEDS in extra


def load(rule: Int64s, extra: dict[str, Any], setting: int | None) -> None:
    """Copy the values that the compiled loop needs into `rule`. `setting`: the value of `forgetting`."""
    rule[layout.DRIFT] = extra.get(_DRIFT, 0)
    rule[layout.ALL_LIFETIME_VOTES] = extra.get(_ALL_LIFETIME_VOTES, 0)
    rule[layout.DRIFT_LIMIT] = extra[_LIMIT] if setting == STEADY_FORGETTING else MAX_CLOCK
    rule[layout.UNLIMITED_ADVANCE] = 0


def store(rule: list[int], extra: dict[str, Any], setting: int | None) -> None:
    """The reverse of `load`, after the loop has run."""
    extra[_DRIFT] = rule[layout.DRIFT]
    extra[_ALL_LIFETIME_VOTES] = rule[layout.ALL_LIFETIME_VOTES]
    if setting == STEADY_FORGETTING:
        extra[_SPEED] += rule[layout.UNLIMITED_ADVANCE]


def begin_measuring(extra: dict[str, Any]) -> None:
    """Call this when the setting becomes 2."""
    calm_periods = min(extra[CLOCK] >> EPOCH_SHIFT, CALM_PERIODS)
    extra[_SPEEDS] = bytes(calm_periods * _ELEMENT.itemsize)
    _begin_period(extra, usual_speed=0)


def after_step(extra: dict[str, Any], *, is_frozen: bool) -> None:
    """End the period if it has lasted for a half-life. With `forgetting=2`, call this after each `regulars.STEP`."""
    if extra[CLOCK] - extra[_PERIOD_BEGAN] < 1 << EPOCH_SHIFT:
        return
    # An import that is sorted by item looks like one hit after another, and may be longer than all that came before.
    if _is_sorted_by_item(*regulars.latest_step(extra)):
        _begin_period(extra, usual_speed=0)
        return
    if not is_frozen and extra[CLOCK] >> EPOCH_SHIFT >= FIRST_HALF_LIVES:
        speeds = extra[_SPEEDS] + np.array(extra[_SPEED], _ELEMENT).tobytes()
        extra[_SPEEDS] = speeds[-PERIODS * _ELEMENT.itemsize :]
    _begin_period(extra, _usual_speed(extra))


def _is_sorted_by_item(users: Int64s, items: Int64s) -> bool:
    """Return whether the item mostly stays the same where the user changes. One user's "play" and "finish" are no sign of it."""
    next_user = users[1:] != users[:-1]
    same_item = items[1:] == items[:-1]
    return bool(2 * np.count_nonzero(next_user & same_item) > np.count_nonzero(next_user))


def _usual_speed(extra: dict[str, Any]) -> int:
    """Return the highest speed of the slowest quarter of the periods, or 0 if that is negative or there are fewer than four."""
    speeds = np.sort(np.frombuffer(extra[_SPEEDS], _ELEMENT))
    return int(speeds[: len(speeds) // 4].max(initial=0))


def _begin_period(extra: dict[str, Any], usual_speed: int) -> None:
    extra[_LIMIT] = min(extra.get(_DRIFT, 0) + MULTIPLE * usual_speed, MAX_CLOCK)
    extra[_SPEED] = 0
    extra[_PERIOD_BEGAN] = extra[CLOCK]


def reset(extra: dict[str, Any], version: Version) -> None:
    """Set the values in `extra` back to those of a published version. The clock must have been set back already."""
    published = version.extra or {}
    for key in (_DRIFT, _ALL_LIFETIME_VOTES):
        extra[key] = published.get(key, 0)
    if has_speeds(published):
        extra[_SPEEDS] = published[_SPEEDS]
        _begin_period(extra, _usual_speed(extra))
    elif has_speeds(extra):
        begin_measuring(extra)
