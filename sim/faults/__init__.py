"""Faults as data: the catalogue of all kinds, partition shapes, and schedules (which fault happens when).

Start with `catalogue.py`, whose fields `entry.py` explains. The simulator carries faults out in `sim.virtual.faults`, and a
drill in `sim.drill.faults`. This package may not import any other package of `sim`.
"""

lazy from sim.faults.fault import Fault, Params, Topology
lazy from sim.faults.themes import Theme

__all__ = ["Fault", "Params", "Theme", "Topology"]
