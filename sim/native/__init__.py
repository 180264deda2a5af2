"""Compiles the performance-critical modules of the simulator and of nodes with mypyc. Results stay the same, and the
simulator is about twice as fast.

`python -m sim.native build` compiles them; `ridethrough partition explore` does so by itself if it is to simulate thousands of
runs. `use()` makes the current process import the compiled modules. Call it before any of them is imported. `node_program()` is
the command for a node that uses them. Compiled files are stored outside the packages, in a folder whose name depends on the
sources, so an outdated build is never used.

Start with `finder.py`. This package may not import `sim.local` or the packages that run experiments.
"""

from sim.native.finder import CHANGED, NATIVE, active, forgo, node_program, sources_changed, use

__all__ = ["CHANGED", "NATIVE", "active", "forgo", "node_program", "sources_changed", "use"]
