"""The second step: choose the cuts of a recorded run.

`states.py` lists the disks that a cut can leave, `priority.py` orders them, and `numbering.py` takes the first ones.
"""
