"""Oracles observe a simulated run from outside and stop it when a safety property is violated.

Start with `oracle.py`, their base class, then read `standard.py`.
"""
