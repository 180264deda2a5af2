"""Clusters for scripts, notebooks and tests: `LocalCluster` on real processes, and `VirtualCluster` on virtual time.

Both have the same methods, and act on the worlds in which drills run. `cluster.py` has what they share.
"""

import sys
from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.script.cluster import WaitTimeout
    from sim.script.local_cluster import LocalCluster
    from sim.script.stepping import InvariantViolated
    from sim.script.verification import Verification
    from sim.script.virtual_cluster import VirtualCluster

__all__ = ["InvariantViolated", "LocalCluster", "Verification", "VirtualCluster", "WaitTimeout"]

export_lazily(__name__)

if sys.platform == "win32":
    from sim.linux import stand_in

    LocalCluster = stand_in("LocalCluster")
