"""Conformance suites: pytest modules that test any protocol core (`protocol.py`), state machine (`machine.py`) or disk
(`disk.py`) against its contract. `ridethrough partition conform` runs them on a user's class, and `tests/contract` on the
built-in ones.

They need pytest, and the last two Hypothesis. Nothing else in `sim` imports them.
"""
