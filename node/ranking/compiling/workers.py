"""Compiles loops in several processes at once. `python -m node.ranking.compiling.workers` is one of them.

Besides using all cores, a new process can tell numba not to optimise. numba would otherwise optimise each function once for
itself, and again in each of its callers. That takes longer than the one optimisation of the whole loop in `object_code.py`.

The workers only save time. If one fails, the caller compiles the loops itself, and so learns what is wrong."""

import contextlib
import gc
import os
import subprocess
import sys
from typing import Final

import msgpack

from node import system
from node.ranking.compiling import object_code, sources
from node.ranking.compiling.groups import Group
from node.ranking.compiling.object_code import ObjectFile

MOST_WORKERS: Final = 4
"""The largest loop is a third of all the work, so more processes would only take memory."""
_TICKETS: Final = bytes(range(256))
"""The workers share a pipe with these numbers. Whoever reads one compiles the loop with that number, if there is one."""
_MODULE: Final = "node.ranking.compiling.workers"


def make(group: Group, processor: str) -> list[ObjectFile] | None:
    """Return the same as `object_code.make`, or None if the workers have failed."""
    command = [sys.executable, "-P", "-m", _MODULE, group, processor, sources.checksum()]
    search_path = os.pathsep.join(os.path.abspath(folder) for folder in sys.path)
    environment = {**os.environ, "PYTHONPATH": search_path, "NUMBA_OPT": "0", "OPENBLAS_NUM_THREADS": "1"}
    environment.pop("PYTHON_LAZY_IMPORTS", None)  # numba cannot compile a loop that uses a lazily imported name
    files: list[ObjectFile] = []
    with contextlib.ExitStack() as stack:
        tickets, writer = os.pipe()
        stack.callback(os.close, tickets)
        with open(writer, "wb") as pipe:
            pipe.write(_TICKETS)
        workers = []
        for _ in range(min(system.cores(), MOST_WORKERS)):
            try:
                worker = subprocess.Popen(
                    command, env=environment, stdin=tickets, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
                )
            except OSError:
                return None
            workers.append(stack.enter_context(worker))
            stack.callback(worker.kill)
        for worker in workers:
            packed, _ = worker.communicate()
            if worker.returncode:
                return None
            files += [ObjectFile(*file) for file in msgpack.unpackb(packed)]
    return sorted(files)


def _work(group: Group, processor: str, checksum: str) -> None:
    """Compile loops as long as there are tickets for them, and then write them all to standard output."""
    if checksum != sources.checksum():
        sys.exit("the caller has other sources")  # it runs a mutant
    gc.disable()  # collecting garbage would take a tenth of the time, and this process ends soon
    object_code.check()
    names = object_code.loops_of(group)
    files = []
    while (ticket := os.read(sys.stdin.fileno(), 1)) and ticket[0] < len(names):
        files.append(object_code.make_one(names[ticket[0]], processor))
    sys.stdout.buffer.write(msgpack.packb(files))
    sys.stdout.buffer.flush()
    os._exit(0)  # freeing numba's objects one by one would take another second


if __name__ == "__main__":
    _work(Group(sys.argv[1]), *sys.argv[2:])
