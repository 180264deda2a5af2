"""Finds out how to reach a cluster, from any folder that `--folder` may name: that of a local cluster, the operator's folder of a
deployed one, or a client's folder. Commands that only talk to the nodes need nothing else, so they work with all three."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes
from node.admin.errors import ClusterError
from node.io.client import file as client_file
from node.io.client.file import ClusterAddress
from node.io.config.config import BFT, RAFT, ConfigError
from sim.local.folder import layout
from sim.local.folder.layout import Cluster


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """What a folder says about a cluster."""

    folder: Path
    address: ClusterAddress
    protocol: str
    machine: str | None
    """None for a client's folder, which does not say."""
    local: bool
    """Whether a supervisor in this folder runs the nodes."""

    @property
    def in_kubernetes(self) -> bool:
        """Whether the nodes have the host names of pods, which are known only in their namespace."""
        return all(member.address.host == f"{member.id}.{kubernetes.NAME}" for member in self.address.members)


def load(folder: Path) -> Access:
    """Read a folder of any of the three kinds. Raises ClusterError."""
    try:
        return of_local(layout.load(folder))
    except layout.NotLocal as found:
        client = found.client
    try:
        address = client_file.load(client)
    except ConfigError as error:
        raise ClusterError(str(error)) from None
    deployed = deployment.load(folder)
    return Access(
        folder=folder,
        address=address,
        protocol=RAFT if address.lie is None else BFT,
        machine=None if deployed is None else deployed.machine,
        local=False,
    )


def of_local(cluster: Cluster) -> Access:
    """Like `load`, for a local cluster whose folder has been read."""
    address = ClusterAddress(cluster.cluster, cluster.members(), cluster.client_tls())
    if (signing := cluster.signing) is not None:
        address = replace(address, lie=cluster.lie, hash=signing.hash)
    return Access(folder=cluster.folder, address=address, protocol=cluster.protocol, machine=cluster.machine, local=True)
