"""Guided exploration: new plans are made from earlier ones that reached rare branches of the code.

`search.py` chooses the next plan, `starters.py` has the first ones, `changes.py` makes new ones, and `corpus.py` stores plans in
a folder.
"""
