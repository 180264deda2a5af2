"""What a run tells of itself: events for the oracles (`observers.py`), a trace for reports, and the result."""
