"""Creates the files of a new cluster that runs on several machines, for `ridethrough cluster deploy`.

The folder has these parts:

- `ca/`: the certificate authority. It stays with the operator.
- `nodes/n1/` and so on: all that belongs to one node. `config.toml`, `ca.pem`, `revoked.txt`, `cert.pem`, `key.pem`, and `data/`
  with an empty journal; with BFT also `signing.pem`
- `clients/default/`: all that an application needs. `client.toml`, `ca.pem`, `revoked.txt`, `cert.pem`, `key.pem`; with BFT also
  `committees/`
- `clients/monitoring/`: the same, with a certificate that may only read metrics and the status. Folders of 0.8.0 lack it.
- `clients/operator/`: the same, for the only client that may change the members. It stays with the operator.
- `committees/`: with BFT, once the members have changed: all committees so far (`node.io.config.committees`). The folders of
  nodes and clients have copies. The newest one decides who the members are, because a node's `config.toml` is never rewritten.
- `README.txt`, and the files of the platform (`node.admin.deployment.systemd`, `node.admin.deployment.kubernetes`)

If a BFT cluster has several operators (`node.admin.deployment.operators`), each has such a folder with only their own authority,
node and clients, and with `committee.toml`. `ca.pem` is then the operator's own authority, which is all that HTTP trusts. The
binary protocol trusts `authorities.pem`, which has those of all operators.
"""

import dataclasses
import hashlib
import ipaddress
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

lazy from jinja2 import Environment, StrictUndefined

from consensus.bft.committee import Committee
from consensus.bft.epochs.lineage import Lineage
from consensus.quorum import majority
from node.admin import client_files, joining
from node.admin.deployment.install import CHECKSUMS
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import (
    CONFIG,
    DEFAULT_CLIENT,
    SETTINGS,
    SIGNING_KEY,
    ClusterFolder,
    member_tables,
    require_empty,
    with_hash,
    with_model,
)
from node.installation import COMPILED_FOLDER
from node.io import documents
from node.io.client import file as client_file
from node.io.client.file import CLIENT_FILE
from node.io.config import committees
from node.io.config import file as config_file
from node.io.config.abilities import abilities_of
from node.io.config.config import BFT, EPOCH, EVERY_HOST, RAFT, Address, ConfigError, Member, parse_address, schedule_keys
from node.io.durable_file import exclusive, new_folder, remove_folder, replace
from node.io.file_lookup import exists, files_below, glob, is_dir
from node.io.security import certificates
from node.io.security.certificates import AUTHORITIES, AUTHORITY, CERTIFICATE, KEY, CertificateError
from node.io.security.names import is_name
from node.io.security.revocation import REVOKED, write_revoked
from node.protocol import Rights
from node.storage import first_state
from node.version import VERSION

OPERATOR: Final = "operator"
"""Name of the client that may change the members."""
MONITORING: Final = "monitoring"
_CLIENTS: Final = {DEFAULT_CLIENT: Rights.APPLICATION, OPERATOR: Rights.OPERATOR, MONITORING: Rights.MONITORING}
"""The clients of a new cluster."""
_REQUIRED_CLIENTS: Final = (DEFAULT_CLIENT, OPERATOR)
README: Final = "README.txt"
COMMITTEE_FILE: Final = "committee.toml"
PORT: Final = 7101
HTTP_PORT: Final = 8101
FIRST_FREE_PORT: Final = 1024
"""A node needs a privilege to listen on a lower port."""
PACKAGES: Final = (
    "blake3>=1.0.11", "click>=8.5", "cryptography>=51.0.1", "llvmlite>=0.50", "msgpack>=1.2.2", "numba>=0.68", "numpy>=2.5.2",
    "prometheus_client>=0.27", "pynacl>=1.6.2", "structlog>=26.1", "tomli-w>=1.2", "trio>=0.35", "zlib-ng>=1.1",
)  # fmt: skip
"""The packages that a node imports, as pyproject.toml requires them. The versions on the operator's machine say nothing about the
hosts, which may have another Python or another processor."""
CREDENTIALS: Final = (AUTHORITY, REVOKED, CERTIFICATE, KEY)
"""The files in a node's folder with which nodes and clients recognise each other."""
_TLS: Final = {"ca": AUTHORITY, "certificate": CERTIFICATE, "key": KEY}


@dataclass(frozen=True, slots=True)
class Deployment(ClusterFolder):
    """A cluster on several machines. `folder`: its files on the operator's machine."""

    members: tuple[Member, ...]
    """The nodes, with the addresses at which others reach them."""
    machine: str
    http_port: int
    founders: tuple[str, ...]
    """Names of the members with which the cluster began."""
    settings: Mapping[str, Mapping[str, Any]]
    """The tables of config.toml that all nodes share (`SETTINGS`)."""
    unfinished: Mapping[str, Path] = dataclasses.field(default_factory=dict)
    """A node that is being added -> the hidden folder in which its files are written."""
    protocol: str = RAFT
    stop: int = 0
    lie: int = 0
    """BFT only: the cluster tolerates `stop` faulty nodes in total, of which `lie` may be Byzantine."""
    own: str = ""
    """If the cluster has several operators: the only member whose files are in this folder."""
    probation: bool = True
    """BFT only: `committee.probation` of every node."""
    lineage: Lineage | None = dataclasses.field(default=None, compare=False)
    """BFT only: the committees that the folder knows. None while the folder of a new cluster is being made."""
    outsiders: tuple[Member, ...] = ()
    """BFT only: the nodes outside the committee whose files are kept up to date. They are about to join, or are `own`."""

    @property
    def has_committee(self) -> bool:
        """Whether the protocol tolerates Byzantine members, so that the members have signing keys."""
        return abilities_of(self.protocol).byzantine

    @property
    def own_members(self) -> tuple[Member, ...]:
        """The nodes whose files are in this folder, without those that were removed."""
        return tuple(member for member in (*self.members, *self.outsiders) if not self.own or member.id == self.own)

    @property
    def quorum(self) -> int:
        """How many members a write needs."""
        if self.lineage is not None:
            return self.lineage.newest.quorum
        names = tuple(member.id for member in self.members)
        if self.has_committee:
            return Committee(self.cluster, EPOCH, names, self.stop, self.lie).quorum
        return majority(names)

    @property
    def trusted(self) -> str:
        """Name of the file with the authorities that nodes and clients of the binary protocol trust."""
        return AUTHORITIES if self.own else AUTHORITY

    def has_low_port(self, member: Member) -> bool:
        """Return whether a node needs a privilege for one of its ports."""
        return min(member.address.port, self.http_port) < FIRST_FREE_PORT

    def client_name(self, name: str) -> str:
        """Return the name in the certificate of the client whose folder is called `name`."""
        return certificates.client_of(self.own, name) if self.own else name

    def node_folder(self, name: str) -> Path:
        """Return the folder with the files of a node."""
        return self.unfinished.get(name) or ClusterFolder.node_folder(self, name)


class Platform(Protocol):
    """What runs the nodes on their machines: systemd or Kubernetes."""

    def hosts(self, member: Member) -> Sequence[str]:
        """Return the names and addresses that HTTP clients use for a node. They are part of its certificate."""

    def settings(self, member: Member) -> Mapping[str, Any]:
        """Return the settings that the platform adds to a node's configuration, or changes there."""

    def add_node_files(self, deployment: Deployment, member: Member) -> None:
        """Write what the platform needs in the folder of a node. All other files are there already."""

    def add_files(self, deployment: Deployment) -> None:
        """Write or overwrite the platform's files that list all nodes."""


def create(
    folder: Path,
    members: Sequence[Member],
    platform: Platform,
    *,
    machine: str,
    http_port: int,
    settings: Mapping[str, Mapping[str, Any]] = frozendict(),
    add_state: Callable[[Deployment], object] | None = None,
    protocol: str = RAFT,
    stop: int = 0,
    lie: int = 0,
) -> tuple[Deployment, list[str]]:
    """Create the folder of a new cluster, completely or not at all. Returns the cluster, and warnings for the operator. Raises
    ClusterError if the folder is not empty, or if a node would reject its configuration.

    `settings`: tables that are added to every node's configuration. `add_state` writes the state with which the nodes begin into
    the unfinished folder. `stop`, `lie`: see `Deployment`."""
    plan = Deployment(
        folder=folder,
        cluster=certificates.new_cluster_id(),
        members=tuple(members),
        machine=machine,
        http_port=http_port,
        founders=tuple(member.id for member in members) if abilities_of(protocol).changes_members else (),
        settings=new_settings(settings, machine, protocol),
        protocol=protocol,
        stop=stop,
        lie=lie,
    )
    return write_folder(plan, platform, _create_all_keys, add_state)


def new_settings(settings: Mapping[str, Mapping[str, Any]], machine: str, protocol: str) -> dict[str, Mapping[str, Any]]:
    """Return the settings with the defaults of a new cluster. Raises ClusterError."""
    return {name: table for name, table in with_model(with_hash(settings), machine, protocol).items() if table}


def _create_all_keys(made: Deployment) -> Deployment:
    certificates.create_authority(made.authority, made.cluster)
    if not made.has_committee:
        return made
    members = [dataclasses.replace(one, key=bytes.fromhex(made.create_signing_key(one.id))) for one in made.members]
    return dataclasses.replace(made, members=tuple(members))


def write_folder(
    plan: Deployment,
    platform: Platform,
    add_keys: Callable[[Deployment], Deployment],
    add_state: Callable[[Deployment], object] | None,
) -> tuple[Deployment, list[str]]:
    """Create the folder of `plan`, as `create` describes it. `add_keys` writes the authority and the signing keys into the
    unfinished folder, and returns the cluster with the members' public keys."""
    require_empty(plan.folder)
    warnings: list[str] = []
    try:
        with new_folder(plan.folder, last="clients") as unfinished:
            made = dataclasses.replace(plan, folder=unfinished)
            made.create_folders()
            made = add_keys(made)
            made.certify_all({member.id: platform.hosts(member) for member in made.own_members}, _CLIENTS)
            write_revoked(made.authority / REVOKED, {})
            for member in made.own_members:
                warnings = _complete_node(made, member, platform)
            if add_state is not None:
                add_state(made)
            for client in _REQUIRED_CLIENTS:
                for name in dict.fromkeys((AUTHORITY, made.trusted)):
                    shutil.copy(made.authority / name, made.client_folder(client))
            _describe(made, platform)
            if made.protocol == BFT:
                own_config, _ = config_file.load(made.node_folder(made.own_members[0].id) / CONFIG, check_files=False)
                for client in _REQUIRED_CLIENTS:
                    committees.save_lineage(made.client_folder(client) / committees.FOLDER, committees.lineage_of(own_config))
            client_files.copy_public(made.client_folder(OPERATOR), made.client_folder(MONITORING))
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
    return dataclasses.replace(made, folder=plan.folder), warnings


def load(folder: Path) -> Deployment | None:
    """Return the cluster on several machines whose files are in this folder, or None. Raises ClusterError if they are damaged."""
    client = folder / "clients" / OPERATOR / CLIENT_FILE
    if not exists(client):
        return None
    configs = glob(folder / "nodes", f"[!.]*/{CONFIG}")
    if not configs:
        return None
    try:
        where = client_file.load(client)
        # The folder of a removed node stays, but nobody keeps its settings up to date.
        members = {member.id for member in where.members}
        path = next((path for path in configs if path.parent.name in members), configs[0])
        config, _ = config_file.load(path, check_files=False)
        settings = {name: table for name, table in config_file.parse(path).items() if name in SETTINGS}
        lineage = None
        if config.protocol == BFT:
            lineage = committees.load_lineage(folder / committees.FOLDER, where.cluster) or committees.lineage_of(config)
    except ConfigError as error:
        raise ClusterError(str(error)) from None
    assert config.http is not None
    committee = config.committee
    made = Deployment(
        folder=folder,
        cluster=where.cluster,
        members=where.members if committee is None else config.members,  # a client's file has no keys
        machine=config.machine,
        http_port=config.http.port,
        founders=config.founders,
        settings=settings,
        protocol=config.protocol,
        stop=0 if committee is None else committee.stop,
        lie=0 if committee is None else committee.lie,
        own=config.node if config.tls.ca.name == AUTHORITIES else "",
        probation=committee is not None and committee.probation,
    )
    return made if lineage is None else _with_lineage(made, lineage)


def _with_lineage(made: Deployment, lineage: Lineage) -> Deployment:
    """Return a BFT cluster with the members of its newest committee. Raises ClusterError."""
    newest = lineage.newest
    # A configured address has priority, as it has for a node.
    known = {member.id: member for member in made.members}
    found = [known.get(listed.name) or committees.member_of(listed) for listed in newest.members]
    members = tuple(member for member in found if member is not None)
    if made.own:
        outside = [] if made.own in newest.names else [made.own]
    else:
        ever = {*roster.names for roster in lineage.rosters}
        outside = [one.node for one in joining.load(made.folder) if one.node not in ever]
    outsiders = tuple(_own_entry(made, name) for name in outside if exists(made.node_folder(name)))
    return dataclasses.replace(made, members=members, stop=newest.stop, lie=newest.lie, lineage=lineage, outsiders=outsiders)


def adopt(made: Deployment, lineage: Lineage, platform: Platform) -> Deployment:
    """Write the committees of a BFT cluster into the folders of its nodes and clients, and return the cluster with the newest
    members. If this is interrupted, call it again. Raises ClusterError, OSError."""
    changed = _with_lineage(made, lineage)
    clients = [path.parent for path in client_files.of_cluster(made)]
    homes = [*(made.node_folder(member.id) for member in changed.own_members), *clients]
    for home in (made.authority, *homes):
        _add_authorities(home / AUTHORITIES, [member.authority for member in lineage.newest.members])
    for home in (*homes, made.folder):
        committees.save_lineage(home / committees.FOLDER, lineage)
    _describe(changed, platform)
    return changed


def _add_authorities(path: Path, pems: Sequence[str]) -> None:
    """Add to a file of authorities, if it exists. Those who have left stay in it, because a node that is behind may need their
    state. The committee decides whom a node refuses."""
    if not exists(path):
        return
    trusted = path.read_text(encoding="ascii")
    if missing := [pem for pem in pems if pem not in trusted]:
        replace(path, "".join((trusted, *missing)).encode(), 0o644)


def add_node(
    made: Deployment, host: str, platform: Platform, replaced: str | None = None, former: Collection[str] = ()
) -> Member:
    """Write the files of a new node on `host` (ADDRESS=DOMAIN), and add it to the files that list all nodes. Returns the node.
    Raises ClusterError.

    `replaced`: the member whose place the new node will take. If both have the same host, the files list only the new node from
    now on. Otherwise, they also list the old member until `drop_node`, because it votes until then.
    `former`: nodes that the files list, but that are no members. The new node may take their host."""
    new = dataclasses.replace(free_place(made, host, [replaced, *former]), id=made.unused_name())
    changed = dataclasses.replace(made, members=(*(one for one in made.members if one.address != new.address), new))
    try:
        # The lock: a revocation must come before the list is copied, or find the node's folder.
        with exclusive(made.authority), new_folder(made.node_folder(new.id)) as home:
            making = dataclasses.replace(changed, unfinished={new.id: home})
            making.certify_node(new.id, platform.hosts(new))
            _complete_node(making, new, platform)
        _describe(changed, platform)
    except BaseException as error:
        undo_add(made, new.id, platform)
        if isinstance(error, CertificateError):
            raise ClusterError(str(error), FAILED) from None
        raise
    return new


def free_place(made: Deployment, host: str, leaving: Collection[str | None]) -> Member:
    """Return the address and the domain in `host`. Raises ClusterError if a node is there that is not `leaving`."""
    [new] = read_hosts([host], made.members[0].address.port)
    for member in made.members:
        if member.address == new.address and member.id not in leaving:
            raise ClusterError(f"--host {host}: that host has a node already, whose files are in {made.node_folder(member.id)}")
    return new


def add_candidate(made: Deployment, new: Member, platform: Platform) -> Member:
    """Write the files of a node that is to join a BFT committee, completely or not at all. Returns the node with its new public
    key. The files that list all nodes get it only when it has joined (`adopt`). Raises ClusterError."""
    try:
        with exclusive(made.authority), new_folder(made.node_folder(new.id)) as home:
            making = dataclasses.replace(made, unfinished={new.id: home})
            new = dataclasses.replace(new, key=bytes.fromhex(making.create_signing_key(new.id)))
            making.certify_node(new.id, platform.hosts(new))
            _complete_node(dataclasses.replace(making, members=joined(made.members, [new])), new, platform)
            copy_first_state(made, made.node_folder(made.members[0].id), home)
    except CertificateError as error:
        raise ClusterError(str(error), FAILED) from None
    return new


def joined(present: Sequence[Member], coming: Sequence[Member]) -> tuple[Member, ...]:
    """Return the nodes that a new node's configuration lists: the `coming` ones, and the members whose hosts they do not take."""
    taken = {member.address for member in coming}
    return (*(member for member in present if member.address not in taken), *coming)


def copy_first_state(made: Deployment, source: Path, home: Path) -> None:
    """Give a new node of a recovered BFT cluster the state with which the log began. Raises ClusterError."""
    if "first_state" not in made.settings:
        return
    try:
        first_state.read(source, made.settings["first_state"]["root"])
    except ValueError as error:
        raise ClusterError(
            f"{source}: {error}. This cluster was recovered, so a new node needs that file; copy it there from a member's node"
        ) from None
    shutil.copy(source / first_state.FILE, home)


def list_node(made: Deployment, name: str, platform: Platform) -> Member:
    """Add a node that has its folder to the files that list all nodes, in the place of any other on its host. This finishes an
    `add_node` that was killed. Returns the node. Raises ClusterError."""
    node = _own_entry(made, name)
    members = (*(one for one in made.members if one.address != node.address), node)
    _describe(dataclasses.replace(made, members=members), platform)
    return node


def _own_entry(made: Deployment, name: str) -> Member:
    """Return a node's address and domain from its own configuration. Raises ClusterError."""
    try:
        return config_file.load(made.node_folder(name) / CONFIG, check_files=False)[0].me
    except ConfigError as error:
        raise ClusterError(str(error)) from None


def undo_add(before: Deployment, name: str, platform: Platform) -> None:
    """Undo `add_node`. `before`: the cluster as it was."""
    _describe(before, platform)
    discard_node(before, name)


def discard_node(made: Deployment, name: str) -> None:
    """Delete the folder of a node that no member has heard of."""
    with exclusive(made.authority):
        if exists(made.node_folder(name)):
            remove_folder(made.node_folder(name))


def drop_node(made: Deployment, name: str, platform: Platform, remaining: Collection[str] = ()) -> None:
    """Remove a node from the files that list all nodes. The node's folder stays. `remaining`: the cluster's members. If `name`
    was to replace one of them on the same host, the files list that one again."""
    members = [one for one in made.members if one.id != name]
    for other in remaining:
        if all(one.id != other for one in members) and exists(made.node_folder(other) / CONFIG):
            node = _own_entry(made, other)
            if all(one.address != node.address for one in members):
                members.append(node)
    _describe(dataclasses.replace(made, members=tuple(members)), platform)


def distribute(folder: Path) -> None:
    """Update the copies of the authority's certificate and of the list of revoked certificates in all node and client folders."""
    for home in [*glob(folder / "nodes", "[!.]*"), *glob(folder / "clients", "[!.]*")]:
        for name in (AUTHORITY, REVOKED):
            if exists(home / name):
                replace(home / name, (folder / "ca" / name).read_bytes(), 0o644)


def _complete_node(made: Deployment, member: Member, platform: Platform) -> list[str]:
    """Write all files of a node that has its certificate. Returns warnings about its configuration."""
    for name in dict.fromkeys((AUTHORITY, made.trusted, REVOKED)):
        shutil.copy(made.authority / name, made.node_folder(member.id))
    if made.lineage is not None:
        committees.save_lineage(made.node_folder(member.id) / committees.FOLDER, made.lineage)
    warnings = made.write_config(member.id, {**_node_config(made, member), **platform.settings(member)})
    # Reserve no disk space yet, so that the journal is small to copy. The node reserves space when it starts.
    made.create_journal(member.id, reserve_bytes=0)
    platform.add_node_files(made, member)
    return warnings


def _node_config(made: Deployment, member: Member) -> dict[str, Any]:
    host = every_address(member.address.host)
    of_protocol: dict[str, Any]
    if made.has_committee:
        committee = {"stop": made.stop, "lie": made.lie, "key": SIGNING_KEY, **schedule_keys(probation=made.probation)}
        if made.lineage is not None:
            committee["epoch"] = made.lineage.epoch
        of_protocol = {"protocol": BFT, "committee": committee}
    else:
        # Needed once the members have changed. It must then be the same at all nodes, so it is there from the beginning.
        of_protocol = {"founders": list(made.founders)}
    return {
        "cluster": made.cluster,
        "node": member.id,
        "listen": str(Address(host, member.address.port)),
        "http": str(Address(host, made.http_port)),
        "data": "data",
        "machine": made.machine,
        **of_protocol,
        "operator": made.client_name(OPERATOR),
        "tls": {**_TLS, "ca": made.trusted},
        "http_tls": _TLS,
        "members": member_tables(made.members, with_keys=True),
        **{name: dict(table) for name, table in made.settings.items()},
    }


def _describe(made: Deployment, platform: Platform) -> None:
    """Write or overwrite the files that list all nodes."""
    values: dict[str, Any] = {"cluster": made.cluster, "tls": {**_TLS, "ca": made.trusted}}
    if made.has_committee:
        values |= {"lie": made.lie, "hash": made.settings.get("storage", {}).get("hash")}
    text = documents.dump({**values, "members": member_tables(made.members)})
    platform.add_files(made)
    usual = [made.client_folder(client) / CLIENT_FILE for client in _REQUIRED_CLIENTS]
    further = [path for path in client_files.of_cluster(made) if path not in usual]
    for path in further:
        client_files.set_members(path, made.members, made.lie if made.has_committee else None)
    # A client follows a node that it finds at a member's address, so it must know which nodes have been removed.
    with exclusive(made.authority):
        if exists(made.authority / REVOKED):
            for path in (*usual, *further):
                replace(path.with_name(REVOKED), (made.authority / REVOKED).read_bytes(), 0o644)
    # `load` reads the operator's file, so that one comes last. Until then, the change has not happened.
    for client in _REQUIRED_CLIENTS:
        replace(made.client_folder(client) / CLIENT_FILE, text.encode())


# Addresses


def read_hosts(texts: Sequence[str], port: int) -> tuple[Member, ...]:
    """Return the nodes n1, n2 and so on, one for each text of the form ADDRESS=DOMAIN. Raises ClusterError."""
    members: list[Member] = []
    for number, text in enumerate(texts, 1):
        host, equals, domain = text.rpartition("=")
        if not equals or not is_name(domain):
            raise ClusterError(
                f"--host {text}: write ADDRESS=DOMAIN, such as 10.0.0.1=A. Hosts that lose power together have the same domain"
            )
        try:
            address = parse_address(f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}")
        except ValueError:
            raise ClusterError(f"--host {text}: {host!r} is not an IP address or host name; leave out the port") from None
        if address in (member.address for member in members):
            raise ClusterError(f"--host {host} is given twice; a host has one node of a cluster")
        members.append(Member(f"n{number}", domain, address))
    return tuple(members)


def every_address(host: str) -> str:
    """Return the address on which a node accepts connections, if others reach it at `host`.

    A loopback address always exists, so it is returned unchanged. For any other IP address, the node listens on all addresses of
    that family, and for a name on those of both. It does not listen on `host` alone: after a power failure, a node may start
    before the network, and it cannot listen on an address that does not exist yet."""
    if Address(host, 1).is_loopback:
        return host
    try:
        return "::" if ipaddress.ip_address(host).version == 6 else "0.0.0.0"
    except ValueError:  # a name
        return EVERY_HOST


# Files


def copy_program(target: Path) -> None:
    """Copy the code that a node runs, and write `requirements.txt` with its packages, and the checksums of all these files."""
    project = Path(__file__).parents[3]
    for name in ("consensus", "node"):
        shutil.copytree(project / name, target / name, ignore=_not_for_a_node)
    if is_dir(COMPILED_FOLDER):
        # A node uses these files if its host has the same Python and kind of processor, and otherwise its sources.
        shutil.copytree(COMPILED_FOLDER, target / COMPILED_FOLDER.relative_to(project), ignore=shutil.ignore_patterns("sim"))
    # A user's protocol or machine imports its names from there.
    (target / "ridethrough").mkdir()
    for name in ("__init__.py", "_consensus.py", "_node.py", "_packages.py", "kv.py", "ranking.py"):
        shutil.copy(project / "ridethrough" / name, target / "ridethrough")
    # With the version, each release installs its packages anew, and so gets their fixes.
    lines = [f"# for Ridethrough {VERSION}", *PACKAGES]
    (target / "requirements.txt").write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
    files = files_below(target)
    sums = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.relative_to(target)}\n" for path in files]
    (target / CHECKSUMS).write_text("".join(sums), encoding="utf-8")


def _not_for_a_node(folder: str, names: list[str]) -> list[str]:
    """Return the names that are no sources, and `node.admin`, which imports libraries that a node does not have."""
    paths = [Path(folder) / name for name in names]
    left_out = (Path(__file__).parents[1], COMPILED_FOLDER)
    return [
        path.name
        for path in paths
        if path.name == "__pycache__" or path in left_out or not (path.suffix == ".py" or is_dir(path))
    ]


def introduction(deployment: Deployment) -> str:
    """Return the first paragraph of the operator's README.txt."""
    lines = [f"The cluster {deployment.cluster}."]
    if deployment.own:
        lines.append(
            f"You run its member {deployment.own}. Before you start it, compare the fingerprint with all other operators:"
        )
        lines.append(f"`ridethrough cluster committee {COMMITTEE_FILE}` shows it, with the members and the warnings.")
        lines.append("Every member must have an operator of its own, and all of you must accept each warning.")
    if deployment.has_committee:
        lines.append("Back up this folder, without nodes/*/data, and keep it secret.")
    return "\n".join(lines)


def about_clients(deployment: Deployment, privileges: str) -> str:
    """Return the lines of the operator's README.txt that say who gets which client's folder."""
    monitoring = "for Prometheus: this client may only read metrics and the status"
    if not exists(deployment.client_folder(MONITORING)):
        monitoring = f"for Prometheus; make it with `ridethrough cluster certificates issue {MONITORING} monitoring --folder .`"
    return f"""\
clients/default/     for programs that use the cluster
clients/monitoring/  {monitoring}
clients/operator/    for you: this client may also {privileges}"""


def fill(template: str, **values: Any) -> str:
    """Return a file of the folder `templates`, with the values in their places."""
    text = (Path(__file__).parent / "templates" / template).read_text(encoding="utf-8")
    return Environment(undefined=StrictUndefined, keep_trailing_newline=True).from_string(text).render(values)
