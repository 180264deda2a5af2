"""Grids: one scenario, run with every combination of some values of its keys and with several seeds.

Start with `run.py`. `axes.py` reads what is varied, `cells.py` makes a scenario of each combination, and `effects.py` finds keys
that change nothing. `phases.py` measures a finished run before, during and after each cut and fault, and `limits.py` decides
whether it counts. `results.py` has the tables, and `plot.py` draws them.
"""

lazy from sim.grid.results import GridResult
lazy from sim.grid.run import run_grid

__all__ = ["GridResult", "run_grid"]
