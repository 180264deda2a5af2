"""Calls the blocking client of a system from trio. The client may raise anything, and may hang."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import trio

from node import escape
from node.admin.errors import ClusterError
from sim.systems.system import TIMEOUT_S, Node, Refused, System

ABANDON_S: Final = 2 * TIMEOUT_S + 1
"""A call that takes longer is left to itself, with an unknown outcome."""
LONG_S: Final = 20.0
"""The same for calls that create a table or read many keys."""

T = TypeVar("T")
_Calls = queue.SimpleQueue[Callable[["list[Any]"], None] | None]


class CallFailed(Exception):
    """A call has raised an exception, or was abandoned."""

    def __init__(self, message: str, refused: bool = False, sent: bool = True) -> None:
        super().__init__(escape.one_line(message)[:300])
        self.refused = refused or not sent
        """It has certainly had no effect."""
        self.sent = sent
        """False if there was no connection."""


class NodeConnection:
    """A connection to one node, made when it is needed and again after each failure. One call at a time.

    Each has a thread of its own, because some clients insist on that, and because a thread of a pool may have been started in the
    network namespace of an earlier run."""

    def __init__(self, system: System, node: Node) -> None:
        self.node = node
        self._system = system
        self._calls: _Calls | None = None

    def close(self) -> None:
        """Close the connection when its call has ended. Does not wait."""
        if self._calls is not None:
            self._calls.put(None)
            self._calls = None

    async def call(self, function: Callable[[Any], T], limit_s: float = ABANDON_S) -> T:
        """Return `function(the system's connection)`. Raises CallFailed."""
        if self._calls is None:
            self._calls = queue.SimpleQueue()
            threading.Thread(target=self._serve, args=(self._calls,), name=f"client of {self.node.name}", daemon=True).start()
            try:
                await self._in_thread(lambda held: held.append(self._system.connect(self.node)), ABANDON_S)
            except CallFailed as error:
                raise CallFailed(f"connect: {error}", sent=False) from None
        return await self._in_thread(lambda held: function(held[0]), limit_s)

    async def read(self, key: str) -> str | None:
        """Return the value of a key. Raises CallFailed, and ClusterError if the client breaks its contract."""
        value = await self.call(lambda connection: self._system.read(connection, key))
        self._expect(value is None or isinstance(value, str), "read", "a str or None", value)
        return value

    async def read_many(self, keys: Sequence[str]) -> Mapping[str, str]:
        """Return the values of those keys that have one. Raises like `read`."""
        found = await self.call(lambda connection: self._system.read_many(connection, keys), LONG_S)
        proper = isinstance(found, Mapping) and all(isinstance(text, str) for pair in found.items() for text in pair)
        self._expect(proper, "read_many", "a dict from str to str", found)
        return found

    async def write(self, key: str, value: str) -> bool:
        """Store a value. Raises CallFailed."""
        await self.call(lambda connection: self._system.write(connection, key, value))
        return True

    async def compare_and_set(self, key: str, expected: str, value: str) -> bool:
        """Return whether the value was stored. Raises like `read`."""
        stored = await self.call(lambda connection: self._system.compare_and_set(connection, key, expected, value))
        self._expect(stored in (True, False), "compare_and_set", "True or False", stored)
        return stored

    def _expect(self, proper: bool, method: str, wanted: str, got: object) -> None:
        # Such a mistake must not be reported as a lost write of the program.
        if not proper:
            raise ClusterError(f"{type(self._system).__name__}.{method} must return {wanted}, not {got!r:.80}")

    def _serve(self, calls: _Calls) -> None:
        held: list[Any] = []
        while (call := calls.get()) is not None:
            call(held)
        for connection in held:
            with contextlib.suppress(Exception):
                self._system.close(connection)

    async def _in_thread(self, function: Callable[[list[Any]], T], limit_s: float) -> T:
        token, done = trio.lowlevel.current_trio_token(), trio.Event()
        results: list[T] = []
        failure = CallFailed(f"no answer within {limit_s:g} s")

        def call(held: list[Any]) -> None:
            nonlocal failure
            try:
                results.append(function(held))
            except BaseException as error:  # also SystemExit, which would end only this thread
                failure = CallFailed(f"{type(error).__name__}: {error}", refused=isinstance(error, Refused))
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        assert self._calls is not None
        self._calls.put(call)
        try:
            with trio.move_on_after(limit_s):
                await done.wait()
        except BaseException:
            self.close()
            raise
        if not results:
            self.close()
            raise failure
        return results[0]
