"""Starts the process that forks the workers. It is a module of its own, so that the classes of `workers.py` have the same name
in all processes."""

import sys
from multiprocessing.connection import Connection

import sim.crash.steps  # noqa: F401 - loads the code of all jobs, so that no worker has to
from sim.crash.forker import fork_workers
from sim.crash.workers import work

if __name__ == "__main__":
    work(fork_workers(Connection(int(sys.argv[1])), int(sys.argv[2])))
