"""Changes the committee of a BFT cluster on several machines whose operator has all the keys, and keeps the folder of any
operator up to date (`catch_up`).

A new node may be installed hours after the command that has invited it. So that command only leaves a request with the members,
and they change the committee by themselves when the node has caught up. The folder learns of it with the next command. A member
holds one request, so only one node is invited at a time. Callers hold the folder's lock.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin import blocking, connection, joining, renewing
from node.admin.access import of_deployed
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, systemd
from node.admin.deployment.files import COMMITTEE_FILE, Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.joining import Joining
from node.admin.members import changes, committee_change
from node.admin.members.member_changes import ChangeRefused, Progress
from node.admin.statuses import ask_statuses
from node.io import documents
from node.io.client import file as client_file
from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from node.io.config import voters
from node.io.config.config import EPOCH, Member
from node.io.durable_file import replace

REQUEST_SECONDS: Final = 86_400
"""For how long the members wait for a new node, or for the consents of other operators."""
ANSWER_SECONDS: Final = 3.0
"""How long a member on another machine may take to connect or to answer."""

T = TypeVar("T")


def lineage_of(deployed: Deployment) -> Lineage:
    """Return the committees that the folder of a BFT cluster knows."""
    assert deployed.lineage is not None
    return deployed.lineage


def with_client(deployed: Deployment, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run `work` with the operator's client. Raises ClusterError."""

    async def run() -> T:
        async with connection.connected(of_deployed(deployed.folder)) as client:
            await _await_quorum(client, deployed)
            return await work(client)

    return blocking.run(run)


async def _await_quorum(client: Client, deployed: Deployment) -> None:
    """Give the members time to connect. The first one may be behind, but a quorum knows of every change that has ended."""
    with contextlib.suppress(NodeUnavailable):
        await client.wait_connected(deployed.quorum, timeout_s=ANSWER_SECONDS)


def catch_up(deployed: Deployment) -> Deployment:
    """Ask the nodes for later committees, and write these into the folder. Returns the cluster with its present members, or with
    those of the folder if no node answers. Raises ClusterError."""
    lineage = lineage_of(deployed)

    async def ask() -> None:
        where = client_file.load(deployed.client_folder(deployment.OPERATOR))
        # This client does not follow the committee. An operator who has left can learn that only from their own node.
        async with connection.connected_to(where, follow=False) as client:
            await _await_quorum(client, deployed)
            await client.lineage(lineage, timeout_s=ANSWER_SECONDS)

    while True:
        known = lineage.epoch
        blocking.run(ask)
        if lineage.epoch > EPOCH:  # also without news, because an earlier command may have been interrupted
            deployed = adopt(deployed, lineage)
        if lineage.epoch == known:  # otherwise the new members may know more
            return deployed


def adopt(deployed: Deployment, lineage: Lineage) -> Deployment:
    """Write these committees into the folder, and return the cluster with the newest members. Raises ClusterError."""
    try:
        if deployed.own:
            path = deployed.folder / COMMITTEE_FILE
            present = operators.newest(operators.read_committee(path), lineage)
            replace(path, documents.dump(present.values()).encode(), 0o644)
        return deployment.adopt(deployed, lineage, systemd.Systemd())
    except OSError as error:
        raise ClusterError(f"cannot write the new members into {deployed.folder}: {error}; repeat the command", FAILED) from None


def invite(deployed: Deployment, host: str, replaced: str | None) -> tuple[Member, Sequence[Member], bool]:
    """See `node.admin.members.deployed.invite`. Returns the new node, the members after the change, and whether the node has
    joined. Raises ClusterError."""
    folder, deployed = deployed.folder, catch_up(deployed)
    [place] = deployment.read_hosts([host], deployed.members[0].address.port)
    request = Joining(domain=place.domain, address=str(place.address), replaces=replaced or "")
    known = {one.id: one for one in (*deployed.members, *deployed.outsiders)}
    joining.save(folder, [one for one in joining.load(folder) if one.node in known])
    staying = [member for member in deployed.members if member.id != replaced]
    if (begun := joining.repeated(folder, request)) is not None:
        node = known[begun.node]
        if node in deployed.members:
            return node, deployed.members, True
        _request(deployed, _checked_roster(deployed, [*staying, node]))
        return node, [*staying, node], False

    _require_no_invitation(deployed)
    if replaced is not None and replaced not in known:
        raise ClusterError(f"{replaced} is no longer a member; `remove {replaced}` also revokes its certificate")
    deployment.free_place(deployed, host, [replaced])
    name = deployed.unused_name(name for roster in lineage_of(deployed).rosters for name in roster.names)
    joining.begin(folder, dataclasses.replace(request, node=name))
    asked = False
    try:
        node = deployment.add_candidate(deployed, dataclasses.replace(place, id=name), systemd.Systemd())
        roster = _checked_roster(deployed, [*staying, node])
        asked = True
        _request(deployed, roster)
    except BaseException as error:
        if not asked or isinstance(error, ChangeRefused):
            deployment.discard_node(deployed, name)
            joining.end(folder, name)
        raise
    return node, [*staying, node], False


def remove(deployed: Deployment, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Take a node out of the committee, or give up its invitation, and revoke its certificate. Returns the members. Raises
    ClusterError."""
    deployed = catch_up(deployed)
    if any(one.id == name for one in deployed.outsiders):
        deployed = _withdraw(deployed)
    lineage = lineage_of(deployed)
    if name in lineage.newest.names:
        _require_no_invitation(deployed)
        roster = _checked_roster(deployed, [member for member in deployed.members if member.id != name])
        with_client(deployed, lambda client: committee_change.change(client, lineage, roster, wait, progress))
        deployed = adopt(deployed, lineage)
    if any(name in roster.names for roster in lineage.rosters):
        # Before the revocation, because the new committee may need the state from this node.
        with_client(deployed, lambda client: committee_change.settle(client, lineage, wait, progress))
    renewing.revoke(renewing.Certified.of_deployed(deployed), f"node/{name}")
    changes.end_changes_of(deployed.folder, name)
    progress(f"the members no longer need {name}, so you may stop it: `systemctl disable --now ridethrough` on its host")
    return changes.show(of_deployed(deployed.folder))


def warnings(deployed: Deployment, members: Sequence[Member]) -> list[str]:
    """Return warnings about the power domains of a committee with these members."""
    is_present = {member.id for member in members} == {member.id for member in deployed.members}
    quorum = deployed.quorum if is_present else _next_roster(deployed, members).quorum
    return voters.domain_warnings(Counter(member.domain for member in members), quorum)


def _next_roster(deployed: Deployment, members: Sequence[Member]) -> Roster:
    listed = [RosterMember(one.id, one.key, one.domain, str(one.address)) for one in members]
    return committee_change.next_roster(lineage_of(deployed).newest, listed)


def _checked_roster(deployed: Deployment, members: Sequence[Member]) -> Roster:
    """Return the next roster with these members. Raises ChangeRefused if too few members work for that change."""
    lineage, roster = lineage_of(deployed), _next_roster(deployed, members)
    staying = [name for name in roster.names if name in lineage.newest.names]
    added = len(members) - len(staying)
    with_client(deployed, lambda client: committee_change.check(client, lineage, staying, added, roster.quorum))
    if lineage.epoch >= roster.epoch:
        raise ChangeRefused("the members have changed a moment ago; repeat the command", FAILED)
    return roster


def _require_no_invitation(deployed: Deployment) -> None:
    if deployed.outsiders:
        name = deployed.outsiders[0].id
        raise ClusterError(
            f"{name} is invited, but has not joined yet, and the members make one change at a time. Start {name}, and repeat the"
            f" command that has invited it. Or give it up with `remove {name}`"
        )


def _request(deployed: Deployment, roster: Roster | None) -> None:
    """Leave a request with the members, or withdraw it. Raises ChangeRefused if all refuse, ClusterError if too few accept."""
    names = lineage_of(deployed).newest.names
    accepted = with_client(deployed, lambda client: committee_change.request(client, roster, names, REQUEST_SECONDS))
    if len(accepted) < deployed.quorum:
        missing = ", ".join(name for name in names if name not in accepted)
        raise ClusterError(
            f"the request needs {deployed.quorum} members, but {missing} did not accept it. Repeat the command when they run",
            FAILED,
        )


def _withdraw(deployed: Deployment) -> Deployment:
    """Give up an invitation. Returns the cluster, whose members have changed if that came too late. Raises ClusterError."""
    _request(deployed, None)
    answers = with_client(deployed, lambda client: ask_statuses(client, lambda: client.connected, ANSWER_SECONDS))
    ending = [name for name, status in answers.items() if not isinstance(status, str) and not status.get("members_settled")]
    if len(ending) > deployed.lie:
        raise ClusterError("the change has begun, so it cannot be given up; repeat the command when it has ended", FAILED)
    return catch_up(deployed)
