"""Starts the workers of a crash test. A test has a dozen short jobs, and to import their code takes longer than most of them.
So one process imports it, and forks a worker for each job. Unlike the caller, that process has no threads."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from multiprocessing.reduction import recv_handle, send_handle
from pathlib import Path
from typing import Final

from node.io import private_files
from sim.installation import module_command
from sim.local.process import die_with

_FORK: Final = 0
"""The order to fork a worker. Any other order is the process id of a worker that is to be ended."""


class Forker:
    """The caller's side. `log` gets the output of all workers. The methods raise EOFError or OSError if the process is gone."""

    def __init__(self, log: Path) -> None:
        self._orders, theirs = Pipe()
        with theirs, open(log, "ab", opener=private_files.opener) as output:
            command = [*module_command("sim.crash"), str(theirs.fileno()), str(os.getpid())]
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, pass_fds=[theirs.fileno()],
                start_new_session=True,
            )  # fmt: skip

    def fork(self, connection: Connection) -> int:
        """Start a worker that has this end of a connection. Returns its process id."""
        with self._exchange():
            self._orders.send(_FORK)
            send_handle(self._orders, connection.fileno(), self._process.pid)
            return int(self._orders.recv())

    def end(self, pid: int) -> int:
        """Kill a worker, and wait until its mounts are gone. Returns its exit code. Call this only once for a worker."""
        with self._exchange():
            self._orders.send(pid)
            return int(self._orders.recv())

    def close(self) -> int:
        """End the process, and with it all workers. Returns its exit code."""
        self._process.kill()
        self._orders.close()
        return self._process.wait()

    @contextmanager
    def _exchange(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.close()  # after Ctrl-C, the next order would get the answer to this one
            raise


def fork_workers(orders: Connection, caller: int) -> Connection:
    """The forker's side: carry out orders. Returns only in a new worker, with its connection to the caller."""
    die_with(caller)
    forker = os.getpid()
    while True:
        order = orders.recv()
        if order != _FORK:
            os.kill(order, signal.SIGKILL)
            _, status = os.waitpid(order, 0)
            orders.send(os.waitstatus_to_exitcode(status))
            continue
        descriptor = recv_handle(orders)
        worker = os.fork()
        if worker == 0:
            die_with(forker)
            os.setsid()
            orders.close()
            os.set_inheritable(descriptor, False)
            # The original stays open, so the caller sees the connection end only when the worker has its exit code.
            return Connection(os.dup(descriptor))
        os.close(descriptor)
        orders.send(worker)
