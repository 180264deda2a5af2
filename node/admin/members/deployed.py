"""Adds, replaces and removes the nodes of a running cluster on several machines (`node.admin.deployment.files`). The steps for
Raft are here, and those for BFT in `node.admin.members.committee_change`."""

import dataclasses
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, TypedDict

import trio

from consensus.raft.membership import LEARNER, VOTER, Member, read_texts
from node.admin import blocking, client_files, connection, joining, renewing
from node.admin.access import of_deployed
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, systemd
from node.admin.errors import ClusterError
from node.admin.folder import node_names
from node.admin.joining import Joining
from node.admin.members import changes, committee_change, deployed_committee, member_changes
from node.admin.members.deployed_committee import DeployedSite
from node.admin.members.member_changes import ChangeRefused, Connection, Progress
from node.io.config import voters
from node.io.config.addresses import contact
from node.io.config.config import Member as Node
from node.io.file_lookup import exists

INVITE_SECONDS: Final = 10.0
"""How long `invite` tries to find a leader that accepts the change."""


class Invitation(TypedDict):
    """The result of `invite`."""

    node: str
    folder: str
    """The new node's files."""
    copy: str
    """The command that copies them to the other machine."""
    replaces_witness: bool
    joined: bool
    """Whether the node votes already, because it was started after an interrupted call. It must not be copied again then."""
    warnings: list[str]
    """About the voters that the cluster has after the change."""


def invite(
    folder: Path, host: str, replaced: str | None, learner: bool = False, votes: int = 1,
    announce: Callable[[Invitation], None] = lambda _: None, progress: Progress = lambda _: None,
) -> Invitation:  # fmt: skip
    """Prepare a new node that will run on another machine: write its files here, and begin to add it to the members. The change
    goes on by itself once the node runs. `host`: ADDRESS=DOMAIN. `replaced`: the member whose place and votes the node takes.
    `announce` tells the operator the result. Until it has returned, the same call again finishes this one. With BFT, the same
    call again renews the request until the node has joined, and then brings the folder up to date.

    Raises ClusterError. Nothing has changed then, unless the message says that the change may have begun."""
    if deployment.load(folder) is None:
        raise ClusterError(f"{folder}: --host is only for clusters that `deploy` has made; without it, the new node runs here")
    with changes.alone(folder):
        deployed = _load_changeable(folder, replaced)  # another command may have changed it before we had the lock
        if deployed.has_committee:
            if learner or votes != 1:
                raise ClusterError("each member of a BFT cluster has one vote; leave out --learner and --votes")
            return _invite_to_committee(deployed, host, replaced, announce, progress)
        [place] = deployment.read_hosts([host], deployed.members[0].address.port)
        request = Joining(domain=place.domain, address=str(place.address), replaces=replaced or "", learner=learner, votes=votes)
        joining.save(folder, [one for one in joining.load(folder) if exists(deployed.node_folder(one.node))])
        if (begun := joining.repeated(folder, request)) is None:
            joined = False
            node, members = _invite_new(deployed, host, request)
        else:
            # Nothing is undone after an error here, because the change may have begun earlier.
            joined = begun.node in read_texts(changes.show(of_deployed(folder))["members"]).voters
            connecting = connection.connected(of_deployed(folder))
            node = deployment.list_node(deployed, begun.node, systemd.Systemd())
            members = blocking.run(_ask_to_admit, connecting, folder, begun, node, trio.Event())
        result: Invitation = {
            "node": node.id,
            "folder": str(deployed.node_folder(node.id)),
            "copy": systemd.copy_command(node),
            "replaces_witness": replaced in changes.configured(folder).witnesses,
            "joined": joined,
            "warnings": warnings(deployment.load(folder) or deployed, [str(member) for member in members]),
        }
        announce(result)
        joining.end(folder, node.id)
    return result


def remove(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Remove a node, and revoke its certificate. Its folder stays. Returns the members. Raises ClusterError."""
    with changes.alone(folder):
        deployed = _load_changeable(folder, name)
        if deployed.has_committee:
            site = DeployedSite(deployed)
            blocking.run(committee_change.remove, site, [name], wait, progress)
            renewing.revoke(renewing.Certified.of_deployed(site.deployed), f"node/{name}")
            progress(f"the members no longer need {name}, so you may stop it: `systemctl disable --now ridethrough` on its host")
            result = changes.show(of_deployed(folder))
        else:
            result = changes.take_out(of_deployed(folder), name, wait, progress)
            renewing.revoke(renewing.Certified.of_deployed(deployed), f"node/{name}")
            deployment.drop_node(deployed, name, systemd.Systemd(), read_texts(result["members"]).names)
        changes.end_changes_of(folder, name)
    progress(f"{name} is removed, and its certificate is revoked. Install the other nodes again, so that they refuse it")
    progress(hand_out_again(deployed))
    return result | {"removed": name}


def promote(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Let a learner vote. Returns the members. Raises ClusterError."""
    with changes.alone(folder):
        if _load_changeable(folder, name).has_committee:
            raise ClusterError(f"{folder}: a BFT cluster has no learners; a new node votes as soon as it has joined")
        return changes.promote(of_deployed(folder), name, wait, progress)


def refreshed(deployed: deployment.Deployment) -> deployment.Deployment:
    """Return a BFT cluster with its present members, which the folders of its nodes then have, too. Raises ClusterError."""
    if exists(deployed.folder / kubernetes.SECRETS):
        return deployed
    with changes.alone(deployed.folder):
        return deployed_committee.catch_up(deployed).deployed


def warnings(deployed: deployment.Deployment, members: Sequence[str]) -> list[str]:
    """Return the warnings about the cluster with these members, for example about a domain that has a majority of the votes.
    `members`: as in the result of a change."""
    if deployed.has_committee:
        return deployed_committee.warnings(deployed, {one.id: one.domain for one in deployed.members if one.id in members})
    domains = {member.id: member.domain for member in deployed.members}
    commit_domains = deployed.settings.get("storage", {}).get("commit_domains", 1)
    return voters.raft_warnings(read_texts(members).members, domains, commit_domains)


def hand_out_again(deployed: deployment.Deployment) -> str:
    """Return the advice to give the clients their folders again, after the members have changed."""
    clients = [path.parent.name for path in client_files.of_cluster(deployed)]
    return changes.advice_to_copy([f"clients/{client}" for client in clients if client != deployment.OPERATOR])


def _invite_to_committee(
    deployed: deployment.Deployment, host: str, replaced: str | None, announce: Callable[[Invitation], None], progress: Progress
) -> Invitation:
    site = DeployedSite(deployed)
    [place] = deployment.read_hosts([host], deployed.members[0].address.port)
    request = Joining(domain=place.domain, address=str(place.address), replaces=replaced or "")
    [new] = blocking.run(partial(committee_change.admit, lasting=True), site, request, 1, changes.WAIT_SECONDS, progress)

    node, joined = dataclasses.replace(place, id=new.node), new.node in site.lineage.newest.names
    members = {name: one.domain for name, one in site.nodes().items() if name != replaced}
    result: Invitation = {
        "node": node.id,
        "folder": str(deployed.node_folder(node.id)),
        "copy": systemd.copy_command(node),
        "replaces_witness": False,
        "joined": joined,
        "warnings": deployed_committee.warnings(site.deployed, members),
    }
    announce(result)
    if joined:
        joining.end(deployed.folder, node.id)
    return result


def _invite_new(deployed: deployment.Deployment, host: str, request: Joining) -> tuple[Node, Sequence[Member]]:
    """Write the files of a new node, and begin to add it. Returns the node, and the members after the change."""
    folder, replaced = deployed.folder, request.replaces or None
    if replaced is not None:
        old = changes.check_replaceable(of_deployed(folder), replaced)
        joining.end(folder, replaced)  # an interrupted `add` of that node must not bring it back
        request = dataclasses.replace(request, learner=old.stage == LEARNER, votes=old.votes)
    former = _no_members(deployed, host, replaced)
    connecting = connection.connected(of_deployed(folder))
    request = dataclasses.replace(request, node=deployed.unused_name())
    joining.begin(folder, request)
    try:
        node = deployment.add_node(deployed, host, systemd.Systemd(), replaced, former)
    except BaseException:
        joining.end(folder, request.node)
        raise
    asked = trio.Event()
    try:
        # An earlier node on this host that never became a member has lost its place.
        joining.save(folder, [one for one in joining.load(folder) if one.address != request.address or one == request])
        return node, blocking.run(_ask_to_admit, connecting, folder, request, node, asked)
    except BaseException as error:
        if not asked.is_set() or isinstance(error, ChangeRefused):
            deployment.undo_add(deployed, node.id, systemd.Systemd())
            joining.end(folder, node.id)
        raise


async def _ask_to_admit(
    connecting: Connection, folder: Path, request: Joining, node: Node, asked: trio.Event
) -> Sequence[Member]:
    """Begin to add `node` to a deployed cluster. For `asked` and the result, see `member_changes.begin`."""
    new = Member(node.id, LEARNER if request.learner else VOTER, contact(node), request.votes)

    def wanted(members: Sequence[Member]) -> list[Member]:
        return [*(one for one in members if one.name not in (request.replaces, new.name)), new]

    async with connecting as client:
        return await member_changes.begin(client, wanted, changes.configured(folder), INVITE_SECONDS, asked)


def _no_members(deployed: deployment.Deployment, host: str, replaced: str | None) -> list[str]:
    """Return the nodes that the files list on `host`, but that the leader does not know. An `invite` that was killed leaves
    such a node. Its name is not used again, because the files do not tell whether it has ever voted."""
    [new] = deployment.read_hosts([host], deployed.members[0].address.port)
    listed = [one.id for one in deployed.members if one.address == new.address and one.id != replaced]
    if not listed:
        return []
    try:
        shown = changes.show(of_deployed(deployed.folder))
    except ClusterError:
        return []
    if shown["leader"] is None:
        return []
    return [name for name in listed if name not in read_texts(shown["members"]).names]


def _load_changeable(folder: Path, name: str | None) -> deployment.Deployment:
    """Read the operator's folder. Raises ClusterError if the members cannot be changed, or if there is no node `name`."""
    deployed = deployment.load(folder)
    if deployed is None:
        raise ClusterError(f"{folder}: not a folder that `deploy` has made")
    if exists(folder / kubernetes.SECRETS):
        raise ClusterError(f"{folder}: the members of a cluster in Kubernetes cannot change yet")
    if deployed.own:
        raise ClusterError(
            f"{folder}: this cluster has several operators, so you cannot change its members alone. Make the next committee with"
            " `committee --follows`, and let a quorum of the operators run `consent`; see README.txt"
        )
    if name is not None and name not in (names := node_names(folder)):
        raise ClusterError(f"there is no node {name!r}; there are: {', '.join(names)}")
    return deployed
