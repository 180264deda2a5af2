"""Other people's programs: how each is started and asked. Drills, the crash test and the benchmarks share them.

Start with `system.py`, the contract.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.systems.system import Node, Refused, System

__all__ = ["Node", "Refused", "System"]

export_lazily(__name__)
