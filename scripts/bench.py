"""Runs the benchmarks. See `sim.bench.command`."""

from __future__ import annotations

import signal
import sys

from sim import native

if __name__ == "__main__":
    # Imports take a second or more. If the user presses Ctrl-C meanwhile, the program ends without a traceback.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    # Must run before any of the compiled modules is imported. They include the client and the history checker.
    modules = native.use()
    if modules != "native" and sys.argv[1:2] == ["check"]:
        print(f"bench: {modules}", file=sys.stderr)

from sim import command_line
from sim.bench.command import main

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    command_line.start(main, "bench.py")
