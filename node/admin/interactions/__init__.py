"""Decides what the rows of a table mean: which user did what with which item. Start with `reader.py`."""
