"""Lets `node.admin.members.committee_change` start and reach the nodes of a BFT `VirtualCluster`."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin.joining import Joining
from node.io.client.client import Client
from sim.faults.byzantine.committee import CLUSTER, notary
from sim.script.virtual_world import VirtualScriptWorld
from sim.virtual.clients.dialling import ADDRESS


class VirtualSite:
    """A `committee_change.Site`. It has no files."""

    def __init__(self, world: VirtualScriptWorld) -> None:
        simulation = world.simulation
        assert simulation.lineage is not None
        self._world = world
        self._keys = notary(tuple(simulation.names), simulation.plan.clients)
        self.lineage = Lineage(CLUSTER, simulation.lineage.rosters[0], self._keys.verify_key)
        self.own = ""
        self.liars: Collection[str] = [node.id for node in world.nodes if node.lies]
        self.unfinished: Callable[[], list[Joining]] = lambda: list(world.unfinished)
        self.remember: Callable[[Sequence[Joining]], None] = lambda unfinished: setattr(world, "unfinished", unfinished)
        for handover in simulation.lineage.handovers:
            self.lineage.extend(handover)

    def connect(self, roster: Roster | None) -> AbstractAsyncContextManager[Client]:
        return self._world.open_operator()

    def nodes(self) -> Mapping[str, RosterMember]:
        found = self._world.nodes
        return {one.id: RosterMember(one.id, self._keys.signer(one.id).public, one.domain, str(ADDRESS)) for one in found}

    def domains(self) -> Mapping[str, bool]:
        return self._world.state().usable_domains()

    def require_room(self, further: int, resumed: Collection[str]) -> None:
        self._world.require_room(further)

    def unused_name(self, used: Collection[str]) -> str:
        return next(name for name in self._world.unused if name not in used)

    def prepare(self, new: Sequence[Joining]) -> None:
        for one in new:
            if one.node not in self.nodes():
                self._world.add_node(one.domain, witness=False)
            self._world.simulation.hosts[one.node].boot()

    def adopt(self) -> None:
        pass

    async def stop(self, name: str, *, discard: bool) -> None:
        await self._world.drop_node(name)
