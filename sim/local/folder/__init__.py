"""The folder of a local cluster: `folder.py` reads it, `layout.py` creates and changes it."""
