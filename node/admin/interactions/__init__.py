"""Reads interactions from a table: for `import`, `evaluate` and the training data of drills.

Start with `reader.py`. It finds what the columns mean (`columns.py`, `rivals.py`, `time_column.py`), and lets `sifting.py` decide
on each row, by its type (`events.py`), its status (`filters.py`) and its rating (`ratings.py`). The result is in `rows.py`.

A table is read as its owner would want, or refused with the option that settles the doubt. So there are no warnings.
"""
