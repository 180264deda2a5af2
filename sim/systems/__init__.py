"""Other people's programs: how each is started and asked. Drills, the crash test and the benchmarks share them.

Start with `system.py`, the contract.
"""

lazy from sim.systems.system import Node, Refused, System

__all__ = ["Node", "Refused", "System"]
