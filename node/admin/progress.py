"""Shows the progress of long operations on standard error."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from rich.progress import BarColumn, Progress, TextColumn

from node.admin.console import Console
from node.wording import time_left

EVERY_S: Final = 5.0
"""Seconds between two lines if standard error is not a terminal."""
REDRAW_S: Final = 0.1

type Watch = Callable[[int, str], None]
"""Called with how much is done, and with the problem that keeps the operation waiting (empty: it is not waiting)."""


@contextmanager
def shown(what: str, total: int, done: int = 0, unit: str = "rows") -> Iterator[Watch]:
    """Yield a function to call with the progress, as often as you like. It updates a progress bar on a terminal, and else prints
    a line from time to time. `what`: the operation, such as `importing`. `done`: how much was done before."""
    console = Console(stderr=True)
    began = time.monotonic()
    bar = Progress(
        BarColumn(), TextColumn("{task.description}", markup=False), console=console, auto_refresh=False, transient=True
    )
    task = bar.add_task(what, total=max(1, total), completed=done)
    next_at = began + (0 if console.is_terminal else EVERY_S)

    def watch(now_done: int, problem: str) -> None:
        nonlocal next_at
        now = time.monotonic()
        if now < next_at:
            return
        figures = progress_line(now_done, total, unit, now_done - done, now - began)
        text = f"{what}: {figures}{f'; waiting: {problem}' if problem else ''}"
        if console.is_terminal:
            next_at = now + REDRAW_S
            bar.update(task, completed=now_done, description=text)
            bar.refresh()
        else:
            next_at = now + EVERY_S
            console.print(text, soft_wrap=True)

    if not console.is_terminal:
        yield watch
        return
    with bar:
        yield watch


def progress_line(done: int, total: int, unit: str, new: int, seconds: float) -> str:
    """Describe the progress. `new`: how much of `done` was done since this operation began. `seconds`: how long ago that was."""
    rate = new / max(seconds, 1e-3)
    left = f", {time_left(max(0, total - done) / rate)} left" if new else ""
    if unit == "%":
        return f"{done} %{left}"
    return f"{done:,} of {total:,} {unit}, {rate:,.0f} {unit}/s{left}"
