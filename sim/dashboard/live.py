"""Follows the cluster in a folder through cuts, restarts and drills, and turns what it learns into frames.

Normally the cluster is polled: its supervisor for power, processes and links, and each node for its own status. While a drill
uses the cluster, its recording is read instead, so that the drill is not disturbed. Of a deployed cluster, only the nodes can be
asked.
"""

import contextlib
import random
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import trio

from node.admin.access import Access
from node.admin.connection import connected
from node.admin.deployed_status import UNREADABLE, is_readable
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.io.client.client import Client
from node.io.client.types import ClientError, NodeUnavailable
from node.io.config.config import Member
from node.ranking import commands, queries
from sim.dashboard.board import KINDS, STEP_US, Board
from sim.dashboard.feed import Feed
from sim.dashboard.recording import Follower, nodes_of
from sim.faults.catalogue import cuts_links
from sim.json_lines import NewLines
from sim.local import access
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, LocalClusterFolder, LocalNode, running_drill
from sim.local.folder.ports import HOST
from sim.local.process import now_us
from sim.local.supervisor.control import Control
from sim.local.supervisor.daemon import EVENTS_FILE
from sim.local.supervisor.supervisor import LinkFaults, Supervisor
from sim.report.run_folder import sample

STEP_S: Final = STEP_US / 1e6
POLL_S: Final = 0.5
"""How long a node may take to answer a status request."""
SUPERVISOR_S: Final = 2.0
"""How long the supervisor may take to answer."""
PAST_EVENTS_BYTES: Final = 64 << 10
"""How many bytes of older events are read at the start."""
CONNECTING: Final = "connecting"
SPOILS_DRILL: Final = "A drill uses this cluster. Switching power or links now would spoil its result."


class LiveCluster:
    """The cluster in a folder, whether it runs or not."""

    def __init__(self, folder: Path, feed: Feed, runnable: Callable[[str], str] = str) -> None:
        """`runnable`: completes commands in a text so that they can be copied and run."""
        self.folder = folder
        self.feed = feed
        self._runnable = runnable
        self._control = Control(folder)
        self._board = Board(domains={})
        self._session: tuple[trio.Nursery, Client] | None = None
        self._load = trio.CancelScope()
        self._load_until = 0.0
        self._events = NewLines(folder / EVENTS_FILE)
        self._tell(CONNECTING)

    async def run(self) -> None:
        """Follow the cluster until cancelled."""
        over = ""
        while True:
            try:
                where = access.load(self.folder)
                if not where.local:
                    return await self._observe_deployed(where)
                cluster = layout.load(self.folder)
                self._describe(where, where.address.members)
                drill = running_drill(self.folder)
                if drill is not None:
                    over = f"the drill has ended; `dashboard {shlex.quote(str(drill))}` plays it back"
                    await self._follow(drill)
                else:
                    await self._observe(cluster)
                    over = ""
            except (ClusterError, OSError) as error:
                self._tell(over or str(error))
                self._board.forget_nodes()
                self._add_frame()
            await trio.sleep(STEP_S)

    def _tell(self, problem: str = "", read_only: str = "") -> None:
        """Set the notices of the display. `problem`: why the display is not up to date. `read_only`: why nothing can be
        switched."""
        self.feed.info = {
            **self.feed.info, "mode": "live", "problem": self._runnable(problem), "read_only": read_only,
            "load_s": max(0, round(self._load_until - trio.current_time())) if self._session else 0,
        }  # fmt: skip

    def _describe(self, where: Access, members: Sequence[Member]) -> None:
        """If the folder has another cluster or other nodes than before, forget the old ones and put the new ones in the feed."""
        if self.feed.info.get("cluster") != where.address.cluster:
            self._board = Board(domains={})
            path = self.folder / EVENTS_FILE
            self._events = NewLines(path, max(0, path.stat().st_size - PAST_EVENTS_BYTES) if path.exists() else 0)
        domains = {member.id: member.domain for member in members}
        if self._board.domains != domains:
            self._board.domains = domains
            self.feed.forget_frames()
            self.feed.info |= {
                "title": _title(self.folder), "cluster": where.address.cluster, "machine": where.machine,
                "nodes": nodes_of(domains), "deployed": not where.local,
            }  # fmt: skip

    def _add_frame(self) -> None:
        self.feed.add(self._board.frame(now_us()), self._board.take_events())

    # A cluster that a drill uses

    async def _follow(self, run: Path) -> None:
        """Show the recording of a drill until the drill ends. Raises OSError."""
        self._tell(read_only=SPOILS_DRILL)
        follower = Follower(run, self._board.domains)
        while running_drill(self.folder) == run:
            self._events.read()  # the recording contains the same events
            for frame, events in follower.read():
                self.feed.add(frame, events)
            await trio.sleep(STEP_S)

    # A deployed cluster

    async def _observe_deployed(self, where: Access) -> None:
        """Poll the nodes until cancelled, also those that become members. Raises ClusterError if none answers at first."""
        counts = RequestCounts()
        async with connected(where) as client:
            while True:
                members = [link.member for link in client.links]
                self._describe(where, members)
                self._board.phases = {}
                self._tell()
                async with trio.open_nursery() as nursery:
                    for member in members:
                        nursery.start_soon(self._poll, client, member, counts)
                    while members == [link.member for link in client.links]:
                        self._add_frame()
                        await trio.sleep(STEP_S)
                    nursery.cancel_scope.cancel()

    # Any other cluster

    async def _observe(self, cluster: LocalClusterFolder) -> None:
        """Poll the supervisor and the nodes until the cluster stops, a node is added or removed, or a drill begins. Raises
        ClusterError if the cluster is not running."""
        counts = RequestCounts()
        async with connected(access.of_local(cluster)) as client, trio.open_nursery() as nursery:
            self._session = nursery, client
            for place in cluster.nodes:
                nursery.start_soon(self._poll, client, place, counts)
                if cluster.network == RELAY and cluster.machine == "ranking":
                    nursery.start_soon(watch_http, place.http_port, self._add_http_latency)
            try:
                while running_drill(self.folder) is None and await self._look():
                    self._add_frame()
                    await trio.sleep(STEP_S)
            finally:
                self._session, self._load_until = None, 0.0
                nursery.cancel_scope.cancel()

    def _add_http_latency(self, kind: str, count: int, total_us: int) -> None:
        self._board.add_latency(kind, count, total_us)

    async def _look(self) -> bool:
        """Ask the supervisor for the state of power, processes and links, and read new events. Returns False if the cluster is
        not running, or if nodes were added or removed."""
        status = None
        try:
            with trio.move_on_after(SUPERVISOR_S):
                status = await self._control.aask(Supervisor.status)
        except ClusterError:
            return False
        if status is None:
            self._tell("the cluster's supervisor does not answer")
            return True
        board = self._board
        board.dark = {name for name, domain in status.domains.items() if domain.power == "dark"}
        board.silenced = {name for name, domain in status.domains.items() if domain.silenced}
        before, board.phases = board.phases, {name: node.phase for name, node in status.nodes.items()}
        if before and before.keys() != board.phases.keys():
            return False  # nodes were added or removed; `run` reads the folder again
        board.faults = {label: fault.pairs for label, fault in status.faults.items() if cuts_links(fault.kind)}
        for event in self._events.read():
            # The file also contains events of earlier runs. If the machine has restarted since then, its clock began again at 0,
            # so their times may even be later than now.
            if status.started_at <= event.get("at_us", 0) <= status.now + 1_000_000:
                board.event(event)
        self._tell()
        return True

    async def _poll(self, client: Client, place: LocalNode | Member, counts: RequestCounts) -> None:
        """Poll the status of one node until cancelled."""
        while True:
            began = trio.current_time()
            status, reason = None, ""
            try:
                answer = await client.status(place.id, timeout_s=POLL_S)
                if not is_readable(answer):
                    raise NodeUnavailable(f"{place.id} {UNREADABLE}")
                status = answer
                for kind, count in zip(KINDS, counts.new(place.id, status), strict=True):
                    self._board.add_requests(kind, count)
            except NodeUnavailable as error:
                reason = str(error)
            self._board.sample({**sample(place.id, place.domain, "", status, now_us()), "reason": reason})
            await trio.sleep_until(began + STEP_S)

    # What the display can switch

    async def switch(self, action: str, target: str) -> None:
        """Carry out an action: `cut` or `restore` the power of a domain; `silence` or `unsilence` a domain, which cuts it off
        from the network or connects it again; `block` or `unblock` a link, given as two nodes with a space between; turn the
        `load` `on` or `off`. Raises ClusterError if that is not possible."""
        if running_drill(self.folder) is not None:
            raise ClusterError(SPOILS_DRILL)
        if action in ("cut", "restore", "silence", "unsilence"):
            domain = layout.load(self.folder).of_domain(target)[0].domain
            await self._control.acall(action, domain=domain)
        elif action in ("block", "unblock"):
            cluster = layout.load(self.folder)
            one, other = sorted(cluster.node(name).id for name in (*target.split(" "), "")[:2])
            label = f"cut of {one}–{other}"
            if action == "block":
                await self._control.aask(LinkFaults.partition, label=label, pairs=[[one, other], [other, one]])
            else:
                await self._control.aask(LinkFaults.heal, label=label)
        elif action == "load" and target in ("on", "off"):
            self._switch_load(target == "on")
        else:
            raise ClusterError(f"there is no action {action!r:.40} {target!r:.40}")

    def _switch_load(self, on: bool) -> None:
        self._load.cancel()
        self._load_until = 0.0
        if not on:
            return
        if self._session is None:
            raise ClusterError(f"no cluster is running in {self.folder}", NOT_RUNNING)
        if self.feed.info["machine"] != "ranking":
            raise ClusterError("the load needs a cluster with the ranking model", FAILED)
        nursery, client = self._session
        self._load, self._load_until = trio.CancelScope(), trio.current_time() + LOAD_S
        nursery.start_soon(self._send_load, client, self._load)

    async def _send_load(self, client: Client, scope: trio.CancelScope) -> None:
        with scope:
            await send_load(client, self._board)


def _title(folder: Path) -> str:
    """Return the title of a cluster: the name of its folder. The cluster of a drill is in the folder `cluster` within the run's
    folder, so its title is the name of the run's folder."""
    home = folder.resolve()
    return home.parent.name if home.name == "cluster" else home.name


LOAD_S: Final = 60
LOAD_PER_S: Final = 50
"""Writes a second, and also rank requests a second."""
LOAD_USERS: Final = 200
"""Rankings are requested for the users with the ids below this number."""
LOAD_DEADLINE_S: Final = 10.0


async def send_load(client: Client, board: Board) -> None:
    """A modest load for a cluster that has none, so that there is something to see: writes and rank requests for `LOAD_S`,
    each at its planned time, whether or not earlier ones were answered. Reports their latencies to the board. The writes change
    nothing, because the model may be the user's real one."""
    rng = random.Random()

    async def write() -> None:
        began = trio.current_time()
        try:
            await client.submit(commands.no_change(), deadline_s=LOAD_DEADLINE_S)
        except ClientError:
            return
        board.add_latency("writes", 1, round(1e6 * (trio.current_time() - began)))

    async def rank() -> None:
        began = trio.current_time()
        try:
            await client.query(queries.rank(rng.randrange(LOAD_USERS)))
        except ClientError:
            return
        board.add_latency("reads", 1, round(1e6 * (trio.current_time() - began)))

    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number in range(LOAD_S * LOAD_PER_S):
            await trio.sleep_until(began + number / LOAD_PER_S)
            nursery.start_soon(write)
            nursery.start_soon(rank)


class RequestCounts:
    """What the nodes of a cluster have answered since this object was made.

    Every node counts from its own start. So after a restart, its counts are lower than before and than those of other nodes."""

    def __init__(self) -> None:
        self._index = 0
        """Highest log index that any node has applied."""
        self._last: dict[str, tuple[int, int, int]] = {}
        """Node -> (log index, number of applied commands, uptime) that it reported last."""
        self._reads: dict[str, int] = {}
        """Node -> number of answered queries that it reported last."""

    def new(self, node: str, status: Mapping[str, Any]) -> tuple[int, int]:
        """Return the number of writes and of reads that were not known before this status of a node."""
        applied, answered, index = status["commands_applied"], status["queries_answered"], status["applied_index"]
        uptime = status["uptime_us"]
        last_index, last_applied, last_uptime = self._last.get(node, (index, applied, 0))
        if uptime <= last_uptime:  # it was restarted, and its counts began again
            last_index, last_applied = index, applied
        self._last[node] = index, applied, uptime
        writes = 0
        if index > self._index:
            # Every node applies every write. Only the entries after `_index` are new, so take their share of this node's writes.
            if index > last_index:
                writes = max(0, round((applied - last_applied) * min(1.0, (index - self._index) / (index - last_index))))
            self._index = index
        before = self._reads.get(node, answered)
        self._reads[node] = answered
        return writes, answered - before if answered >= before else answered


INTERVAL_S: Final = 2.0
"""Time between two requests for the metrics. A node needs about 3 ms to render them, so they are not requested more often."""
FIRST_INTERVAL_S: Final = 0.7
"""Time between the first two requests, so that there is a result soon."""
PATHS: Final = {"/v2/models/{name}/observe": "writes", "/v2/models/{name}/infer": "reads"}
"""Path of a request, as in the metrics -> its kind."""
_SUM: Final = re.compile(r'^ridethrough_http_request_seconds_(sum|count)\{path="([^"]+)"\} (\S+)$', re.MULTILINE)
_REQUEST: Final = b"GET /metrics HTTP/1.1\r\nhost: dashboard\r\nconnection: close\r\n\r\n"


def totals(metrics: str) -> dict[str, tuple[int, float]]:
    """Return for each kind of request how many were answered over HTTP since the node started, and how many seconds they took
    together. `metrics`: the text of a node's `/metrics`."""
    values = {(name, path): float(value) for name, path, value in _SUM.findall(metrics)}
    return {kind: (int(values.get(("count", path), 0)), values.get(("sum", path), 0.0)) for path, kind in PATHS.items()}


async def watch_http(port: int, add_latency: Callable[[str, int, int], None]) -> None:
    """Poll the metrics of one node until cancelled. `port`: the node's HTTP port on this machine. Calls `add_latency(kind, count,
    total_us)` for the requests since the last poll: their kind, their number, and how long they took together. Only nodes know
    the latency of requests that other programs send."""
    last: Mapping[str, tuple[int, float]] = {}
    while True:
        text, pause = "", INTERVAL_S
        with trio.move_on_after(INTERVAL_S / 2), contextlib.suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream(HOST, port) as stream:
                await stream.send_all(_REQUEST)
                text = b"".join([part async for part in stream]).decode("utf-8", "replace")
        if text:
            now = totals(text)
            for kind, (count, seconds) in now.items():
                before, seconds_before = last.get(kind, (count, seconds))
                if count > before and seconds >= seconds_before:  # otherwise: no new requests, or a restart
                    add_latency(kind, count - before, round(1e6 * (seconds - seconds_before)))
            pause, last = INTERVAL_S if last else FIRST_INTERVAL_S, now
        await trio.sleep(pause)
