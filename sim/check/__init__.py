"""Checks of a finished run. They use the clients' history (all operations with their outcomes) and the nodes' data folders.

Start with `run/all_checks.py`, which runs all of them and combines their results. `verdict.py` defines that result.
"""

lazy from sim.check.any_history import check_history
lazy from sim.check.audit.audit import audit_folders
lazy from sim.check.formats import load as load_history
lazy from sim.check.history import Operation, read_history

__all__ = ["Operation", "audit_folders", "check_history", "load_history", "read_history"]
