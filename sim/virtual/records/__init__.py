"""What a run tells of itself: events for the oracles, the damage that faults have done, a trace for reports, and the result."""
