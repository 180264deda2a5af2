"""Random mutants: the project's source with one condition changed.

`conditions.py` finds the possible changes, and `equivalent.py` knows which of them are no bugs. `command.py` tries a sample with
simulated runs (`random_changes.py`), and `sweep.py` tries all with the unit tests (`unit_tests.py`).
"""
