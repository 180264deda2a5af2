"""Creates and changes the folder of a local cluster: its files, ports and node configurations.

- `cluster.toml`: version, cluster id, state machine, nodes with domains and ports, links with ports, settings
- `ca/`: the certificate authority, and `revoked.txt` if a certificate is revoked
- `clients/default/`: a client's `cert.pem` and `key.pem`
- `client.toml`: what a client needs to reach the cluster
- `nodes/n1/` and so on: `config.toml`, `cert.pem` and `key.pem`, with the BFT protocol also `signing.pem`; `data/` (journal and
  snapshots), `platter/` (records which of that data is durable), `log.jsonl` (output of the process)
- `supervisor.json`: process id and control socket of the supervisor, which runs the nodes; exists while the cluster runs
- `events.jsonl`: power and process events of all runs
- `drill.json`: names the drill that uses the cluster; exists while this drill runs (`sim.local.folder.drill_marker`)

The nodes' configurations are derived from cluster.toml. `write_configs` may be called again at any time.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from consensus.bft.committee import Committee, CommitteeError
from consensus.quorum import most_witnesses
from node.disk import DiskError
from node.io import documents
from node.io.client.file import CLIENT_FILE
from node.io.config import config, plugins
from node.io.config import file as config_file
from node.io.config.config import BFT, RAFT
from node.io.disk.file_disk import FileDisk
from node.io.disk.file_system import data_warnings
from node.io.security import certificates, keys
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.faults.byzantine import naming
from sim.faults.byzantine.naming import LiarsError
from sim.local.folder import ports
from sim.local.folder.folder import (
    CLUSTER_FILE,
    DEFAULT_CLIENT,
    FAILED,
    LEAST_PORT,
    NAMESPACES,
    NETWORKS,
    NOT_RUNNING,
    RELAY,
    USAGE,
    VERSION,
    Cluster,
    ClusterError,
    Place,
    load,
    with_hash,
    write_text,
)
from sim.local.folder.ports import HOST, LAST_PORT, NoPorts
from sim.scenario.scenario import MAX_NODES, committee_counts, deal

__all__ = [
    "CLUSTER_FILE", "DEFAULT_CLIENT", "FAILED", "HOST", "MAX_NODES", "NAMESPACES", "NETWORKS", "NOT_RUNNING", "RELAY", "USAGE",
    "Cluster", "ClusterError", "Place", "check_names", "check_ports", "create", "find_ports", "load", "move_ports", "set_liars",
    "warnings", "write_configs", "write_text",
]  # fmt: skip

SIGNING_KEY: Final = "signing.pem"
BATTERY: Final = "on-battery"
"""This file exists in a node's folder while the node runs on battery."""


# Creating a cluster


def create(
    folder: Path,
    nodes: int = 5,
    domains: int = 3,
    machine: str = "ranking",
    *,
    base_port: int | None = None,
    settings: Mapping[str, Mapping[str, Any]] | None = None,
    network: str = RELAY,
    protocol: str = RAFT,
    stop: int | None = None,
    lie: int | None = None,
    liars: Mapping[str, str] | None = None,
    founders: int = 0,
    witnesses: int = 0,
) -> Cluster:
    """Create a cluster's folder. The nodes n1, n2... are distributed over the power domains A, B... (the nodes of a domain have a
    common power supply). Of 5 nodes in 3 domains, n1 and n2 are in A, n3 and n4 in B, and n5 in C.

    `base_port`: first of the consecutive ports to use; None finds free ones. `settings`: tables that are added to every node's
    configuration. `network`: how the nodes are connected, `relay` (through `sim.local.network.relay`) or `namespaces` (network
    namespaces of Linux). `stop`, `lie`: how many nodes of a BFT cluster may fail in total, and how many of those may be
    Byzantine. `sim.scenario.scenario.committee_counts` describes the defaults. `liars`: Byzantine node -> how it misbehaves (a
    strategy of `sim.faults.byzantine`). `founders`: Raft only, how many of the nodes are members at first; 0: all. `witnesses`:
    Raft only, how many of the nodes vote and store the log but do not apply it; these are the last ones.

    The folder is created completely or not at all. Raises ClusterError if it exists and is not empty, if a number is invalid, if
    a port is in use, or if the node's configuration rejects a setting.
    """
    stop, lie = check_options(nodes, domains, machine, protocol, stop, lie, liars or {}, witnesses)
    if network not in NETWORKS:
        raise ClusterError(f"unknown network {network!r}; there are: {', '.join(NETWORKS)}")
    require_unused(folder)
    base = _choose_ports(nodes, base_port)
    folder.parent.mkdir(parents=True, exist_ok=True)
    unfinished = Path(tempfile.mkdtemp(prefix=f".{folder.name}.", dir=folder.parent))
    try:
        id_ = certificates.new_cluster_id()
        places, links = _assign(deal(nodes, domains), base)
        places = _with_liars(places, liars or {}, lie if protocol == BFT else None)
        places = tuple(dataclasses.replace(place, witness=number >= nodes - witnesses) for number, place in enumerate(places))
        if protocol == BFT:
            places = tuple(_with_signing_key(place, unfinished / "nodes" / place.id) for place in places)
        names = tuple(place.id for place in places[:founders])
        tables = with_hash(settings or {})
        cluster = Cluster(unfinished, id_, machine, base, places, links, tables, network, protocol, stop, lie, founders=names)
        _fill(cluster)
        unfinished.rename(folder)
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)
        raise
    return load(folder)


def check_options(
    nodes: int, domains: int, machine: str, protocol: str, stop: int | None, lie: int | None, liars: Mapping[str, str],
    witnesses: int,
) -> tuple[int, int]:  # fmt: skip
    """Check these arguments of `create`. Returns `stop` and `lie` with their defaults. Raises ClusterError."""
    _check_shape(nodes, domains)
    check_names(protocol, machine, nodes)
    stop, lie = _fault_limits(nodes, protocol, stop, lie)
    _check_liars(liars, list(deal(nodes, domains)), lie if protocol == BFT else None)
    if witnesses and (protocol != RAFT or witnesses > most_witnesses(nodes)):
        most = most_witnesses(nodes)
        raise ClusterError(f"at most {most} of {nodes} nodes can be witnesses, and only with the protocol {RAFT}")
    return stop, lie


def require_unused(folder: Path) -> None:
    """Raises ClusterError if no new cluster can be created in this folder."""
    if folder.is_dir() and (folder / CLUSTER_FILE).exists():
        raise ClusterError(
            f"{folder}: there already is a cluster; start it with `up`, give it other ports with `init --move`, or give another "
            "folder"
        )
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise ClusterError(f"{folder}: not an empty folder; give another one, or empty it first")


def _fill(cluster: Cluster) -> None:
    """Write the files of a new cluster: certificates, journals and configurations."""
    id_, authority, count = cluster.cluster, cluster.folder / "ca", len(cluster.nodes)
    certificates.create_authority(authority, id_)
    for number, place in enumerate(cluster.nodes):
        home = cluster.node_folder(place.id)
        for sub in ("data", "platter"):
            (home / sub).mkdir(parents=True)
        days = certificates.days_of(number, count + 1)
        certificates.issue_node(authority, home, id_, place.id, days=days)
        _initialise_data(cluster, place.id)
    days = certificates.days_of(count, count + 1)
    certificates.issue_client(authority, cluster.client_folder(), id_, DEFAULT_CLIENT, days=days)
    write_configs(cluster)


def add_node(cluster: Cluster, domain: str, witness: bool = False, votes: int = 1) -> tuple[Cluster, Place]:
    """Add a node to the folder of a cluster, before it joins the running cluster. Returns the changed cluster and the node.
    Raises ClusterError. `witness`: the node votes and stores the log, but does not apply it. `votes`: how many votes it has.

    The new node gets a name that no earlier node had: a node without data must not act under a name that has voted before."""
    if len(cluster.nodes) >= MAX_NODES:
        raise ClusterError(f"a local cluster has at most {MAX_NODES} nodes; remove one first")
    known = [path.name for path in (cluster.folder / "nodes").iterdir()] + [place.id for place in cluster.nodes]
    name = f"n{max(int(one[1:]) for one in known if one[1:].isdigit()) + 1}"
    count = len(cluster.nodes)
    listen, http, client_port, http_port, *between = range(first := find_ports(4 + 2 * count), first + 4 + 2 * count)
    place = Place(name, domain, listen, http, client_port, http_port, witness=witness, votes=votes)
    links = [(place.id, other.id, port) for other, port in zip(cluster.nodes, between[:count], strict=True)]
    links += [(other.id, place.id, port) for other, port in zip(cluster.nodes, between[count:], strict=True)]
    founders = cluster.founders or tuple(other.id for other in cluster.nodes)
    changed = dataclasses.replace(cluster, nodes=(*cluster.nodes, place), links=(*cluster.links, *links), founders=founders)
    home = cluster.node_folder(name)
    try:
        for sub in ("data", "platter"):
            (home / sub).mkdir(parents=True)
        certificates.issue_node(cluster.folder / "ca", home, cluster.cluster, name)
        _initialise_data(cluster, name)
        write_configs(changed)
    except BaseException:
        write_configs(cluster)
        shutil.rmtree(home, ignore_errors=True)
        raise
    return load(cluster.folder), place


def drop_node(cluster: Cluster, name: str) -> Cluster:
    """Remove a node from the configuration of a cluster. Its folder stays. Returns the changed cluster."""
    founders = cluster.founders or tuple(place.id for place in cluster.nodes)
    nodes = tuple(place for place in cluster.nodes if place.id != name)
    links = tuple(link for link in cluster.links if name not in link[:2])
    write_configs(dataclasses.replace(cluster, nodes=nodes, links=links, founders=founders))
    return load(cluster.folder)


def move_ports(folder: Path, base_port: int | None = None) -> Cluster:
    """Assign new ports to a stopped cluster and return it. Its data is kept. Raises ClusterError."""
    old = load(folder)
    base = _choose_ports(len(old.nodes), base_port)
    places, links = _assign({place.id: place.domain for place in old.nodes}, base)
    places = tuple(
        dataclasses.replace(place, key=before.key, lies=before.lies, witness=before.witness, votes=before.votes)
        for place, before in zip(places, old.nodes, strict=True)
    )
    write_configs(dataclasses.replace(old, folder=folder, base_port=base, nodes=places, links=links))
    return load(folder)


def set_liars(folder: Path, liars: Mapping[str, str]) -> Cluster:
    """Make these nodes of a stopped cluster Byzantine, with the given strategies, and all others honest. Returns the cluster.
    Raises ClusterError."""
    cluster = load(folder)
    places = _with_liars(cluster.nodes, liars, cluster.lie if cluster.protocol == BFT else None)
    if places != cluster.nodes:
        write_configs(dataclasses.replace(cluster, nodes=places))
    return load(folder)


def _check_liars(liars: Mapping[str, str], nodes: list[str], lie: int | None) -> None:
    try:
        naming.check(liars, nodes, lie)
    except LiarsError as error:
        raise ClusterError(str(error)) from None


def _with_liars(places: tuple[Place, ...], liars: Mapping[str, str], lie: int | None) -> tuple[Place, ...]:
    _check_liars(liars, [place.id for place in places], lie)
    return tuple(dataclasses.replace(place, lies=liars.get(place.id, "")) for place in places)


def write_configs(cluster: Cluster) -> None:
    """Write cluster.toml, client.toml and every node's config.toml. Raises ClusterError if a node would reject its file."""
    defaults = {item.name: item.default for item in dataclasses.fields(Place)}
    top: dict[str, Any] = {
        "version": VERSION,
        "cluster": cluster.cluster,
        "machine": cluster.machine,
        "base_port": cluster.base_port,
        "network": cluster.network,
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
    for place in cluster.nodes:
        path = cluster.node_folder(place.id) / "config.toml"
        write_text(path, documents.dump(_node_config(cluster, place)))
        try:
            config_file.load(path)
        except config.ConfigError as error:
            raise ClusterError("; ".join(error.problems)) from None
    write_client_file(cluster)
    write_text(cluster.folder / CLUSTER_FILE, documents.dump(top))


def write_client_file(cluster: Cluster) -> None:
    """Write client.toml, for clients that know nothing of local clusters (`node.io.client.file`)."""
    tls = cluster.client_tls()
    values: dict[str, Any] = {
        "cluster": cluster.cluster,
        "lie": cluster.lie if cluster.protocol == BFT else None,
        "hash": cluster.settings.get("storage", {}).get("hash") if cluster.protocol == BFT else None,
        "tls": {
            "ca": str(tls.ca.relative_to(cluster.folder)),
            "certificate": str(tls.certificate.relative_to(cluster.folder)),
            "key": str(tls.key.relative_to(cluster.folder)),
        },
        "members": [{"id": one.id, "domain": one.domain, "address": str(one.address)} for one in cluster.members()],
    }
    write_text(cluster.folder / CLIENT_FILE, documents.dump(values))


def warnings(cluster: Cluster) -> list[str]:
    """Return the warnings about the nodes' configuration, such as a domain that contains a quorum, an even number of nodes,
    or data that is kept in memory only. Raises ClusterError if the configuration is invalid."""
    try:
        found = config_file.load(cluster.node_folder(cluster.nodes[0].id) / "config.toml")[1]
    except config.ConfigError as error:
        raise ClusterError(str(error)) from None
    in_memory = [warning for data in cluster.data_folders().values() for warning in data_warnings(data)]
    return found + (data_warnings(cluster.folder) or in_memory if in_memory else [])


def edited_keys(cluster: Cluster, place: Place) -> list[str]:
    """Return the keys in which a node's config.toml differs from what cluster.toml says, such as `timing.election_ms`. The list
    is empty if the file cannot be read."""

    def flat(values: Mapping[str, Any]) -> dict[str, Any]:
        tables = {name: table for name, table in values.items() if isinstance(table, Mapping)}
        nested = {f"{name}.{key}": value for name, table in tables.items() for key, value in table.items()}
        return {key: value for key, value in values.items() if key not in tables} | nested

    try:
        found = flat(config_file.parse(cluster.node_folder(place.id) / "config.toml"))
    except config.ConfigError:
        return []
    written = flat(_node_config(cluster, place))
    return [key for key, value in found.items() if written.get(key) != value]


def _protocol_table(cluster: Cluster) -> dict[str, Any]:
    if cluster.protocol == RAFT:
        return {}
    return {"protocol": cluster.protocol, "stop": cluster.stop, "lie": cluster.lie}


def _node_config(cluster: Cluster, place: Place) -> dict[str, Any]:
    address = {other: port for one, other, port in cluster.links if one == place.id}
    address[place.id] = place.listen
    if cluster.network == NAMESPACES:
        address = {other.id: other.listen for other in cluster.nodes}
    settings = {name: dict(table) for name, table in cluster.settings.items()}
    storage = {"archive": True, "platter": "platter", **settings.pop("storage", {})}
    if cluster.protocol == BFT:
        settings["committee"] = {"stop": cluster.stop, "lie": cluster.lie, "key": SIGNING_KEY}
    return {
        "cluster": cluster.cluster,
        "node": place.id,
        "listen": f"{cluster.host(place.id)}:{place.listen}",
        "http": f"{HOST}:{place.http}",
        "data": "data",
        "battery": BATTERY,
        **({"founders": list(cluster.founders)} if cluster.founders else {}),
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
    if protocol != BFT:
        if stop is not None or lie is not None:
            raise ClusterError("--stop and --lie need --protocol bft")
        return 0, 0
    try:
        stop, lie = committee_counts(nodes, stop, lie)
        Committee("", config.EPOCH, tuple(f"n{number}" for number in range(1, nodes + 1)), stop, lie)
    except CommitteeError as error:
        raise ClusterError(str(error)) from None
    return stop, lie


def _with_signing_key(place: Place, home: Path) -> Place:
    key = keys.SigningKey()
    home.mkdir(parents=True, exist_ok=True)
    key.save(home / SIGNING_KEY)
    return dataclasses.replace(place, key=key.public.hex())


def _initialise_data(cluster: Cluster, node: str) -> None:
    """Write the first file of a node's journal. A node without this file does not start: its data may have been wiped."""
    home = cluster.node_folder(node)
    disk = FileDisk(home / "data", home / "platter")
    try:
        reserve = cluster.settings.get("storage", {}).get("reserve_bytes", config.Storage().reserve_bytes)
        identity = Identity(cluster.cluster, node)
        disk.perform(Journal.create_ops(identity, disk.journal_reserve(reserve), secrets.randbits(32)))
    except DiskError as error:
        raise ClusterError(f"node {node}: {error}", FAILED) from None
    finally:
        disk.close()


def _check_shape(nodes: int, domains: int) -> None:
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


def _assign(domains: Mapping[str, str], base: int) -> tuple[tuple[Place, ...], tuple[tuple[str, str, int], ...]]:
    """Assign consecutive ports from `base` on to nodes and links. `domains`: node -> its power domain."""
    nodes = len(domains)
    places = tuple(
        Place(name, domain, base + i, base + nodes + i, base + 2 * nodes + i, base + 3 * nodes + i)
        for i, (name, domain) in enumerate(domains.items())
    )
    pairs = [(one.id, other.id) for one in places for other in places if one is not other]
    links = tuple((one, other, base + 4 * nodes + i) for i, (one, other) in enumerate(pairs))
    return places, links


# Ports


def _ports_needed(nodes: int) -> int:
    return 4 * nodes + nodes * (nodes - 1)


def find_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports; see `sim.local.folder.ports.find_row`. Raises ClusterError."""
    try:
        return ports.find_row(count)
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


def check_ports(cluster: Cluster) -> None:
    """Check that all ports of a stopped cluster are free. Raises ClusterError that names the first used one.

    Does nothing if every node has its own network namespace, where all ports are free.
    """
    if cluster.network == NAMESPACES:
        return
    own = [port for place in cluster.nodes for port in (place.listen, place.http, place.client_port, place.http_port)]
    _require_free(sorted([*own, *(port for _, _, port in cluster.links)]), "`init --move` gives the cluster free ports")


def withdraw(path: Path) -> None:
    """Remove a file but keep its disk space for the next `write_text`."""
    with contextlib.suppress(FileNotFoundError):
        os.replace(path, path.with_name(path.name + ".new"))
