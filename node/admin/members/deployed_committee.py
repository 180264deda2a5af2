"""Lets `node.admin.members.committee_change` reach the nodes of a BFT cluster on several machines, and keeps the operator's
folder up to date.

A new node may be installed hours after the command that has invited it. So that command leaves a lasting request with the
members, and they change the committee by themselves when the node has caught up. The folder learns of it with the next command.
Callers hold the folder's lock.
"""

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin import blocking, connection, joining
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, systemd
from node.admin.deployment.files import COMMITTEE_FILE, Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.joining import Joining
from node.admin.members import committee_change
from node.io import documents
from node.io.client import file as client_file
from node.io.client.client import Client
from node.io.config import voters
from node.io.config.config import EPOCH, Member, parse_address
from node.io.durable_file import replace


class DeployedSite:
    """A `committee_change.Site`. It starts and stops no process, because only the operator can. `deployed` has the members that
    were adopted last."""

    def __init__(self, deployed: Deployment) -> None:
        assert deployed.lineage is not None
        self.deployed = deployed
        self.lineage: Lineage = deployed.lineage
        self.own = deployed.own
        self.liars: Collection[str] = ()
        self.unfinished: Callable[[], list[Joining]] = partial(joining.load, deployed.folder)
        self.remember: Callable[[Sequence[Joining]], None] = partial(joining.save, deployed.folder)

    def connect(self, roster: Roster | None) -> AbstractAsyncContextManager[Client]:
        where = client_file.load(self.deployed.client_folder(deployment.OPERATOR))
        # This client does not follow the committee. An operator who has left can learn that only from their own node.
        return connection.connected_to(where, follow=False, roster=roster)

    def nodes(self) -> Mapping[str, RosterMember]:
        found = (*self.deployed.members, *self.deployed.outsiders)
        return {one.id: RosterMember(one.id, one.key, one.domain, str(one.address)) for one in found}

    def domains(self) -> Mapping[str, bool]:
        return {}

    def require_room(self, further: int, resumed: Collection[str]) -> None:
        # A member holds only one request.
        for name in [one.id for one in self.deployed.outsiders if one.id not in resumed]:
            raise ClusterError(
                f"{name} is invited, but has not joined yet, and the members make one change at a time. Start {name}, and repeat"
                f" the command that has invited it. Or give it up with `remove {name}`"
            )

    def unused_name(self, used: Collection[str]) -> str:
        return self.deployed.unused_name(used)

    def prepare(self, new: Sequence[Joining]) -> None:
        for one in new:
            if one.node not in self.nodes():
                address = parse_address(one.address)
                deployment.free_place(self.deployed, f"{address.host}={one.domain}", [one.replaces])
                made = deployment.add_candidate(self.deployed, Member(one.node, one.domain, address), systemd.Systemd())
                self.deployed = dataclasses.replace(self.deployed, outsiders=(made,))

    def adopt(self) -> None:
        deployed = self.deployed
        if self.lineage.epoch == EPOCH:
            return
        try:
            if deployed.own:
                path = deployed.folder / COMMITTEE_FILE
                present = operators.newest(operators.read_committee(path), self.lineage)
                replace(path, documents.dump(present.values()).encode(), 0o644)
            self.deployed = deployment.adopt(deployed, self.lineage, systemd.Systemd())
        except OSError as error:
            problem = f"cannot write the new members into {deployed.folder}: {error}; repeat the command"
            raise ClusterError(problem, FAILED) from None

    async def stop(self, name: str, *, discard: bool) -> None:
        if discard:
            deployment.discard_node(self.deployed, name)


def catch_up(deployed: Deployment) -> DeployedSite:
    """Ask the nodes for later committees, and write these into the folder. Raises ClusterError."""
    site = DeployedSite(deployed)
    blocking.run(committee_change.learn, site)
    return site


def warnings(deployed: Deployment, members: Mapping[str, str]) -> list[str]:
    """Return warnings about the power domains of a committee. `members`: member -> its domain."""
    roster = DeployedSite(deployed).lineage.newest
    if members.keys() != set(roster.names):
        roster = committee_change.outline(roster, list(members))
    return voters.domain_warnings(Counter(members.values()), roster.quorum)
