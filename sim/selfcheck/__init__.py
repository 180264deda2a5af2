"""Is the harness any good? `mutants/` removes safeguards, and expects the checks to notice."""
