"""Writes what the folder of every cluster has, wherever its nodes run.

- `ca/`: the certificate authority
- `nodes/n1/` and so on: `config.toml`, `cert.pem`, `key.pem`, and `data/` with an empty journal; with BFT also `signing.pem`
- `clients/default/` and so on: `cert.pem` and `key.pem`
"""

import contextlib
import os
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from consensus.hashing import BLAKE3, SHA256
from node.admin.errors import FAILED, ClusterError
from node.disk import DiskError
from node.io import documents, private_files
from node.io.config import file as config_file
from node.io.config.config import RAFT, ConfigError, Member
from node.io.disk.durability_marks import overwrite
from node.io.durable_file import is_vacant, replace
from node.io.file_lookup import exists, glob, is_dir
from node.io.security import certificates, keys
from node.io.security.certificates import LONGEST_DAYS
from node.io.security.names import ClusterId
from node.io.security.revocation import REVOKED, read_revoked
from node.protocol import Rights
from node.ranking.switching import first_command, of_new_cluster
from node.storage.journal import Journal
from node.storage.segment import Identity
lazy from node.io.disk.file_disk import FileDisk  # simulations use the rest of this module on every system

DEFAULT_CLIENT: Final = "default"
CONFIG: Final = "config.toml"
SIGNING_KEY: Final = "signing.pem"
BATTERY: Final = "on-battery"
"""This file exists in a node's folder while the node runs on battery."""
LOOPBACK: Final = ("127.0.0.1", "localhost")
SETTINGS: Final = ("timing", "limits", "storage", "serving", "log", "ranking", "first_state")
"""The tables of config.toml that are the same at all nodes. A local cluster has them in its cluster.toml."""


@dataclass(frozen=True, slots=True)
class ClusterFolder:
    """The files of a cluster."""

    folder: Path
    cluster: ClusterId
    """Id of the cluster. All of its certificates contain it."""

    @property
    def authority(self) -> Path:
        """The folder of the certificate authority."""
        return self.folder / "ca"

    def node_folder(self, name: str) -> Path:
        """Return the folder with the files of a node."""
        return self.folder / "nodes" / name

    def client_folder(self, name: str = DEFAULT_CLIENT) -> Path:
        """Return the folder with the files of a client."""
        return self.folder / "clients" / name

    def client_name(self, name: str) -> str:
        """Return the name in the certificate of the client whose folder is called `name`."""
        return name

    def unused_name(self, members: Iterable[str] = ()) -> str:
        """Return a name that no node has had, by the nodes' folders, the revocations and the present `members`. A node without
        data must not act under a name that has voted before."""
        revoked, _ = read_revoked(self.authority / REVOKED)
        removed = [owner.removeprefix("node/") for owner in revoked if owner.startswith("node/")]
        known = [*node_names(self.folder), *removed, *members]
        return f"n{max(int(name[1:]) for name in known if name[1:].isdigit()) + 1}"

    def create_folders(self) -> None:
        """Make the folders for keys and data private, because the folder around them may be one that the user shares. Raises
        OSError."""
        for folder in (self.authority, self.folder / "nodes", self.folder / "clients"):
            folder.mkdir(private_files.FOLDER_MODE)

    def create_certificates(self, nodes: Mapping[str, Sequence[str]], clients: Sequence[str]) -> None:
        """Create the authority, and certificates that expire on different days. `nodes`: node -> the names and addresses that
        HTTP clients use for it. The clients are operators. Raises CertificateError."""
        certificates.create_authority(self.authority, self.cluster)
        self.certify_all(nodes, dict.fromkeys(clients, Rights.OPERATOR))

    def certify_all(self, nodes: Mapping[str, Sequence[str]], clients: Mapping[str, Rights]) -> None:
        """Like `create_certificates`, with the authority that the folder has. `clients`: client -> what it may do."""
        count = len(nodes) + len(clients)
        for number, (node, hosts) in enumerate(nodes.items()):
            self.certify_node(node, hosts, certificates.days_of(number, count))
        for number, (client, rights) in enumerate(clients.items(), len(nodes)):
            self.certify_client(client, rights, certificates.days_of(number, count))

    def certify_node(self, name: str, hosts: Sequence[str] = LOOPBACK, days: float = LONGEST_DAYS) -> None:
        """Write a node's certificate and key. Raises CertificateError."""
        certificates.issue_node(self.authority, self.node_folder(name), self.cluster, name, hosts, days=days)

    def certify_client(self, name: str, rights: Rights = Rights.OPERATOR, days: float = LONGEST_DAYS) -> None:
        """Write a client's certificate and key. Raises CertificateError."""
        home = self.client_folder(name)
        certificates.issue_client(self.authority, home, self.cluster, self.client_name(name), rights=rights, days=days)

    def create_signing_key(self, name: str) -> str:
        """Write the key with which a BFT node signs. Returns its public key in hexadecimal."""
        key = keys.SigningKey()
        self.node_folder(name).mkdir(parents=True, exist_ok=True)
        key.save(self.node_folder(name) / SIGNING_KEY)
        return key.public.hex()

    def create_journal(
        self, name: str, reserve_bytes: int, durability_record: Path | None = None, home: Path | None = None
    ) -> None:
        """Write the first file of a node's journal. A node without this file does not start: its data may have been wiped.
        `durability_record`: the folder that records which data is durable, if there is one. `home`: where the node's folder is
        being made, if not in its final place. Raises ClusterError."""
        home = home or self.node_folder(name)
        try:
            with contextlib.closing(FileDisk(home / "data", durability_record)) as disk:
                reserve = disk.journal_reserve(reserve_bytes)
                disk.perform(Journal.create_ops(Identity(self.cluster, name), reserve, secrets.randbits(32)))
        except DiskError as error:
            raise ClusterError(f"node {name}: {error}", FAILED) from None

    def write_config(self, name: str, values: Mapping[str, Any], *, check_files: bool = True) -> list[str]:
        """Write a node's config.toml, and return the warnings about it. Raises ClusterError if the node would reject it.
        `check_files`: whether its certificate and keys must be in order, too."""
        path = self.node_folder(name) / CONFIG
        replace(path, documents.dump(values).encode())
        try:
            return config_file.load(path, check_files=check_files)[1]
        except ConfigError as error:
            raise ClusterError("; ".join(error.problems)) from None


def node_names(folder: Path) -> list[str]:
    """Return the nodes that have a folder in a cluster's folder, also former members. A hidden one is unfinished."""
    return sorted(path.name for path in glob(folder / "nodes", "[!.]*"))


def require_empty(folder: Path) -> None:
    """Raises ClusterError if there is a file or a folder with contents, or if this user may not write there."""
    if not is_vacant(folder):
        raise ClusterError(f"{folder}: not an empty folder; give another one, or empty it first")
    real = Path(os.path.realpath(folder))
    existing = next(path for path in (real, *real.parents) if exists(path))
    if is_dir(existing) and not os.access(existing, os.W_OK | os.X_OK):
        raise ClusterError(f"{folder}: you cannot write to {existing}; give another folder, or an empty one that belongs to you")


def member_tables(members: Iterable[Member], *, with_keys: bool = False) -> list[dict[str, str]]:
    """Return the tables `members` of a client.toml or, `with_keys`, of a config.toml."""
    tables = []
    for member in members:
        table = {"id": member.id, "domain": member.domain, "address": str(member.address)}
        if with_keys and member.key:
            table["key"] = member.key.hex()
        tables.append(table)
    return tables


def with_hash(settings: Mapping[str, Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    """Return the settings of a new cluster. It uses BLAKE3, unless `settings` name SHA-256. That is the nodes' default, and is
    left out."""
    storage = {"hash": BLAKE3, **settings.get("storage", {})}
    if storage["hash"] == SHA256:
        del storage["hash"]
    return {**settings, "storage": storage}


MODEL_LIMITS: Final = {"max_state_bytes": 2 << 30}
"""The table `limits` of a new Raft cluster with model 2, which takes 1.3 GB with the default numbers of users, items and
versions. Other clusters keep the nodes' default: a BFT node may need memory for four times its state."""


def with_model(settings: Mapping[str, Mapping[str, Any]], machine: str, protocol: str = RAFT) -> dict[str, Mapping[str, Any]]:
    """Return the settings of a new cluster. A ranking cluster gets the newest model and rules, unless the table `ranking` names
    others. With model 1, which needs no command, that table is left out. Raises ClusterError if it is wrong."""
    tables = dict(settings)
    given = tables.pop("ranking", {})
    if machine != "ranking":
        if given:
            raise ClusterError(f"only the state machine 'ranking' has settings of a model, and this cluster has {machine!r}")
        return tables
    try:
        ranking = of_new_cluster(given)
        if not first_command(ranking):
            return tables
    except ValueError as error:
        raise ClusterError(str(error)) from None
    if protocol == RAFT:
        tables["limits"] = {**MODEL_LIMITS, **tables.get("limits", {})}
    return {**tables, "ranking": ranking}


def write_text(path: Path, text: str) -> None:
    """Replace a file atomically: a reader sees either the old or the new text. It is not durable, so this is for the state of
    running processes.

    Reuses the disk space that `withdraw` has kept, so that it also works on a full disk.
    """
    fresh = path.with_name(path.name + ".new")
    overwrite(fresh, text.encode())
    os.replace(fresh, path)


def withdraw(path: Path) -> None:
    """Remove a file but keep its disk space for the next `write_text`."""
    with contextlib.suppress(FileNotFoundError):
        os.replace(path, path.with_name(path.name + ".new"))
