"""The loops over integers that numba compiles to machine code. Start with `loops.py`, which states the rules for all of them.

The rest of the model imports only `layout.py`, and calls the loops through `node.ranking.compiling.compiled`. The modules with
loops import numba, which a starting node has no time for.
"""
