"""The functions of `node.admin.renewing`, for the folder of a local or a deployed cluster."""

from collections.abc import Sequence
from pathlib import Path

from node.admin import renewing
from node.admin.deployment import files as deployment
from node.admin.errors import ClusterError
from node.admin.renewing import CertificateEntry, Certified, Renewal, Revocation
from node.io.file_lookup import exists
from node.protocol import Rights
from sim.local.folder import layout


def load(folder: Path) -> Certified:
    """Read a cluster's folder. Raises ClusterError."""
    deployed = None if exists(folder / layout.CLUSTER_FILE) else deployment.load(folder)
    if deployed is not None:
        return Certified.of_deployed(deployed)
    local = layout.load(folder)
    return Certified(local.folder, local.cluster, tuple(place.id for place in local.nodes))


def certificates_of(folder: Path) -> list[CertificateEntry]:
    """Return the certificates of the authority and of all nodes and clients."""
    return renewing.certificates_of(load(folder))


def first_end(folder: Path) -> str:
    """Return a sentence about the certificate that expires first, or the error if the folder cannot be read."""
    try:
        return renewing.first_end(load(folder))
    except ClusterError as error:
        return str(error)


def issue(folder: Path, name: str, rights: Rights) -> CertificateEntry:
    """Make the folder of a new client."""
    return renewing.issue(load(folder), name, rights)


def renew(folder: Path, names: Sequence[str] = (), namespace: str | None = None, domain: str | None = None) -> Renewal:
    """Renew the certificates of some nodes and clients, or of all."""
    return renewing.renew(load(folder), names, namespace, domain)


def revoke(folder: Path, name: str) -> Revocation:
    """Revoke all certificates that a node or client has had so far."""
    return renewing.revoke(load(folder), name)
