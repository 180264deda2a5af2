"""What the folder of a BFT cluster knows of its committees, for the tools that verify proofs, backups and disks. The running
cluster may be further. These tools then follow its handovers from the newest committee in the folder."""

from collections.abc import Collection, Mapping
from pathlib import Path

from consensus.bft.committee import Committee
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin.errors import ClusterError
from node.admin.folder import ClusterFolder, node_names
from node.io.config import committees
from node.io.config.config import EPOCH, ConfigError
from node.io.file_lookup import is_dir
from node.io.security import keys


def known_lineage(cluster: ClusterFolder | None, committee: Committee, public_keys: Mapping[str, bytes]) -> Lineage:
    """Return the committees in a cluster's folder. `committee` and `public_keys` are those of the members that it lists. They are
    the first ones unless the folder has a file for these, because a tool writes that file before it changes the list. Raises
    ClusterError, or CommitteeError if the keys are invalid."""
    members = tuple(RosterMember(name, public_keys[name]) for name in committee.members)
    listed = Roster(committee.epoch, members, committee.stop, committee.lie)
    required = committee.epoch if committee.epoch > EPOCH else 0
    found = None
    try:
        if cluster is not None:
            found = committees.load_lineage(cluster.folder / committees.FOLDER, cluster.cluster, listed, required=required)
    except ConfigError as error:
        raise ClusterError(str(error)) from None
    return found or Lineage(committee.cluster, listed, keys.verify)


def folders_of_others(cluster: ClusterFolder, members: Collection[str]) -> dict[str, Path]:
    """Return node -> data folder, for the nodes of a local cluster that have one but are not among `members`. They have left the
    committee, or were about to join it."""
    folders = {name: cluster.node_folder(name) / "data" for name in node_names(cluster.folder) if name not in members}
    return {name: data for name, data in folders.items() if is_dir(data)}
