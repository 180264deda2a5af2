"""A general linearizability checker for histories whose replies carry no log positions.

Start with `check_history` in `check.py`; the search itself is in `search.py`.
"""

from sim.check.general.check import check_cell, check_history
from sim.check.general.operations import APPEND, CAS, READ, WRITE, CellVerdict, Op, Outcome, Verdict, describe, verify
from sim.check.general.search import Budget

__all__ = [
    "APPEND",
    "CAS",
    "READ",
    "WRITE",
    "Budget",
    "CellVerdict",
    "Op",
    "Outcome",
    "Verdict",
    "check_cell",
    "check_history",
    "describe",
    "verify",
]
