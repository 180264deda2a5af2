"""Faults as data: the catalogue of all kinds, partition shapes, and schedules (which fault happens when).

Start with `catalogue.py`, which also says how to add a kind. The simulator carries faults out in `sim.virtual.faults`, and a
drill in `sim.drill.faults`. This package may not import any other package of `sim`.
"""
