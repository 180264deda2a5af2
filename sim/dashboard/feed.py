"""Keeps the latest frames and events of a cluster for the displays: the browser page and the terminal. A frame is the state of
the whole cluster at one moment."""

import secrets
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

MAX_FRAMES: Final = 600
"""How many frames of a running cluster are kept: those of two and a half minutes."""
MAX_EVENTS: Final = 200
FRAMES_AT_ONCE: Final = 300
"""How many frames one answer contains at most. A display that needs more asks again."""


class Feed:
    """Numbers the frames, so that each display can ask for those that it has not got yet."""

    def __init__(self, max_frames: int = MAX_FRAMES, max_events: int = MAX_EVENTS) -> None:
        self.id = secrets.token_hex(8)
        """Changes when the program is started again."""
        self.info: dict[str, Any] = {}
        """Facts that are not part of a frame: title, nodes, notices and so on."""
        self._frames: deque[tuple[int, Mapping[str, Any]]] = deque(maxlen=max_frames)
        self._events: deque[tuple[int, Mapping[str, Any]]] = deque(maxlen=max_events)
        self._last = 0

    def add(self, frame: Mapping[str, Any], events: Iterable[Mapping[str, Any]] = ()) -> None:
        """Add a frame, and the events since the previous one. Frames that are not newer than the last one are ignored: if a drill
        is started while the cluster is shown, the recording that it leaves begins with times that were already shown."""
        self._events.extend((self._last + 1, event) for event in events)
        if not self._frames or frame["t"] > self._frames[-1][1]["t"]:
            self._last += 1
            self._frames.append((self._last, frame))

    def forget_frames(self) -> None:
        """Forget all frames. Needed when `info` names other nodes: a display expects all of them in every frame."""
        self._frames.clear()

    def latest(self, count: int) -> Sequence[Mapping[str, Any]]:
        """Return the last `count` frames, or fewer if there are not so many."""
        return [frame for _, frame in self._frames][-count:]

    def events(self) -> Sequence[Mapping[str, Any]]:
        """Return the latest events, oldest first."""
        return [event for _, event in self._events]

    def since(self, number: int) -> dict[str, Any]:
        """Return the frames and events after frame `number`, oldest first. `last` in the result is the number for the next call.
        If it is below `newest`, there are more."""
        first = self._frames[0][0] if self._frames else 1
        # Numbers are consecutive, so the position of the next frame is known.
        begin = max(0, number + 1 - first)
        frames = [self._frames[place] for place in range(begin, min(begin + FRAMES_AT_ONCE, len(self._frames)))]
        last = frames[-1][0] if frames else self._last
        return {
            "id": self.id,
            "info": self.info,
            "frames": [frame for _, frame in frames],
            "events": [event for found, event in self._events if number < found <= last],
            "last": last,
            "newest": self._last,
        }
