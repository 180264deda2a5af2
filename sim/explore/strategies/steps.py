"""A Hypothesis state machine for the simulated cluster: Hypothesis chooses each step, while oracles look for violations."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, ClassVar

from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, initialize, invariant, rule

from sim.explore.strategies.draws import faults, kinds_for
from sim.faults import shapes
from sim.faults.fault import Fault
from sim.virtual.context import ActiveFault, CoreFailed
from sim.virtual.oracles.oracle import Violation
from sim.virtual.plan import Plan
from sim.virtual.world import World, observed

# Indexes of nodes, clients and places where power can be cut. Indexes that are too high for the cluster start again from 0.
NODES = st.integers(0, 6)
CLIENTS = st.integers(0, 6)
PLACES = st.integers(0, 20)


def _faults_of(machine: WorldMachine) -> st.SearchStrategy[Fault]:
    return faults(kinds=kinds_for(machine.plan, machine.kinds), nodes=machine.plan.nodes)


class WorldMachine(RuleBasedStateMachine):
    """A test of a simulated cluster. Use it directly, `TestMine = WorldMachine.TestCase`, or as a base class. A subclass may set
    another `plan` (protocol, state machine, oracles, size of the cluster) or other `kinds` of faults, and add rules and
    invariants. `self.world` is the simulated world. If a method of `self.world` may raise an exception that ends the run with a
    failure (`World.verdicts`), call it through `self.step`.

    Clients act only when a rule tells them to. A run begins with a leader, and every client has opened a session. At its end all
    faults are undone; then all nodes must reach the same state, and the history must be linearizable.
    """

    plan: ClassVar[Plan] = Plan(0, clients=2, operations=0)
    kinds: ClassVar[Sequence[str]] = ()
    """The kinds of faults that the rule `trouble` draws from. Empty: all kinds."""

    # Places without power, and active faults. The rules below add to these bundles and take from them.
    outages = Bundle("outages")
    troubles = Bundle("troubles")

    def __init__(self) -> None:
        super().__init__()
        self.world: World
        self.over = True
        """Whether the run has not begun or has already failed."""
        self._faults = 0

    def step(self, action: Callable[..., Any], *arguments: Any) -> Any:
        """Returns `action(*arguments)`. If it ends the run with a failure, nothing more is checked."""
        try:
            return action(*arguments)
        except World.verdicts:
            self.over = True
            raise

    def node(self, number: int) -> Any:
        """Returns the host for a drawn number."""
        return self.world.hosts[self.world.names[number % len(self.world.names)]]

    @initialize(seed=st.integers(0, 1000))
    def begin(self, seed: int) -> None:
        """Start all nodes and clients, and wait until they are ready."""
        self.world = observed(replace(self.plan, seed=seed))
        self.over = False
        self.step(self.world.begin)
        self.step(self.world.timeline.run, 400_000)
        for client in self.world.clients:
            client.active = False
            client.write_once()
        self.step(self.world.timeline.run, 600_000)

    # ----------------------------------------------------------------------------------------------------------- rules

    @rule(milliseconds=st.integers(1, 1000))
    def let_time_pass(self, milliseconds: int) -> None:
        """Run the simulation for a while."""
        self.step(self.world.timeline.run, self.world.timeline.now + 1000 * milliseconds)

    @rule(client=CLIENTS, commands=st.integers(1, 4))
    def write(self, client: int, commands: int) -> None:
        """A client submits commands. If it has lost its session, it only requests a new one."""
        chosen = self.world.clients[client % len(self.world.clients)]
        self.step(chosen.write_once, commands)

    @rule(client=CLIENTS)
    def ask(self, client: int) -> None:
        """A client sends a query."""
        self.step(self.world.clients[client % len(self.world.clients)].ask_once)

    @rule(target=outages, place=PLACES)
    def cut_power(self, place: int) -> str:
        """Cut the power of one place: a node, or a site or room with all of its nodes. Returns the place."""
        world = self.world
        places = [*world.power.places(), *world.names]
        chosen = places[place % len(places)]
        for name in world.power.cut(chosen):
            self.step(world.hosts[name].cut_power)
        return chosen

    @rule(place=consumes(outages))
    def restore_power(self, place: str) -> None:
        """Restore the power of a place and start its nodes."""
        for name in self.world.power.restore(place):
            self.step(self.world.hosts[name].boot)

    @rule(node=NODES)
    def kill(self, node: int) -> None:
        """Kill a process. Data that it has written stays in the kernel's page cache."""
        self.step(self.node(node).kill)

    @rule(node=NODES)
    def start(self, node: int) -> None:
        """Start a node's process if it is not running."""
        self.step(self.node(node).boot)

    @rule(target=troubles, shape=st.sampled_from(shapes.common()), ways=st.sampled_from(("", ":out", ":in")))
    def partition(self, shape: str, ways: str) -> ActiveFault:
        """Cut links between nodes, in one of the partition shapes."""
        return self._inject("partition", {"shape": shape + ways})

    @rule(target=troubles, node=NODES)
    def stall_disk(self, node: int) -> ActiveFault:
        """Stall a node's disk: no sync returns."""
        return self._inject("disk stall", {"node": node % len(self.world.names)})

    @rule(target=troubles, fault=st.runner().flatmap(_faults_of))
    def trouble(self, fault: Fault) -> ActiveFault:
        """Inject a fault of one of the kinds in `self.kinds`."""
        return self._inject(fault.kind, fault.params)

    @rule(running=consumes(troubles))
    def end_fault(self, running: ActiveFault) -> None:
        self.step(self.world.end_fault, running)

    def _inject(self, kind: str, params: dict[str, Any]) -> ActiveFault:
        self._faults += 1
        now = self.world.timeline.now
        running: ActiveFault = self.step(self.world.inject, Fault(self._faults, kind, now, now, params))
        return running

    # ------------------------------------------------------------------------------------------------------- invariants

    @invariant()
    def nobody_failed(self) -> None:
        """No node's protocol, state machine or other code has raised an exception."""
        if not self.over and self.world.core_error:
            self.over = True
            raise CoreFailed(self.world.core_error)

    @invariant()
    def one_history(self) -> None:
        """Nodes that have applied the same number of entries have applied the same entries."""
        if self.over:
            return
        chains: dict[int, bytes] = {}
        for host in self.world.hosts.values():
            if host.replica is not None:
                state = host.replica.state
                if chains.setdefault(state.applied_index, state.chain) != state.chain:
                    self.over = True
                    raise Violation(
                        "one history", f"nodes have different histories up to index {state.applied_index}", [host.name]
                    )

    def teardown(self) -> None:
        """Undo all faults and check the final state, unless the run has already failed."""
        if not self.over:
            self.over = True
            self.world.settle()
