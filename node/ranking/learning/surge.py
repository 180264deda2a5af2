"""Notices when interactions suddenly go to items that hardly had any, as in an attack by many fake users.

This is a node's own observation, for an alarm. It is no part of the replicated state, and begins anew with each process."""

from collections import Counter, deque
from collections.abc import Sequence
from typing import Final

import numpy as np
import numpy.typing as npt

from node.ranking.arithmetic.layout import Int64s
from node.ranking.tables.store import grown

WINDOW: Final = 1000
"""Interactions are counted in windows of this many."""
MEMORY: Final = 9
"""A window is compared with this many before it."""
HOLD_US: Final = 300_000_000
"""A surge is reported this long, because a busy cluster passes many windows between two scrapes of its metrics."""
_LEAST_JUDGED: Final = WINDOW // 10
"""A lower level is far from the alarm, so no time is spent on finding out which users caused it."""
_LEAST_GROUP_SHARE: Final = 0.02
"""A smaller group of users can be missing among the takers of surging items by chance."""
_MOST_PER_USER: Final = 2
"""Few readers take more surging items than this in one window, whereas a fake account often takes all that it promotes."""


class Surge:
    """An item *surges* if it has at least 5 interactions in a window, plus 4 times as many as it usually has. The level is the
    share of a window that went to surging items, minus the larger of two parts that are no cause for alarm:

    - The usual such share, because some items always surge where items come and go.
    - The part that comes from the site's ordinary audience. A breaking story is read by the same mix of new and returning users
      as everything else. Fake accounts are mostly all new, or were all last active at about the same time.

    Users and items are given by their slots."""

    def __init__(self) -> None:
        self._users: list[int] = []
        self._items: list[int] = []
        """With `_users`, the interactions of the window that is not complete yet."""
        self._number = 0
        """The number of the latest complete window. The first has 1."""
        self._last_active = np.zeros(0, np.int32)
        """For each user, the number of the latest window with one of their interactions, or 0."""
        self._windows: deque[Counter[int]] = deque(maxlen=MEMORY)
        self._usual: deque[int] = deque(maxlen=MEMORY)
        self._unread = 0
        self._held: deque[tuple[int, int]] = deque()
        """(until when, level), with falling levels."""

    def add(self, users: Sequence[int], items: Sequence[int]) -> None:
        """Count an interaction of each user with the item at the same position."""
        self._users += users
        self._items += items
        while len(self._items) >= WINDOW:
            self._close(np.fromiter(self._users, np.int64, WINDOW), self._items[:WINDOW])
            del self._users[:WINDOW], self._items[:WINDOW]

    def forget_users(self, users: Int64s) -> None:
        """Drop what is known of removed users, so that those who get their slots count as new."""
        self._last_active[users[users < len(self._last_active)]] = 0

    def forget_items(self, items: Sequence[int]) -> None:
        """Drop the usual counts of removed items, so that new ones in their slots can surge."""
        for window in self._windows:
            for item in window.keys() & items:
                del window[item]

    def _close(self, users: Int64s, items: list[int]) -> None:
        self._number += 1
        self._last_active = grown(self._last_active, int(users.max()) + 1)
        counts, windows, usual = Counter(items), self._windows, self._usual
        if windows:
            surging = {
                item
                for item, count in counts.items()
                if count >= 5 and (count - 5) * len(windows) >= 4 * sum(window.get(item, 0) for window in windows)
            }
            total = sum(counts[item] for item in surging)
            if len(usual) >= 3:
                level = total - sorted(usual)[len(usual) // 2]
                if level >= _LEAST_JUDGED:
                    level = min(level, total - self._from_audience(users, [item in surging for item in items]))
                self._unread = max(self._unread, level)
            usual.append(total)
        windows.append(counts)
        self._last_active[users] = self._number

    def _from_audience(self, users: Int64s, is_surging: list[bool]) -> int:
        """Estimate how many of a window's interactions with surging items come from the site's ordinary audience. The
        *bystanders*, who took no such item in this window, show what that audience is like. Returns 0 if they do not."""
        takers, taken = np.unique(users[is_surging], return_counts=True)
        bystanders = np.setdiff1d(users, takers)
        sizes = self._groups(bystanders).sum(axis=1)
        # There may be few bystanders, so two standard deviations are taken off the size of each group.
        shares = (sizes - 2 * np.sqrt(sizes)) / max(len(bystanders), 1)
        is_large = shares >= _LEAST_GROUP_SHARE
        if is_large.sum() < 2:
            return 0  # all users look alike, as on a site where nobody returns
        found = self._groups(takers) @ np.minimum(taken, _MOST_PER_USER)
        # An audience brings each group in its share, so the scarcest group limits its size. Filling one group gains nothing.
        return int(min(found[is_large] / shares[is_large]))

    def _groups(self, users: Int64s) -> npt.NDArray[np.bool_]:
        """Return a row for each of three groups, which marks its members: users who are new, who were active within the last
        `MEMORY` windows, and who were away for longer."""
        last = self._last_active[users]
        is_known, absence = last > 0, self._number - last
        # Users of the previous window are in no group. Many just end a visit, with too few interactions to meet a surging item.
        return np.array([~is_known, is_known & (absence > 1) & (absence <= MEMORY), is_known & (absence > MEMORY)])

    def percent(self, now: int) -> int:
        """Return the highest level of the last `HOLD_US`. A level counts from the first call after its window."""
        held = self._held
        while held and held[0][0] <= now:
            held.popleft()
        level, self._unread = 100 * self._unread // WINDOW, 0
        while held and held[-1][1] <= level:
            held.pop()
        held.append((now + HOLD_US, level))
        return held[0][1]

    def clear(self) -> None:
        """Forget the surges so far, because their effect was undone."""
        self._users.clear()
        self._items.clear()
        self._held.clear()
        self._unread = 0
