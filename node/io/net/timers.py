"""Timers of the main loop (`node.io.net.reactor`), for work that is due many times a second, such as pings.

While trio is a guest of that loop, it waits for its own timers in another thread. Waking a task then takes several times as long
as sending a ping."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import trio

NEVER: Final = float("inf")


class _Timer:
    """A generator that waits until the time `at`. `error`: what it has raised."""

    def __init__(self, steps: Iterator[float], at: float) -> None:
        self.steps = steps
        self.at = at
        self.ended = trio.Event()
        self.error: BaseException | None = None


class Timers:
    """Runs generators that yield the times at which they want to continue. All times are in seconds, by trio's clock."""

    def __init__(self) -> None:
        self.due = NEVER
        """When `advance` must be called next."""
        self._waiting: list[_Timer] = []

    async def run(self, steps: Iterator[float]) -> None:
        """Wait until the generator has ended, and raise what it raises. After a cancellation, the generator may take one
        more step, if that is due before trio runs the task."""
        timer = _Timer(steps, 0.0)
        self._waiting.append(timer)
        self.due = 0.0
        try:
            await timer.ended.wait()
        finally:
            self._waiting.remove(timer)
        if timer.error is not None:
            raise timer.error

    def advance(self, now: float) -> None:
        """Let each generator whose time has come continue until its next `yield`."""
        due = NEVER
        for timer in self._waiting:
            if timer.at <= now:
                try:
                    timer.at = next(timer.steps, NEVER)
                except BaseException as error:  # `run` raises it in its task; other timers continue
                    timer.at, timer.error = NEVER, error
                if timer.at == NEVER:
                    timer.ended.set()
            if timer.at < due:
                due = timer.at
        self.due = due
