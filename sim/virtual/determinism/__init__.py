"""Virtual time and random streams, which make a run depend only on its plan. Start with `timeline.py`."""
