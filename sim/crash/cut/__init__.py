"""The third step: build the disk of each cut, and let the program recover from it. Start with `job.py`."""
