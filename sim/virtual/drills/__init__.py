"""Lets drills and scripts run on virtual time. Campaigns do not use this package.

Start with `drill_world.py`. It leaves the faults of links to `link_faults.py`, and those of running nodes to `node_faults.py`.
"""
