"""Drills with random faults: `schedules` draws them, `campaign` runs them, and `shrinking` makes a failing one smaller."""
