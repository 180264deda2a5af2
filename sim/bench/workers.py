"""Runs the repetitions of a benchmark, in this process or on the workers of a dask.distributed cluster (`--engine`).

One task is one repetition of all systems. So systems that are compared with each other are always measured on the same machine.
"""

import contextlib
import fcntl
import os
import pickle
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import as_completed
from functools import partial
from pathlib import Path
from typing import Final

from sim import engine
from sim.bench.systems.system import BenchError
from sim.installation import ROOT
from sim.local.process import tie_to_this_process

LOCK: Final = Path("/tmp/ridethrough-bench.lock")
"""Locked while real clusters are measured. It is not in `TMPDIR`, because all workers and users of a machine must find it."""
_PROGRAM: Final = f"from sim import native; native.use(); from {__name__} import serve; serve()"
"""Measures one repetition. Like `ridethrough bench`, it first chooses the compiled modules, which include the load client."""


def machine_name() -> str:
    """Returns the name under which this machine appears in results."""
    return socket.gethostname()


@contextlib.contextmanager
def machine_reserved(lock: Path, say: Callable[[str], None]) -> Iterator[None]:
    """Wait until no other process or thread has locked the file `lock`, and keep it locked during `with`. `say` is told if this
    has to wait. Raises OSError."""
    # Linux can refuse O_CREAT for another user's file in /tmp, so the file is created in a step of its own.
    with contextlib.suppress(FileExistsError):
        os.close(os.open(lock, os.O_CREAT | os.O_EXCL, 0o444))
    with lock.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(f"waiting until another benchmark on this machine has ended (it has locked {lock})")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def on_workers[T](
    address: str,
    measure: Callable[[int], T],
    repeat: int,
    lock: Path | None,
    say: Callable[[str], None],
    modules: Sequence[str] = (),
) -> tuple[list[T], list[str]]:
    """Call `measure` with 1 to `repeat` on the cluster whose scheduler is at `address`. `lock`: the file with which a call
    reserves its machine; None if calls may share a machine. `modules`: the user's modules to send along, for such calls.
    Returns the results in the order of the repetitions, and a text for each repetition that failed. Raises EngineError, also
    if a worker lacks the package or runs other sources."""
    results: dict[int, T] = {}
    problems = []
    with engine.connected(address, one_per_machine=lock is not None, modules=modules, begin=partial(_load, measure)) as workers:
        numbers = {workers.executor.submit(_run_task, measure, number, lock): number for number in range(1, repeat + 1)}
        say(f"{repeat} repetitions were sent to the workers at {address}")
        for future in as_completed(numbers):
            number = numbers[future]
            try:
                machine, results[number] = future.result()
            except engine.EngineError:
                raise
            except Exception as error:  # one broken machine must not cost the results of all others
                problems.append(f"repetition {number} failed: {str(error) or repr(error)}")
                say(problems[-1])
            else:
                say(f"{len(results)} of {repeat}: repetition {number} was measured on {machine}")
    return [results[number] for number in sorted(results)], problems


def _load(measure: object) -> None:
    """Unpickling the argument imports what it needs. So a worker that lacks a library is refused before its first repetition."""


def _run_task[T](measure: Callable[[int], T], number: int, lock: Path | None) -> tuple[str, T]:
    """Run one repetition on a worker. Returns the machine's name and the result."""
    if lock is None:
        return machine_name(), measure(number)
    with machine_reserved(lock, lambda message: None):
        return machine_name(), _in_new_process(measure, number, engine.LOADED)


def _check_sources(sources: str) -> None:
    if sources != engine.LOADED:
        raise engine.EngineError(
            f"the worker on {machine_name()} runs other code than the main process; bring it to the same commit (with the same "
            f"Python version) and start it again"
        )


def _in_new_process[T](measure: Callable[[int], T], number: int, sources: str) -> T:
    """Call `measure(number)` in a new process, which uses the compiled modules and holds nothing of earlier repetitions. Raises
    BenchError."""
    # Dask sets this variable for its workers. The nodes must manage their memory as they do without dask.
    variables = {name: value for name, value in os.environ.items() if name != "MALLOC_TRIM_THRESHOLD_"}
    done = subprocess.run(
        [sys.executable, "-c", _PROGRAM],
        input=pickle.dumps((measure, number, sources)),
        capture_output=True,
        cwd=ROOT,
        env=variables,
        preexec_fn=tie_to_this_process(),
    )
    if done.returncode:
        last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise BenchError(f"on {machine_name()}: {last or f'exit code {done.returncode}'}")
    result: T = pickle.loads(done.stdout)
    return result


def serve() -> None:
    """The new process of `_in_new_process`: reads its task from standard input, and writes the result to standard output."""
    measure, number, sources = pickle.load(sys.stdin.buffer)
    _check_sources(sources)  # the files may have changed since the worker loaded them
    with contextlib.redirect_stdout(sys.stderr):
        result = measure(number)
    pickle.dump(result, sys.stdout.buffer)
