"""Compiles the performance-critical modules of the simulator and of nodes with mypyc. Results stay the same, and the
simulator is about twice as fast.

`python -m sim.native build` compiles them; `ridethrough partition explore` does so by itself if it is to simulate thousands of
runs. `use()` makes the current process import the compiled modules. Call it before any of them is imported. `node_program()` is
the command for a node that uses them. Compiled files are stored outside the packages, in a folder whose name depends on the
sources, so an outdated build is never used. `wheel.py` puts a build into a wheel, whose users need no compiler.

Start with `finder.py`. This package may not import `sim.local` or the packages that run experiments.

Some code always runs interpreted:

- The final checks of a run and the general linearizability checker are interpreted, so that a bug in the compiler cannot deceive
  them, too. The checks by log index are compiled.
- The whole simulator is interpreted if you add code of your own, which may inherit from its classes or patch them, and also with
  `--engine`.
- Mutants are interpreted, because a compiled module would hide the patch.

A test compares compiled and interpreted runs. They may differ only in how long they take, in how far the general checker gets
within its time limit, and in the text of type errors. Python handles signals only in interpreted code, so an endless loop inside
one compiled handler cannot be interrupted. Use `--interpreted` if you suspect one.

If you work on the simulator's speed, note that two thirds of a run are spent in Python's runtime library, so creating fewer
objects helps more than any option of the C compiler. Compiled code also creates new tuples, so it must not compare tuples with
`is`.

We use mypyc because a rewrite in another language would not test the node's own code, and PyPy lacks wheels of packages that
nodes need.
"""

from node.io.compiled_modules import active, sources_changed
from sim.native.finder import CHANGED, INTERPRETED_NODE, NATIVE, forgo, kind_of_nodes, node_program, use

__all__ = ["CHANGED", "INTERPRETED_NODE", "NATIVE", "active", "forgo", "kind_of_nodes", "node_program", "sources_changed", "use"]
