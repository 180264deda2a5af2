"""Runs a function in a forked child."""

import contextlib
import multiprocessing
from collections.abc import Callable, Iterator
from typing import Any

import pytest

HANG_S = 60
WITH_THREADS = pytest.mark.filterwarnings("ignore:.*use of fork.. may lead to deadlocks:DeprecationWarning")
"""For tests that fork while threads run, about which Python warns."""


@contextlib.contextmanager
def child(work: Callable[[], Any]) -> Iterator[Callable[[], Any]]:
    """Start `work` in a child, which lives until the end of the block. Provides a function that waits for its result."""
    context = multiprocessing.get_context("fork")
    near, far = context.Pipe()

    def main() -> None:
        try:
            far.send((work(), None))
        except Exception as error:
            far.send((None, error))
        far.poll(HANG_S)

    def result() -> Any:
        assert near.poll(HANG_S), "the child hangs"
        value, error = near.recv()
        if error is not None:
            raise error
        return value

    process = context.Process(target=main)
    process.start()
    try:
        yield result
    finally:
        process.kill()
        process.join()
        near.close()
        far.close()


def in_child(work: Callable[[], Any]) -> Any:
    """Returns or raises what `work` does in a child."""
    with child(work) as result:
        return result()
