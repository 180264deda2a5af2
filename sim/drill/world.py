"""What a drill may ask of the world in which it runs.

`DrillWorld` is what every world has, whatever program its nodes run: power, processes, links and events. The protocols after it
are abilities that a world may have. It declares one by having its methods, and a drill asks for it with `require`.
`RidethroughWorld` is a world of Ridethrough's own nodes; `sim.local.drill_world` and `sim.virtual.drills.drill_world` implement
it. `sim.drill.systems.world` is a world of another program's nodes.

Times are microseconds on the clock of `DrillWorld.now`. An operation that returns an `int` returns the time at which it took
effect. Operations raise ClusterError if they fail, and `sim.scenario.targets.NoTarget` if they have no possible target.
"""

from collections.abc import AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any, Protocol, cast, runtime_checkable

from node.io.client.client import Client
from node.io.client.types import EventHook
from sim.check.history import Operation
from sim.check.records import WorldRecord
from sim.faults.effects import AttackEffects, CutEffects, LinkEffects, MemoryUse
from sim.faults.fault_keys import FaultKeys
from sim.faults.shapes import Pair
from sim.scenario.scenario import ScenarioError


class DrillNode(Protocol):
    """A node."""

    @property
    def id(self) -> str:
        """Its name."""

    @property
    def domain(self) -> str:
        """Its power domain."""

    @property
    def lies(self) -> str:
        """How a Byzantine node misbehaves (a strategy of `sim.faults.byzantine`); empty for an honest one."""


class DrillWorld(Protocol):
    """Running nodes with their power and their network."""

    links: str
    """How the nodes are connected: `relay` (through `sim.local.network.relay`), `namespaces` (network namespaces of Linux) or
    `virtual` (simulated)."""
    begin_us: int
    """When the run began."""

    @property
    def nodes(self) -> Sequence[DrillNode]:
        """All nodes, in the order of their numbers."""

    def now(self) -> int:
        """Return the current time. All times in the run's folder use this clock."""

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program on this world's clock. Ends early, without an error, if an oracle finds a violation."""

    def watching(self) -> AbstractAsyncContextManager[AsyncIterable[dict[str, Any]]]:
        """Provide the events of nodes and links from now on, as rows for metrics.jsonl (docs/reference/run-folder.md). A drill
        itself reads only the event `exit`, with `node`, `code`, `expected` and `tail`."""

    def facts(self) -> WorldRecord:
        """Return what only this kind of world adds to run.json. Called at the end of the run."""

    def data_folders(self) -> Mapping[str, str]:
        """Return the data folder of each node at the end of the run. Paths below the run's folder are relative to it, others are
        absolute."""

    # Power

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        """Cut the power of a domain, or of all with `ALL`. `trap`: first wait a little for a node to be between a write and its
        sync. `seed`: for what happens to unsynced data."""

    async def restore(self, domain: str) -> int:
        """Restore the power of a domain, and start its nodes."""

    # Processes

    async def kill(self, node: str) -> int:
        """Kill a node's process. Its machine closes its connections and keeps what it has written."""

    async def start(self, node: str) -> int:
        """Start a node that does not run."""

    async def begin_on_node(self, node: str, kind: str, keys: FaultKeys) -> int:
        """Begin a fault of a running node, such as a pause (`sim.faults.node_faults`). `kind`: its name in the catalogue."""

    async def end_on_node(self, node: str, kind: str) -> int:
        """End `begin_on_node`."""

    async def throttled_us(self, node: str) -> int:
        """Return for how long the latest `throttle` has stopped the node, even if it has ended."""

    # Links

    async def begin_on_links(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, seed: int) -> int:
        """Begin a fault in these directions (sender, receiver), until `heal` is called with the label. `kind`: its name in the
        catalogue. `seed`: for what the fault draws, such as a jitter."""

    async def heal(self, label: str) -> int:
        """End a fault on links."""

    async def effects(self, label: str) -> LinkEffects:
        """Return the effects of a fault on links so far, even if it has ended."""


@runtime_checkable
class Batteries(Protocol):
    """Nodes can be told that they run on battery."""

    async def battery(self, domain: str, on: bool) -> None:
        """Tell the nodes of a domain, or of `ALL`."""


@runtime_checkable
class NetworkOutages(Protocol):
    """The network of a domain can lose its power while the nodes keep theirs."""

    async def silence(self, domain: str) -> int:
        """Disconnect the nodes of a domain from each other, from all other nodes and from all clients."""

    async def unsilence(self, domain: str) -> int:
        """End `silence`."""


@runtime_checkable
class DiskDamage(Protocol):
    """The data of a node that does not run can be destroyed."""

    async def damage(self, node: str, seed: int) -> None:
        """Change a bit in the node's journal. `seed` decides which."""

    async def erase(self, node: str) -> None:
        """Delete all files of the node."""

    async def declare_lost(self, node: str) -> None:
        """Tell a BFT member that its disk was lost, so that it rejoins at its next start."""


@runtime_checkable
class FileDamage(DrillWorld, Protocol):
    """The files of another program can be damaged while it does not run."""

    async def damage_file(self, node: str, pattern: str, truncate: bool, rng: Random) -> str:
        """Change a bit of one file, or cut off its end, and return what was done. `pattern`: for the file's path; empty: any."""


@runtime_checkable
class Upgrades(Protocol):
    """A node can change to the newest version of its program."""

    async def upgrade(self, node: str) -> int:
        """Stop a node in an orderly way, and start that version. Returns when it was started."""


@runtime_checkable
class Attacks(Protocol):
    """Another program can run next to the nodes, one at a time."""

    async def attack(self, seed: int) -> None:
        """Start a hostile client."""

    async def burn(self, share: float) -> None:
        """Start a program that only uses this share of a CPU core, for comparison with an attack."""

    async def end_attack(self) -> AttackEffects:
        """End `attack` or `burn`."""

    def memory(self) -> Mapping[str, MemoryUse]:
        """Return the memory use of each running node. Empty if it cannot be measured."""


@runtime_checkable
class Oracles(Protocol):
    """Oracles watch the run, and are told of the clients' operations."""

    def asked(self, operation: Operation) -> None:
        """A client has started an operation."""

    def answered(self, operation: Operation) -> None:
        """An operation has its outcome."""


@runtime_checkable
class RealProcesses(Protocol):
    """The nodes are processes of this machine, so they suffer if it stalls."""

    def parent_pids(self) -> Sequence[int]:
        """Return the ids of the processes whose descendants are the nodes."""


class RidethroughWorld(DrillWorld, Batteries, NetworkOutages, DiskDamage, Upgrades, Attacks, Protocol):
    """A world whose nodes run Ridethrough. It can carry out every fault."""

    def open_client(self, name: str, seed: int, events: EventHook) -> AbstractAsyncContextManager[Client]:
        """Open a client that is connected to all nodes. `seed`: for its random numbers. `events` is called when something
        happens, such as a lost connection."""

    def nodes_can_lag(self) -> bool:
        """Return whether nodes take time to start and to apply entries, so that a load has to wait for the slowest."""


def require[Ability](world: DrillWorld, ability: Callable[..., Ability]) -> Ability:
    """Return the world as one that has this ability. Raises ScenarioError if it lacks it: a fault must never be skipped."""
    protocol = cast("type", ability)  # mypy takes no protocol for `type[Ability]`
    if not isinstance(world, protocol):
        raise ScenarioError(f"the scenario needs an ability that this world lacks: {protocol.__name__}")
    return cast("Ability", world)
