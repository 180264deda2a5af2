"""Mutants: the project's source with one safeguard removed. Start with `catalogue.py`, which reads `tables/`."""
