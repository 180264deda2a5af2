"""Clusters of real processes on this machine: their folder, the relay that forwards their network traffic and can disturb it, and
the supervisor that starts processes and simulates power cuts.

Programs use `LocalCluster` (`local_cluster.py`); `commands/` puts it on the command line. To see how it works, start with
`supervisor.py`, then read `relay.py`. This package may import `sim.native` and the packages that `sim.native` may import, but not
`sim.report`, `sim.drill` or `sim.explore`.
"""

# Names are imported at their first use: every supervisor and, through the pytest plugin, every run of pytest imports this file.

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sim.local.folder import ClusterError
    from sim.local.local_cluster import LocalCluster, WaitTimeout
    from sim.local.results import ClusterStatus

__all__ = ["ClusterError", "ClusterStatus", "LocalCluster", "WaitTimeout"]

_MODULES = {"ClusterError": "folder", "ClusterStatus": "results", "LocalCluster": "local_cluster", "WaitTimeout": "local_cluster"}

if not TYPE_CHECKING:  # a type checker would accept every misspelt name

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
