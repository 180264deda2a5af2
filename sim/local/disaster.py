"""Backups and recovery (`node.admin.backup`) for the folder of a local or a deployed cluster."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from node.admin.backup import recovery, saving, surveying
from node.admin.backup.bft_backup import Description, signers_of
from node.admin.backup.source import Source, load_deployed, with_stated_hash
from node.admin.backup.surveying import Survey
from node.admin.deployment import files as deployment
from node.admin.errors import ClusterError
from node.admin.folder import require_empty
from node.admin.progress import Watch
from node.io.config.abilities import abilities_of
from node.state.state import GENESIS
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, LocalClusterFolder, Origin
from sim.local.supervisor.control import Control


def backup(folder: Path, target: Path, progress: Watch = lambda percent, problem: None) -> dict[str, Any]:
    """Write the state of a cluster to `target`, a new or empty folder (`saving.backup`). Raises ClusterError."""
    require_empty(target)  # before the cluster is read
    return saving.backup(load(folder), target, progress)


def survey(source: Path, disks: Mapping[str, Path | None] | None = None, *, trust: str | Path | None = None) -> Survey:
    """Read a backup, or the disks of a cluster (`surveying.survey`). Raises ClusterError if nothing can be used."""
    return surveying.survey(source, disks, trust=trust, load=load)


def load(folder: Path) -> Source:
    """Read the folder of a local or a deployed cluster. Raises ClusterError."""
    if deployment.load(folder) is not None:
        return load_deployed(folder)
    cluster = layout.load(folder)
    if not abilities_of(cluster.protocol).has_backups:
        raise ClusterError(
            f"{folder}: only clusters with the protocol raft or bft can be backed up and recovered, not {cluster.protocol}, "
            "whose journal has a format of its own. To keep its data, stop the cluster and copy the whole folder"
        )
    settings, description = with_stated_hash(cluster.settings), None
    if cluster.has_committee:
        description = Description(signers_of(cluster.committee(), cluster.public_keys(), cluster), cluster.machine, settings)
    return Source(
        files=cluster,
        machine=cluster.machine,
        settings=settings,
        names=[place.id for place in cluster.nodes],
        founders=cluster.founders,
        witnesses=[place.id for place in cluster.nodes if place.witness],
        description=description,
        supervisor=Control(cluster.folder),
        local_peculiarities={
            "the network ({}); the new cluster uses the relay": [] if cluster.network == RELAY else [cluster.network],
            "http_accounts ({})": cluster.http_accounts,
            **{f"edits of nodes/{one.id}/config.toml ({{}})": layout.edited_keys(cluster, one) for one in cluster.nodes},
        },
    )


def recover(found: Survey, target: Path, nodes: int, domains: int, *, archive: bool = True) -> LocalClusterFolder:
    """Create a new local cluster in the folder `target`, whose nodes begin with the surveyed state. Its settings are those of
    `recovery.settings_for`. `archive`: whether the nodes keep old segments, if these settings do not say. Raises ClusterError."""
    settings = recovery.new_settings(found, domains)
    return layout.create(
        target,
        nodes,
        domains,
        found.machine,
        settings={**settings, "storage": {"archive": archive, **settings.get("storage", {})}},
        add_state=partial(add_state, found),
        **recovery.protocol_options(found, nodes),
    )


def add_state(found: Survey, cluster: LocalClusterFolder) -> Origin:
    """Write the surveyed state into the folders of a new local cluster's nodes. Raises ClusterError."""
    if found.committee is not None:
        recovery.add_first_state(found, cluster)
        return Origin(0, GENESIS.hex())
    recovery.add_snapshot(found.state, cluster, [place.id for place in cluster.nodes], marks_folder="platter")
    return Origin(found.state.applied_index, found.state.chain.hex())
