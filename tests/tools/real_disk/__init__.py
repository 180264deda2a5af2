"""Cuts the power of a real ext4 file system at random moments, and checks that its files still contain everything that a node had
acknowledged.

Start with `experiment.py`. It lets a node work on a recorded disk (`node_files.py`) beside other programs (`neighbours.py`),
rebuilds the disk as a power cut would leave it, and compares the files with those on a simulated disk (`losses.py`).
"""
