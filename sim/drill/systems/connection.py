"""Calls the blocking client of a system from trio. The client may raise anything, and may hang."""

import asyncio
import contextlib
import inspect
import queue
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final

import trio

from node import escape
from node.admin.errors import ClusterError
from sim.drill.systems.adapter_errors import AdapterErrors, ReturnedFalse, WrongResult, is_bug
from sim.systems.system import TIMEOUT_S, Node, Refused, System

ABANDON_S: Final = 2 * TIMEOUT_S + 1
"""A call that takes longer is left to itself, with an unknown outcome."""
LONG_S: Final = 20.0
"""The same for calls that create a table or read many keys."""

type _Calls = queue.SimpleQueue[Callable[["list[Any]"], None] | None]


class CallFailed(Exception):
    """A call has raised an exception, or was abandoned."""

    def __init__(self, message: str, refused: bool = False, sent: bool = True, adapter_at_fault: bool = False) -> None:
        super().__init__(escape.one_line(message)[:300])
        self.refused = refused or not sent
        """It has certainly had no effect."""
        self.sent = sent
        """False if there was no connection."""
        self.adapter_at_fault = adapter_at_fault
        """The adapter's own code has failed, for example on an answer that it did not expect."""


class NodeConnection:
    """A connection to one node, made when it is needed and again after each failure. One call at a time.

    Each has a thread of its own, because some clients insist on that, and because a thread of a pool may have been started in the
    network namespace of an earlier run."""

    def __init__(self, system: System, node: Node, errors: AdapterErrors | None = None) -> None:
        """`errors` learns the outcome of every call. A drill gets its connections from `Observer.connect`."""
        self.node = node
        self._errors = errors or AdapterErrors(system)
        self._system = system
        self._calls: _Calls | None = None

    def close(self) -> None:
        """Close the connection when its call has ended. Does not wait."""
        if self._calls is not None:
            self._calls.put(None)
            self._calls = None

    async def call[T](self, function: Callable[[Any], T], limit_s: float = ABANDON_S, *, method: str = "call") -> T:
        """Return `function(the system's connection)`, which calls the system's `method`. Raises CallFailed."""
        if self._calls is None:
            self._calls = queue.SimpleQueue()
            threading.Thread(target=self._serve, args=(self._calls,), name=f"client of {self.node.name}", daemon=True).start()
            try:
                await self._in_thread("connect", lambda held: held.append(self._system.connect(self.node)), ABANDON_S)
            except CallFailed as error:
                raise CallFailed(f"connect: {error}", sent=False, adapter_at_fault=error.adapter_at_fault) from None
        return await self._in_thread(method, lambda held: function(held[0]), limit_s)

    async def read(self, key: str) -> str | None:
        """Return the value of a key. Raises CallFailed, and ClusterError if the client breaks its contract."""
        value = await self.call(lambda connection: self._system.read(connection, key), method="read")
        self._expect(value is None or isinstance(value, str), "read", "a str or None", value)
        return value

    async def read_many(self, keys: Sequence[str]) -> Mapping[str, str]:
        """Return the values of those keys that have one. Raises like `read`."""
        found = await self.call(lambda connection: self._system.read_many(connection, keys), LONG_S, method="read_many")
        proper = isinstance(found, Mapping) and all(isinstance(text, str) for pair in found.items() for text in pair)
        self._expect(proper, "read_many", "a dict from str to str", found)
        return found

    async def write(self, key: str, value: str) -> bool:
        """Store a value. Raises CallFailed."""
        write: Callable[[Any, str, str], object] = self._system.write
        if await self.call(lambda connection: write(connection, key, value), method="write") is False:
            self._errors.raised("write", self.node.name, ReturnedFalse("to return is to acknowledge; raise if a write fails"))
        return True

    async def leads(self) -> bool:
        """Return whether the node believes that it is the leader. Raises CallFailed."""

        def ask(connection: Any) -> bool:
            answer: object = self._system.leads(connection)
            # The name of any role would be true.
            if (isinstance(answer, str | bytes) and answer) or inspect.isawaitable(answer):
                raise WrongResult(f"it must return True or False, not {answer!r:.80}")
            return bool(answer)

        return await self.call(ask, method="leads")

    async def compare_and_set(self, key: str, expected: str, value: str) -> bool:
        """Return whether the value was stored. Raises like `read`."""
        stored = await self.call(
            lambda connection: self._system.compare_and_set(connection, key, expected, value), method="compare_and_set"
        )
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
            try:
                self._system.close(connection)
            except BaseException as error:  # nobody waits for this call
                self._errors.raised("close", self.node.name, error)
            else:
                self._errors.returned("close")

    async def _in_thread[T](self, method: str, function: Callable[[list[Any]], T], limit_s: float) -> T:
        token, done = trio.lowlevel.current_trio_token(), trio.Event()
        results: list[T] = []
        failure = CallFailed(f"no answer within {limit_s:g} s")

        def call(held: list[Any]) -> None:
            nonlocal failure
            try:
                results.append(_finished(function(held)))
            except BaseException as error:  # also SystemExit, which would end only this thread
                self._errors.raised(method, self.node.name, error)
                at_fault = is_bug(self._system, error) or is_bug(self._system, error, (LookupError,))
                failure = CallFailed(f"{type(error).__name__}: {error}", isinstance(error, Refused), adapter_at_fault=at_fault)
            else:
                self._errors.returned(method)
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        assert self._calls is not None
        self._calls.put(call)
        try:
            with trio.move_on_after(limit_s):
                await done.wait()
            if not done.is_set():
                self._errors.raised(method, self.node.name, TimeoutError(f"no answer within {limit_s:g} s"))
        except BaseException:
            self.close()
            raise
        if not results:
            self.close()
            raise failure
        return results[0]


def _finished[T](result: T) -> T:
    """A write that was only begun would count as acknowledged."""
    if inspect.iscoroutine(result) or isinstance(result, Future | asyncio.Future):
        if inspect.iscoroutine(result):
            result.close()
        raise WrongResult(f"it must wait for the answer, but returned a {type(result).__name__}")
    return result
