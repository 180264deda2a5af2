"""Clusters of real processes on this machine: their folder, the relay that forwards their network traffic and can disturb it, and
the supervisor that starts processes and simulates power cuts.

Programs use `sim.script.LocalCluster`; `sim.cli.cluster` puts it on the command line. To see how it works, start with
`supervisor/supervisor.py`, then read `network/relay.py`.
"""

lazy from node.admin.errors import ClusterError
lazy from sim.local.folder import layout
lazy from sim.local.results import ClusterStatus

__all__ = ["ClusterError", "ClusterStatus", "layout"]
