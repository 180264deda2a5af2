"""Finds out how to reach a cluster. Operations that only talk to the nodes need nothing else, so they work with a local cluster's
folder, with the operator's folder of a deployed one, and with a client's folder."""

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes
from node.admin.errors import ClusterError
from node.admin.folder import DEFAULT_CLIENT
from node.io.client import file as client_file
from node.io.client.file import CLIENT_FILE, ClusterAddress
from node.io.config.config import BFT, RAFT, ConfigError
from node.io.file_lookup import exists


class Supervision(Protocol):
    """The process that runs the nodes of a local cluster."""

    @property
    def running(self) -> bool:
        """Whether it runs."""

    def not_running(self) -> ClusterError:
        """Return the error that says why it does not run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """What a folder says about a cluster."""

    folder: Path
    address: ClusterAddress
    protocol: str
    machine: str | None
    """None for a client's folder, which does not say."""
    supervisor: Supervision | None = None
    """None if the nodes run on other machines."""

    @property
    def local(self) -> bool:
        """Whether a supervisor in this folder runs the nodes."""
        return self.supervisor is not None

    @property
    def in_kubernetes(self) -> bool:
        """Whether the nodes have the host names of pods, which are known only in their namespace."""
        return all(member.address.host == f"{member.id}.{kubernetes.NAME}" for member in self.address.members)


def find_client(folder: Path) -> Path | None:
    """Return the folder with the client.toml that operations use, given the operator's or a client's folder of a deployed
    cluster. None if there is none."""
    clients = [folder / "clients" / name for name in (deployment.OPERATOR, DEFAULT_CLIENT)]
    if not exists(folder / "nodes"):  # a local cluster that is unfinished or has lost its cluster.toml also has a client.toml
        clients.append(folder)
    return next((client for client in clients if exists(client / CLIENT_FILE)), None)


def of_deployed(folder: Path) -> Access:
    """Read the operator's or a client's folder of a deployed cluster. Raises ClusterError."""
    if (client := find_client(folder)) is None:
        raise ClusterError(f"{folder}: neither the folder that `deploy` has made, nor a client's; it has no {CLIENT_FILE}")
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
    )
