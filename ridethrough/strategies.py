"""Draws simulated runs with Hypothesis, which must be installed."""

from ridethrough._packages import require

require("sim")

# Lazy, because `help(ridethrough)` imports this module, also where Hypothesis is missing.
lazy from sim.explore.strategies import WorldMachine, faults, plans, run, schedules

__all__ = ["WorldMachine", "faults", "plans", "run", "schedules"]
