"""Draws simulated runs with Hypothesis, which must be installed."""

from ridethrough._packages import require

require("sim")

from sim.explore.strategies import WorldMachine, faults, plans, run, schedules  # noqa: E402

__all__ = ["WorldMachine", "faults", "plans", "run", "schedules"]
