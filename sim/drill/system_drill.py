"""The part of a drill that is special if the nodes run another program (`sim.systems.System`)."""

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence

import trio

from node.io.client.types import EventHook
from sim.drill.failovers import Failovers
from sim.drill.load import Load, OperationRecorder
from sim.drill.program import SAMPLE_S, Drill
from sim.drill.systems.adapter_errors import AdapterErrors
from sim.drill.systems.failovers import LeaderlessFailovers, SystemFailovers
from sim.drill.systems.load import SystemLoad
from sim.drill.systems.observer import Observer
from sim.drill.systems.plan import knows_leader
from sim.drill.systems.world import SystemDrillWorld
from sim.drill.view import NodeView
from sim.drill.world import DrillNode


class ObserverView(NodeView):
    """The nodes of another program, as its adapter reports them."""

    recovers_slowly = True

    def __init__(self, observer: Observer) -> None:
        self.observer = observer
        self.recovery_s = observer.recovery_s

    @property
    def leader(self) -> str | None:
        """The node that the adapter calls the leader."""
        return self.observer.leader

    async def leader_for_record(self) -> str | None:
        """Another program may have no leader at all, and to wait for one would delay the cut or fault."""
        return self.leader

    async def recovered(self, nodes: Sequence[str]) -> bool:
        """The observer judges all nodes at once."""
        return self.observer.recovered and self.observer.takes_writes


class SystemDrill(Drill[SystemDrillWorld]):
    """A drill of another program. All that it knows about the nodes comes from the program's adapter."""

    _observer: Observer
    _system_load: SystemLoad
    _adapter_errors: AdapterErrors | None = None

    def hints(self) -> list[str]:
        """A run that ends early has no verdict to show the adapter's errors. One in `leads` looks like a lack of a leader."""
        errors = self._adapter_errors.records() if self._adapter_errors else []
        suspects = [error for error in errors if error["bug"] or not error["returned"]]
        return [*self.surprises, *(f"the adapter's `{error['method']}` failed: {error['example']}" for error in suspects)]

    @contextlib.asynccontextmanager
    async def _connect(self, events: EventHook) -> AsyncIterator[NodeView]:
        async with Observer(self.cluster).polling() as self._observer:
            self._adapter_errors = self._observer.adapter_errors
            yield ObserverView(self._observer)

    async def _new_load(self, recorder: OperationRecorder, events: EventHook) -> Load:
        self._show_progress("waiting until every node is ready")
        await self._observer.prepare()
        self._system_load = SystemLoad(self.scenario.workload, self._observer, recorder, self.seed)
        return self._system_load

    def _new_failovers(self) -> Failovers:
        kind = SystemFailovers if knows_leader(self.cluster.subject.system) else LeaderlessFailovers
        return kind(self._observer, self.live)

    async def _sample_node(self, member: DrillNode, write_row: Callable[..., None]) -> None:
        """Only a node's role is known."""
        while True:
            write_row(self._sample(member, None) | {"role": self._observer.role(member.id)})
            await trio.sleep(SAMPLE_S)

    async def _catch_up(self) -> list[str]:
        """The load has already waited for the nodes, when it read the writes back."""
        return self._system_load.behind()
