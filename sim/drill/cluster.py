"""The interface that a drill (a run with planned power cuts and faults) needs from a cluster. There are two kinds of clusters: of
real processes, and simulated ones on virtual time."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from node.io.client.client import Client
from node.io.client.types import EventHook
from sim.check.history import Operation


class Member(Protocol):
    """A node of the cluster."""

    @property
    def id(self) -> str:
        """Name of the node."""

    @property
    def domain(self) -> str:
        """Power domain of the node. The nodes of a domain lose their power together."""

    @property
    def lies(self) -> str:
        """How a Byzantine node misbehaves (a strategy of `sim.faults.byzantine`); empty for an honest one."""


class Cluster(Protocol):
    """A running cluster with its power and its network. All times are microseconds on the clock of `now`."""

    links: str
    """How the nodes are connected: `relay` (through `sim.local.network.relay`), `namespaces` (network namespaces of Linux) or
    `virtual` (simulated)."""
    begin_us: int
    """When the run began."""

    @property
    def nodes(self) -> Sequence[Member]:
        """All nodes, in the order of their numbers."""

    def now(self) -> int:
        """Return the current time. All times in the run's folder use this clock."""

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program on this cluster's clock. Ends early, without an error, if an oracle finds a violation. Oracles are
        checks that watch a simulated run."""

    def open_client(self, name: str, seed: int, events: EventHook) -> AbstractAsyncContextManager[Client]:
        """Open a client that is connected to all nodes. It is closed at the end of the `async with` block. `seed`: for
        its random numbers. `events` is called when something happens, such as a lost connection."""

    def watching(self) -> AbstractAsyncContextManager[AsyncIterable[dict[str, Any]]]:
        """Provide the events of nodes and links from now on, one by one, inside the `async with` block."""

    async def act(self, operation: str, **arguments: Any) -> dict[str, Any]:
        """Execute an operation on the cluster and return its result.

        - Power of a domain: `cut`, `restore`. Power of its network only: `silence`, `unsilence`.
        - `battery` tells the nodes of a domain whether they run on battery.
        - Process of a node: `pause`, `resume`, `kill`, `start`. `upgrade` stops it and starts the newest program.
        - Disk of a node: `hang` and `unhang`. If its process does not run: `damage` and `erase`.
        - Faults on links: `partition`, `delay` and `rate` (a limit on bytes per second) begin one, `heal` ends it, and `faults`
          returns the effects so far.
        - Additional programs: `attack` starts a hostile client, `burn` a program that uses processor time. `relent` ends either.

        `sim.local.supervisor.supervisor.Supervisor` and `sim.local.attackers.Attackers` describe the arguments and results.
        Raises ClusterError if an operation fails, and sim.scenario.targets.Undrawable if it has no possible target.
        """

    def memory(self) -> Mapping[str, tuple[int, int, int]]:
        """Return for each running node, in bytes: its memory use now, its highest memory use so far, and its memory budget for
        clients. Empty if this cannot be measured."""

    def asked(self, operation: Operation) -> None:
        """Called when a client of the load starts an operation. A simulated cluster tells its oracles."""

    def answered(self, operation: Operation) -> None:
        """Called when an operation of the load has its outcome."""

    def data_folders(self) -> Mapping[str, str]:
        """Return the data folder of each node at the end of the run. Paths below the run's folder are relative to it, others are
        absolute."""

    def facts(self) -> dict[str, Any]:
        """Return what only this kind of cluster adds to run.json, the record of the run. Called at the end of the run."""
