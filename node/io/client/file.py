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

import contextlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from os import PathLike
from pathlib import Path
from typing import Final

from consensus.hashing import SHA256
from node.io.client.arguments import shown
from node.io.client.types import Signing
from node.io.config import file as config_file
from node.io.config.committees import FOLDER
from node.io.config.config import RAFT, ConfigError, HashName, Member, TlsFiles
from node.io.file_lookup import is_dir
from node.io.schema import Reader, Whole
from node.io.security.names import ClusterId

CLIENT_FILE: Final = "client.toml"


@dataclass(frozen=True, slots=True)
class ClusterAddress:
    """What a client needs to know about a cluster."""

    cluster: ClusterId
    """Id of the cluster. All of its certificates contain it."""
    members: tuple[Member, ...]
    tls: TlsFiles
    lie: int | None = None
    """With the protocol `bft`: how many nodes may be Byzantine. None with Raft."""
    hash: HashName = SHA256
    """With the protocol `bft`: the hash function for bundles of commands."""
    committees: Path | None = field(default=None, compare=False)
    """With the protocol `bft`: the folder beside the file in which clients keep the newest committee. The file has no such
    key."""

    @property
    def signing(self) -> Signing | None:
        """The settings with which a client of a BFT cluster signs its requests. Each access to this property creates a new key.
        None in a Raft cluster."""
        return None if self.lie is None else Signing(self.lie, hash=self.hash, committees=self.committees)


type Cluster = str | PathLike[str] | ClusterAddress
"""What names a cluster to a client: the folder with its `client.toml`, that file, or its contents."""


def where_to[Tls](
    members: Cluster | Iterable[Member], tls: Tls | None, cluster: str, signing: Signing | None
) -> tuple[Sequence[Member], Tls | TlsFiles | None, str, Signing | None]:
    """Return these arguments of a client. If the first one names a cluster, its file supplies those that are missing. Raises
    ConfigError or TypeError."""
    if isinstance(members, str | PathLike):
        members = load(Path(members))
    if isinstance(members, ClusterAddress):
        return members.members, tls or members.tls, members.cluster, signing or members.signing
    if not isinstance(members, Iterable) or not cluster:
        raise TypeError(
            f'pass the folder of a cluster, such as "clusters/default", not {shown(members)}; a list of members also needs `tls`'
            " and `cluster`; for a LocalCluster, call its method feed() or client()"
        )
    return tuple(members), tls, cluster, signing


def load(path: Path) -> ClusterAddress:
    """Read a `client.toml`. `path`: the file, or the folder that contains it. Raises ConfigError with all problems found."""
    with contextlib.suppress(OSError):  # reading the path fails for the same reason, and reports it
        if is_dir(path):
            path /= CLIENT_FILE
    reader = Reader(path.parent)
    found = reader.read(ClusterAddress, config_file.parse(path), given={"committees": path.absolute().with_name(FOLDER)})
    config_file.check_members(found.members, RAFT, reader)  # with every protocol, this file has no keys of members
    if found.lie is not None and reader.valid("members"):
        reader.check(Whole(0, len(found.members)), found.lie, "lie")
    if reader.problems:
        raise ConfigError(path, reader.problems)
    return found
