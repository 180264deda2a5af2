"""Measures work by counting, so that the result is the same on a busy machine and on an idle one."""

import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class LineCounter:
    count: int = 0


@contextmanager
def counting_lines() -> Iterator[LineCounter]:
    """Count the lines of Python that this thread executes in the functions that the block calls."""
    lines = LineCounter()

    def trace(frame: Any, event: str, argument: Any) -> Any:
        if event == "line":
            lines.count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(before)


def lines_executed(function: Callable[..., Any], *arguments: Any) -> int:
    """Returns how many lines of Python a call executes."""
    with counting_lines() as lines:
        function(*arguments)
        return lines.count


def peak_bytes(function: Callable[..., Any], *arguments: Any) -> int:
    """Returns the most memory that a call has allocated at one time. This also shows the work of extension modules."""
    tracemalloc.start()
    try:
        function(*arguments)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
