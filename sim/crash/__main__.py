"""Starts a worker. It is a module of its own, so that the classes of `workers.py` have the same name in both processes."""

import os
import sys
from multiprocessing.connection import Connection

import sim.crash.steps  # noqa: F401 - loads the code of all jobs while this worker is still waiting for its own
from sim.crash.workers import main

if __name__ == "__main__":
    os.set_inheritable(int(sys.argv[1]), False)
    main(Connection(int(sys.argv[1])), int(sys.argv[2]))
