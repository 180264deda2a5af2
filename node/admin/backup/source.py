"""What a backup or a recovery needs to know about the cluster that it reads. The nodes may run here or on other machines."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from consensus.hashing import SHA256
from consensus.raft.membership import LEARNER, Membership
from node.admin.access import Supervision
from node.admin.backup import bft_backup
from node.admin.backup.bft_backup import Description
from node.admin.deployment import files as deployment
from node.admin.deployment.files import OPERATOR, Deployment
from node.admin.deployment.kubernetes import PROBE
from node.admin.errors import ClusterError
from node.admin.folder import CONFIG, DEFAULT_CLIENT, ClusterFolder
from node.io.config import file as config_file
from node.io.config.config import ConfigError
from node.io.file_lookup import glob

Tables = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The cluster whose state is read."""

    files: ClusterFolder
    machine: str
    settings: Tables
    """The settings that its nodes share, as `with_stated_hash` returns them."""
    names: Sequence[str]
    """Its nodes."""
    founders: Sequence[str]
    """The nodes with which it began. Empty: all."""
    witnesses: Sequence[str]
    description: Description | None
    """None with Raft."""
    supervisor: Supervision | None = None
    """None if the nodes and their disks are on other machines."""
    local_peculiarities: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Further lines of `peculiarities`: a text with a `{}` -> what is to be listed there."""

    def data_folders(self) -> dict[str, Path]:
        """Return node -> its data folder. That is the node's disk only in a local cluster."""
        return {name: self.files.node_folder(name) / "data" for name in self.names}

    def peculiarities(self, members: Membership) -> list[str]:
        """Describe what belongs to single nodes or to the authority of the cluster. A recovered cluster has new ones."""
        usual_clients = [DEFAULT_CLIENT] if self.supervisor else [DEFAULT_CLIENT, OPERATOR, deployment.MONITORING, PROBE]
        clients = sorted(path.name for path in glob(self.files.folder / "clients", "*") if path.name not in usual_clients)
        lists = {
            "witnesses ({}); `add --witness` adds one": self.witnesses,
            "learners ({}); `add --learner` adds one": [one.name for one in members.members if one.stage == LEARNER],
            "members with several votes ({}); `add --votes` adds one": [one.name for one in members.members if one.votes > 1],
            "certificates of clients ({}); the new cluster has a client of its own": clients,
            **self.local_peculiarities,
        }
        return [text.format(", ".join(names)) for text, names in lists.items() if names]


type Loader = Callable[[Path], Source]
"""Reads a cluster's folder. Raises ClusterError."""


def load_deployed(folder: Path) -> Source:
    """Read the operator's folder of a deployed cluster. Raises ClusterError."""
    deployed = deployment.load(folder)
    if deployed is None:
        raise ClusterError(f"{folder}: not a folder that `deploy` has made")
    names, settings = [member.id for member in deployed.members], with_stated_hash(deployed.settings)
    return Source(
        files=deployed,
        machine=deployed.machine,
        settings=settings,
        names=names,
        founders=deployed.founders,
        witnesses=[name for name in names if _is_witness(deployed, name)],
        description=bft_backup.describe(deployed, settings),
    )


def with_stated_hash(settings: Tables) -> Tables:
    """Return settings that name their hash function. Without one they mean SHA-256, but a new cluster would get another."""
    return {**settings, "storage": {"hash": SHA256, **settings.get("storage", {})}}


def _is_witness(cluster: Deployment, node: str) -> bool:
    try:
        return bool(config_file.parse(cluster.node_folder(node) / CONFIG).get("witness"))
    except ConfigError:
        return False  # the operator has not kept this folder
