"""Lets a test have the machine to itself for a while, although pytest has several workers.

A drill with real processes fails if a single answer takes 500 ms. On two cores, a cluster in another test is enough for that."""

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class Cores:
    """One worker's side of a readers-writer lock. All workers name the same `folder`; None: there is no other worker."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._held = None

    @contextmanager
    def shared(self) -> Iterator[None]:
        """Surrounds every test. Waits while another one is alone, or wants to be."""
        self._take(fcntl.LOCK_SH)
        try:
            yield
        finally:
            self._release()

    @contextmanager
    def alone(self) -> Iterator[None]:
        """For use inside a test. Waits until the other workers have ended their tests, and keeps them from starting more."""
        self._take(fcntl.LOCK_EX)
        try:
            yield
        finally:
            self._take(fcntl.LOCK_SH)

    def _take(self, mode: int) -> None:
        self._release()  # first, or two tests that want to be alone would wait for each other
        if self._folder is None:
            return
        # flock has no queue: without the gate, a worker could start test after test ahead of the one that waits.
        with (self._folder / "gate.lock").open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            self._held = (self._folder / "cores.lock").open("w")
            fcntl.flock(self._held, mode)

    def _release(self) -> None:
        if self._held is not None:
            fcntl.flock(self._held, fcntl.LOCK_UN)  # closing is not enough if the test has forked
            self._held.close()
            self._held = None
