"""Reads, creates and changes the folder of a local cluster: its files, ports and node configurations.

- `cluster.toml`: version, cluster id, state machine, nodes with domains and ports, links with ports, settings
- `ca/`: the certificate authority, and `revoked.txt` if a certificate is revoked
- `clients/default/`: a client's `cert.pem` and `key.pem`
- `client.toml`: what a client needs to reach the cluster
- `committees/`: the committees of a BFT cluster (`node.io.config.committees`). After a change, its nodes have a copy.
- `nodes/n1/` and so on: `config.toml`, `cert.pem` and `key.pem`, with the BFT protocol also `signing.pem`; `data/` (journal and
  snapshots), `platter/` (records which of that data is durable), `log.jsonl` and `log.jsonl.1` (output of the process)
- `supervisor.json`: process id and control socket of the supervisor, which runs the nodes; exists while the cluster runs
- `joining.toml`: exists while `add` or `replace` is unfinished (`node.admin.joining`)
- `events.jsonl`: power and process events of all runs
- `drill.json`: names the drill that uses the cluster; exists while this drill runs

The nodes' configurations are derived from cluster.toml. `write_configs` may be called again at any time. While it runs, or
if it was killed, there is a `cluster.toml.next`, and the other files may not match cluster.toml. `undo_unfinished_change` mends
that.
"""

import contextlib
import dataclasses
import json
import os
import re
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any, Final

from consensus.bft.committee import Committee, CommitteeError, committee_counts
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from consensus.hashing import SHA256
from consensus.quorum import max_witnesses
from consensus.raft.membership import MAX_VOTES, read_texts
from node.admin import client_files
from node.admin.access import find_client
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import (
    BATTERY,
    CONFIG,
    DEFAULT_CLIENT,
    LOOPBACK,
    SETTINGS,
    SIGNING_KEY,
    ClusterFolder,
    member_tables,
    require_empty,
    with_hash,
    with_model,
)
from node.io import documents, private_files
from node.io.client.file import CLIENT_FILE
from node.io.client.types import Signing
from node.io.config import committees, config, plugins, voters
from node.io.config import file as config_file
from node.io.config.abilities import NEEDS_BYZANTINE, abilities_of
from node.io.config.config import BFT, RAFT, MachineName, ProtocolName
from node.io.disk.file_system import data_warnings
from node.io.documents import MissingFile, read_toml
from node.io.durable_file import exclusive, move, new_folder, remove_folder, replace
from node.io.file_lookup import exists, is_dir, why_no_file
from node.io.schema import Reader, Whole, Word, must_be, one_of, shown, text_of_form
from node.io.security import certificates, keys
from node.io.security.names import Name
from sim.faults.byzantine import naming
from sim.faults.byzantine.naming import ByzantineSetupError
from sim.local.folder import ports
from sim.local.folder.ports import HOST, LAST_PORT, NoPorts
from sim.local.network.links import OUTSIDE, address
from sim.local.network.relay import Link
from sim.local.process import is_alive
from sim.scenario.scenario import MAX_NODES, deal
from sim.scenario.tables import ClusterShape, check_placement, read_placement

VERSION: Final = 1
CLUSTER_FILE: Final = "cluster.toml"
CHANGED_FILE: Final = "cluster.toml.next"
RELAY, NAMESPACES = "relay", "namespaces"
NETWORKS: Final = (RELAY, NAMESPACES)
"""Implementations of the links between nodes: the supervisor forwards bytes (`sim.local.network.relay`), or each node has its own
network namespace."""
UP_SECONDS: Final = 30.0
"""How long `up` waits for a leader by default."""
LEAST_PORT: Final = 1024
_KEY: Final = re.compile(r"[0-9a-f]{64}")

Port = Annotated[int, Whole(LEAST_PORT, LAST_PORT)]


@dataclass(slots=True, frozen=True, kw_only=True)
class LocalNode:
    """A node, its power domain and its ports."""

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
    votes: Annotated[int, Whole(1, MAX_VOTES)] = 1
    follower: bool = False
    """BFT only: whether the node is outside the committee, because it is about to join, or has left and still runs."""


@dataclass(slots=True, frozen=True)
class Origin:
    """The state with which a cluster began, if it was created from a backup or from what was left of another cluster. Its log
    begins after the entry `index`. `chain`: the hash chain value of this entry, in hexadecimal."""

    index: Annotated[int, Whole(0, 1 << 62)]
    chain: Annotated[str, text_of_form(_KEY.fullmatch, "64 hexadecimal digits")]


@dataclass(slots=True, frozen=True)
class LocalClusterFolder(ClusterFolder):
    """The contents of cluster.toml."""

    machine: MachineName
    """Replicated state machine: `ranking`, `kv`, or a plugin (`node.io.config.plugins`)."""
    base_port: Port
    nodes: tuple[LocalNode, ...]
    links: tuple[tuple[str, str, int], ...]
    """(from, to, the relay's port) for each ordered pair of nodes."""
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Tables `timing`, `limits`, `storage`, `serving`, `log` and `ranking` of every node's config.toml. Contain only values
    that differ from the defaults."""
    network: Annotated[str, one_of(*NETWORKS)] = RELAY
    """Implementation of the links: `relay`, or `namespaces`, where nodes connect to each other's addresses directly."""
    protocol: ProtocolName = RAFT
    """`raft`, `bft`, or a plugin."""
    stop: int = 0
    lie: int = 0
    """BFT only: the cluster tolerates `stop` faulty nodes in total, of which `lie` may be Byzantine."""
    leaders: Annotated[str, one_of(config.BY_NAMES, config.BY_DOMAINS)] = config.BY_NAMES
    """BFT only: `committee.leaders` of every node."""
    origin: Origin | None = None
    """None if the cluster began with an empty log."""
    founders: tuple[Word, ...] = ()
    """The nodes with which the cluster began. Empty: all `nodes`."""
    probation: bool = False
    """BFT only: `committee.probation` of every node."""
    epoch: Annotated[int, Whole(0, 1 << 30)] = 0
    """BFT only: the epoch whose committee `nodes`, `stop` and `lie` describe. 0 until the first change begins."""
    http_accounts: tuple[Word, ...] = ()
    """Further accounts of this machine that may use HTTP and the dashboard (`node.io.security.accounts`)."""

    @property
    def committees(self) -> Path:
        """The folder with the committees of a BFT cluster."""
        return self.folder / committees.FOLDER

    @property
    def seated(self) -> tuple[LocalNode, ...]:
        """The nodes without the followers of a BFT cluster."""
        return tuple(place for place in self.nodes if not place.follower)

    @property
    def has_committee(self) -> bool:
        """Whether the protocol tolerates Byzantine members. For a plugin the nodes' keys tell, so that it need not be loaded."""
        if plugins.is_plugin(self.protocol):
            return any(place.key for place in self.nodes)
        return abilities_of(self.protocol).byzantine

    @property
    def signing(self) -> Signing | None:
        """The settings with which a client signs its requests to a BFT cluster. Each access makes a new key. None with other
        protocols."""
        hash = self.settings.get("storage", {}).get("hash", SHA256)
        return Signing(self.lie, hash=hash, committees=self.committees) if self.has_committee else None

    @property
    def byzantine(self) -> dict[str, str]:
        """Byzantine node -> how it misbehaves."""
        return {place.id: place.lies for place in self.nodes if place.lies}

    @property
    def domains(self) -> tuple[str, ...]:
        """Names of the power domains, in order of their first node."""
        return tuple(dict.fromkeys(place.domain for place in self.nodes))

    def node(self, name: str) -> LocalNode:
        """Return a node by name. Raises ClusterError that lists the nodes."""
        for place in self.nodes:
            if place.id == name:
                return place
        raise ClusterError(f"there is no node {name!r}; there are: {', '.join(p.id for p in self.nodes)}")

    def of_domain(self, domain: str) -> tuple[LocalNode, ...]:
        """Return the nodes of a power domain. Raises ClusterError that lists the domains."""
        found = tuple(place for place in self.nodes if place.domain == domain)
        if not found:
            raise ClusterError(f"there is no domain {domain!r}; there are: {', '.join(self.domains)}")
        return found

    def host(self, node: str) -> str:
        """Return the address on which a node accepts peers and clients."""
        if self.network == RELAY:
            return HOST
        return address(self.nodes.index(self.node(node)) + 1)

    def committee(self) -> Committee:
        """Return the committee of a BFT cluster: its members, and how many of them may fail or be Byzantine. Raises ClusterError
        for other protocols."""
        if not self.has_committee:
            raise ClusterError(f"{self.folder}: the protocol of this cluster is {self.protocol}, not {BFT}")
        names = tuple(sorted(place.id for place in self.seated))
        domains = tuple(self.node(name).domain for name in names) if self.leaders == config.BY_DOMAINS else ()
        return Committee(self.cluster, self.epoch or config.EPOCH, names, self.stop, self.lie, domains)

    def lineage(self) -> Lineage:
        """Return the committees of a BFT cluster, as far as its folder knows them. Raises ClusterError."""
        if not self.epoch:
            key_of = self.public_keys()
            founders = tuple(RosterMember(name, key_of[name]) for name in self.committee().members)
            return Lineage(self.cluster, Roster(config.EPOCH, founders, self.stop, self.lie), keys.verify)
        try:
            found = committees.load_lineage(self.committees, self.cluster, required=self.epoch)
        except config.ConfigError as error:
            raise ClusterError(str(error)) from None
        assert found is not None
        return found

    def public_keys(self) -> dict[str, bytes]:
        """Return the nodes' public signing keys."""
        return {place.id: bytes.fromhex(place.key) for place in self.nodes}

    def relay_links(self) -> list[Link]:
        """Return all links for the relay: node to node, clients to node, and HTTP to node."""
        listen = {place.id: place.listen for place in self.nodes}
        between = [Link(f"{one}>{other}", one, other, port, listen[other]) for one, other, port in self.links]
        clients = [Link(f"client>{p.id}", OUTSIDE, p.id, p.client_port, p.listen) for p in self.nodes]
        http = [Link(f"http>{p.id}", OUTSIDE, p.id, p.http_port, p.http, is_plain=True) for p in self.nodes]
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
        return config.TlsFiles(self.authority / "ca.pem", folder / "cert.pem", folder / "key.pem")

    def data_folders(self) -> dict[str, Path]:
        """Return for each node the folder with its journal and snapshots."""
        return {place.id: self.node_folder(place.id) / "data" for place in self.nodes}

    def http_url(self, name: str) -> str:
        """Return the base URL for HTTP requests to a node, through the relay."""
        return f"http://{HOST}:{self.node(name).http_port}"


class NotLocal(ClusterError):
    """The folder is the operator's or a client's folder of a deployed cluster. `client`: the folder with its client.toml."""

    def __init__(self, folder: Path, client: Path) -> None:
        super().__init__(f"{folder}: this cluster runs on other machines, and the command is for local ones")
        self.folder, self.client = folder, client


def refuse_deployed(folder: Path) -> None:
    """Raises NotLocal if the folder belongs to a deployed cluster."""
    if not exists(folder / CLUSTER_FILE) and (client := find_client(folder)) is not None:
        raise NotLocal(folder, client) from None


def load(folder: str | Path, file: str = CLUSTER_FILE) -> LocalClusterFolder:
    """Read the folder of a cluster. With `file=CHANGED_FILE`, returns the cluster that a killed `write_configs` was writing.

    Raises ClusterError if it does not exist, is not a cluster's folder, has another version or is damaged. If it is
    damaged, the message names every wrong key.
    """
    folder = Path(folder)
    path = folder / file
    if not is_dir(folder):
        raise ClusterError(f"{folder}: no such folder; make a cluster with `init`")
    try:
        values = read_toml(path)
    except MissingFile:
        refuse_deployed(folder)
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


def _cluster(folder: Path, values: dict[str, Any], reader: Reader) -> LocalClusterFolder:
    """Convert the values of the file. If `reader` finds problems, the result must not be used."""
    if "links" not in values:
        reader.problem("links", "is missing")
    links = reader.value(tuple[_LinkTable, ...], values.get("links", []), "links") or ()
    given = {
        "folder": folder,
        "links": tuple((link.from_, link.to, link.port) for link in links),
        "settings": {name: reader.value(dict[str, Any], values[name], name) for name in SETTINGS if name in values},
    }
    cluster = reader.read(LocalClusterFolder, values, given=given, apart=("version", "links", *SETTINGS))
    if cluster.nodes == ():
        reader.problem("nodes", must_be("one or more tables [[nodes]]", []))
    elif reader.valid("nodes"):
        reader.check(Whole(0, len(cluster.nodes)), cluster.stop, "stop")
        reader.check(Whole(0, len(cluster.nodes)), cluster.lie, "lie")
    return cluster


def _contradictions(cluster: LocalClusterFolder) -> list[str]:
    """Describe the contradictions between values that are valid on their own."""
    names = [place.id for place in cluster.nodes]
    if duplicates := sorted({name for name in names if names.count(name) > 1}):
        return [f"nodes: two are called {', '.join(duplicates)}"]
    port_uses = Counter(_ports_of(cluster))
    found = []
    if conflicts := sorted(port for port, count in port_uses.items() if count > 1):
        found.append(f"nodes, links: port {', '.join(map(str, conflicts))} is used more than once")
    pairs = sorted((one, other) for one in names for other in names if one != other)
    if sorted((one, other) for one, other, _ in cluster.links) != pairs:
        found.append("links: there must be exactly one from each node to each other node")
    bft = cluster.has_committee
    wrong_keys = [place.id for place in cluster.nodes if bool(_KEY.fullmatch(place.key)) != bft]
    if wrong_keys:
        needed = "64 hexadecimal digits" if bft else f"none, with the protocol {cluster.protocol}"
        found.append(f"nodes: the key of {', '.join(wrong_keys)} must be {needed}")
    try:
        known = None if plugins.is_plugin(cluster.protocol) else cluster.protocol  # reading a folder loads no plugin
        liars = {place.id: place.lies for place in cluster.seated if place.lies}
        naming.check(liars, names, cluster.lie if bft else None, known)
        if bft:
            cluster.committee()
        elif cluster.stop or cluster.lie:
            found.append(f"stop, lie: only allowed with the protocol {BFT}, {NEEDS_BYZANTINE}")
    except (naming.ByzantineSetupError, CommitteeError) as error:
        found.append(str(error))
    return found


# Creating and changing a cluster


def create(
    folder: Path,
    nodes: int | None = None,
    domains: int | None = None,
    machine: str = "ranking",
    *,
    base_port: int | None = None,
    settings: Mapping[str, Mapping[str, Any]] | None = None,
    network: str = RELAY,
    protocol: str = RAFT,
    stop: int | None = None,
    lie: int | None = None,
    byzantine: Mapping[str, str] | None = None,
    founders: int = 0,
    witnesses: int = 0,
    leaders: str = config.BY_DOMAINS,
    add_state: Callable[[LocalClusterFolder], Origin] | None = None,
    placement: Sequence[int] = (),
) -> LocalClusterFolder:
    """Create a cluster's folder. The nodes n1, n2... are distributed over the power domains A, B....
    Of 5 nodes in 3 domains, which is the default, n1 and n2 are in A, n3 and n4 in B, and n5 in C. `placement`: the number of
    nodes in each domain instead; `nodes` and `domains` then follow from it.

    `base_port`: first of the consecutive ports to use; None finds free ones. `settings`: tables that are added to every node's
    configuration. `network`: how the nodes are connected, `relay` (through `sim.local.network.relay`) or `namespaces` (network
    namespaces of Linux). `stop`, `lie`: how many nodes of a BFT cluster may fail in total, and how many of those may be
    Byzantine. `consensus.bft.committee.committee_counts` describes the defaults. `byzantine`: Byzantine node -> how it misbehaves
    (a strategy of `sim.faults.byzantine`). `founders`: Raft only, how many of the nodes are members at first; 0: all.
    `witnesses`: Raft only, how many of the nodes vote and store the log but do not apply it; these are the last ones.
    `leaders`: BFT only, the schedule of leaders.
    `add_state` writes the state with which the nodes begin into the unfinished folder.

    The folder is created completely or not at all. Raises ClusterError if it exists and is not empty, if a number is invalid, if
    a port is in use, or if the node's configuration rejects a setting.
    """
    try:
        placement = read_placement(placement)
    except ValueError as error:
        raise ClusterError(str(error)) from None
    if nodes is None:
        nodes = sum(placement) or ClusterShape().nodes
    if domains is None:
        domains = len(placement) or ClusterShape().domains
    stop, lie = check_options(
        nodes=nodes,
        domains=domains,
        machine=machine,
        protocol=protocol,
        stop=stop,
        lie=lie,
        byzantine=byzantine or {},
        witnesses=witnesses,
        placement=placement,
    )
    if network not in NETWORKS:
        raise ClusterError(f"unknown network {network!r}; there are: {', '.join(NETWORKS)}")
    abilities = abilities_of(protocol)
    tables = with_model(with_hash(settings or {}), machine, protocol)
    require_unused(folder)
    base = _choose_ports(nodes, base_port)
    with new_folder(folder, last=CLUSTER_FILE) as unfinished:
        files = ClusterFolder(unfinished, certificates.new_cluster_id())
        files.create_folders()
        places, links = _assign(deal(nodes, domains, placement), base)
        places = _with_byzantine(places, byzantine or {}, lie, protocol)
        places = tuple(dataclasses.replace(place, witness=number >= nodes - witnesses) for number, place in enumerate(places))
        if abilities.byzantine:
            places = tuple(dataclasses.replace(place, key=files.create_signing_key(place.id)) for place in places)
        names = tuple(place.id for place in places[:founders])
        cluster = LocalClusterFolder(
            folder=unfinished,
            cluster=files.cluster,
            machine=machine,
            base_port=base,
            nodes=places,
            links=links,
            settings=tables,
            network=network,
            protocol=protocol,
            stop=stop,
            lie=lie,
            leaders=leaders if abilities.has_leader_schedules else config.BY_NAMES,
            founders=names,
            probation=abilities.has_leader_schedules and leaders == config.BY_DOMAINS,
        )
        cluster.create_certificates({place.id: LOOPBACK for place in places}, [DEFAULT_CLIENT])
        for place in places:
            _create_journal(cluster, place.id, cluster.node_folder(place.id))
        if add_state is not None:
            cluster = dataclasses.replace(cluster, origin=add_state(cluster))
        write_configs(cluster)
    return load(folder)


def check_options(
    nodes: int, domains: int, machine: str, protocol: str, stop: int | None, lie: int | None, byzantine: Mapping[str, str],
    witnesses: int, placement: Sequence[int] = (),
) -> tuple[int, int]:  # fmt: skip
    """Check these arguments of `create`. Returns `stop` and `lie` with their defaults. Raises ClusterError."""
    _check_shape(nodes, domains, placement)
    check_names(protocol, machine, nodes)
    stop, lie = _fault_limits(nodes, protocol, stop, lie)
    _check_byzantine(byzantine, list(deal(nodes, domains)), lie, protocol)
    if witnesses and (protocol != RAFT or witnesses > max_witnesses(nodes)):
        most = max_witnesses(nodes)
        raise ClusterError(f"at most {most} of {nodes} nodes can be witnesses, and only with the protocol {RAFT}")
    return stop, lie


def require_unused(folder: Path) -> None:
    """Raises ClusterError if no new cluster can be created in this folder."""
    if is_dir(folder) and exists(folder / CLUSTER_FILE):
        raise ClusterError(
            f"{folder}: there already is a cluster; start it with `up`, give it other ports with `init --move`, or give another "
            "folder"
        )
    require_empty(folder)


def _create_journal(cluster: LocalClusterFolder, node: str, home: Path) -> None:
    record = home / "platter"
    record.mkdir(private_files.FOLDER_MODE)
    reserve_bytes = cluster.settings.get("storage", {}).get("reserve_bytes", config.Storage().reserve_bytes)
    cluster.create_journal(node, reserve_bytes, record, home)


def add_node(
    cluster: LocalClusterFolder, domain: str, witness: bool = False, votes: int = 1, name: str = ""
) -> tuple[LocalClusterFolder, LocalNode]:
    """Add a node to the folder of a cluster, before it joins the running cluster. Returns the changed cluster and the node.
    Raises ClusterError. `witness`: the node votes and stores the log, but does not apply it. `votes`: how many votes it has.
    `name`: one that no node has had; by default the next one. A BFT cluster must have begun to `keep_committees`."""
    if len(cluster.nodes) >= MAX_NODES:
        raise ClusterError(f"a local cluster has at most {MAX_NODES} nodes; remove one first")
    name = name or cluster.unused_name(place.id for place in cluster.nodes)
    count = len(cluster.nodes)
    # The ports of a node that is down look free, but it needs them again.
    first = find_ports(4 + 2 * count, reserved=set(_ports_of(cluster)))
    listen, http, client_port, http_port, *between = range(first, first + 4 + 2 * count)
    place = LocalNode(
        id=name,
        domain=domain,
        listen=listen,
        http=http,
        client_port=client_port,
        http_port=http_port,
        witness=witness,
        votes=votes,
    )
    signing_key = keys.SigningKey() if cluster.has_committee else None
    if signing_key is not None:
        place = dataclasses.replace(place, key=signing_key.public.hex(), follower=True)
    links = [(place.id, other.id, port) for other, port in zip(cluster.nodes, between[:count], strict=True)]
    links += [(other.id, place.id, port) for other, port in zip(cluster.nodes, between[count:], strict=True)]
    founders = cluster.founders or tuple(other.id for other in cluster.nodes)
    changed = dataclasses.replace(cluster, nodes=(*cluster.nodes, place), links=(*cluster.links, *links), founders=founders)
    with new_folder(cluster.node_folder(name)) as home:
        certificates.issue_node(cluster.authority, home, cluster.cluster, name, LOOPBACK)
        _create_journal(cluster, name, home)
        if signing_key is not None:
            signing_key.save(home / SIGNING_KEY)
            committees.save_lineage(home / committees.FOLDER, cluster.lineage())
    try:
        write_configs(changed)
    except BaseException:
        write_configs(cluster)
        remove_folder(cluster.node_folder(name))
        raise
    return load(cluster.folder), place


def recover_added_node(folder: Path, name: str) -> LocalClusterFolder:
    """Mend an `add_node` of the node `name` that may have been killed, and return the cluster. If the node is not in it, no files
    are left of it, unless it has run. Raises ClusterError."""
    if exists(folder / CHANGED_FILE):
        # Some configurations may have the node's ports already, so it keeps them.
        begun = load(folder, CHANGED_FILE)
        write_configs(begun if any(place.id == name for place in begun.nodes) else load(folder))
    cluster = load(folder)
    home = cluster.node_folder(name)
    if all(place.id != name for place in cluster.nodes) and exists(home) and not exists(home / "log.jsonl"):
        remove_folder(home)
    return cluster


def drop_node(cluster: LocalClusterFolder, name: str) -> LocalClusterFolder:
    """Remove a node from the configuration of a cluster. Its folder stays. Returns the changed cluster."""
    founders = cluster.founders or tuple(place.id for place in cluster.nodes)
    nodes = tuple(place for place in cluster.nodes if place.id != name)
    links = tuple(link for link in cluster.links if name not in link[:2])
    write_configs(dataclasses.replace(cluster, nodes=nodes, links=links, founders=founders))
    return load(cluster.folder)


def keep_committees(cluster: LocalClusterFolder, lineage: Lineage) -> LocalClusterFolder:
    """Write `lineage` into the folder of a BFT cluster, and make all files describe its newest committee. Returns the changed
    cluster."""
    roster = lineage.newest
    committees.save_lineage(cluster.committees, lineage)
    for place in cluster.nodes:
        home = cluster.node_folder(place.id)
        if is_dir(home):
            committees.save_lineage(home / committees.FOLDER, lineage)
    nodes = tuple(dataclasses.replace(place, follower=place.id not in roster.names) for place in cluster.nodes)
    founders = lineage.roster(config.EPOCH).names
    write_configs(
        dataclasses.replace(cluster, nodes=nodes, epoch=roster.epoch, stop=roster.stop, lie=roster.lie, founders=founders)
    )
    return load(cluster.folder)


def _keeps_committees(cluster: LocalClusterFolder, node: str) -> bool:
    """Return whether a BFT node has the folder of the committees, so that its config.toml may list other nodes than the founders.
    In a cluster folder that 0.8.0 or earlier has written, a node that was silent during a change lacks it."""
    return is_dir(cluster.node_folder(node) / committees.FOLDER)


def upgrade_config(cluster: LocalClusterFolder, node: str) -> None:
    """Give a BFT node that lacks them the committees, and the addresses of the present members (see `_keeps_committees`). Call
    this before the node starts. Raises ClusterError."""
    if not cluster.epoch or _keeps_committees(cluster, node) or not is_dir(cluster.node_folder(node)):
        return
    with exclusive(cluster.folder / "nodes"):
        present = load(cluster.folder)  # a command may have changed it since the caller has read it
        if present.epoch:
            committees.save_lineage(present.node_folder(node) / committees.FOLDER, present.lineage())
            present.write_config(node, _node_config(present, present.node(node)), check_files=False)


def move_ports(folder: Path, base_port: int | None = None) -> LocalClusterFolder:
    """Assign new ports to a stopped cluster and return it. Its data is kept. Raises ClusterError."""
    old = load(folder)
    base = _choose_ports(len(old.nodes), base_port)
    places, links = _assign({place.id: place.domain for place in old.nodes}, base)
    places = tuple(
        dataclasses.replace(
            before, listen=place.listen, http=place.http, client_port=place.client_port, http_port=place.http_port
        )
        for place, before in zip(places, old.nodes, strict=True)
    )
    for place in old.nodes:
        upgrade_config(old, place.id)  # its first file would keep the old ports
    write_configs(dataclasses.replace(old, folder=folder, base_port=base, nodes=places, links=links))
    return load(folder)


def set_byzantine(folder: Path, byzantine: Mapping[str, str]) -> LocalClusterFolder:
    """Make these nodes of a stopped cluster Byzantine, with the given strategies, and all others honest. Returns the cluster.
    Raises ClusterError."""
    cluster = load(folder)
    places = _with_byzantine(cluster.nodes, byzantine, cluster.lie, cluster.protocol)
    if places != cluster.nodes:
        write_configs(dataclasses.replace(cluster, nodes=places))
    return load(folder)


def _check_byzantine(byzantine: Mapping[str, str], nodes: list[str], lie: int, protocol: str) -> None:
    try:
        if byzantine:
            naming.check(byzantine, nodes, lie if abilities_of(protocol).byzantine else None, protocol)
    except (ByzantineSetupError, plugins.PluginError) as error:
        raise ClusterError(str(error)) from None


def _with_byzantine(
    places: tuple[LocalNode, ...], byzantine: Mapping[str, str], lie: int, protocol: str
) -> tuple[LocalNode, ...]:
    _check_byzantine(byzantine, [place.id for place in places], lie, protocol)
    return tuple(dataclasses.replace(place, lies=byzantine.get(place.id, "")) for place in places)


def write_configs(cluster: LocalClusterFolder) -> None:
    """Write cluster.toml, client.toml and every node's config.toml. Raises ClusterError if a node would reject its file."""
    with exclusive(cluster.folder / "nodes"):
        _write_configs(cluster)


def undo_unfinished_change(folder: Path) -> None:
    """If `write_configs` was killed, make all files match cluster.toml again. Otherwise change nothing, because a user may have
    edited a config.toml. Raises ClusterError."""
    unfinished = folder / CHANGED_FILE
    if not exists(unfinished):
        return
    with exclusive(folder / "nodes"):
        if exists(unfinished):  # else the command was still running
            _write_configs(load(folder))


def _write_configs(cluster: LocalClusterFolder) -> None:
    defaults = {item.name: item.default for item in dataclasses.fields(LocalNode)}
    top: dict[str, Any] = {
        "version": VERSION,
        "cluster": cluster.cluster,
        "machine": cluster.machine,
        "base_port": cluster.base_port,
        "network": cluster.network,
        **({"http_accounts": list(cluster.http_accounts)} if cluster.http_accounts else {}),
        **_protocol_table(cluster),
        **({"origin": dataclasses.asdict(cluster.origin)} if cluster.origin is not None else {}),
        **({"founders": list(cluster.founders)} if cluster.founders else {}),
        **{name: dict(table) for name, table in cluster.settings.items()},
        "nodes": [
            {key: value for key, default in defaults.items() if (value := getattr(place, key)) != default}
            for place in cluster.nodes
        ],
        "links": [{"from": one, "to": other, "port": port} for one, other, port in cluster.links],
    }
    # The sign of an unfinished change must be durable before any file changes, and stay until all have.
    changed = cluster.folder / CHANGED_FILE
    replace(changed, documents.dump(top).encode(), private_files.FILE_MODE, owner_of=cluster.folder)
    for place in cluster.nodes:
        if cluster.epoch and not _keeps_committees(cluster, place.id):
            continue
        if not cluster.has_committee:
            cluster.write_config(place.id, _node_config(cluster, place))
        elif is_dir(cluster.node_folder(place.id)):
            # A member whose key or whole folder is lost must not stand in the way of its replacement.
            cluster.write_config(place.id, _node_config(cluster, place), check_files=False)
    write_client_file(cluster)
    move(changed, cluster.folder / CLUSTER_FILE)


def write_client_file(cluster: LocalClusterFolder) -> None:
    """Write client.toml, for clients that know nothing of local clusters (`node.io.client.file`). Also updates those that
    a user has put into `clients/`."""
    members = [member for member in cluster.members() if not cluster.node(member.id).follower]
    for path in client_files.of_cluster(cluster):
        client_files.set_members(path, members, cluster.lie if cluster.has_committee else None)
    if abilities_of(cluster.protocol).changes_committee:
        lineage = cluster.lineage()
        for home in (cluster.folder, *(path.parent for path in client_files.of_cluster(cluster))):
            committees.save_lineage(home / committees.FOLDER, lineage)
    tls = cluster.client_tls()
    values: dict[str, Any] = {
        "cluster": cluster.cluster,
        "lie": cluster.lie if cluster.has_committee else None,
        "hash": cluster.settings.get("storage", {}).get("hash") if cluster.has_committee else None,
        "tls": {
            "ca": str(tls.ca.relative_to(cluster.folder)),
            "certificate": str(tls.certificate.relative_to(cluster.folder)),
            "key": str(tls.key.relative_to(cluster.folder)),
        },
        "members": member_tables(members),
    }
    replace(cluster.folder / CLIENT_FILE, documents.dump(values).encode(), private_files.FILE_MODE)


def client_file_names(cluster: LocalClusterFolder) -> list[str]:
    """Return the paths of the files that `write_client_file` writes, from the cluster's folder."""
    return [CLIENT_FILE, *(str(path.relative_to(cluster.folder)) for path in client_files.of_cluster(cluster))]


def warnings(cluster: LocalClusterFolder) -> list[str]:
    """Return the warnings about the nodes' configuration, such as a domain that contains a quorum, an even number of nodes,
    or data that is kept in memory only. Once the members have changed, those about voters come from `voter_warnings`
    instead. Raises ClusterError if the configuration is invalid."""
    # A BFT cluster must be able to start without a member whose key is lost or unreadable, or it could not be replaced.
    with_key = (place for place in cluster.nodes if not why_no_file(cluster.node_folder(place.id) / SIGNING_KEY))
    with_present_members = (place for place in with_key if not cluster.epoch or _keeps_committees(cluster, place.id))
    try:
        found = config_file.load(cluster.node_folder(next(with_present_members, cluster.nodes[0]).id) / CONFIG)[1]
    except config.ConfigError as error:
        raise ClusterError(str(error)) from None
    in_memory = [*data_warnings(data) for data in cluster.data_folders().values()]
    return found + (data_warnings(cluster.folder) or in_memory if in_memory else [])


def voter_warnings(cluster: LocalClusterFolder, members: Sequence[str]) -> list[str]:
    """Return the warnings about the voters of a Raft cluster. `members`: as a node's status reports them."""
    domains = {place.id: place.domain for place in cluster.nodes}
    return voters.raft_warnings(
        read_texts(members).members, domains, cluster.settings.get("storage", {}).get("commit_domains", 1)
    )


def edited_keys(cluster: LocalClusterFolder, place: LocalNode) -> list[str]:
    """Return the keys in which a node's config.toml differs from what cluster.toml says, such as `timing.election_ms`. The list
    is empty if the file cannot be read."""

    def flat(values: Mapping[str, Any]) -> dict[str, Any]:
        tables = {name: table for name, table in values.items() if isinstance(table, Mapping)}
        nested = {f"{name}.{key}": value for name, table in tables.items() for key, value in table.items()}
        return {key: value for key, value in values.items() if key not in tables} | nested

    try:
        found = flat(config_file.parse(cluster.node_folder(place.id) / CONFIG))
    except config.ConfigError:
        return []
    written = flat(_node_config(cluster, place))
    return [key for key, value in found.items() if written.get(key) != value]


def _protocol_table(cluster: LocalClusterFolder) -> dict[str, Any]:
    if cluster.protocol == RAFT:
        return {}
    return {
        "protocol": cluster.protocol,
        "stop": cluster.stop,
        "lie": cluster.lie,
        **config.schedule_keys(cluster.leaders, cluster.probation),
        **({"epoch": cluster.epoch} if cluster.epoch else {}),
    }


def _node_config(cluster: LocalClusterFolder, place: LocalNode) -> dict[str, Any]:
    address = {other: port for one, other, port in cluster.links if one == place.id}
    address[place.id] = place.listen
    if cluster.network == NAMESPACES:
        address = {other.id: other.listen for other in cluster.nodes}
    settings = {name: dict(table) for name, table in cluster.settings.items()}
    # Scripts and drills need archives for their verdicts. The cluster.toml of a cluster without them says so.
    storage = {"archive": True, "platter": "platter", **settings.pop("storage", {})}
    if cluster.has_committee:
        settings["committee"] = {
            "stop": cluster.stop,
            "lie": cluster.lie,
            "key": SIGNING_KEY,
            **config.schedule_keys(cluster.leaders, cluster.probation),
            **({"epoch": cluster.epoch} if cluster.epoch else {}),
        }
    return {
        "cluster": cluster.cluster,
        "node": place.id,
        "listen": f"{cluster.host(place.id)}:{place.listen}",
        "http": f"{HOST}:{place.http}",
        **({"http_accounts": list(cluster.http_accounts)} if cluster.http_accounts else {}),
        "data": "data",
        "battery": BATTERY,
        **({"founders": list(cluster.founders)} if cluster.founders and not cluster.has_committee else {}),
        **({"witness": True} if place.witness else {}),
        "protocol": cluster.protocol,
        "machine": cluster.machine,
        "tls": {"ca": "../../ca/ca.pem", "certificate": "cert.pem", "key": "key.pem"},
        "members": [
            {
                "id": member.id,
                "domain": member.domain,
                "address": f"{cluster.host(member.id)}:{address[member.id]}",
                **({"key": member.key} if member.key else {}),
            }
            for member in cluster.nodes
        ],
        "storage": storage,
        **settings,
    }


def _fault_limits(nodes: int, protocol: str, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Return how many nodes may stop and how many of them may be Byzantine. Raises ClusterError."""
    if not abilities_of(protocol).byzantine:
        if stop is not None or lie is not None:
            raise ClusterError(f"--stop and --lie need --protocol bft, {NEEDS_BYZANTINE}")
        return 0, 0
    try:
        stop, lie = committee_counts(nodes, stop, lie)
        Committee("", config.EPOCH, tuple(f"n{number}" for number in range(1, nodes + 1)), stop, lie)
    except CommitteeError as error:
        raise ClusterError(str(error)) from None
    return stop, lie


def _check_shape(nodes: int, domains: int, placement: Sequence[int]) -> None:
    try:
        check_placement(placement, nodes, domains)
    except ValueError as error:
        raise ClusterError(str(error)) from None
    if not 1 <= nodes <= MAX_NODES:
        raise ClusterError(f"{nodes} nodes: a local cluster has 1 to {MAX_NODES}")
    if not 1 <= domains <= nodes:
        raise ClusterError(f"{domains} domains for {nodes} nodes: there must be at least 1, and no more than there are nodes")


def check_names(protocol: str, machine: str, nodes: int) -> None:
    """Check the names of the protocol and the state machine. Plugins are loaded. Raises ClusterError."""
    for what, name, built_in in (("protocol", protocol, config.PROTOCOLS), ("machine", machine, config.MACHINES)):
        if name not in built_in and not plugins.is_plugin(name):
            raise ClusterError(f"unknown {what} {name!r}; there are: {', '.join(built_in)}, and your own as module:Class")
    for text in plugins.problems(protocol, machine, [f"n{number}" for number in range(1, nodes + 1)]).values():
        raise ClusterError(text)


def _assign(domains: Mapping[str, str], base: int) -> tuple[tuple[LocalNode, ...], tuple[tuple[str, str, int], ...]]:
    """Assign consecutive ports from `base` on to nodes and links. `domains`: node -> its power domain."""
    nodes = len(domains)
    places = tuple(
        LocalNode(
            id=name,
            domain=domain,
            listen=base + i,
            http=base + nodes + i,
            client_port=base + 2 * nodes + i,
            http_port=base + 3 * nodes + i,
        )
        for i, (name, domain) in enumerate(domains.items())
    )
    pairs = [(one.id, other.id) for one in places for other in places if one is not other]
    links = tuple((one, other, base + 4 * nodes + i) for i, (one, other) in enumerate(pairs))
    return places, links


# Ports


def _ports_of(cluster: LocalClusterFolder) -> list[int]:
    """Return the ports of all nodes and links."""
    own = [port for place in cluster.nodes for port in (place.listen, place.http, place.client_port, place.http_port)]
    return [*own, *(port for _, _, port in cluster.links)]


def _ports_needed(nodes: int) -> int:
    return 4 * nodes + nodes * (nodes - 1)


def find_ports(count: int, reserved: Container[int] = ()) -> int:
    """Return the first of `count` consecutive free ports; see `sim.local.folder.ports.find_row`. Raises ClusterError."""
    try:
        return ports.find_row(count, reserved)
    except NoPorts as error:
        raise ClusterError(str(error), FAILED) from None


def _choose_ports(nodes: int, base_port: int | None) -> int:
    """Returns the first port for a cluster with this many nodes: `base_port`, or that of a free range. Raises ClusterError if the
    ports from `base_port` on cannot be used."""
    count = _ports_needed(nodes)
    if base_port is None:
        return find_ports(count)
    if not LEAST_PORT <= base_port <= LAST_PORT + 1 - count:
        raise ClusterError(
            f"base port {base_port}: {count} consecutive ports are needed from there on, between {LEAST_PORT} and {LAST_PORT}"
        )
    _require_free(range(base_port, base_port + count), "give another --base-port, or leave it out to use free ports")
    return base_port


def _require_free(wanted: Iterable[int], advice: str) -> None:
    port = ports.first_taken(wanted)
    if port is not None:
        raise ClusterError(f"port {port} is in use by another program; {advice}")


def check_ports(cluster: LocalClusterFolder) -> None:
    """Check that all ports of a stopped cluster are free. Raises ClusterError that names the first used one.

    Does nothing if every node has its own network namespace, where all ports are free.
    """
    if cluster.network == NAMESPACES:
        return
    _require_free(sorted(_ports_of(cluster)), "`init --move` gives the cluster free ports")


# The mark of a drill. Other programs must not disturb a cluster that has it.


MARKER: Final = "drill.json"


@contextlib.contextmanager
def marked(cluster: Path, run: Path) -> Iterator[None]:
    """Mark the cluster in the folder `cluster` as used by this process inside the `with` block. `run`: the folder of the run."""
    marker = cluster / MARKER
    private_files.write_text(marker, json.dumps({"pid": os.getpid(), "run": str(run.resolve())}) + "\n")
    try:
        yield
    finally:
        marker.unlink(missing_ok=True)


def running_drill(cluster: Path) -> Path | None:
    """Return the folder of the drill that uses a cluster now, or None if no drill uses it."""
    try:
        mark = json.loads((cluster / MARKER).read_text(encoding="utf-8"))
        return Path(mark["run"]) if is_alive(int(mark["pid"])) else None
    except FileNotFoundError, NotADirectoryError, ValueError, KeyError, TypeError:
        return None
