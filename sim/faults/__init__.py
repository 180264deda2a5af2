"""Faults as data: the catalogue of all kinds, partition shapes, and schedules (which fault happens when).

Start with `catalogue.py`, whose fields `entry.py` explains. The simulator carries faults out in `sim.virtual.faults`, and a
drill in `sim.drill.faults`. This package may not import any other package of `sim`.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.faults.fault import Fault, Params, Topology
    from sim.faults.themes import Theme

__all__ = ["Fault", "Params", "Theme", "Topology"]

export_lazily(__name__)
