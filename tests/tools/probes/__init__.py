"""Probes: attacks on real nodes from outside. Each returns a description of what the nodes do wrong.

Start with `probe.py`, then see `catalogue.py` for the list. `campaign.py` tests the probes with the mutants in `mutants/`.
"""
