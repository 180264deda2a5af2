"""Experiments on clusters: simulated and real runs, faults, checks and reports.

A scenario (`scenario/`) describes an experiment. `drill/` runs it on a simulated cluster (`virtual/`) or on real processes
(`local/`), checks the run (`check/`) and writes a report (`report/`). `explore/` runs thousands of random simulations. `cores.py`
drives protocol cores without nodes. docs/explanation/architecture.md has the whole tree.
"""
