"""When the replica of a host gets its next turn, and with which inputs."""

from typing import Final

from consensus.core import NEVER
from sim.virtual.hosts.base import BaseHost, Input

# An input of a turn has three parts: one of these kinds, and the two values that are named beside it.
FROM_PEER: Final = 0  # sender, message
FROM_CLIENT: Final = 1  # connection, message
JOB_DONE: Final = 2  # lane, number of the job
PART_FROM_PEER: Final = 3  # sender, nothing


class TurnQueue:
    """The queue and the timer of a host. Inputs that arrive while its CPU is busy or paused are queued, and
    the next turn handles all of them. A turn also starts when a timeout of the protocol has passed."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self._timeline = host.world.timeline
        self.free_at = 0
        """Virtual time at which the next turn can start."""
        self.inbox: list[Input] = []
        self.timer_at = NEVER
        """Virtual time at which the timer will fire, or NEVER."""
        self._waking = False
        """Whether a turn for the queued inputs is scheduled."""
        self._overdue = 0
        """Number of turns without input since the next deadline was last in the future."""

    def restart(self) -> None:
        """Drop the inputs and the timer of the previous process."""
        self.inbox = []
        self._waking = False
        self.timer_at = NEVER

    def queue(self, item: Input, earliest: int = 0) -> None:
        """Handle an input in the next turn. If none is scheduled, schedule one, but not before time `earliest`."""
        self.inbox.append(item)
        self.wake(earliest)

    def queue_or_handle(self, item: Input) -> None:
        """Handle an input in a turn of its own if the CPU is free, else queue it."""
        if self._timeline.now >= self.free_at and not self._waking:
            self.inbox.append(item)
            self._handle_inbox()
        else:
            self.queue(item)

    def wake(self, earliest: int = 0) -> None:
        """Schedule a turn as soon as the CPU is free, but not before time `earliest`. Does nothing if one is scheduled
        already."""
        if not self._waking:
            self._wake_at(max(self.free_at, earliest))

    def free(self) -> None:
        """End a pause: the next turn can start now."""
        now = self._timeline.now
        self.free_at = now
        # `_waking`: the turn was postponed to the end of the pause, which may have been planned for much later.
        if self.inbox or self._waking or self.timer_at <= now:
            self._wake_at(now)

    def _wake_at(self, when: int) -> None:
        self._waking = True
        self._timeline.at(when, self._wake, self._host.life)

    def _wake(self, life: int) -> None:
        if life != self._host.life or self._host.replica is None:
            return
        if self._timeline.now < self.free_at:  # paused meanwhile
            self._wake_at(self.free_at)
            return
        self._waking = False
        self._handle_inbox()

    def _handle_inbox(self) -> None:
        inputs, self.inbox = self.inbox, []
        self._host.handle(inputs)

    def set_timer(self, due: int, had_input: bool) -> None:
        """Called after a turn. `due`: virtual time of the replica's next deadline."""
        if due > self._timeline.now:
            self._overdue = 0
        elif not had_input:  # a core may answer each of many requests by asking for its timer at once
            self._overdue += 1
            for hook in self._host.world.observers.overdue:
                hook(self._host, self._overdue)
        if due < self.timer_at:
            self.arm(due if due > self.free_at else self.free_at)

    def arm(self, due: int) -> None:
        """Set the timer to virtual time `due`. This replaces an earlier setting."""
        self.timer_at = due
        self._timeline.at(due, self._timer_fired, (self._host.life, due))

    def _timer_fired(self, armed: tuple[int, int]) -> None:
        life, when = armed
        host = self._host
        if life != host.life or when != self.timer_at or host.replica is None:
            return
        now = self._timeline.now
        due = host.due()
        if due > now:  # the deadline has moved, as a follower's election timeout does at every heartbeat
            self.arm(due)
            return
        self.timer_at = NEVER
        if now < self.free_at:
            self.wake()
        else:
            self._handle_inbox()
