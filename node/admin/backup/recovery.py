"""Creates a new cluster with the state of an old one, for `ridethrough cluster recover`. It is written completely or not at all.
A BFT cluster begins a new log with that state (`node.storage.first_state`)."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from consensus.bft.committee import Committee, committee_counts
from node.admin.backup.disks import opened
from node.admin.backup.source import Tables
from node.admin.backup.surveying import Survey
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, review, systemd
from node.admin.deployment.files import OPERATOR, Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import ClusterFolder, node_names
from node.io import private_files
from node.io.config.config import BFT, Member
from node.io.security import certificates
from node.ranking.commands import RULES_KEY
from node.ranking.switching import MODEL_KEY
from node.replica import salvage
from node.state.state import ReplicatedState
from node.storage import first_state, snapshot
from node.storage.journal import Journal
from node.storage.segment import Identity


def settings_for(found: Survey, domains: int) -> tuple[Tables, list[str]]:
    """Return the settings of a recovered cluster with this many power domains, and what it does not keep, in words."""
    storage = found.settings.get("storage", {})
    before = storage.get("commit_domains")
    if not isinstance(before, int) or before <= domains:
        return found.settings, found.not_kept
    lowered = (
        f"storage.commit_domains = {before}; it is {domains} now, because the new cluster has no more power domains (--domains)"
    )
    return {**found.settings, "storage": {**storage, "commit_domains": domains}}, [lowered, *found.not_kept]


def recover_deployment(found: Survey, target: Path, members: Sequence[Member], http_port: int) -> tuple[Deployment, list[str]]:
    """Create the files of a new cluster for hosts with systemd, whose nodes begin with the surveyed state. Its settings are those
    of `settings_for`. Also returns the warnings of `node.admin.deployment.files.create`. Raises ClusterError."""
    if found.committee is not None:
        operators.check_tolerance(members, *tolerance_for(found.committee, len(members)))
    return deployment.create(
        target,
        members,
        systemd.Systemd(),
        machine=found.machine,
        http_port=http_port,
        settings=new_settings(found, len({member.domain for member in members})),
        add_state=partial(add_state, found),
        **protocol_options(found, len(members)),
    )


def recover_own_member(
    found: Survey, target: Path, committee: operators.CommitteeFile, keys_folder: Path, http_port: int
) -> tuple[Deployment, list[str]]:
    """Like `recover_deployment`, for one of several operators. The committee's author is not trusted, so its first state must be
    the one that this operator has computed. The warnings include those of `review_committee`."""
    if found.committee is None:
        raise ClusterError("--committee and --keys are for the protocol bft, and this state is from a Raft cluster")
    if (committee.machine, committee.settings.get("first_state")) != (found.machine, found.settings["first_state"]):
        raise ClusterError(
            f"the committee was not made for this state, which ends at entry {found.index}. All operators need the same backup,"
            " or the same copies of disks, and a committee that was made for that with --backup or --disk"
        )
    made, warnings = operators.deploy(
        target, committee, keys_folder, systemd.Systemd(), http_port=http_port, add_state=partial(add_state, found)
    )
    return made, [*review_committee(found, committee), *warnings]


def review_committee(found: Survey, committee: operators.CommitteeFile) -> list[str]:
    """Return the warnings about a committee that is to continue the surveyed BFT cluster."""
    assert found.description is not None
    signers, deployed = found.description.signers, found.description.deployed
    settings = new_settings(found, len({member.domain for member in committee.members}))
    old = review.OldCluster(
        committee=signers.committee,
        keys=dict(signers.keys),
        settings=deployment.new_settings(settings, found.machine, BFT),
        members=deployed.members if deployed else (),
        authorities=_authorities_of(deployed) if deployed and deployed.own else frozenset(),
    )
    return review.warnings(committee, old)


def _authorities_of(cluster: Deployment) -> frozenset[bytes]:
    try:
        found = certificates.load_certificates(cluster.client_folder(OPERATOR) / cluster.trusted)
    except certificates.CertificateError:
        return frozenset()  # a recovery must also work with an old folder that is incomplete
    return frozenset(map(certificates.public_point, found))


def lost_tolerance(found: Survey, nodes: int) -> list[str]:
    """Return warnings if a recovered BFT cluster with this many nodes tolerates less than the old one."""
    return [] if found.committee is None else review.lost_tolerance(found.committee, *tolerance_for(found.committee, nodes))


def protocol_options(found: Survey, nodes: int) -> dict[str, Any]:
    """Return the arguments with which a new cluster gets the old protocol."""
    if found.committee is None:
        return {}
    stop, lie = tolerance_for(found.committee, nodes)
    return {"protocol": BFT, "stop": stop, "lie": lie}


def tolerance_for(old: Committee, nodes: int) -> tuple[int, int]:
    """Return `stop` and `lie` of a recovered BFT cluster: the old ones if it has as many members, and otherwise the defaults."""
    return (old.stop, old.lie) if nodes == len(old.members) else committee_counts(nodes, None, None)


def new_settings(found: Survey, domains: int) -> Tables:
    """Return the tables for the configuration of each recovered node."""
    # The state has the model. A cluster must not get the model or the rules of new clusters, even if it is empty.
    tables = settings_for(found, domains)[0]
    if found.machine != "ranking":
        return tables
    return {**tables, "ranking": {RULES_KEY: 1, **tables.get("ranking", {MODEL_KEY: 1})}}


def add_state(found: Survey, cluster: Deployment) -> None:
    """Write the surveyed state into the folders of a new deployed cluster's nodes. Raises ClusterError."""
    if found.committee is None:
        add_snapshot(found.state, cluster, [member.id for member in cluster.members])
    else:
        add_first_state(found, cluster)


def add_first_state(found: Survey, cluster: ClusterFolder) -> None:
    """Give each node of a new BFT cluster the file with its first state. Raises ClusterError."""
    assert found.committee is not None
    # All signatures of members and clients cover the cluster's id. So with another id, none of the old ones counts.
    if cluster.cluster == found.committee.cluster:
        raise ClusterError("the new cluster would have the id of the old one, whose signatures would count in it; make new keys")
    for name in node_names(cluster.folder):  # with several operators, only one's own node
        try:
            private_files.write_bytes(cluster.node_folder(name) / first_state.FILE, found.first_state)
        except OSError as error:
            raise ClusterError(
                f"cannot write {first_state.FILE}: {error.strerror or error}; nothing was written", FAILED
            ) from None


def add_snapshot(state: ReplicatedState, cluster: ClusterFolder, names: Sequence[str], marks_folder: str = "") -> None:
    """Write the state as a snapshot beside the empty journal of each node of a new Raft cluster. `marks_folder`: the name of the
    folder in which a node records its syncs, if it does. Raises ClusterError."""
    manifest, chunks = salvage.snapshot_of(state, Identity(cluster.cluster, names[0]), names)
    for name in names:
        home = cluster.node_folder(name)
        with opened(home / "data", home / marks_folder if marks_folder else None) as disk:
            disk.perform(snapshot.write_ops(manifest, chunks))
            # The node reserves space when it starts. Until then, the journal is small to copy.
            journal, _ = Journal.open(disk, Identity(cluster.cluster, name), reserve=0)
            disk.perform(journal.append(salvage.first_records(state))[0])
