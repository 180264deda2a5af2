"""Changes the members and the leader of a running cluster. Start with `changes.py`."""
