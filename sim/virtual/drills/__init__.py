"""Lets drills and scripts run on virtual time. Campaigns do not use this package. Start with `drill_world.py`."""
