"""Checks of a finished run against the history of its clients. Start with `all_checks.py`."""
