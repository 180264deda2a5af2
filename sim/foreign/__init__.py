"""Sandboxes and disks for other people's programs, which drills and crash tests run.

Start with `sandbox.py`. A drill gives each node a disk from `cut_disk.py`, and a crash test uses `recorded_disk/`.
"""
