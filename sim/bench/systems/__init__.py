"""What the benchmarks measure: running clusters, each with a load client.

Start with `system.py`, the interface. `cluster.py` implements it for this project, `pysyncobj.py` for that library, and
`peer.py` for competitors with a network protocol (`etcd.py`, `nats.py`).
"""
