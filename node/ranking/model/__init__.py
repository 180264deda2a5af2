"""The replicated state of the model: what it consists of, and how it is copied, hashed and stored.

Start with `state.py`. `columns.py` lists its tables, and `versions.py` keeps published copies of them. `snapshots.py` and
`digests.py` define stored formats. The other modules each keep one part of the state.
"""
