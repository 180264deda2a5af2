"""The folder of a local cluster. Start with `layout.py`."""
