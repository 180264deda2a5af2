"""What a replica keeps on disk: the journal and the snapshots, and the transfer of snapshots between replicas.

Start with `journal.py` and `snapshot.py`.
"""
