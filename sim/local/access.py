"""Reads any folder that `--folder` may name, for the operations of `node.admin`, which know only deployed clusters' folders."""

from dataclasses import replace
from pathlib import Path

from node.admin.access import Access, of_deployed
from node.io.client.file import ClusterAddress
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.supervisor.control import Control


def load(folder: Path) -> Access:
    """Read a local cluster's folder, the operator's folder of a deployed one, or a client's folder. Raises ClusterError."""
    try:
        return of_local(layout.load(folder))
    except layout.NotLocal:
        pass
    return of_deployed(folder)


def of_local(cluster: LocalClusterFolder) -> Access:
    """Like `load`, for a local cluster whose folder has been read."""
    address = ClusterAddress(cluster.cluster, cluster.members(), cluster.client_tls())
    if (signing := cluster.signing) is not None:
        address = replace(address, lie=cluster.lie, hash=signing.hash, committees=signing.committees)
    supervisor = Control(cluster.folder)
    return Access(
        folder=cluster.folder, address=address, protocol=cluster.protocol, machine=cluster.machine, supervisor=supervisor
    )
