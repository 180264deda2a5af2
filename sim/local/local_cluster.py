"""`LocalCluster`: a cluster of real processes on this machine, for scripts, notebooks and tests. The `cluster` commands call it,
too. docs/tutorial/from-python.md shows its use."""

from __future__ import annotations

import contextlib
import math
import os
import secrets
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from itertools import combinations, permutations, product
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from consensus.raft.membership import MAX_VOTES
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.folder import SETTINGS, with_model
from node.io import fork
from node.io.client.client import Client, open_client
from node.io.client.feed import Feed, SyncFeed, open_feed
from node.io.client.file import CLIENT_FILE, ClusterAddress
from node.io.client.sync import SyncClient
from node.io.client.types import Settings
from node.io.config import plugins
from node.io.config.abilities import abilities_of
from node.io.config.config import BFT, BY_DOMAINS, BY_NAMES, RAFT
from node.ranking.commands import RULES_KEY
from node.ranking.switching import MODEL_KEY
from sim.faults.byzantine import naming
from sim.local import blocking, janitor, members, operate, results
from sim.local.folder import layout
from sim.local.folder.layout import Cluster
from sim.local.members import WAIT_SECONDS as CHANGE_SECONDS
from sim.local.members import Progress
from sim.local.results import ClusterStatus
from sim.local.supervisor.control import Answer, Arguments, Control, Operation
from sim.local.supervisor.daemon import LOCK_FILE
from sim.local.supervisor.supervisor import LinkFaults, Supervisor
from sim.scenario.scenario import MAX_NODES

if TYPE_CHECKING:
    from sim.check.audit.audit import AuditReport

START_SECONDS: Final = 10.0
"""How long `restore` and `start` wait by default until nodes serve."""
WAIT_SECONDS: Final = 30.0
"""Default timeout of `wait_for`."""
_POLL_SECONDS: Final = 0.05
_PORT_ATTEMPTS: Final = 3
_IN_TEMPORARY: Final = Path("cluster")


class WaitTimeout(ClusterError):
    """A condition did not become true in time. `last` is the last status that was seen; the message shows it, too."""

    def __init__(self, what: str, seconds: float, last: ClusterStatus) -> None:
        super().__init__(f"waited {seconds:g} s for {what}; last seen:\n{last}", FAILED)
        self.last = last


def shape_of(nodes: int | None, domains: int | None, protocol: str) -> tuple[int, int]:
    """Returns the numbers of nodes and of power domains, with defaults for values that are not given. Raft: 5 nodes in 3 domains.
    BFT: 4 nodes with a domain each, because the loss of a domain counts as the failure of all its nodes. Clusters with fewer than
    3 nodes have a domain for each node. Raises ClusterError if the protocol is a plugin that cannot be loaded."""
    try:
        byzantine = abilities_of(protocol).byzantine
    except plugins.PluginError as error:
        raise ClusterError(str(error)) from None
    if nodes is not None:
        count = nodes
    elif byzantine:
        count = 4
    else:
        count = 5
    if domains is None:
        domains = count if byzantine else min(3, count)
    return count, domains


def require_seconds(name: str, value: object) -> None:
    """Raises ClusterError unless the argument `name` is a duration."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise ClusterError(f"{name}={value!r}: give a number of seconds, at least 0")


def require_count(name: str, value: object) -> None:
    """Raises ClusterError unless the argument `name` is None or an integer that is not negative."""
    if value is not None and (type(value) is not int or value < 0):
        raise ClusterError(f"{name}={value!r}: give an integer, at least 0")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """The arguments of `LocalCluster` that describe the cluster. None: not given. Raises ClusterError for a wrong type."""

    nodes: int | None = None
    domains: int | None = None
    machine: str | None = None
    protocol: str | None = None
    stop: int | None = None
    lie: int | None = None
    byzantine: Mapping[str, str] | str | None = None
    leaders: str | None = None
    witnesses: int | None = None
    base_port: int | None = None
    settings: Mapping[str, Mapping[str, object]] | None = None

    def __post_init__(self) -> None:
        for name in ("nodes", "domains", "stop", "lie", "witnesses", "base_port"):
            require_count(name, getattr(self, name))
        for name in ("machine", "protocol"):
            value = getattr(self, name)
            if not isinstance(value, str | None):
                raise ClusterError(f"{name}={value!r}: give its name as a text; for your own class, 'module:Class'")
            if value is not None and value.startswith("__main__:"):
                raise ClusterError(f"{name}={value!r}: the nodes are other processes and must import it; move it to a module")
        if self.leaders not in (None, BY_DOMAINS, BY_NAMES):
            raise ClusterError(f"leaders={self.leaders!r}: give {BY_DOMAINS!r} or {BY_NAMES!r}")
        byzantine: object = self.byzantine
        if not isinstance(byzantine, Mapping | str | None):
            raise ClusterError(f"byzantine={byzantine!r}: give node -> strategy, such as {{'n2': 'equivocate'}}")
        tables: object = self.settings or {}
        if not isinstance(tables, Mapping) or not all(
            key in SETTINGS and isinstance(one, Mapping) for key, one in tables.items()
        ):
            raise ClusterError(f"settings={tables!r}: give table -> key -> value; the tables are: {', '.join(SETTINGS)}")

    def strategies(self, nodes: list[str], protocol: str) -> dict[str, str]:
        """Return Byzantine node -> its strategy. Raises ClusterError."""
        text = self.byzantine
        if isinstance(text, Mapping):
            text = ",".join(f"{node}:{strategy}" for node, strategy in text.items()) or None
        try:
            return {} if text is None else naming.parse(text, nodes, protocol)
        except (naming.ByzantineSetupError, plugins.PluginError) as error:
            raise ClusterError(str(error)) from None

    def _new(self) -> tuple[int, int, str, str]:
        protocol = RAFT if self.protocol is None else self.protocol
        return *shape_of(self.nodes, self.domains, protocol), "ranking" if self.machine is None else self.machine, protocol

    def _new_strategies(self, nodes: int) -> dict[str, str]:
        return self.strategies([f"n{number}" for number in range(1, min(nodes, MAX_NODES) + 1)], self.protocol or RAFT)

    def check_new(self) -> None:
        """Raises ClusterError if there can be no such cluster. Writes nothing."""
        nodes, domains, machine, protocol = self._new()
        layout.check_options(
            nodes=nodes,
            domains=domains,
            machine=machine,
            protocol=protocol,
            stop=self.stop,
            lie=self.lie,
            byzantine=self._new_strategies(nodes),
            witnesses=self.witnesses or 0,
        )
        if self.leaders is not None and not abilities_of(protocol).has_leader_schedules:
            raise ClusterError(f"--leaders needs --protocol bft; {protocol} chooses its leaders itself, so leave it out")
        with_model(self.settings or {}, machine)

    def create(self, folder: Path) -> Cluster:
        """Create such a cluster. Raises ClusterError."""
        nodes, domains, machine, protocol = self._new()
        return layout.create(
            folder, nodes, domains, machine, base_port=self.base_port, settings=self.settings, protocol=protocol, stop=self.stop,
            lie=self.lie, byzantine=self._new_strategies(nodes), witnesses=self.witnesses or 0,
            leaders=self.leaders or BY_DOMAINS,
        )  # fmt: skip

    def check_existing(self, cluster: Cluster) -> None:
        """Raises ClusterError if a cluster was made with other options. Its members and ports may have changed since."""
        found: dict[str, object] = {name: getattr(cluster, name) for name in ("protocol", "machine", "stop", "lie", "leaders")}
        found["nodes"] = len(cluster.founders or cluster.nodes)
        if not cluster.founders:
            found |= {"domains": len(cluster.domains), "witnesses": sum(place.witness for place in cluster.nodes)}
        pairs = [(name, getattr(self, name), value) for name, value in found.items()]
        tables = {**cluster.settings, "ranking": {MODEL_KEY: 1, RULES_KEY: 1, **cluster.settings.get("ranking", {})}}
        for table, values in (self.settings or {}).items():
            pairs += [(f"{table}.{key}", value, tables.get(table, {}).get(key)) for key, value in values.items()]
        for name, wanted, value in pairs:
            if wanted is not None and wanted != value:
                has = f"the {name} {value}" if name in ("protocol", "machine") else f"{name}={value}, not {wanted}"
                raise ClusterError(f"{cluster.folder}: the cluster there has {has}; give another folder for a new one")


def plugin_folders(cluster: Cluster) -> list[str]:
    """Return the folders from which this process has imported a cluster's plugins. The nodes would not find one that is next to
    the caller's script or test."""
    folders = []
    for name in filter(plugins.is_plugin, (cluster.protocol, cluster.machine)):
        module = name.partition(":")[0]
        if file := getattr(sys.modules.get(module), "__file__", None):
            path = Path(file).absolute()
            folders.append(str(path.parents[module.count(".") + (path.stem == "__init__")]))
    return folders


def _quiet(_: str) -> None:
    """Show no progress."""


class LocalCluster:
    """A cluster of real node processes on this machine.

        with LocalCluster(nodes=3, domains=3) as cluster, cluster.feed() as feed:
            feed.observe("Anna", "Brazil")
            cluster.cut("A")

    The `with` block calls `up` and `close`. The cluster also ends with this program, even if that is killed. The nodes are called
    n1, n2..., the power domains A, B...

    The methods block, raise ClusterError, and may be called from any thread. They also work on a cluster that another program has
    started in the folder, and in a forked child. There, `close` and the end of the `with` block leave the parent's cluster and
    its folder as they are.
    """

    def __init__(
        self,
        folder: str | os.PathLike[str] | None = None,
        *,
        nodes: int | None = None,
        domains: int | None = None,
        machine: str | None = None,
        protocol: str | None = None,
        stop: int | None = None,
        lie: int | None = None,
        byzantine: Mapping[str, str] | str | None = None,
        witnesses: int | None = None,
        base_port: int | None = None,
        settings: Mapping[str, Mapping[str, object]] | None = None,
        leaders: str | None = None,
    ) -> None:
        """Check the arguments. Nothing is written or started yet.

        - `folder`: where the cluster's files are kept. None: a temporary folder, which `close` removes. If the folder has a
          cluster, that one is used, and the other arguments must not contradict it.
        - `nodes`, `domains`: by default 5 nodes in 3 power domains; with BFT 4 nodes in a domain each.
        - `machine`: `ranking` (default), `kv`, or `module:Class`. `protocol`: `raft` (default), `bft`, or `module:Class`.
        - `stop`, `lie`: BFT only; how many nodes may fail, and how many of those may be Byzantine.
        - `byzantine`: BFT only; node -> strategy, or a text such as `n2:equivocate`. This also changes an existing cluster.
        - `witnesses`: Raft only; how many of the nodes only vote and store the log.
        - `base_port`: the first of a new cluster's consecutive ports; by default free ones are found.
        - `settings`: tables for every node's configuration, such as `{"storage": {"archive": False}}` or
          `{"ranking": {"max_users": 5_000_000}}`.
        - `leaders`: BFT only; `domains` (default), or `names`, the schedule of leaders that earlier releases know.
        """
        given: object = folder
        if not isinstance(given, str | os.PathLike | None) or given == "":
            raise ClusterError(f"folder={folder!r}: give a path, or None for a temporary folder; other arguments go by name")
        self._options = ClusterOptions(
            nodes=nodes,
            domains=domains,
            machine=machine,
            protocol=protocol,
            stop=stop,
            lie=lie,
            byzantine=byzantine,
            leaders=leaders,
            witnesses=witnesses,
            base_port=base_port,
            settings=settings,
        )
        self._given = None if folder is None else Path(folder).absolute()
        self._temporary: Path | None = None
        self._attached = False
        self._supervisor: int | None = None  # the one that `close` must stop
        self._starter: fork.Process | None = None  # the process that has started that supervisor
        self._open_clients: list[SyncClient] = []
        if not self.exists:
            self._options.check_new()
        elif self._options != ClusterOptions():  # without options, a cluster with a damaged cluster.toml can still be stopped
            self._options.check_existing(self._load())

    @classmethod
    def attach(cls, folder: str | os.PathLike[str]) -> Self:
        """Use the cluster that runs in a folder. A `with` block neither starts nor stops it."""
        cluster = cls(folder)
        cluster._require_running()
        cluster._attached = True
        return cluster

    def __repr__(self) -> str:
        where = self._given or self._temporary
        folder = self.folder if where else "a temporary folder"
        state = "running" if self.running else "not running"
        return f"<LocalCluster in {folder}, {state}>"

    # Starting and stopping

    def __enter__(self) -> Self:
        if self._attached or self._supervisor is not None:
            return self
        try:
            started = self.up()
            for node, how in started.ended.items():
                warnings.warn(f"{self.folder}: node {node} {how}", RuntimeWarning, stacklevel=2)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            self.close()
        except ClusterError as failure:
            if error is None:
                raise
            if str(failure) != str(error):
                error.add_note(str(failure))

    def init(self) -> Cluster:
        """Create the cluster's files without starting it, and return what they describe. `up` does this if necessary."""
        if self._given is not None or self._temporary is not None:
            return self._options.create(self.folder)
        self._temporary = janitor.make(_IN_TEMPORARY / LOCK_FILE)
        try:
            return self._options.create(self.folder)
        except BaseException:
            self.close()
            raise

    def up(
        self, *, wait: float = operate.UP_SECONDS, detach: bool = False, parent: int | None = None,
        node_command: Sequence[str] | None = None,
    ) -> results.ClusterStarted:  # fmt: skip
        """Start the cluster, and wait up to `wait` seconds until a leader serves; 0: do not wait. If none does, everything is
        stopped again. Nodes that cannot start although the others have a leader are named in the result.

        The cluster ends with this program, or instead with the process `parent`. With `detach`, it runs until `down`. In both of
        these cases `close` leaves it running. `node_command`: see `sim.local.supervisor.control.start`."""
        require_seconds("wait", wait)
        require_count("parent", parent)
        if detach and parent is not None:
            raise ClusterError("give either detach or parent")
        outlives = detach or parent is not None
        if outlives and self._given is None:
            raise ClusterError("a cluster in a temporary folder ends with this program; give a folder")
        made = not self.exists
        cluster = self.init() if made else self._prepare_existing()
        for attempts_left in reversed(range(_PORT_ATTEMPTS)):
            try:
                found = operate.up(
                    self.folder, wait=wait, die_with_parent=not detach, parent=parent, node_command=node_command,
                    plugin_folders=plugin_folders(cluster),
                )  # fmt: skip
                break
            except ClusterError:
                # Ports are free when they are chosen, but a cluster that starts at the same time may take them first.
                movable = (made or self._given is None) and self._options.base_port is None
                if not (attempts_left and movable and not self.running and _lacks_a_port(cluster)):
                    raise
                cluster = layout.move_ports(self.folder)
        self._supervisor = None if outlives else found["supervisor"]
        self._starter = fork.this_process()
        nodes = [results.NodeAddress(**node) for node in found["nodes"]]
        return results.ClusterStarted(**{**found, "made": made, "folder": cluster.folder, "nodes": nodes})

    def _prepare_existing(self) -> Cluster:
        cluster = self._load()
        self._options.check_existing(cluster)
        layout.check_names(cluster.protocol, cluster.machine, len(cluster.nodes))
        if not (cluster.folder / CLIENT_FILE).exists():  # made by an earlier version
            layout.write_client_file(cluster)
        if self._options.byzantine is None:
            return cluster
        if self.running:
            raise ClusterError(f"{self.folder}: the cluster is running; `down` first, then `up --byzantine ...`")
        return layout.set_byzantine(
            cluster.folder, self._options.strategies([place.id for place in cluster.nodes], cluster.protocol)
        )

    def down(self) -> results.ClusterStopped:
        """Stop all nodes and the supervisor, and check that no process is left. The files stay, so `verify` and `up` work."""
        supervisor = Control(self.folder.resolve())
        if not supervisor.running:
            self._load()  # for its error: the folder may be wrong
        try:
            return results.ClusterStopped(**supervisor.down())
        finally:
            if not supervisor.running:
                self._supervisor = None

    def close(self) -> None:
        """Close the clients from `feed` and `client`, stop the cluster if this object has started it, and remove a temporary
        folder. May be called again. Raises ClusterError, after all that, if the supervisor had failed."""
        try:
            while self._open_clients:
                self._open_clients.pop().close()
            if self._supervisor is not None and self._starter == fork.this_process():
                supervisor = Control(self.folder)
                if supervisor.running and supervisor.pid == self._supervisor:
                    self.down()
                elif not supervisor.running and supervisor.end_reason():
                    raise supervisor.not_running()
        finally:
            self._supervisor = None
            temporary, self._temporary = self._temporary, None
            if temporary is not None:
                janitor.remove(temporary)

    # What the cluster consists of

    @property
    def folder(self) -> Path:
        """The cluster's folder. A temporary one exists from `up` until `close`."""
        if self._given is not None:
            return self._given
        if self._temporary is None:
            raise ClusterError(
                "this cluster has a temporary folder, which exists only inside its `with` block, or from up() until close(); to "
                "look at its files afterwards, give a folder, or call down() inside the block",
                NOT_RUNNING,
            )
        return self._temporary / _IN_TEMPORARY

    @property
    def exists(self) -> bool:
        """Whether the cluster's files have been created."""
        return (self._given or self._temporary) is not None and (self.folder / layout.CLUSTER_FILE).exists()

    @property
    def running(self) -> bool:
        """Whether the cluster's supervisor runs. Its nodes may be without power."""
        return (self._given or self._temporary) is not None and Control(self.folder).running

    @property
    def nodes(self) -> list[str]:
        """The names of the nodes."""
        return [place.id for place in self._load().nodes]

    @property
    def domains(self) -> dict[str, list[str]]:
        """Power domain -> its nodes."""
        cluster = self._load()
        return {domain: [place.id for place in cluster.of_domain(domain)] for domain in cluster.domains}

    def domain_of(self, node: str) -> str:
        """Return a node's power domain."""
        return self._load().node(node).domain

    def http_url(self, node: str) -> str:
        """Return the base URL of a node's HTTP interface, such as `http://127.0.0.1:23226`."""
        return self._load().http_url(node)

    def _load(self) -> Cluster:
        return layout.load(self.folder)

    def _require_running(self) -> Cluster:
        cluster = self._load()
        if not self.running:
            raise Control(cluster.folder).not_running()
        return cluster

    # Clients

    @property
    def address(self) -> ClusterAddress:
        """What a client needs to reach the cluster."""
        return operate.address_of(self._load())

    def feed(self, *, read_own_writes: bool = True) -> SyncFeed:
        """Return a blocking client of the ranking model. It is closed with the cluster at the latest."""
        _refuse_in_trio("feed")
        feed = SyncFeed(self._ranking_address(), read_own_writes=read_own_writes)
        self._open_clients.append(feed.client)
        return feed

    def client(self, *, name: str = "client", settings: Settings | None = None) -> SyncClient:
        """Return a blocking client that sends any command and query. It is closed with the cluster at the latest."""
        _refuse_in_trio("client")
        to = operate.address_of(self._require_running())
        made = SyncClient(to.members, to.tls, cluster=to.cluster, name=name, settings=settings, signing=to.signing)
        self._open_clients.append(made)
        return made

    def open_feed(self, *, read_own_writes: bool = True) -> AbstractAsyncContextManager[Feed]:
        """Like `feed`, for trio: `async with cluster.open_feed() as feed`."""
        return open_feed(self._ranking_address(), read_own_writes=read_own_writes)

    def open_client(self, *, name: str = "client", settings: Settings | None = None) -> AbstractAsyncContextManager[Client]:
        """Like `client`, for trio: `async with cluster.open_client() as client`."""
        to = operate.address_of(self._require_running())
        return open_client(to.members, to.tls, cluster=to.cluster, name=name, settings=settings, signing=to.signing)

    def _ranking_address(self) -> ClusterAddress:
        cluster = self._require_running()
        if cluster.machine != "ranking":
            raise ClusterError(f"a feed needs the machine 'ranking', and this cluster has {cluster.machine!r}; use client()")
        return operate.address_of(cluster)

    # Power and processes

    def cut(self, domain: str, *, trap: bool = False, seed: int | None = None) -> results.PowerCut:
        """Cut the power of a domain, or of `all` at once: its links go silent, its processes are killed, and data that was not
        synced may be lost or torn. `seed` decides which. `trap`: wait up to 300 ms for a node to be between a write and its
        fsync, and cut then."""
        return results.PowerCut.read(self._ask(Supervisor.cut, domain=domain, trap=trap, seed=seed))

    def restore(self, domain: str, *, wait: float = START_SECONDS) -> results.PowerRestored:
        """Restore the power of a domain, or of `all` without power, and wait up to `wait` seconds until its nodes serve."""
        return results.PowerRestored(**self._ask(Supervisor.restore, domain=domain, wait=wait))

    def battery(self, domain: str, on: bool = True) -> results.BatterySwitched:
        """Tell a domain, or `all`, whether it runs on battery. A Raft leader on battery hands over its leadership."""
        return results.BatterySwitched(**self._ask(Supervisor.battery, domain=domain, on=on))

    def kill(self, node: str) -> results.NodeKilled:
        """Kill a node's process. Unlike a power cut, this closes its connections and keeps what it has written."""
        return results.NodeKilled(**self._ask(Supervisor.kill, node=node))

    def stop(self, node: str) -> results.NodeStopped:
        """Stop a node with SIGTERM."""
        found = self._ask(Supervisor.stop, node=node)
        return results.NodeStopped(found["node"], found["killed"], results.ProcessExit.read(found["exit"]))

    def start(self, node: str, *, wait: float = START_SECONDS) -> results.NodeStarted:
        """Start a node that does not run, and wait up to `wait` seconds until it serves. Raises ClusterError if it ends."""
        return results.NodeStarted(**self._ask(Supervisor.start, node=node, wait=wait))

    def _ask(self, method: Operation[Arguments, Answer], /, *args: Arguments.args, **arguments: Arguments.kwargs) -> Answer:
        require_seconds("wait", arguments.get("wait", 0))
        for name in ("node", "domain"):
            if not isinstance(arguments.get(name, ""), str):
                raise ClusterError(f"{name}={arguments[name]!r}: give its name; the domains and their nodes are {self.domains}")
        return Control(self._load().folder).ask(method, *args, **arguments)

    # The network

    def partition(self, *groups: str | Iterable[str], one_way: bool = False) -> results.Partition:
        """Cut the links between groups of nodes until `heal`. A group is a node, a domain, or a list of these. The nodes that are
        not named form the last group, so `partition("n1")` isolates n1. Clients still reach every node.

        `one_way`: drop only what a group sends to later groups."""
        cluster = self._load()
        sides = [_nodes_of(cluster, group) for group in groups]
        named = [node for side in sides for node in side]
        if twice := sorted({node for node in named if named.count(node) > 1}):
            raise ClusterError(f"a node can be in one group only; named twice: {', '.join(twice)}")
        if rest := [place.id for place in cluster.nodes if place.id not in named]:
            sides.append(rest)
        if len(sides) == 1 and named:
            raise ClusterError("a partition needs two or more groups, but this one has all nodes; name only those of one side")
        if len(sides) < 2 or not all(sides):
            raise ClusterError("a partition needs two or more groups, none of them empty, such as partition(['n1', 'n2'])")
        directed = combinations(sides, 2) if one_way else permutations(sides, 2)
        pairs = [pair for senders, receivers in directed for pair in product(senders, receivers)]
        laid = self._ask(LinkFaults.partition, label=f"partition-{secrets.token_hex(4)}", pairs=pairs)
        return results.Partition(**laid, pairs=pairs)

    def heal(self, partition: results.Partition | None = None) -> list[results.HealedPartition]:
        """End a partition, or all of them."""
        given: object = partition
        if not isinstance(given, results.Partition | None):
            raise ClusterError(f"heal({given!r}): give what partition() has returned, or nothing to heal all")
        if partition is None:
            labels = [label for label, fault in self._ask(Supervisor.status)["faults"].items() if fault["kind"] == "partition"]
        else:
            labels = [partition.label]
        healed = [self._ask(LinkFaults.heal, label=label) for label in labels]
        return [results.HealedPartition(one["label"], one["healed_at"], one["counts"].get("dropped_bytes", 0)) for one in healed]

    def silence(self, domain: str) -> results.SilenceResult:
        """Cut a domain off from all nodes and all clients. Its power stays on."""
        return results.SilenceResult(**self._ask(Supervisor.silence, domain=domain))

    def unsilence(self, domain: str) -> results.UnsilenceResult:
        """End `silence`."""
        return results.UnsilenceResult(**self._ask(Supervisor.unsilence, domain=domain))

    # Looking and waiting

    def status(self, *, links: bool = False) -> ClusterStatus:
        """Return the power, role and progress of each node. `links`: also the traffic of each link."""
        return ClusterStatus.read(operate.status(self.folder, links))

    def wait_for(
        self, condition: Callable[[ClusterStatus], object], *, timeout: float = WAIT_SECONDS, what: str = "the condition"
    ) -> ClusterStatus:
        """Poll the status until `condition(status)` is true, and return that status. Raises WaitTimeout after `timeout` seconds;
        `what` names the condition in its message."""
        require_seconds("timeout", timeout)
        given: object = condition
        if not callable(given):
            raise ClusterError(f"wait_for({given!r}): give a function of the status, such as lambda status: status.leader")
        deadline = time.monotonic() + timeout
        while not condition(status := self.status()):
            if time.monotonic() >= deadline:
                raise WaitTimeout(what, timeout, status)
            time.sleep(_POLL_SECONDS)
        return status

    def leader(self, *, timeout: float = WAIT_SECONDS) -> str:
        """Return the leader, after waiting for one if necessary. With Raft, a leader counts only if a majority follows it and is
        not partitioned from it. With BFT, this is the leader of the current round, which changes with every block."""
        found = self.wait_for(lambda status: status.leader, timeout=timeout, what="a leader").leader
        assert found is not None
        return found

    def wait_caught_up(self, *, timeout: float = WAIT_SECONDS) -> ClusterStatus:
        """Wait until there is a leader, and every honest node that runs has applied all that was committed before. A BFT
        member must also have rejoined."""
        target: int | None = None

        def caught_up(status: ClusterStatus) -> bool:
            nonlocal target
            running = [node.status for node in status.nodes.values() if node.pid is not None and not node.lies]
            answers = [answer for answer in running if answer is not None]
            if status.leader is None or not answers or len(answers) < len(running):
                return False
            if target is None:
                # A new Raft leader has all committed entries, but does not know yet that they are committed.
                leading = status.nodes[status.leader].status
                known = leading.last_index if leading is not None and leading.role == "leader" else 0
                target = max(known, *(answer.commit_index for answer in answers))
            return all(answer.applied_index >= target and not answer.rejoining for answer in answers)

        return self.wait_for(caught_up, timeout=timeout, what="all running nodes to catch up")

    def logs(self, node: str, lines: int = 20) -> list[str]:
        """Return the last lines that a node has printed. Most are JSON objects."""
        require_count("lines", lines)
        return [line for _, line in operate.last_lines(self.folder, self._load().node(node).id, lines)]

    def verify(self, *, live: bool | None = None) -> AuditReport:
        """Compare the logs on the disks of all honest nodes. The report's `passed` says whether they agree, with no entry corrupt
        or missing. `live`: check a copy; by default if the cluster runs. With False, a running cluster is refused."""
        return operate.verify(self.folder, self.running if live is None else live)

    # Members. These need Raft. `wait`: seconds that a change may take. `progress` gets a line of text for each step.

    def backup(self, target: str | os.PathLike[str]) -> dict[str, Any]:
        """Write the cluster's state to a new folder, with every write that was acknowledged before. Returns the contents of its
        `backup.toml`. With BFT, `recover` needs the `fingerprint` in it; keep that apart from the backup."""
        from sim.local import disaster  # here, because it loads much of the node

        return disaster.backup(self.folder, Path(target))

    @classmethod
    def recover(
        cls, backup: str | os.PathLike[str], folder: str | os.PathLike[str], *, trust: str | os.PathLike[str] | None = None
    ) -> Self:
        """Create a new cluster in `folder` with the state of a backup. It is not started yet. `trust`: for BFT, the fingerprint
        that `backup` has returned, or the old cluster's folder."""
        from sim.local import disaster

        if not (Path(backup) / disaster.BACKUP_FILE).is_file():
            raise ClusterError(f"{backup}: not a backup, because it has no {disaster.BACKUP_FILE}")
        layout.require_unused(Path(folder))
        found = disaster.survey(Path(backup), trust=trust if isinstance(trust, str | None) else Path(trust))
        nodes = len(found.committee.members) if found.committee else None
        disaster.recover(found, Path(folder), *shape_of(nodes, None, BFT if found.committee else RAFT))
        return cls(folder)

    def members(self) -> results.Members:
        """Return the members, and how many more of them may fail."""
        return results.Members(**members.show(self.folder))

    def add(
        self, domain: str | None = None, *, learner: bool = False, witness: bool = False, votes: int = 1,
        wait: float = CHANGE_SECONDS, progress: Progress = _quiet,
    ) -> results.MemberAdded:  # fmt: skip
        """Add a node, by default to the domain with the fewest. A `learner` does not vote until `promote`. A `witness` votes and
        stores the log, but never leads and answers no queries."""
        require_seconds("wait", wait)
        if type(votes) is not int or not 1 <= votes <= MAX_VOTES:
            raise ClusterError(f"votes={votes!r}: a node has 1 to {MAX_VOTES} votes")
        found = members.add(self.folder, domain, wait, progress, learner=learner, witness=witness, votes=votes)
        return results.MemberAdded(**found)

    def remove(self, node: str, *, wait: float = CHANGE_SECONDS, progress: Progress = _quiet) -> results.MemberRemoved:
        """Remove a node, which may have failed already, and revoke its certificate."""
        require_seconds("wait", wait)
        return results.MemberRemoved(**members.remove(self.folder, node, wait, progress))

    def replace(
        self, node: str, domain: str | None = None, *, wait: float = CHANGE_SECONDS, progress: Progress = _quiet
    ) -> results.MemberReplaced:
        """Replace a node by a new one with another name, by default in the same domain. A BFT member keeps its name and
        key instead: it sets its files aside and fetches the state. The call returns when it signs again."""
        require_seconds("wait", wait)
        return results.MemberReplaced(**members.replace(self.folder, node, domain, wait, progress))

    def promote(self, node: str, *, wait: float = CHANGE_SECONDS, progress: Progress = _quiet) -> results.Members:
        """Let a learner vote."""
        require_seconds("wait", wait)
        return results.Members(**members.promote(self.folder, node, wait, progress))


def _nodes_of(cluster: Cluster, group: object) -> list[str]:
    """Return the nodes of a group of `LocalCluster.partition`."""
    if isinstance(group, Iterable) and not isinstance(group, str):
        return list(dict.fromkeys(node for part in group for node in _nodes_of(cluster, part)))
    found = [place.id for place in cluster.nodes if group in (place.id, place.domain)]
    if not found:
        known = [*(place.id for place in cluster.nodes), *cluster.domains]
        raise ClusterError(f"there is no node or domain {group!r}; there are: {', '.join(known)}")
    return found


def _lacks_a_port(cluster: Cluster) -> bool:
    with contextlib.suppress(ClusterError):
        layout.check_ports(cluster)
        return False
    return True


def _refuse_in_trio(method: str) -> None:
    if blocking.in_trio():
        raise ClusterError(f"{method}() gives a blocking client; in trio, write: async with cluster.open_{method}() as {method}")
