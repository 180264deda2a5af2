"""Containers for millions of rows, which can be grown, frozen and hashed in small steps. They know nothing about ranking.

Start with `store.py`. `slots.py` finds the row of an id, `free_rows.py` finds an unused row, and `lists.py` has short lists that
belong to no table.
"""
