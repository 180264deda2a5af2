"""Compares a power domain that is slow or badly connected (sick) with a dead one.

`cases.py` has the scenarios, `drills.py` runs one, `figures.py` evaluates its writes, and `table.py` sums up all runs.
"""
