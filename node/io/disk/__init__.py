"""A node's data folder on a real file system. Start with `file_disk.py`."""
