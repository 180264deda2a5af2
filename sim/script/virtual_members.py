"""Changes the members of a `VirtualCluster`, with the steps that real clusters use (`node.admin.members.member_changes`).
The functions return the fields of `sim.local.results.Members` and its subclasses, and raise ClusterError."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio

from consensus.raft.membership import LEARNER, VOTER, Member, read_texts
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.members import member_changes, rejoining
from node.admin.members.member_changes import ChangeRefused, Progress, Wanted
from node.io.client.types import NodeUnavailable
from node.io.config import config
from node.io.config.abilities import abilities_of
from node.io.config.addresses import contact
from node.io.config.plugins import is_plugin
from node.replica.status import is_rejoining
from sim.scenario.scenario import ScenarioError, read_as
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

    async def add(self, domain: str | None, *, learner: bool, witness: bool, votes: int) -> dict[str, Any]:
        self._require_raft()
        world = self._world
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

    async def remove(self, node: str) -> dict[str, Any]:
        self._require_raft()
        result = await self._change(lambda members: _without(members, node))
        await self._world.drop_node(node)
        return result | {"removed": node}

    async def promote(self, node: str) -> dict[str, Any]:
        self._require_raft()
        result = await self._change(lambda members: [one.at(VOTER) if one.name == node else one for one in members])
        await self._catch_up(node)
        return result

    async def replace(self, node: str, domain: str | None) -> dict[str, Any]:
        world = self._world
        if abilities_of(world.shape.protocol).rejoins:
            if domain is not None:
                raise ClusterError("a BFT member rejoins under its own name, in its own domain; leave out the domain")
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
        if not abilities_of(protocol).changes_members:
            raise ClusterError(f"only the members of a Raft cluster can change; the protocol here is {protocol}")

    def _domain_for_new_node(self, domain: str | None) -> str:
        """Return the domain for a new node: the given one, or else one with the fewest nodes."""
        states = self._world.state().domains
        usable = [name for name, state in states.items() if state.power == "lit" and not state.silenced]
        domain = domain or min(usable or states, key=lambda name: len(states[name].nodes))
        if domain in states and domain not in usable:
            raise ClusterError(f"domain {domain} has no power or no network; bring it back first, or give another domain")
        try:  # a new domain must have a name that a real node's configuration would accept
            read_as(config.Member, {"id": "new", "domain": domain}, "the new node", address=ADDRESS)
        except ScenarioError as error:
            raise ClusterError(str(error)) from None
        return domain

    async def _change(self, wanted: Wanted) -> dict[str, Any]:
        world = self._world
        return await member_changes.change(world.open_operator(), world.simulation.witnesses, wanted, self._wait, self._progress)

    async def _catch_up(self, node: str) -> None:
        await member_changes.catch_up(self._world.open_operator(), node, self._wait, self._progress)


def _without(members: Sequence[Member], *names: str) -> list[Member]:
    return [member for member in members if member.name not in names]
