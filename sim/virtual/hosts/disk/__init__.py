"""A simulated disk, its faults, and what a power cut does to it. Start with `memory_disk.py`."""
