"""Starts a local cluster, and reads its status, its logs and its disks. Errors are raised as ClusterError. `node.admin` has the
operations that also work on a deployed cluster."""

import contextlib
import os
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TextIO

import trio

from consensus.quorum import has_majority
from node import ranking
from node.admin import blocking, connection, proofs
from node.admin.awaited_members import explain_rejoining
from node.admin.deployment import files as deployment
from node.admin.due_switches import due_switches
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.known_committees import folders_of_others
from node.admin.statuses import ask_statuses
from node.formats import NewerFormat
from node.io import private_files
from node.io.client.client import Client
from node.io.client.file import ClusterAddress
from node.io.client.types import ClientError, NodeUnavailable
from node.io.config import plugins
from node.io.file_lookup import exists, is_dir
from node.protocol import Consistency
from node.ranking import queries
from node.ranking.compiling.groups import OF_NEW_CLUSTERS
from node.replica.finality import ProofResult
from node.replica.status import StatusFields, is_rejoining
from node.storage.journal import JournalVersion
from sim.faults.byzantine.lie_counts import LIES_FILE, read_lies
from sim.local import access
from sim.local.conclusions import with_conclusions
from sim.local.folder import layout
from sim.local.folder.layout import UP_SECONDS as UP_SECONDS
from sim.local.folder.layout import LocalClusterFolder
from sim.local.network.links import OUTSIDE
from sim.local.process import older_log
from sim.local.results import ClusterStatus, NodeStatus, ReplicaStatus
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor
lazy from sim.check.audit.audit import ArchivedLog, AuditReport
lazy from sim.check.audit.folders import Source, read_folder
lazy from sim.check.audit.live import read_live
lazy from sim.check.audit.sources import source_of

STATUS_SECONDS: Final = 0.7
"""How long a node may take to answer a status request."""
_REPLAY_POLL_SECONDS: Final = 0.1
_FIRST_COMMAND_SECONDS: Final = 2.0


def connected(cluster: LocalClusterFolder) -> AbstractAsyncContextManager[Client]:
    """Open a client of a running local cluster (`node.admin.connection.connected`)."""
    return connection.connected(access.of_local(cluster))


def address_of(cluster: LocalClusterFolder) -> ClusterAddress:
    """Return what a client needs to know about a cluster."""
    return access.of_local(cluster).address


# Starting a cluster and its status


def up(
    folder: Path, *, wait: float = UP_SECONDS, die_with_parent: bool = False, parent: int | None = None,
    node_command: Sequence[str] | None = None, plugin_folders: Sequence[str] = (),
) -> dict[str, Any]:  # fmt: skip
    """Start the cluster in a folder and wait until a leader serves. `wait`: how many seconds to wait; 0: do not wait.
    `control.start` describes the other parameters.

    Some nodes may end during the start. `ended` and `warnings` in the result name them if the others can elect a leader. If they
    cannot, or if no leader serves in time, all nodes are stopped and the error says why. `warnings` also names nodes that do not
    serve in time although there is a leader.
    """
    layout.undo_unfinished_change(folder)
    cluster = layout.load(folder)
    warnings = layout.warnings(cluster)
    if cluster.machine == "ranking" and node_command is None:
        # After an installation, the nodes would otherwise compile the model while `wait` runs out.
        ranking.warm(groups=OF_NEW_CLUSTERS)
    pid = control.start(
        cluster.folder, die_with_parent=die_with_parent, parent=parent, node_command=node_command, plugin_folders=plugin_folders
    )
    ended: dict[str, str] = {}
    late: list[str] = []
    if wait > 0:
        try:
            ended, late = blocking.run(_await_leader, cluster, wait)
            if cluster.founders and not cluster.has_committee:
                warnings = [*dict.fromkeys(warnings + blocking.run(_voter_warnings, cluster))]
        except BaseException:
            with contextlib.suppress(ClusterError):
                Control(cluster.folder).down()
            raise
    return {
        "folder": str(cluster.folder),
        "cluster": cluster.cluster,
        "machine": cluster.machine,
        "protocol": cluster.protocol,
        "supervisor": pid,
        "warnings": warnings + _missing(ended, late, wait),
        "ended": ended,
        "nodes": [
            {"node": one.id, "domain": one.domain, "http": cluster.http_url(one.id), "lies": one.lies or None}
            for one in cluster.nodes
        ],
    }


async def _voter_warnings(cluster: LocalClusterFolder) -> list[str]:
    """Return the warnings about the voters of a cluster whose members have changed, so that only the log says who votes."""
    async with connected(cluster) as client:
        with contextlib.suppress(NodeUnavailable):
            await client.wait_connected(1, leader=True, timeout_s=3)
            return layout.voter_warnings(cluster, (await client.status(client.leader or ""))["members"])
    return []


def _may_elect(cluster: LocalClusterFolder, gone: Collection[str]) -> bool:
    """Return whether a leader can be elected while the nodes `gone` do not run. True if that is not certain."""
    names = [place.id for place in cluster.nodes]
    if cluster.has_committee:
        return sum(place.id in gone for place in cluster.seated) <= cluster.stop
    if plugins.is_plugin(cluster.protocol):
        return not plugins.protocol(cluster.protocol).stopped_without(names, gone)
    if cluster.founders:  # the members have changed: some nodes may be learners, and only the log says which
        return len(gone) < len(names)
    return has_majority([place.id for place in cluster.nodes for _ in range(place.votes)], set(names) - set(gone))


def _missing(ended: Mapping[str, str], late: Sequence[str], wait: float) -> list[str]:
    """Return a warning for each node that does not serve."""
    return [
        *(f"node {name} is not running: it {text}" for name, text in ended.items()),
        *(f"node {name} is still starting after {wait:g} s; `status` shows when it serves" for name in late),
    ]


def _describe_gone(gone: Mapping[str, str]) -> list[str]:
    return [f"node {name} {how}" for name, how in gone.items()]


async def _await_leader(cluster: LocalClusterFolder, seconds: float) -> tuple[dict[str, str], list[str]]:
    """Wait until there is a leader and all running nodes serve. After `seconds`, a leader is enough. Returns node -> how it
    ended, for the nodes that no longer run, and the names of those that do not serve yet."""
    supervisor = Control(cluster.folder)
    problem = "no node answered"
    gone: dict[str, str] = {}
    async with connected(cluster) as client:
        with trio.move_on_after(seconds):
            while True:
                nodes = (await supervisor.aask(Supervisor.status)).nodes
                exits = {name: node.last_exit for name, node in nodes.items() if node.phase == "exited"}
                gone = {name: last.describe() for name, last in exits.items() if last is not None}
                if not _may_elect(cluster, gone):
                    raise ClusterError("; ".join(_describe_gone(gone)), FAILED)
                if plugins.is_plugin(cluster.machine) and await _is_replaying(client, nodes.keys() - gone.keys()):
                    await trio.sleep(_REPLAY_POLL_SECONDS)
                    continue
                try:
                    # Wait only for the members that the leader names. Other nodes may run, too, if a change of the members was
                    # interrupted.
                    await client.wait_connected(1, leader=True, timeout_s=0.2)
                    running = (nodes.keys() - gone.keys()).intersection(client.members)
                    await client.wait_connected(len(running), leader=True, timeout_s=0.2)
                    if "ranking" in cluster.settings:
                        await _await_first_command(client)
                    if plugins.is_plugin(cluster.machine) and await _is_replaying(client, running):
                        continue
                    if cluster.has_committee:  # each member that answers counts as a leader
                        await _refuse_older_copies(cluster, client, gone)
                    return gone, []
                except NodeUnavailable as error:
                    problem = str(error)
                    await _refuse_older_copies(cluster, client, gone)
        late = [name for name in client.members if name not in gone and name not in client.connected]
        # With BFT, every node that answers counts as a leader for the client.
        if client.leader in client.connected and _may_elect(cluster, [*gone, *late]):
            return gone, late
    raise ClusterError("; ".join([f"no leader served within {seconds:g} s: {problem}", *_describe_gone(gone)]), NOT_RUNNING)


async def _refuse_older_copies(cluster: LocalClusterFolder, client: Client, gone: Collection[str]) -> None:
    """Raise ClusterError if so many nodes run on older copies of their disks that they can never rejoin."""
    connected = sorted(client.connected)
    answers = await ask_statuses(client, lambda: connected, timeout_s=STATUS_SECONDS) if connected else {}
    statuses = {name: answer for name, answer in answers.items() if not isinstance(answer, str)}
    rejoining = [name for name, status in statuses.items() if is_rejoining(status)]
    if not _may_elect(cluster, {*gone, *rejoining}):
        raise ClusterError("; ".join(explain_rejoining({**statuses, **dict.fromkeys(gone)}, has_leader=False)), FAILED)


async def _is_replaying(client: Client, running: Collection[str]) -> bool:
    """Return whether a node with a user's machine is still checking its replay. Raises ClusterError if all nodes have had to stop
    theirs, so that none can repair another."""
    answers = await ask_statuses(client, lambda: running, timeout_s=1.0) if running else {}
    statuses = [answer for answer in answers.values() if not isinstance(answer, str)]
    of_full_nodes = [status for status in statuses if not status.get("witness")]
    if of_full_nodes and len(statuses) == len(running) and all(status.get("replay_problem") for status in of_full_nodes):
        first = min(of_full_nodes, key=lambda status: status["node"])
        raise ClusterError(f"no node can serve. On {first['node']}, {first['replay_problem']}", FAILED)
    return any(status.get("replay_finished") is False and not status.get("replay_problem") for status in of_full_nodes)


async def _await_first_command(client: Client) -> None:
    """Wait a moment until a new cluster has its model. Writes need not wait for that, but a question about the model does."""
    with trio.move_on_after(_FIRST_COMMAND_SECONDS), contextlib.suppress(ClientError):
        while True:
            stats = queries.decode_stats((await client.query(queries.stats(), Consistency.LINEARIZABLE)).result)
            if stats.get("model") != 1 or stats["users"] or stats["items"]:
                return
            await trio.sleep(0.02)


def status(folder: Path, links: bool = False) -> ClusterStatus:
    """Return what the supervisor knows, and what each running node answers. `links`: with the counts of the network links."""
    cluster = layout.load(folder)
    state = Control(cluster.folder).ask(Supervisor.status, links=links)
    # The supervisor may still be stopping a node that was removed from the cluster, and from its folder.
    members = {place.id for place in cluster.nodes}
    processes = {name: node for name, node in state.nodes.items() if name in members}
    running = [name for name, node in processes.items() if node.pid is not None]

    async def ask() -> dict[str, StatusFields | str]:
        where = access.of_local(around_faults(cluster, state))
        async with connection.connected(where, follow=False) as client:
            return await ask_statuses(client, lambda: running, STATUS_SECONDS)

    answers = blocking.run(ask)
    nodes: dict[str, NodeStatus] = {}
    for name, node in processes.items():
        answer, strategy = answers.get(name), cluster.node(name).lies
        nodes[name] = replace(
            node,
            http=cluster.http_url(name),
            status=ReplicaStatus.read(answer) if isinstance(answer, dict) else None,
            error=answer if isinstance(answer, str) else None,
            lies=strategy or None,
            lies_told=read_lies(cluster.node_folder(name) / LIES_FILE) if strategy else None,
        )
    reported = [answer for answer in answers.values() if not isinstance(answer, str)]
    due = due_switches(reported, cluster.folder.resolve(), is_local=True)
    state = replace(state, nodes=nodes, folder=cluster.folder, due_switches=due)
    return with_conclusions(state, cluster.protocol, cluster.stop, in_turn=cluster.has_committee)


def around_faults(cluster: LocalClusterFolder, state: ClusterStatus) -> LocalClusterFolder:
    """Return the cluster with direct addresses for the nodes whose links to clients have a fault. Whoever has caused the fault
    wants to see what those nodes do meanwhile. A silenced domain stays out of reach."""
    disturbed = {end for fault in state.faults.values() for pair in fault.pairs if OUTSIDE in pair for end in pair}
    silenced = {*domain.nodes for domain in state.domains.values() if domain.silenced}
    direct = disturbed - silenced
    places = (replace(place, client_port=place.listen) if place.id in direct else place for place in cluster.nodes)
    return replace(cluster, nodes=tuple(places))


# Logs and verification


def last_lines(folder: Path, node: str | None, count: int) -> Iterator[tuple[str, str]]:
    """Yield (node, line) for the last lines of one node's log, or of every node's."""
    cluster = layout.load(folder)
    for place in [cluster.node(node)] if node else cluster.nodes:
        path = cluster.node_folder(place.id) / "log.jsonl"
        last: deque[str] = deque(maxlen=count)
        for part in filter(exists, (older_log(path), path)):
            with part.open(encoding="utf-8", errors="replace") as log:
                last.extend(log)
        for line in last:
            yield place.id, line.rstrip("\n")


async def follow(folder: Path, node: str | None, count: int, show: Callable[[str, str], None]) -> None:
    """Call `show(node, line)` for the last `count` lines of each log, and then for every new line, until cancelled."""
    cluster = layout.load(folder)
    open_logs: dict[str, TextIO] = {}
    part: dict[str, str] = {}  # node -> the beginning of a line that is still being written
    with contextlib.ExitStack() as stack:
        for place in [cluster.node(node)] if node else cluster.nodes:
            path = cluster.node_folder(place.id) / "log.jsonl"
            path.touch(private_files.FILE_MODE)
            open_logs[place.id] = stack.enter_context(path.open(encoding="utf-8", errors="replace"))
            last = deque(open_logs[place.id], count + 1)
            part[place.id] = last.pop() if last and not last[-1].endswith("\n") else ""
            if len(last) > count:
                last.popleft()
            for line in last:
                show(place.id, line.rstrip("\n"))
        while True:
            for name, log in open_logs.items():
                if os.fstat(log.fileno()).st_size < log.tell():  # the log was rotated
                    log.seek(0)
                *whole, part[name] = (part[name] + log.read()).split("\n")
                for line in whole:
                    show(name, line)
            await trio.sleep(0.1)


def verify(folder: Path, live: bool = False) -> AuditReport:
    """Check the logs on the disks of all honest nodes: they must agree, with no entry corrupt or missing.

    `live`: check while the cluster runs; the last entries of a node may then be incomplete. Without `live`, the cluster
    must be stopped.
    """
    return check_log(folder, live, lambda log: log.report)


def check_log[T](folder: Path, live: bool, check: Callable[[ArchivedLog], T]) -> T:
    """Call `check` with the log on which the disks of all honest nodes agree, and return its result. `live`: see `verify`;
    `check` is then called again if a node deletes a file that it needs."""
    cluster = layout.load(folder)
    supervisor = Control(cluster.folder)
    if supervisor.running and not live:
        raise ClusterError(
            f"{cluster.folder}: the cluster is running (supervisor's pid: {supervisor.pid}); `down` first, or add --live"
        )
    folders = cluster.data_folders()
    if cluster.has_committee:
        folders |= folders_of_others(cluster, folders)  # the first entries may be only on the disks of those who have left
    folders = {name: path for name, path in folders.items() if name not in cluster.byzantine}
    missing = [name for name, path in folders.items() if not is_dir(path)]
    if missing:
        raise ClusterError(f"{cluster.folder}: no data folder for {', '.join(missing)}", FAILED)
    origin = None if cluster.origin is None else (cluster.origin.index, bytes.fromhex(cluster.origin.chain))

    def check_with(read_journal: Source) -> T:
        return check(ArchivedLog(folders, source_of(cluster.protocol, read_journal), len(cluster.nodes), origin))

    try:
        return read_live(folders.values(), check_with) if live else check_with(read_folder)
    except (JournalVersion, NewerFormat) as error:
        raise ClusterError(f"{cluster.folder}: {error}") from None


def verify_proof(folder: Path, proof: Path) -> ProofResult:
    """Check a proof that an entry of a BFT cluster's log is final. The committee (the members and how many may fail) and the
    public keys are read from the folder of a local or a deployed cluster. Contacts no node."""
    if (deployed := deployment.load(folder)) is not None:
        return proofs.verify_for_deployed(proof, deployed)
    try:
        cluster = layout.load(folder)
    except layout.NotLocal:
        raise ClusterError(f"{folder}: a client's folder lacks the members' public keys; give the operator's folder") from None
    proofs.require_proofs(folder, cluster.protocol)
    return proofs.verify(proof, cluster.committee(), cluster.public_keys(), cluster)
