"""Mutants: the project's source with one safeguard removed.

`catalogue.py` reads them from `tables/`. `runner.py` has the ways to catch a mutant, and fills the mutation table
(`findings.py`). `comparison.py` is another experiment with the same runner. A mutant runs in a process of its own: `worker.py`,
`unit_tests.py`, or any script under `import_hook.py`.
"""
