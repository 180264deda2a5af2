"""Checks of a finished run. They use the clients' history (all operations with their outcomes) and the nodes' data folders.

Start with `all_checks.py`, which runs all of them. `verdict.py` combines their results.
"""
