"""Reads `client.toml`, which describes a cluster to its clients: the addresses of the nodes, and the client's certificate.

    cluster = "00925cac6c8091eb"
    lie = 1                     # only for protocol = "bft": how many nodes may be Byzantine
    hash = "blake3"             # only for protocol = "bft", optional: `storage.hash` of the nodes

    [tls]
    ca = "ca/ca.pem"
    certificate = "clients/default/cert.pem"
    key = "clients/default/key.pem"

    [[members]]
    id = "n1"
    domain = "A"
    address = "127.0.0.1:7101"

Relative paths start at the folder of the file. The folder of a local cluster (`ridethrough cluster`) has such a file.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from consensus.hashing import BLOCK_KINDS, SHA256
from node.io.client.types import Signing
from node.io.config import file as config_file
from node.io.config.config import RAFT, ConfigError, Member, TlsFiles
from node.io.security import certificates
from node.io.toml_table import Table

CLIENT_FILE: Final = "client.toml"


@dataclass(frozen=True, slots=True)
class ClusterAddress:
    """What a client needs to know about a cluster."""

    cluster: str
    """Id of the cluster. All of its certificates contain it."""
    members: tuple[Member, ...]
    tls: TlsFiles
    lie: int | None = None
    """With the protocol `bft`: how many nodes may be Byzantine. None with Raft."""
    hash: str = SHA256
    """With the protocol `bft`: the hash function for bundles of commands."""

    @property
    def signing(self) -> Signing | None:
        """The settings with which a client of a BFT cluster signs its requests. Each access to this property creates a new key.
        None in a Raft cluster."""
        return None if self.lie is None else Signing(self.lie, hash=self.hash)


def load(path: Path) -> ClusterAddress:
    """Read a `client.toml`. `path`: the file, or the folder that contains it. Raises ConfigError with all problems found."""
    if path.is_dir():
        path /= CLIENT_FILE
    problems: list[str] = []
    top = Table(config_file.parse(path), problems)
    cluster = config_file.read_checked(top, "cluster", certificates.is_cluster_id, certificates.CLUSTER_FORM)
    members = config_file.read_members(top, "", RAFT)
    lie = top.integer("lie", 0, 0, len(members)) if top.has("lie") else None
    hash = top.choice("hash", tuple(BLOCK_KINDS), SHA256)
    tls = config_file.read_tls(top.table("tls", required=True), path.parent)
    top.finish()
    if problems or tls is None:
        raise ConfigError(path, problems)
    return ClusterAddress(cluster, members, tls, lie, hash)
