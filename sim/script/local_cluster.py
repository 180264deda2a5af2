"""`LocalCluster`: a cluster of real processes on this machine, for scripts, notebooks and tests. The `cluster` commands call it,
too. docs/tutorial/from-python.md shows its use."""

import contextlib
import os
import secrets
import time
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Final, NoReturn, Self

import trio

from node.admin import blocking, connection
from node.admin.errors import NOT_RUNNING, ClusterError
from node.admin.members import leadership
from node.admin.members.changes import WAIT_SECONDS as CHANGE_SECONDS
from node.admin.members.member_changes import Progress
from node.io import fork
from node.io.client.client import Client, open_client
from node.io.client.feed import Feed
from node.io.client.file import CLIENT_FILE, ClusterAddress
from node.io.client.sync import SyncClient
from node.io.client.sync_feed import SyncFeed
from node.io.client.types import Settings
from node.io.config import config
from node.io.config.config import BFT, RAFT
from node.io.file_lookup import exists, is_file
from sim.drill.world import DrillWorld
from sim.foreign import janitor
from sim.linux import require_linux
from sim.local import access, members, operate, results
from sim.local.drill_world import LocalDrillWorld
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.process import now_us
from sim.local.results import ClusterStatus
from sim.local.supervisor.control import CALL_SECONDS, Control, Operation
from sim.local.supervisor.daemon import LOCK_FILE
from sim.local.supervisor.supervisor import Supervisor
from sim.script import groups
from sim.script.cluster import START_SECONDS, ScriptedCluster, quiet, require_ranking
from sim.script.options import (
    ClusterOptions,
    require_count,
    require_folder,
    require_seconds,
    require_seed,
    require_votes,
    shape_of,
)
from sim.script.recording import Recording
from sim.values import plain, plugin_folders
lazy from node.admin.backup import surveying
lazy from sim.check.audit.audit import ArchivedLog
lazy from sim.local import disaster
lazy from sim.script import verification
lazy from sim.script.verification import Verification

_PORT_ATTEMPTS: Final = 3
"""How many sets of ports `up` tries for a new cluster."""
_IN_TEMPORARY: Final = Path("cluster")
"""Where the cluster's folder is within a temporary one."""


class LocalCluster(ScriptedCluster):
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

    _poll_seconds = 0.05

    def __init__(
        self,
        folder: str | os.PathLike[str] | None = None,
        *,
        nodes: int | None = None,
        domains: int | None = None,
        machine: str | type | None = None,
        protocol: str | type | None = None,
        stop: int | None = None,
        lie: int | None = None,
        byzantine: Mapping[str, str] | str | None = None,
        witnesses: int | None = None,
        base_port: int | None = None,
        settings: Mapping[str, Mapping[str, object]] | None = None,
        leaders: str | None = None,
        placement: Sequence[int] | str | None = None,
        seed: int | None = None,
        record: bool = True,
    ) -> None:
        """Check the arguments. Nothing is written or started yet.

        - `folder`: where the cluster's files are kept. None: a temporary folder, which `close` removes. If the folder has a
          cluster, that one is used, and the other arguments must not contradict it.
        - `nodes`, `domains`: by default 5 nodes in 3 power domains; with BFT 4 nodes in a domain each.
        - `placement`: instead of these, the number of nodes in each domain, such as `[3, 1, 1]`.
        - `machine`: `ranking` (default) or `kv`. `protocol`: `raft` (default) or `bft`. For your own, give the class, or its name
          as `module:Class`.
        - `stop`, `lie`: BFT only; how many nodes may fail, and how many of those may be Byzantine.
        - `byzantine`: BFT only; node -> strategy, or a text such as `n2:equivocate`. This also changes an existing cluster.
        - `witnesses`: Raft only; how many of the nodes only vote and store the log.
        - `base_port`: the first of a new cluster's consecutive ports; by default free ones are found.
        - `settings`: tables for every node's configuration, such as `{"storage": {"archive": False}}` or
          `{"ranking": {"max_users": 5_000_000}}`.
        - `leaders`: BFT only; `domains` (default), or `names`, in whose order the members then lead.
        - `seed`: for the random choices of faults, such as what a power cut tears. It does not make real processes repeat a run.
        - `record`: whether the clients record their operations for `verify` and `history`.
        """
        require_linux("LocalCluster")
        self._seeds_of_cuts: Random | None = None  # without a seed, the supervisor draws one for each cut
        if seed is None:
            seed = secrets.randbits(32)
        else:
            seed = require_seed(seed)
            self._seeds_of_cuts = Random(seed)
        super().__init__(seed, Recording(now_us, enabled=record))
        self._given_folder = require_folder(folder)
        self._options = ClusterOptions.read(
            other_processes=True,
            placement=placement,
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
        self._temporary: Path | None = None
        self._attached = False
        self._supervisor: int | None = None  # the one that `close` must stop
        self._starter: fork.Process | None = None  # the process that has started that supervisor
        self._open_clients: set[SyncClient] = set()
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
        folder = self.folder if self._has_folder() else "a temporary folder"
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

    def init(self) -> LocalClusterFolder:
        """Create the cluster's files without starting it, and return what they describe. `up` does this if necessary."""
        if not self.exists:
            self._recording.clear()  # what this object has recorded so far belongs to another cluster
        if self._has_folder():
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
        if outlives and self._given_folder is None:
            raise ClusterError("a cluster in a temporary folder ends with this program; give a folder")
        made = not self.exists
        cluster = self.init() if made else self._prepare_existing()
        for attempts_left in reversed(range(_PORT_ATTEMPTS)):
            try:
                found = operate.up(
                    self.folder, wait=wait, die_with_parent=not detach, parent=parent, node_command=node_command,
                    plugin_folders=plugin_folders([cluster.protocol, cluster.machine]),
                )  # fmt: skip
                break
            except ClusterError:
                # Ports are free when they are chosen, but a cluster that starts at the same time may take them first.
                movable = (made or self._given_folder is None) and self._options.base_port is None
                if not attempts_left or not movable or self.running or not _lacks_a_port(cluster):
                    raise
                cluster = layout.move_ports(self.folder)
        self._supervisor = None if outlives else found["supervisor"]
        self._starter = fork.this_process()
        nodes = [results.NodeAddress(**node) for node in found["nodes"]]
        return results.ClusterStarted(**{**found, "made": made, "folder": cluster.folder, "nodes": nodes})

    def _prepare_existing(self) -> LocalClusterFolder:
        cluster = self._load()
        self._options.check_existing(cluster)
        layout.check_names(cluster.protocol, cluster.machine, len(cluster.nodes))
        if not exists(cluster.folder / CLIENT_FILE):  # made by an earlier version
            layout.write_client_file(cluster)
        if self._options.byzantine is None:
            return cluster
        if self.running:
            raise ClusterError(f"{self.folder}: the cluster is running; `down` first, then `up --byzantine ...`")
        return layout.set_byzantine(
            cluster.folder, self._options.strategies([node.id for node in cluster.nodes], cluster.protocol)
        )

    def down(self) -> results.ClusterStopped:
        """Stop all nodes and the supervisor, and check that no process is left. The files stay, so `verify` and `up` work."""
        supervisor = Control(self.folder.resolve())
        if not supervisor.running:
            self._load()  # for its error: the folder may be wrong
        try:
            return supervisor.down()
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
        if self._given_folder is not None:
            return self._given_folder
        if self._temporary is None:
            raise ClusterError(
                "this cluster has a temporary folder, which exists only inside its `with` block, or from up() until close(); to "
                "look at its files afterwards, give a folder, or call down() inside the block",
                NOT_RUNNING,
            )
        return self._temporary / _IN_TEMPORARY

    def _has_folder(self) -> bool:
        return self._given_folder is not None or self._temporary is not None

    @property
    def exists(self) -> bool:
        """Whether the cluster's files have been created."""
        return self._has_folder() and exists(self.folder / layout.CLUSTER_FILE)

    @property
    def running(self) -> bool:
        """Whether the cluster's supervisor runs. Its nodes may be without power."""
        return self._has_folder() and Control(self.folder).running

    @property
    def nodes(self) -> list[str]:
        """The names of the nodes."""
        return [node.id for node in self._load().nodes]

    @property
    def domains(self) -> dict[str, list[str]]:
        """Power domain -> its nodes."""
        cluster = self._load()
        return {domain: [node.id for node in cluster.of_domain(domain)] for domain in cluster.domains}

    def http_url(self, node: str) -> str:
        """Return the base URL of a node's HTTP interface, such as `http://127.0.0.1:23226`."""
        return self._load().http_url(node)

    def _load(self) -> LocalClusterFolder:
        return layout.load(self.folder)

    def _require_running(self) -> LocalClusterFolder:
        cluster = self._load()
        if not self.running:
            raise Control(cluster.folder).not_running()
        return cluster

    # Clients

    @property
    def address(self) -> ClusterAddress:
        """What a client needs to reach the cluster."""
        return operate.address_of(self._load())

    def feed(self, *, read_own_writes: bool | None = None, at: str | None = None) -> SyncFeed:
        """Return a blocking client of the ranking model. It is closed with the cluster at the latest."""
        _refuse_in_trio("feed")
        require_ranking(self._require_running().machine)
        return SyncFeed.over(self.client(name="feed", at=at), read_own_writes=read_own_writes)

    def client(self, *, name: str = "client", settings: Settings | None = None, at: str | None = None) -> SyncClient:
        """Return a blocking client that sends any command and query. It is closed with the cluster at the latest.

        `at`: a node, or a domain for its first node. The client then uses that node's links, with all their faults, instead of
        those of `clients`. It reaches nobody while that node has no power."""
        _refuse_in_trio("client")
        cluster = self._require_running()
        if at is not None:
            cluster = _seen_from(cluster, groups.nodes_in(self.domains, at)[0])
        made = SyncClient(operate.address_of(cluster), name=name, settings=settings)
        self._keep_until_closed(made)

        async def record(client: Client) -> None:
            self._recording.attach(client, self._recording.unique_name(name), cluster.machine)

        made.run(record)
        return made

    def _keep_until_closed(self, client: SyncClient) -> None:
        """Remember a client for `close`. A script may open one for each request, so forget those that it has closed."""
        self._open_clients.add(client)
        # Several threads may do this at once, so the set is changed in place, and only a copy of it is iterated.
        self._open_clients -= {known for known in self._open_clients.copy() if known.closed}

    def open_feed(self, *, read_own_writes: bool | None = None) -> AbstractAsyncContextManager[Feed]:
        """Like `feed`, for asyncio and trio: `async with cluster.open_feed() as feed`."""
        require_ranking(self._require_running().machine)
        return _as_feed(self.open_client(name="feed"), read_own_writes)

    def open_client(self, *, name: str = "client", settings: Settings | None = None) -> AbstractAsyncContextManager[Client]:
        """Like `client`, for asyncio and trio: `async with cluster.open_client() as client`."""
        return self._open_recorded(self._require_running(), name, settings)

    @contextlib.asynccontextmanager
    async def _open_recorded(self, cluster: LocalClusterFolder, name: str, settings: Settings | None) -> AsyncIterator[Client]:
        async with open_client(operate.address_of(cluster), name=name, settings=settings) as made:
            self._recording.attach(made, self._recording.unique_name(name), cluster.machine)
            yield made

    # Power and processes

    def cut(self, domain: str, *, trap: bool = False, seed: int | None = None, at_once: bool = False) -> results.PowerCut:
        """Cut the power of a domain, or of `all` at once: its links go silent, its processes are killed, and data that was not
        synced may be lost or torn. `seed` decides which. `trap`: wait up to 300 ms for a node to be between a write and its
        fsync, and cut then.

        The call returns half a second after the cut, when the other nodes have had time for an election. With `at_once`, it
        returns as soon as it can, so that the script sees the outage."""
        if seed is None and self._seeds_of_cuts is not None:
            seed = self._seeds_of_cuts.getrandbits(32)
        return self._ask(Supervisor.cut, domain=domain, trap=trap, seed=seed, at_once=at_once)

    def restore(self, domain: str, *, wait: float = START_SECONDS) -> results.PowerRestored:
        """Restore the power of a domain, or of `all` without power, and wait up to `wait` seconds until its nodes serve."""
        return self._ask(Supervisor.restore, domain=domain, wait=wait)

    def battery(self, domain: str, on: bool = True) -> results.BatterySwitched:
        """Tell a domain, or `all`, whether it runs on battery. A Raft leader on battery hands over its leadership."""
        return self._ask(Supervisor.battery, domain=domain, on=on)

    def kill(self, node: str) -> results.NodeKilled:
        """Kill a node's process. Unlike a power cut, this closes its connections and keeps what it has written."""
        return self._ask(Supervisor.kill, node=node)

    def stop(self, node: str) -> results.NodeStopped:
        """Stop a node with SIGTERM."""
        return self._ask(Supervisor.stop, node=node)

    def start(self, node: str, *, wait: float = START_SECONDS) -> results.NodeStarted:
        """Start a node that does not run, and wait up to `wait` seconds until it serves. Raises ClusterError if it ends."""
        return self._ask(Supervisor.start, node=node, wait=wait)

    def _ask[**Arguments, Answer](
        self, method: Operation[Arguments, Answer], /, *args: Arguments.args, **arguments: Arguments.kwargs
    ) -> Answer:
        """Call a method of the supervisor in its process, after checking the arguments that come from the user."""
        require_seconds("wait", arguments.get("wait", 0))
        for name in ("node", "domain"):
            if not isinstance(arguments.get(name, ""), str):
                raise ClusterError(f"{name}={arguments[name]!r}: give its name; the domains and their nodes are {self.domains}")
        return Control(self._load().folder).ask(method, *args, **plain(arguments))

    def _state(self) -> ClusterStatus:
        return self._ask(Supervisor.status)

    def _act[T](self, action: Callable[[DrillWorld], Awaitable[T]]) -> T:
        world = LocalDrillWorld(self._load(), now_us(), self.folder, attached=True)

        async def act() -> T:
            with trio.move_on_after(CALL_SECONDS):
                return await action(world)
            raise ClusterError(f"the supervisor does not answer within {CALL_SECONDS:g} s", NOT_RUNNING)

        return blocking.run(act)

    def _new_label(self, kind: str) -> str:
        return f"{kind}-{secrets.token_hex(4)}"  # other programs may use the same cluster

    # The network

    def silence(self, domain: str) -> results.SilenceResult:
        """Cut a domain off from all nodes and all clients. Its power stays on."""
        return self._ask(Supervisor.silence, domain=domain)

    def unsilence(self, domain: str) -> results.UnsilenceResult:
        """End `silence`."""
        return self._ask(Supervisor.unsilence, domain=domain)

    # Looking and waiting

    def now(self) -> float:
        """Return the time of the machine's monotonic clock in seconds. Results and `history` have it in microseconds."""
        return now_us() / 1e6

    def sleep(self, seconds: float) -> None:
        """Let the cluster run for this long."""
        time.sleep(require_seconds("seconds", seconds))

    def status(self, *, links: bool = False) -> ClusterStatus:
        """Return the power, role and progress of each node. `links`: also the traffic of each link."""
        return operate.status(self.folder, links)

    def logs(self, node: str, lines: int = 20) -> list[str]:
        """Return the last lines that a node has printed. Most are JSON objects."""
        require_count("lines", lines)
        return [line for _, line in operate.last_lines(self.folder, self._load().node(node).id, plain(lines))]

    def draw(self, path: str | os.PathLike[str] = "lanes.html") -> NoReturn:
        """Raises ClusterError."""
        raise ClusterError("real nodes do not record their messages; run the script with VirtualCluster to draw them")

    def verify(self, *, live: bool | None = None) -> Verification:
        """Check that the logs on the disks of all honest nodes agree, that they have every write which this object's clients had
        acknowledged, and that those clients got the right answers. The result is false unless all that holds, and it says what
        was not checked, such as the operations before `first_index` if the nodes have deleted the beginning of the log.
        `live`: check a copy; by default if the cluster runs. With False, a running cluster is refused."""
        # The disks come last, so that they have everything that clients and nodes have reported.
        operations = self.history
        status = self.status() if operations and self.running else None

        def check(log: ArchivedLog) -> Verification:
            cluster = self._load()
            limits = config.Limits(**cluster.settings.get("limits", {}))
            evidence = verification.Evidence(
                log=log,
                operations=operations,
                unrecorded=self._recording.unrecorded,
                status=status,
                protocol=cluster.protocol,
                machine=cluster.machine,
                limits=limits,
                first_state=verification.first_state_of(cluster) if operations else None,
                codes=lambda: verification.codes_of(cluster),
            )
            return verification.verify(evidence)

        return operate.check_log(self.folder, self.running if live is None else live, check)

    # Members, with Raft or BFT. `wait`: seconds that a change may take. `progress` gets a line of text for each step.

    def backup(self, target: str | os.PathLike[str]) -> dict[str, Any]:
        """Write the cluster's state to a new folder, with every write that was acknowledged before. Returns the contents of its
        `backup.toml`. With BFT, `recover` needs the `fingerprint` in it; keep that apart from the backup."""
        return disaster.backup(self.folder, Path(target))

    @classmethod
    def recover(
        cls, backup: str | os.PathLike[str], folder: str | os.PathLike[str], *, trust: str | os.PathLike[str] | None = None
    ) -> Self:
        """Create a new cluster in `folder` with the state of a backup. It is not started yet. `trust`: for BFT, the fingerprint
        that `backup` has returned, or the old cluster's folder."""
        if not is_file(Path(backup) / surveying.BACKUP_FILE):
            raise ClusterError(f"{backup}: not a backup, because it has no {surveying.BACKUP_FILE}")
        layout.require_unused(Path(folder))
        if not isinstance(trust, str | None):
            trust = Path(trust)
        found = disaster.survey(Path(backup), trust=trust)
        if found.committee:
            nodes, domains = shape_of(len(found.committee.members), None, BFT)
        else:
            nodes, domains = shape_of(None, None, RAFT)
        disaster.recover(found, Path(folder), nodes, domains)
        return cls(folder)

    def members(self) -> results.Members:
        """Return the members, and how many more of them may fail."""
        return results.Members(**members.show(self.folder))

    def add(
        self, domain: str | None = None, *, learner: bool = False, witness: bool = False, votes: int = 1, count: int = 1,
        wait: float = CHANGE_SECONDS, progress: Progress = quiet,
    ) -> results.MemberAdded:  # fmt: skip
        """Add a node, by default to the domain with the fewest. A `learner` does not vote until `promote`. A `witness` votes and
        stores the log, but never leads and answers no queries. BFT has neither, and adds `count` nodes in one change."""
        require_seconds("wait", wait)
        if type(plain(count)) is not int or count < 1:
            raise ClusterError(f"count={count!r}: give an integer, at least 1")
        found = members.add(
            self.folder, domain, wait, progress, learner=learner, witness=witness, votes=require_votes(votes), count=plain(count)
        )
        return results.MemberAdded(**found)

    def remove(self, node: str, *more: str, wait: float = CHANGE_SECONDS, progress: Progress = quiet) -> results.MemberRemoved:
        """Remove nodes, which may have failed already, and revoke their certificates. BFT removes them in one change."""
        require_seconds("wait", wait)
        return results.MemberRemoved(**members.remove(self.folder, node, wait, progress, more=more))

    def replace(
        self, node: str, domain: str | None = None, *, new_key: bool = False, wait: float = CHANGE_SECONDS,
        progress: Progress = quiet,
    ) -> results.MemberReplaced:  # fmt: skip
        """Replace a node by a new one with another name, by default in the same domain. With BFT, that needs `new_key`.
        Otherwise the member keeps its name and key: it sets its files aside and fetches the state, and the call returns when it
        signs again."""
        require_seconds("wait", wait)
        return results.MemberReplaced(**members.replace(self.folder, node, domain, wait, progress, new_key=new_key))

    def move_leader(self, node: str, *, wait: float = leadership.WAIT_SECONDS) -> results.LeaderMoved:
        """Make a node the leader of a Raft cluster. It stays so whatever the priorities, until it fails, is slow, or runs on
        battery."""
        require_seconds("wait", wait)
        cluster = access.load(self.folder)
        return blocking.run(leadership.move, connection.connected(cluster), cluster.protocol, str(node), wait)

    def promote(self, node: str, *, wait: float = CHANGE_SECONDS, progress: Progress = quiet) -> results.Members:
        """Let a learner vote."""
        require_seconds("wait", wait)
        return results.Members(**members.promote(self.folder, node, wait, progress))


@contextlib.asynccontextmanager
async def _as_feed(opened: AbstractAsyncContextManager[Client], read_own_writes: bool | None) -> AsyncIterator[Feed]:
    async with opened as client:
        yield Feed(client, read_own_writes=read_own_writes)


def _seen_from(cluster: LocalClusterFolder, node: str) -> LocalClusterFolder:
    """Return the cluster with the ports of a node's own links in place of those for clients."""
    ports = {node: cluster.node(node).listen} | {receiver: port for sender, receiver, port in cluster.links if sender == node}
    return replace(cluster, nodes=tuple(replace(one, client_port=ports[one.id]) for one in cluster.nodes))


def _lacks_a_port(cluster: LocalClusterFolder) -> bool:
    with contextlib.suppress(ClusterError):
        layout.check_ports(cluster)
        return False
    return True


def _refuse_in_trio(method: str) -> None:
    if blocking.in_trio():
        raise ClusterError(f"{method}() gives a blocking client; in trio, write: async with cluster.open_{method}() as {method}")
