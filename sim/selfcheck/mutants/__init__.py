"""Mutants: the project's source with one safeguard removed.

`catalogue.py` reads them from `tables/`; `conditions.py` makes random ones, and `equivalent.py` knows which of those are no bugs.
`runner.py` has the ways to catch a mutant, and fills the mutation table (`findings.py`). `random_changes.py` and `comparison.py`
are two other experiments with the same runner. A mutant runs in a process of its own: `worker.py`, `unit_tests.py`, or any script
under `import_hook.py`.
"""
