"""Reads tables as people have them. DuckDB parses the files, and keeps the cells in bounded memory.

Start with `readers.py`, which makes a `Table` of one or several files (`parts.py`). A format is recognised by the content of a
file, not by its name. `source.py` unpacks the bytes, `grids.py` reads CSV and workbooks, and `nested.py` JSON Lines and Parquet.
Every cell is a text at first. `ids.py`, `numbers.py` and `times.py` understand them. `table_files.py` writes tables.
"""
