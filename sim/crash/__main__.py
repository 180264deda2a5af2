"""Starts a worker. It is a module of its own, so that the classes of `workers.py` have the same name in both processes."""

import os
import sys
from multiprocessing.connection import Connection

from sim.crash.workers import main

if __name__ == "__main__":
    os.set_inheritable(int(sys.argv[1]), False)
    main(Connection(int(sys.argv[1])), int(sys.argv[2]))
