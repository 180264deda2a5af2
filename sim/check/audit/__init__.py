"""Reads the data folders of stopped nodes, and compares their logs. Start with `audit.py`."""
