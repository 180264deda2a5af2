"""The child process of a Dask worker (`sim.engine.relay`). It runs the tasks of one caller in its main thread."""

import contextlib
import os
import pickle
import signal
import sys
import threading
import traceback
from multiprocessing.connection import Connection
from queue import SimpleQueue

from sim.engine import own_code


def serve(connection: Connection) -> None:
    """Answer the set-up with the reason why this process cannot work, or with nothing. Then answer each task with a pickled pair:
    its result and its exception, of which one is None. The process exits when the connection is closed."""
    messages: SimpleQueue[bytes] = SimpleQueue()
    threading.Thread(target=_receive, args=(connection, messages), daemon=True).start()
    connection.send_bytes(_set_up(messages.get()).encode())
    while True:
        answer = _answer(messages.get())
        sys.stdout.flush()
        connection.send_bytes(answer)


def _receive(connection: Connection, messages: SimpleQueue[bytes]) -> None:
    """Reads also during a task, so that no task outlives its worker."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # a time limit must interrupt the main thread
    with contextlib.suppress(EOFError, OSError):
        while True:
            messages.put(connection.recv_bytes())
    os._exit(0)


def _set_up(message: bytes) -> str:
    try:
        modules, begin = pickle.loads(message)
        own_code.install(modules)
        pickle.loads(begin)()
    except Exception as error:
        return (
            f"cannot load the code: {error}. Libraries and data files are not sent to workers; install them there (its Python is "
            f"{sys.executable}), or stop that worker"
        )
    return ""


def _answer(task: bytes) -> bytes:
    try:
        return pickle.dumps((pickle.loads(task)(), None))
    except Exception as error:
        error.add_note(f"On the worker:\n{traceback.format_exc()}")
        try:
            answer = pickle.dumps((None, error))
            pickle.loads(answer)
        except Exception:  # not every exception can be pickled and made again
            return pickle.dumps((None, RuntimeError(f"{type(error).__name__}: {error}")))
        return answer
