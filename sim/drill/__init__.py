"""Drills: a program that cuts power and network links while a cluster is under load, and then checks the run.

The same program runs with real processes and in a simulation (on virtual time). Start with `run.py` (from a scenario to the
verdict), then read `program.py` (the run itself), which `ridethrough_drill.py` completes for Ridethrough and `system_drill.py`
for another program. `world.py` says what a drill may ask of the world in which it runs. `sim.check.records` has the types of what
it records.
"""

lazy from sim.drill.run import DrillResult, run_drill
lazy from sim.scenario.scenario import ScenarioError

__all__ = ["DrillResult", "ScenarioError", "run_drill"]
