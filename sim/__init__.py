"""Experiments on clusters: simulated and real runs, faults, checks and reports.

A scenario (`scenario.py`) describes an experiment. `drill/` runs it on a simulated cluster (`virtual/`) or on real processes
(`local/`), checks the run (`check/`) and writes a report (`report/`). `explore/` runs thousands of random simulations. Start with
`scenario.py` and `drill/run.py`.

This package may import `node` and `consensus`. The order in which its own packages may import each other is in pyproject.toml.
"""

from consensus import moved as _moved

_moved.install()
