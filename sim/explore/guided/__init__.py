"""Guided exploration: new plans (descriptions of simulated runs) are made from earlier ones that reached rare branches of the
code.

`search.py` chooses the next plan, `starters.py` has the first ones, `busy.py` makes short plans with many faults, `changes.py`
changes a plan a little, `corpus.py` stores plans in a folder.
"""
