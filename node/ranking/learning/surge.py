"""Notices when interactions suddenly go to items that hardly had any, as in an attack by many fake users.

This is a node's own observation, for an alarm. It is no part of the replicated state, and begins anew with each process."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence
from typing import Final

WINDOW: Final = 1000
"""Interactions are counted in windows of this many."""
MEMORY: Final = 9
"""A window is compared with this many before it."""
HOLD_US: Final = 300_000_000
"""A surge is reported this long, because a busy cluster passes many windows between two scrapes of its metrics."""


class Surge:
    """An item *surges* if it has at least 5 interactions in a window, plus 4 times as many as it usually has. Where items come
    and go, some always do. So the level is the share of a window that went to surging items, minus the usual such share."""

    def __init__(self) -> None:
        self._open: list[int] = []
        self._windows: deque[Counter[int]] = deque(maxlen=MEMORY)
        self._usual: deque[int] = deque(maxlen=MEMORY)
        self._unread = 0
        self._held: deque[tuple[int, int]] = deque()
        """(until when, level), with falling levels."""

    def add(self, items: Sequence[int]) -> None:
        """Count interactions with these items."""
        self._open += items
        while len(self._open) >= WINDOW:
            self._close(Counter(self._open[:WINDOW]))
            del self._open[:WINDOW]

    def forget(self, items: Sequence[int]) -> None:
        """Drop the usual counts of removed items, so that new ones in their slots can surge."""
        for window in self._windows:
            for item in window.keys() & items:
                del window[item]

    def _close(self, counts: Counter[int]) -> None:
        windows, usual = self._windows, self._usual
        if windows:
            surging = sum(
                count
                for item, count in counts.items()
                if count >= 5 and (count - 5) * len(windows) >= 4 * sum(window.get(item, 0) for window in windows)
            )
            if len(usual) >= 3:
                self._unread = max(self._unread, surging - sorted(usual)[len(usual) // 2])
            usual.append(surging)
        windows.append(counts)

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
        self._open.clear()
        self._held.clear()
        self._unread = 0
