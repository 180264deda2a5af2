"""Reads the folder of a local cluster: its nodes, power domains, ports, network links and Byzantine nodes.
`sim.local.folder.layout` creates it."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final

from consensus.bft.committee import Committee, CommitteeError
from consensus.hashing import BLAKE3, SHA256
from consensus.raft.membership import MOST_VOTES
from node.io.client.file import CLIENT_FILE
from node.io.client.types import Signing
from node.io.config import config
from node.io.config.config import BFT, RAFT, MachineName, ProtocolName
from node.io.disk.durability_marks import overwrite
from node.io.documents import MissingFile, read_toml
from node.io.schema import Reader, Whole, Word, must_be, one_of, shown, text_of_form
from node.io.security.names import ClusterId, Name
from sim.faults.byzantine import naming
from sim.local.folder.ports import HOST, LAST_PORT
from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE
from sim.local.network.relay import Link

VERSION: Final = 1
CLUSTER_FILE: Final = "cluster.toml"
DEFAULT_CLIENT: Final = "default"
RELAY, NAMESPACES = "relay", "namespaces"
NETWORKS: Final = (RELAY, NAMESPACES)
"""Implementations of the links between nodes: the supervisor forwards bytes (`sim.local.network.relay`), or each node has its own
network namespace."""
SETTINGS: Final = ("timing", "limits", "storage", "serving", "log")
"""Tables of cluster.toml that are copied to every node's config.toml."""
LEAST_PORT: Final = 1024
_KEY: Final = re.compile(r"[0-9a-f]{64}")

Port = Annotated[int, Whole(LEAST_PORT, LAST_PORT)]

USAGE, NOT_RUNNING, FAILED = 2, 3, 1
"""Exit codes of commands: invalid input, cluster not running or unreachable, and a failed check or operation."""


class ClusterError(Exception):
    """An operation on a cluster failed. The message says what failed, why, and what to do. `code` is the command's exit
    code."""

    def __init__(self, message: str, code: int = USAGE) -> None:
        super().__init__(message)
        self.code = code


@dataclass(slots=True, frozen=True)
class Place:
    """A node, its power domain (the nodes with a common power supply) and its ports."""

    id: Name
    domain: Name
    listen: Port
    """Port on which the node itself accepts peers and clients. If there is a relay, only the relay connects to it."""
    http: Port
    """Port on which the node itself accepts HTTP. If there is a relay, only the relay connects to it."""
    client_port: Port
    """The relay's port for clients of this node."""
    http_port: Port
    """The relay's port for HTTP requests to this node."""
    key: str = ""
    """BFT only: the node's public signing key in hexadecimal."""
    lies: str = ""
    """How a Byzantine node misbehaves (a name in `sim.faults.byzantine.strategies`); empty for an honest node."""
    witness: bool = False
    """Raft only: whether the node votes and stores the log, but does not apply it."""
    votes: Annotated[int, Whole(1, MOST_VOTES)] = 1


@dataclass(slots=True, frozen=True)
class Origin:
    """The state with which a cluster began, if it was created from a backup or from what was left of another cluster. Its log
    begins after the entry `index`. `chain`: the hash chain value of this entry, in hexadecimal."""

    index: Annotated[int, Whole(0, 1 << 62)]
    chain: Annotated[str, text_of_form(_KEY.fullmatch, "64 hexadecimal digits")]


@dataclass(slots=True, frozen=True)
class Cluster:
    """The contents of cluster.toml."""

    folder: Path
    cluster: ClusterId
    """Id of the cluster. All of its certificates contain it."""
    machine: MachineName
    """Replicated state machine: `ranking`, `kv`, or a plugin (`node.io.config.plugins`)."""
    base_port: Port
    nodes: tuple[Place, ...]
    links: tuple[tuple[str, str, int], ...]
    """(from, to, the relay's port) for each ordered pair of nodes."""
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Tables `timing`, `limits`, `storage`, `serving` and `log` of every node's config.toml. Contain only values that differ
    from the defaults."""
    network: Annotated[str, one_of(*NETWORKS)] = RELAY
    """Implementation of the links: `relay`, or `namespaces`, where nodes connect to each other's addresses directly."""
    protocol: ProtocolName = RAFT
    """`raft`, `bft`, or a plugin."""
    stop: int = 0
    lie: int = 0
    """BFT only: the cluster tolerates `stop` faulty nodes in total, of which `lie` may be Byzantine."""
    origin: Origin | None = None
    """None if the cluster began with an empty log."""
    founders: tuple[Word, ...] = ()
    """The nodes with which the cluster began. Empty: all `nodes`."""

    @property
    def signing(self) -> Signing | None:
        """The settings with which a client signs its requests to a BFT cluster. Each access makes a new key. None with other
        protocols."""
        hash = self.settings.get("storage", {}).get("hash", SHA256)
        return Signing(self.lie, hash=hash) if self.protocol == BFT else None

    @property
    def liars(self) -> dict[str, str]:
        """Byzantine node -> how it misbehaves."""
        return {place.id: place.lies for place in self.nodes if place.lies}

    @property
    def domains(self) -> tuple[str, ...]:
        """Names of the power domains, in order of their first node."""
        return tuple(dict.fromkeys(place.domain for place in self.nodes))

    def node(self, name: str) -> Place:
        """Return a node by name. Raises ClusterError that lists the nodes."""
        for place in self.nodes:
            if place.id == name:
                return place
        raise ClusterError(f"there is no node {name!r}; there are: {', '.join(p.id for p in self.nodes)}")

    def of_domain(self, domain: str) -> tuple[Place, ...]:
        """Return the nodes of a power domain. Raises ClusterError that lists the domains."""
        found = tuple(place for place in self.nodes if place.domain == domain)
        if not found:
            raise ClusterError(f"there is no domain {domain!r}; there are: {', '.join(self.domains)}")
        return found

    def node_folder(self, name: str) -> Path:
        """Return the folder of a node."""
        return self.folder / "nodes" / name

    def host(self, node: str) -> str:
        """Return the address on which a node accepts peers and clients."""
        if self.network == RELAY:
            return HOST
        return namespaces.address(self.nodes.index(self.node(node)) + 1)

    def committee(self) -> Committee:
        """Return the committee of a BFT cluster: its members, and how many of them may fail or be Byzantine. Raises ClusterError
        for other protocols."""
        if self.protocol != BFT:
            raise ClusterError(f"{self.folder}: the protocol of this cluster is {self.protocol}, not {BFT}")
        names = tuple(sorted(place.id for place in self.nodes))
        return Committee(self.cluster, config.EPOCH, names, self.stop, self.lie)

    def public_keys(self) -> dict[str, bytes]:
        """Return the nodes' public signing keys."""
        return {place.id: bytes.fromhex(place.key) for place in self.nodes}

    def relay_links(self) -> list[Link]:
        """Return all links for the relay: node to node, clients to node, and HTTP to node."""
        listen = {place.id: place.listen for place in self.nodes}
        between = [Link(f"{one}>{other}", one, other, port, listen[other]) for one, other, port in self.links]
        clients = [Link(f"client>{p.id}", OUTSIDE, p.id, p.client_port, p.listen) for p in self.nodes]
        http = [Link(f"http>{p.id}", OUTSIDE, p.id, p.http_port, p.http) for p in self.nodes]
        return between + clients + http

    def members(self) -> tuple[config.Member, ...]:
        """Return the nodes with the addresses that a client uses. These are ports of the relay, or the nodes' own addresses if
        each node has a network namespace."""
        direct = self.network == NAMESPACES
        return tuple(
            config.Member(
                place.id, place.domain, config.Address(self.host(place.id), place.listen if direct else place.client_port)
            )
            for place in self.nodes
        )

    def client_tls(self, name: str = DEFAULT_CLIENT) -> config.TlsFiles:
        """Return the files of a client's certificate and key."""
        folder = self.client_folder(name)
        return config.TlsFiles(self.folder / "ca" / "ca.pem", folder / "cert.pem", folder / "key.pem")

    def data_folders(self) -> dict[str, Path]:
        """Return for each node the folder with its journal and snapshots."""
        return {place.id: self.node_folder(place.id) / "data" for place in self.nodes}

    def client_folder(self, name: str = DEFAULT_CLIENT) -> Path:
        """Return the folder with a client's certificate and key."""
        return self.folder / "clients" / name

    def http_url(self, name: str) -> str:
        """Return the base URL for HTTP requests to a node, through the relay."""
        return f"http://{HOST}:{self.node(name).http_port}"


def load(folder: Path) -> Cluster:
    """Read the folder of a cluster.

    Raises ClusterError if it does not exist, is not a cluster's folder, has another version or is damaged. If it is
    damaged, the message names every wrong key.
    """
    path = folder / CLUSTER_FILE
    if not folder.is_dir():
        raise ClusterError(f"{folder}: no such folder; make a cluster with `init`")
    try:
        values = read_toml(path)
    except MissingFile:
        if (folder / "clients" / DEFAULT_CLIENT / CLIENT_FILE).exists():
            raise ClusterError(f"{folder}: this cluster runs on other machines, and the command is for local ones") from None
        raise ClusterError(f"{folder}: not a cluster's folder (it has no {CLUSTER_FILE}); make one with `init`") from None
    except ValueError as error:
        raise ClusterError(f"{path}: {error}") from None
    version = values.get("version")
    if version != VERSION:
        raise ClusterError(f"{path}: has version {shown(version)}, this program reads version {VERSION}")
    reader = Reader()
    found = _cluster(folder.resolve(), values, reader)
    if problems := reader.problems or _contradictions(found):
        raise ClusterError(f"{path}: damaged or edited by hand: {'; '.join(problems)}")
    return found


@dataclass(slots=True, frozen=True)
class _LinkTable:
    from_: Word
    to: Word
    port: Port


def _cluster(folder: Path, values: dict[str, Any], reader: Reader) -> Cluster:
    """Convert the values of the file. If `reader` finds problems, the result must not be used."""
    if "links" not in values:
        reader.problem("links", "is missing")
    links = reader.value(tuple[_LinkTable, ...], values.get("links", []), "links") or ()
    given = {
        "folder": folder,
        "links": tuple((link.from_, link.to, link.port) for link in links),
        "settings": {name: reader.value(dict[str, Any], values[name], name) for name in SETTINGS if name in values},
    }
    cluster = reader.read(Cluster, values, given=given, apart=("version", "links", *SETTINGS))
    if cluster.nodes == ():
        reader.problem("nodes", must_be("one or more tables [[nodes]]", []))
    elif reader.valid("nodes"):
        reader.check(Whole(0, len(cluster.nodes)), cluster.stop, "stop")
        reader.check(Whole(0, len(cluster.nodes)), cluster.lie, "lie")
    return cluster


def _contradictions(cluster: Cluster) -> list[str]:
    """Describe the contradictions between values that are valid on their own."""
    names = [place.id for place in cluster.nodes]
    if duplicates := sorted({name for name in names if names.count(name) > 1}):
        return [f"nodes: two are called {', '.join(duplicates)}"]
    port_uses = Counter(port for _, _, port in cluster.links)
    for place in cluster.nodes:
        port_uses.update((place.listen, place.http, place.client_port, place.http_port))
    found = []
    if conflicts := sorted(port for port, count in port_uses.items() if count > 1):
        found.append(f"nodes, links: port {', '.join(map(str, conflicts))} is used more than once")
    pairs = sorted((one, other) for one in names for other in names if one != other)
    if sorted((one, other) for one, other, _ in cluster.links) != pairs:
        found.append("links: there must be exactly one from each node to each other node")
    bft = cluster.protocol == BFT
    wrong_keys = [place.id for place in cluster.nodes if bool(_KEY.fullmatch(place.key)) != bft]
    if wrong_keys:
        needed = "64 hexadecimal digits" if bft else f"none, with the protocol {cluster.protocol}"
        found.append(f"nodes: the key of {', '.join(wrong_keys)} must be {needed}")
    try:
        naming.check(cluster.liars, names, cluster.lie if bft else None)
        if bft:
            cluster.committee()
        elif cluster.stop or cluster.lie:
            found.append(f"stop, lie: only allowed with the protocol {BFT}")
    except (naming.LiarsError, CommitteeError) as error:
        found.append(str(error))
    return found


def with_hash(settings: Mapping[str, Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    """Return the settings of a new cluster. It uses BLAKE3, unless `settings` name SHA-256. That is the nodes' default, and is
    left out, because older versions do not know the key."""
    storage = {"hash": BLAKE3, **settings.get("storage", {})}
    if storage["hash"] == SHA256:
        del storage["hash"]
    return {**settings, "storage": storage}


def write_text(path: Path, text: str) -> None:
    """Replace a file atomically: a reader sees either the old or the new text.

    Reuses the disk space that `withdraw` has kept, so that it also works on a full disk.
    """
    fresh = path.with_name(path.name + ".new")
    overwrite(fresh, text.encode())
    os.replace(fresh, path)
