"""What the benchmarks measure: running clusters, each with a load client.

Start with `system.py`, the interface. `cluster.py` implements it for this project, `etcd.py` and `pysyncobj.py` for competitors.
"""
