"""Reads tables as people have them, row by row and in constant memory.

Start with `readers.py`. A format is recognised by the content of a file, not by its name. `source.py` unpacks the bytes,
`delimited.py` decodes and splits text, `nested.py` reads JSON Lines and Parquet, `parts.py` joins several files, and `cells.py`
understands ids, numbers and times. `table_files.py` writes tables.
"""
