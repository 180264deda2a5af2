"""Clusters for scripts, notebooks and tests: `LocalCluster` on real processes, and `VirtualCluster` on virtual time.

Both have the same methods, and act on the worlds in which drills run. `cluster.py` has what they share.
"""

import sys

lazy from sim.script.cluster import WaitTimeout
lazy from sim.script.local_cluster import LocalCluster
lazy from sim.script.stepping import InvariantViolated
lazy from sim.script.verification import Verification
lazy from sim.script.virtual_cluster import VirtualCluster

__all__ = ["InvariantViolated", "LocalCluster", "Verification", "VirtualCluster", "WaitTimeout"]

if sys.platform == "win32":
    from sim.linux import stand_in

    LocalCluster = stand_in("LocalCluster")
