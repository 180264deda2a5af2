"""Hypothesis strategies for the simulated cluster, for writing property-based tests. Needs Hypothesis (extra `dev`).

- `faults`, `schedules`, `plans`: draw a fault, a list of faults, or a plan (the description of a whole run). They shrink towards
  fewer, earlier, shorter and simpler faults.
- `run`: runs a plan. Its error message says how to replay the run.
- `WorldMachine`: a state machine whose steps are power cuts, partitions, commands and time.

Start with `draws.py`.
"""

from sim.explore.strategies.draws import faults, plans, run, schedules
from sim.explore.strategies.steps import WorldMachine

__all__ = ["WorldMachine", "faults", "plans", "run", "schedules"]
