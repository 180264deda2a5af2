"""Turns the loops of `node.ranking.arithmetic` into machine code, keeps that in the cache folder, and makes it callable.

Callers need only `compiled.py`. To see how it works, start with `compiler.py`, which chooses between `object_code.py` and
`public_numba.py`. `workers.py` compiles on several cores, and `packaged.py` finds the code that a wheel has brought.
"""
