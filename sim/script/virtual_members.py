"""Changes the members of a `VirtualCluster`, with the steps that real clusters use (`node.admin.members`).
The functions return the fields of `sim.local.results.Members` and its subclasses, and raise ClusterError."""

from collections.abc import Sequence
from typing import Any

import trio

from consensus.raft.membership import LEARNER, VOTER, Member, read_texts
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.joining import Joining
from node.admin.members import committee_change, member_changes, rejoining
from node.admin.members.member_changes import ChangeRefused, Configured, Progress, Wanted
from node.io.client.types import NodeUnavailable
from node.io.config import config
from node.io.config.abilities import abilities_of
from node.io.config.addresses import contact
from node.io.config.plugins import is_plugin
from node.replica.status import is_rejoining
from sim.script.virtual_committee import VirtualSite
from sim.script.virtual_world import VirtualScriptWorld
from sim.virtual.clients.dialling import ADDRESS

_POLL_SECONDS = 0.01


async def show(world: VirtualScriptWorld) -> dict[str, Any]:
    """See `LocalCluster.members`."""
    if is_plugin(world.shape.protocol):
        raise ClusterError(f"members() is for the built-in protocols, and this cluster has {world.shape.protocol}; use status()")
    try:
        return await member_changes.show(world.open_operator())
    except NodeUnavailable as error:
        raise ClusterError(str(error), NOT_RUNNING) from None


class MemberChange:
    """One change. Its methods are those of `LocalCluster`, which explains the arguments."""

    def __init__(self, world: VirtualScriptWorld, wait: float, progress: Progress) -> None:
        self._world = world
        self._wait = wait
        self._progress = progress

    async def add(self, domain: str | None, *, learner: bool, witness: bool, votes: int, count: int = 1) -> dict[str, Any]:
        world = self._world
        if world.simulation.lineage is not None:
            if learner or witness or votes != 1:
                raise ClusterError("a BFT cluster has no learners and no witnesses, and each member has one vote")
            return await self._admit(Joining(domain=domain or ""), count)
        self._require_raft()
        if count != 1:
            raise ClusterError("a Raft cluster adds one node at a time; leave out count")
        domain = self._domain_for_new_node(domain)
        name = world.add_node(domain, witness)
        self._progress(f"{name} starts in domain {domain}")
        new = Member(name, LEARNER if learner else VOTER, contact(config.Member(name, domain, ADDRESS)), votes)
        try:
            result = await self._change(lambda members: [*_without(members, name), new])
        except ChangeRefused:
            await world.drop_node(name)
            raise
        await self._catch_up(name)
        return result | {"node": name}

    async def remove(self, node: str, more: Sequence[str]) -> dict[str, Any]:
        if self._world.simulation.lineage is not None:
            names = list(dict.fromkeys([node, *more]))
            await committee_change.remove(VirtualSite(self._world), names, self._wait, self._progress)
            return await show(self._world) | {"removed": names[-1]}
        self._require_raft()
        if more:
            raise ClusterError("a Raft cluster removes one node at a time")
        result = await self._change(lambda members: _without(members, node))
        await self._world.drop_node(node)
        return result | {"removed": node}

    async def promote(self, node: str) -> dict[str, Any]:
        self._require_raft()
        result = await self._change(lambda members: [one.at(VOTER) if one.name == node else one for one in members])
        await self._catch_up(node)
        return result

    async def replace(self, node: str, domain: str | None, new_key: bool) -> dict[str, Any]:
        world = self._world
        if new_key and world.simulation.lineage is not None:
            return await self._admit(Joining(domain=domain or "", replaces=node), 1) | {"removed": node}
        if abilities_of(world.shape.protocol).rejoins:
            if domain is not None:
                raise ClusterError("a BFT member rejoins in its own domain; leave out the domain, or add new_key=True")
            return await self._rejoin(node)
        self._require_raft()
        membership = read_texts((await show(world))["members"])
        old = next((member for member in membership.members if member.name == node), None)
        if old is None:
            raise ClusterError(f"{node} is no longer a member; use remove({node!r})")
        domain = domain or world.state().nodes[node].domain
        # The old node stays until the new one has applied the log.
        added = await self.add(domain, learner=True, witness=node in world.simulation.witnesses, votes=old.votes)
        name = added["node"]
        new = Member(name, LEARNER if old.stage == LEARNER else VOTER, votes=old.votes)
        result = await self._change(lambda members: [*_without(members, node, name), new])
        await world.drop_node(node)
        return result | {"node": name, "removed": node}

    async def _admit(self, request: Joining, count: int) -> dict[str, Any]:
        new = await committee_change.admit(VirtualSite(self._world), request, count, self._wait, self._progress)
        return await show(self._world) | {"node": new[-1].node}

    async def _rejoin(self, node: str) -> dict[str, Any]:
        world, quorum = self._world, self._world.simulation.quorum
        nodes = world.status().nodes
        if nodes[node].power == "dark":
            raise ClusterError(f"{node} is unchanged: domain {nodes[node].domain} has no power; restore it first", FAILED)
        rejoining.require_quorum(node, {name: one.reported for name, one in nodes.items() if name != node}, quorum)
        if nodes[node].pid is not None:
            await world.stop(node)
        await world.declare_lost(node)
        self._progress(f"{node} is declared lost; it signs nothing until it has rejoined")
        await world.start(node)
        with trio.move_on_after(self._wait):
            while True:
                await trio.sleep(_POLL_SECONDS)
                statuses = {name: one.reported for name, one in world.status().nodes.items()}
                if (own := statuses[node]) is not None and not is_rejoining(own):
                    return rejoining.rejoined(own, statuses, quorum)
        raise ClusterError(f"after {self._wait:g} s, {node} is still rejoining. It goes on while a quorum of others runs", FAILED)

    def _require_raft(self) -> None:
        protocol = self._world.shape.protocol
        if is_plugin(protocol):
            raise ClusterError(f"only the members of a Raft or BFT cluster can change; the protocol here is {protocol}")
        if protocol != config.RAFT:
            raise ClusterError(f"only a Raft cluster has learners; the protocol here is {protocol}")

    def _domain_for_new_node(self, domain: str | None) -> str:
        """Return the domain for a new node: the given one, or else one with the fewest nodes."""
        states, is_usable = self._world.state().domains, self._world.state().usable_domains()
        domain = domain or min([name for name in states if is_usable[name]] or states, key=lambda name: len(states[name].nodes))
        if not is_usable.get(domain, True):
            raise ClusterError(f"domain {domain} has no power or no network; bring it back first, or give another domain")
        return domain

    async def _change(self, wanted: Wanted) -> dict[str, Any]:
        simulation = self._world.simulation
        configured = Configured(witnesses=simulation.witnesses, commit_domains=simulation.plan.timing.get("commit_domains", 1))
        return await member_changes.change(self._world.open_operator(), configured, wanted, self._wait, self._progress)

    async def _catch_up(self, node: str) -> None:
        await member_changes.catch_up(self._world.open_operator(), node, self._wait, self._progress)


def _without(members: Sequence[Member], *names: str) -> list[Member]:
    return [member for member in members if member.name not in names]
