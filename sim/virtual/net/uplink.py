"""One narrow line that all connections of a node share, as behind a modem or a backup link."""

from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from sim.faults.shaping import SEGMENT_BYTES
from sim.virtual.determinism.timeline import MILLION, Timeline


@dataclass(slots=True)
class _Waiting:
    missing_bytes: int
    passed: Callable[[bool], None]


class Uplink:
    """Connections that have data take turns, a packet at a time. That is what TCP achieves on average: a busy connection cannot
    starve a quiet one. A `Shaper` cannot do this, because it fixes the arrival of a message when it is sent."""

    def __init__(self, timeline: Timeline, bytes_per_s: int) -> None:
        self._timeline = timeline
        self._bytes_per_s = bytes_per_s
        self._queues: dict[Hashable, deque[_Waiting]] = {}
        """The connections that have data, in the order of their turns."""
        self._is_sending = False

    def send(self, connection: Hashable, size: int, passed: Callable[[bool], None]) -> None:
        """Queue a message of `size` bytes. `passed` is called after each of its packets, and with True after the last one."""
        self._queues.setdefault(connection, deque()).append(_Waiting(size, passed))
        if not self._is_sending:
            self._begin_packet()

    def drop(self, connection: Hashable) -> None:
        """Forget the messages of a connection that has broken."""
        self._queues.pop(connection, None)

    def flush(self) -> None:
        """Let all messages pass at once, because the line is no longer narrow."""
        queues, self._queues = self._queues, {}
        for queue in queues.values():
            for message in queue:
                message.passed(True)

    def _begin_packet(self) -> None:
        self._is_sending = bool(self._queues)
        if self._is_sending:
            connection, queue = next(iter(self._queues.items()))
            takes_us = min(queue[0].missing_bytes, SEGMENT_BYTES) * MILLION // self._bytes_per_s
            self._timeline.after(takes_us, self._end_packet, (connection, queue))

    def _end_packet(self, turn: tuple[Hashable, deque[_Waiting]]) -> None:
        connection, queue = turn
        if self._queues.get(connection) is queue:  # it may have been dropped or flushed meanwhile
            del self._queues[connection]
            message = queue[0]
            message.missing_bytes -= SEGMENT_BYTES
            is_complete = message.missing_bytes <= 0
            if is_complete:
                queue.popleft()
            if queue:
                self._queues[connection] = queue
            message.passed(is_complete)
        self._begin_packet()
