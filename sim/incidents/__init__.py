"""Runs incidents, which are models of real outages of data centres, as drills. Each incident is run four
times with the same load: with all nodes on one power feed or on separate feeds, and with or without protections against overload.

`library/` contains the incidents. Start with `incident.py`, which turns them into scenarios. `compare.py` runs the four
configurations, and `report.py` writes the comparison and a post-mortem.
"""
