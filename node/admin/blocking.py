"""Runs a trio function as a blocking call, also in a thread that runs an event loop, as a notebook's and a trio test's do."""

import contextlib
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future

import trio

_POLL_SECONDS = 0.05


def in_trio() -> bool:
    """Return whether this thread runs trio."""
    with contextlib.suppress(RuntimeError):
        return bool(trio.lowlevel.current_trio_token())
    return False


def _in_asyncio() -> bool:
    asyncio = sys.modules.get("asyncio")
    with contextlib.suppress(RuntimeError):
        return asyncio is not None and asyncio.get_running_loop() is not None
    return False


def result_of[T](future: Future[T]) -> T:
    """Like `future.result()`, but Ctrl-C always ends the wait. A thread that blocks on a lock is not woken by a signal that came
    just before, or that went to another thread. So this wakes up by itself, and lets Python run the signal's handler."""
    while not future.done():
        with contextlib.suppress(TimeoutError):
            future.exception(_POLL_SECONDS)
    return future.result()


def run[*Arguments, T](function: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments) -> T:
    """Like `trio.run`. That refuses to run inside trio, and takes away asyncio's signal handling, so another thread is used
    there."""
    if not (in_trio() or _in_asyncio()):
        return trio.run(function, *arguments)
    outcome: Future[T] = Future()
    interrupted = threading.Event()

    async def cancel_on_interrupt(scope: trio.CancelScope) -> None:
        while not interrupted.is_set():
            await trio.sleep(_POLL_SECONDS)
        scope.cancel()

    async def main() -> None:
        with trio.CancelScope() as scope:
            trio.lowlevel.spawn_system_task(cancel_on_interrupt, scope)  # a nursery would wrap errors in a group
            outcome.set_result(await function(*arguments))

    def work() -> None:
        try:
            trio.run(main)
        except BaseException as error:
            outcome.set_exception(error)

    thread = threading.Thread(target=work, name="ridethrough-call", daemon=True)
    thread.start()
    try:
        return result_of(outcome)
    finally:
        interrupted.set()
        thread.join()
