"""The course of a run after its scheduled faults: healing, further rounds, and the final checks. Start with `healing.py`."""
