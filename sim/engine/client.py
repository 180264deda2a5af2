"""The caller's side: an executor whose tasks run on a Dask cluster. Each of its futures ends, whatever becomes of the workers."""

import contextlib
import hashlib
import inspect
import pickle
import shlex
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, InvalidStateError
from functools import partial
from typing import Any, Final

from sim.engine import own_code, relay, sources
from sim.engine.pool import Engine, WorkerDied, nothing
from sim.engine.sources import EngineError

TIMEOUT: Final = "10s"
"""How long to wait for an answer of the dask scheduler."""
NO_WORKERS_S: Final = 60.0
"""Tasks fail when the scheduler has had no worker for this long. Dask itself would wait for ever."""

_START: Final = """
import sys, types
relay = types.ModuleType(name)
exec(text, vars(relay))
answer = sys.modules.setdefault(name, relay).run(*arguments)
"""
"""Calls `relay.run` on a worker. It is text, because a function would be pickled as a name, which needs the package, or as byte
code, which needs the same Python. A worker that cannot unpickle a task dies or never answers."""


@contextlib.contextmanager
def connected(
    address: str, one_per_machine: bool = False, modules: Sequence[str] = (), begin: Callable[[], None] = nothing
) -> Iterator[Engine]:
    """Provide the workers of the cluster whose scheduler is at `address`. Each of their threads is a slot.
    `one_per_machine`: give the tasks to only one worker of each machine, as long as these workers live. `modules`: the user's
    modules that the tasks need. `begin` is called in each process before its first task.

    Raises EngineError. So does a future whose worker cannot be used; a future may also raise WorkerDied."""
    try:
        from distributed import Client
    except ImportError:
        raise EngineError("--engine needs dask.distributed, the optional extra `cluster`: pip install distributed") from None
    setup = pickle.dumps((own_code.collect(modules), pickle.dumps(begin)))
    try:
        client = Client(address, timeout=TIMEOUT)
    except (OSError, ValueError, TimeoutError) as error:
        raise EngineError(f"--engine {address}: no scheduler answers there: {error}") from None
    try:
        workers = client.scheduler_info(n_workers=-1)["workers"]
        threads = sum(worker["nthreads"] for worker in workers.values())
        if not threads:
            raise EngineError(
                f"--engine {address}: the scheduler has no workers; where this version is installed, run: "
                f"dask worker {shlex.quote(address)}"
            )
        by_machine = {worker["host"]: name for name, worker in workers.items()}
        preferred = {"workers": list(by_machine.values()), "allow_other_workers": True} if one_per_machine else {}
        with _Tasks(client, client.get_executor(pure=False, retries=2, **preferred), address, setup) as executor:
            yield Engine(executor, threads, sources.fingerprint(modules), nothing, f"{threads} workers at {address}")
    finally:
        client.close()


class _Tasks(Executor):
    def __init__(self, client: Any, dask: Any, address: str, setup: bytes) -> None:
        self._client, self._dask, self._address = client, dask, address
        self._arguments = uuid.uuid4().hex, sources.LOADED, setup
        text = inspect.getsource(relay)
        self._scope = {"start": _START, "text": text, "name": f"ridethrough_{hashlib.sha256(text.encode()).hexdigest()}"}
        self._open: set[Future[Any]] = set()
        self._ended = threading.Event()
        threading.Thread(target=self._watch_workers, daemon=True).start()

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        scope = {**self._scope, "arguments": (*self._arguments, pickle.dumps(partial(fn, *args, **kwargs)))}
        try:
            sent = self._dask.submit(partial(eval, "exec(start) or answer", scope), key=f"ridethrough-{uuid.uuid4().hex}")
        except Exception as error:  # Dask has no common class for these
            raise WorkerDied(f"the scheduler at {self._address} takes no more tasks: {error}") from error
        future: Future[T] = Future()
        self._open.add(future)
        future.add_done_callback(self._open.discard)
        future.add_done_callback(lambda _: future.cancelled() and sent.cancel())
        sent.add_done_callback(partial(self._finish, future))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Cancel all tasks. Those that have begun go on, but nobody waits for them."""
        self._ended.set()
        with contextlib.suppress(OSError):  # the scheduler may be gone
            if self._client.status == "running":
                self._dask.shutdown(wait=False)

    def _finish(self, future: Future[Any], sent: Future[bytes | str]) -> None:
        try:
            result, error = self._outcome(sent)
        except Exception as unreadable:
            result, error = None, unreadable
        with contextlib.suppress(InvalidStateError):  # cancelled, or failed for lack of workers
            if error is None:
                future.set_result(result)
            else:
                future.set_exception(error)

    def _outcome(self, sent: Future[bytes | str]) -> tuple[Any, BaseException | None]:
        if sent.cancelled():
            return None, WorkerDied(f"the scheduler at {self._address} is gone, or has cancelled a task")
        if sent.exception() is not None:
            return None, WorkerDied(str(sent.exception()))
        answer = sent.result()
        if isinstance(answer, str):
            return None, EngineError(f"--engine {self._address}: {answer}")
        result, error = pickle.loads(answer)
        return result, error

    def _watch_workers(self) -> None:
        seen = time.monotonic()
        while not self._ended.wait(NO_WORKERS_S / 30):
            with contextlib.suppress(Exception):  # a scheduler that does not answer has no workers for us
                if self._client.nthreads():
                    seen = time.monotonic()
            if time.monotonic() - seen > NO_WORKERS_S:
                text = f"the scheduler at {self._address} has had no worker for {NO_WORKERS_S:g} s (see the workers' logs)"
                for future in self._open.copy():
                    with contextlib.suppress(InvalidStateError):
                        future.set_exception(WorkerDied(text))
