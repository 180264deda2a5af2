"""Tests of timers that run in the main loop, without waking a task."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio
import trio.testing

from node.io.net.reactor import run_hosted, run_timer
from node.io.net.timers import NEVER, Timers


def noting(log: list[str], name: str, *times: float) -> Iterator[float]:
    for at in times:
        log.append(f"{name} waits for {at}")
        yield at


async def test_each_timer_continues_when_its_time_has_come_and_not_before(nursery: trio.Nursery) -> None:
    timers, log = Timers(), list[str]()
    for steps in (noting(log, "a", 5, 9), noting(log, "b", 7)):
        nursery.start_soon(timers.run, steps)
        await trio.testing.wait_all_tasks_blocked()
    assert timers.due <= 0, "a new timer begins at once"
    seen = []
    for now in (0, 4.9, 5, 8, 9):
        timers.advance(now)
        seen.append((len(log), timers.due))
    assert seen == [(2, 5), (2, 5), (3, 7), (3, 9), (3, NEVER)]
    await trio.testing.wait_all_tasks_blocked()
    assert not nursery.child_tasks


async def test_a_cancelled_timer_does_not_continue() -> None:
    timers, log = Timers(), list[str]()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timers.run, noting(log, "a", 1, 2))
        await trio.testing.wait_all_tasks_blocked()
        timers.advance(0)
        nursery.cancel_scope.cancel()
    timers.advance(1)
    assert (log, timers.due) == (["a waits for 1"], NEVER)


@pytest.mark.parametrize("run", [trio.run, run_hosted])
def test_an_error_in_a_timer_is_raised_in_its_task_and_other_timers_continue(run: Callable[..., Any]) -> None:
    log: list[str] = []

    def failing() -> Iterator[float]:
        yield trio.current_time()
        raise KeyError

    def until_the_failure() -> Iterator[float]:
        while not log:
            yield trio.current_time()
        log.append("the other timer has ended")

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_timer, until_the_failure())
            with pytest.raises(KeyError):
                await run_timer(failing())
            log.append("failed")

    run(main)
    assert log == ["failed", "the other timer has ended"]


def test_the_main_loop_wakes_up_for_a_timer_and_runs_no_task_for_it() -> None:
    class Steps(trio.abc.Instrument):
        count = 0

        def before_task_step(self, task: trio.lowlevel.Task) -> None:
            self.count += 1

    def steps() -> Iterator[float]:
        for _ in range(50):
            yield trio.current_time() + 1e-4

    async def main() -> int:
        trio.lowlevel.add_instrument(counter := Steps())
        await run_timer(steps())
        return counter.count

    assert run_hosted(main) < 10
