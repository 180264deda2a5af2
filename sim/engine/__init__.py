"""Runs tasks in parallel: in local `processes` (`pool.py`), or on a dask.distributed cluster (`connected`, for `--engine`). Both
give an `Engine`.

Dask only carries bytes. `client.py` pickles a task and sends it with the text of `relay.py`, which hands it to a child process of
the worker (`process.py`). So the scheduler needs nothing but Dask, a worker that lacks the package can say so, and a task runs in
the main thread of a process, where signals can enforce a time limit. `own_code.py` brings the user's modules along.
"""

from sim.engine.client import connected
from sim.engine.pool import Engine, WorkerDied, cores, processes, stopping, threads, why_died
from sim.engine.sources import LOADED, EngineError

__all__ = ["LOADED", "Engine", "EngineError", "WorkerDied", "connected", "cores", "processes", "stopping", "threads", "why_died"]
