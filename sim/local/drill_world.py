"""The world of a drill with real processes."""

import contextlib
import sys
from collections.abc import AsyncIterable, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

import trio

from node.admin.errors import NOT_RUNNING, ClusterError
from node.io.client.client import Client, open_client
from node.io.client.types import EventHook
from node.io.config import config
from node.io.file_lookup import exists, is_dir
from node.ranking.commands import RULES_KEY
from node.ranking.settings import FORGETTING_KEY, RULES, STEADY_FORGETTING
from sim.check.audit.folders import Snapshot
from sim.check.audit.live import copy_of_snapshot
from sim.check.records import WorldRecord
from sim.faults.byzantine.naming import strategy_name
from sim.faults.effects import CutEffects, LinkEffects, MemoryUse
from sim.faults.fault_keys import FaultKeys
from sim.local.attackers import Attackers
from sim.local.folder import layout
from sim.local.folder.layout import marked, running_drill
from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE, Pair
from sim.local.operate import address_of
from sim.local.process import gone, now_us
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import LinkFaults, Supervisor
from sim.scenario.scenario import Scenario, serving_of
from sim.values import plugin_folders

TURN_BYTES: Final = 64 << 20
"""Bytes of memory that a node may use in addition to its limit for connections, while it encodes, encrypts and sends long
answers."""


class LocalDrillWorld:
    """Implements `sim.drill.world.RidethroughWorld`, which describes the operations. Clients connect over TLS, and the supervisor
    carries out the faults."""

    def __init__(
        self, cluster: layout.LocalClusterFolder, begin_us: int, run: Path, attached: bool = False, other_version: bool = False
    ) -> None:
        """`cluster`: the contents of cluster.toml. `begin_us`: when the run began (by `now_us`). `run`: the run's folder.
        `attached`: the cluster was running before, so its log also contains commands that are not from this run.
        `other_version`: the nodes began with the program of another checkout."""
        self.links = cluster.network
        self.begin_us = begin_us
        self.nodes = cluster.nodes
        self.now = now_us
        self.control = Control(cluster.folder)
        self.attackers = Attackers(cluster)
        self.attack, self.burn, self.end_attack = self.attackers.attack, self.attackers.burn, self.attackers.end_attack
        self._cluster = cluster
        self._run = run
        self._attached = attached
        self._other_version = other_version
        self._parent_pids: list[int] = []

    def run(self, program: Callable[[], Awaitable[None]]) -> None:
        """Run a trio program. If every node has its own network namespace, the program runs in the namespace for clients. Raises
        ClusterError, in an exception group, as soon as the supervisor ends."""
        run_id, supervisor = self.control.namespaces, self.control.pid
        self._parent_pids = [supervisor]

        async def watch() -> None:
            await gone(supervisor)
            reason = self.control.end_reason() or "`down` has stopped it"
            raise ClusterError(f"the cluster is gone: {reason}", NOT_RUNNING)

        async def watched() -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                await program()
                nursery.cancel_scope.cancel()

        with contextlib.ExitStack() as inside:
            if run_id is not None:
                inside.enter_context(namespaces.entered(namespaces.path_of(run_id, OUTSIDE)))
            trio.run(watched)

    def open_client(self, name: str, seed: int, events: EventHook) -> AbstractAsyncContextManager[Client]:
        """Open a client that is connected to all nodes."""
        return open_client(address_of(self._cluster), name=name, seed=seed, events=events)

    def watching(self) -> AbstractAsyncContextManager[AsyncIterable[dict[str, Any]]]:
        """Provide a channel of the events of nodes and links from now on."""
        return self.control.watching()

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        cut = await self.control.aask(Supervisor.cut, domain, trap=trap, seed=seed)
        losses = cut.losses.values()
        dropped, torn = sum(loss.dropped_bytes for loss in losses), sum(bool(loss.torn_bytes) for loss in losses)
        return CutEffects(cut.cut_at, bool(cut.held), dropped, torn)

    async def restore(self, domain: str) -> int:
        return (await self.control.aask(Supervisor.restore, domain)).restored_at

    async def battery(self, domain: str, on: bool) -> None:
        await self.control.aask(Supervisor.battery, domain, on=on)

    async def silence(self, domain: str) -> int:
        return (await self.control.aask(Supervisor.silence, domain)).silenced_at

    async def unsilence(self, domain: str) -> int:
        return (await self.control.aask(Supervisor.unsilence, domain)).unsilenced_at

    async def kill(self, node: str) -> int:
        return (await self.control.aask(Supervisor.kill, node)).killed_at

    async def start(self, node: str) -> int:
        return (await self.control.aask(Supervisor.start, node)).started_at

    async def upgrade(self, node: str) -> int:
        return (await self.control.aask(Supervisor.upgrade, node)).started_at

    async def begin_on_node(self, node: str, kind: str, keys: FaultKeys) -> int:
        return (await self.control.aask(Supervisor.begin_on_node, node, kind, keys.given_keys())).at

    async def end_on_node(self, node: str, kind: str) -> int:
        return (await self.control.aask(Supervisor.end_on_node, node, kind)).at

    async def throttled_us(self, node: str) -> int:
        return (await self.control.aask(Supervisor.throttled, node)).taken_us

    async def damage(self, node: str, seed: int) -> None:
        await self.control.aask(Supervisor.damage, node, seed=seed)

    async def erase(self, node: str) -> None:
        await self.control.aask(Supervisor.erase, node)

    async def declare_lost(self, node: str) -> None:
        await self.control.aask(Supervisor.declare_lost, node)

    async def begin_on_links(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, seed: int) -> int:
        return (await self.control.aask(LinkFaults.begin_on_links, label, pairs, kind, keys.given_keys(), seed)).laid_at

    async def heal(self, label: str) -> int:
        return (await self.control.aask(LinkFaults.heal, label)).healed_at

    async def effects(self, label: str) -> LinkEffects:
        return LinkEffects(**vars((await self.control.aask(LinkFaults.faults, labels=[label]))[label]))

    def memory(self) -> Mapping[str, MemoryUse]:
        """A node's budget for clients is the default limit for connections plus `TURN_BYTES`."""
        limits = config.Limits()
        budget = limits.connection_bytes + TURN_BYTES
        found = {}
        for node, state in self.control.ask(Supervisor.status).nodes.items():
            with contextlib.suppress(OSError, IndexError):  # the process may end meanwhile; its status then has no memory
                text = Path(f"/proc/{state.pid}/status").read_text(encoding="utf-8")
                now, most = (int(text.partition(name)[2].split()[0]) << 10 for name in ("VmRSS:", "VmHWM:"))
                found[node] = MemoryUse(now, most, budget)
        return found

    def parent_pids(self) -> Sequence[int]:
        """Return the id of the supervisor."""
        return self._parent_pids

    def nodes_can_lag(self) -> bool:
        """Real processes can."""
        return True

    def data_folders(self) -> Mapping[str, str]:
        """Return node -> path of its data folder. The path is relative if the data folder is within the run's folder."""
        run = self._run.resolve()
        folders = {name: path.resolve() for name, path in self._cluster.data_folders().items()}
        return {name: str(path.relative_to(run) if path.is_relative_to(run) else path) for name, path in folders.items()}

    def facts(self) -> WorldRecord:
        """Return the facts for run.json that only a local cluster has."""
        return {"cluster": str(self._cluster.folder.resolve()), "attached": self._attached, "other_version": self._other_version}


@contextlib.contextmanager
def started(scenario: Scenario, folder: Path, links: str, before: Path | None = None) -> Iterator[LocalDrillWorld]:
    """Create and start the cluster that a scenario asks for. `folder`: the run's folder; the
    cluster gets the folder `cluster` in it. `links`: how the nodes are connected, see `network` in `layout.create`. `before`: a
    checkout of another version, which the nodes run until they are upgraded.

    All processes and namespaces are removed at the end, even after an error. Raises ClusterError or LinksError.
    """
    command = None if before is None else node_command(before)
    shape = scenario.cluster
    settings: dict[str, Mapping[str, Any]] = {"timing": shape.timing, "storage": shape.storage, "serving": serving_of(scenario)}
    if before is not None and scenario.workload.machine == "ranking":
        # A table that names the rules gets no `format`, which the nodes of 0.8.0 would refuse.
        settings["ranking"] = {RULES_KEY: RULES, FORGETTING_KEY: STEADY_FORGETTING}
    made = layout.create(
        folder / "cluster", shape.nodes, shape.domains, scenario.workload.machine,
        settings=settings, network=links,
        protocol=shape.protocol, stop=shape.stop, lie=shape.lie, founders=shape.founders,
        witnesses=shape.witnesses, placement=shape.placement,
        byzantine={member.node: strategy_name(member.strategy, shape.protocol) for member in scenario.liars},
    )  # fmt: skip
    begin_us = now_us()
    folders = plugin_folders([made.protocol, made.machine])
    control.start(made.folder, die_with_parent=True, node_command=command, plugin_folders=folders)
    other_version = before is not None and before.resolve() != Path(__file__).resolve().parents[2]
    cluster = LocalDrillWorld(made, begin_us, folder, other_version=other_version)
    run_id = cluster.control.namespaces
    with marked(made.folder, folder):
        try:
            yield cluster
        finally:
            cluster.attackers.close()
            try:
                if cluster.control.running:
                    cluster.control.down()
            finally:
                if run_id is not None:
                    namespaces.remove(run_id)  # in case the supervisor was killed


def snapshot_to_keep(cluster_folder: Path) -> Snapshot | None:
    """Return a copy of a snapshot from which a drill's part of the log can be replayed. A cluster without archives deletes its
    snapshots long before the entries that follow them. Raises ClusterError or OSError."""
    cluster = layout.load(cluster_folder)
    honest = [data for name, data in cluster.data_folders().items() if name not in cluster.byzantine]
    return copy_of_snapshot([data for data in honest if is_dir(data)])


@contextlib.contextmanager
def attached(cluster_folder: Path, folder: Path) -> Iterator[LocalDrillWorld]:
    """Use a cluster that is already running, and leave it running at the end. `folder`: the run's folder. Raises ClusterError if
    the cluster is not running, if it began with the state of another cluster, or if some nodes have no power or network."""
    found = layout.load(cluster_folder)
    if found.origin is not None:
        raise ClusterError(
            f"{cluster_folder}: this cluster began with the state of another one, at entry {found.origin.index}; a drill needs a "
            "cluster that began empty"
        )
    other = running_drill(cluster_folder)
    if other is not None:
        raise ClusterError(f"{cluster_folder}: another drill uses this cluster; its folder is {other}")
    cluster = LocalDrillWorld(found, now_us(), folder, attached=True)
    status = cluster.control.ask(Supervisor.status)
    dark = [name for name, domain in status.domains.items() if domain.power == "dark" or domain.silenced]
    if dark:
        raise ClusterError(
            f"{cluster_folder}: {', '.join(dark)}: no power or no network; `restore` or `unsilence` them before a drill"
        )
    with marked(cluster_folder, folder):
        try:
            yield cluster
        finally:
            cluster.attackers.close()


# Nodes that run another version of this program, to test upgrades


def _python(program: Path) -> list[str]:
    """Return the beginning of a command that runs Python code with the modules of the other version. `program`: the folder with
    its sources. If it has an environment `.venv`, that version runs with its own Python and libraries."""
    own = program.absolute() / ".venv" / "bin" / "python"
    # A broken link must fail, and not test our own Python in silence.
    python = str(own) if exists(own, follow_links=False) else sys.executable
    return ["env", f"PYTHONPATH={program.absolute()}", python, "-P"]


def node_command(program: Path) -> list[str]:
    """Return the command line that runs a node with the other version, for `sim.local.supervisor.control.start`. Raises
    ClusterError if `program` is no checkout."""
    if not is_dir(program / "node" / "io"):
        raise ClusterError(f"{program}: not a checkout of this project; the folder must contain node/ and consensus/")
    return [*_python(program), "-m", "node.io", "--config", "{config}"]
