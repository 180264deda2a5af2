"""Backups of a cluster, and recovery after nodes are lost for good.

`saving.py` writes a backup. `surveying.py` reads one, or the disks that are left, and `recovery.py` makes a new cluster of that.
"""
