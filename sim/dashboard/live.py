"""Follows the cluster in a folder through cuts, restarts and drills, and turns what it learns into frames.

Normally the cluster is polled: its supervisor for power, processes and links, and each node for its own status. While a drill (a
run with planned power cuts and faults) uses the cluster, its recording is read instead, so that the drill is not disturbed.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from sim.check.run.samples import sample
from sim.dashboard.board import KINDS, STEP_US, Board
from sim.dashboard.feed import Feed
from sim.dashboard.http_latency import watch_http
from sim.dashboard.load import SECONDS as LOAD_S
from sim.dashboard.load import send_load
from sim.dashboard.recording import Follower, nodes_of
from sim.dashboard.request_counts import RequestCounts
from sim.json_lines import NewLines
from sim.local.folder import layout
from sim.local.folder.layout import RELAY, Cluster, Place, running_drill
from sim.local.operate import connected
from sim.local.process import now_us
from sim.local.supervisor.control import Control
from sim.local.supervisor.daemon import EVENTS_FILE

STEP_S: Final = STEP_US / 1e6
POLL_S: Final = 0.5
"""How long a node may take to answer a status request."""
SUPERVISOR_S: Final = 2.0
"""How long the supervisor may take to answer."""
PAST_EVENTS: Final = 64 << 10
"""How many bytes of older events are read at the start."""
SPOILS_DRILL: Final = "A drill uses this cluster. Switching power or links now would spoil its result."


class LiveCluster:
    """The cluster in a folder, whether it runs or not."""

    def __init__(self, folder: Path, feed: Feed, runnable: Callable[[str], str] = str) -> None:
        """`runnable`: completes commands in a text so that they can be copied and run."""
        self.folder = folder
        self.feed = feed
        self._runnable = runnable
        self._control = Control(folder)
        self._board = Board({})
        self._session: tuple[trio.Nursery, Client] | None = None
        self._load = trio.CancelScope()
        self._load_until = 0.0
        self._events = NewLines(folder / EVENTS_FILE)
        self._tell("connecting")

    async def run(self) -> None:
        """Follow the cluster until cancelled."""
        over = ""
        while True:
            try:
                cluster = layout.load(self.folder)
                self._describe(cluster)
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

    def _describe(self, cluster: Cluster) -> None:
        """If the folder has another cluster or other nodes than before, forget the old ones and put the new ones in the feed."""
        if self.feed.info.get("cluster") != cluster.cluster:
            self._board = Board({})
            path = self.folder / EVENTS_FILE
            self._events = NewLines(path, max(0, path.stat().st_size - PAST_EVENTS) if path.exists() else 0)
        domains = {place.id: place.domain for place in cluster.nodes}
        if self._board.domains != domains:
            self._board.domains = domains
            self.feed.forget_frames()
            self.feed.info |= {
                "title": _title(self.folder), "cluster": cluster.cluster, "machine": cluster.machine, "nodes": nodes_of(domains),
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

    # Any other cluster

    async def _observe(self, cluster: Cluster) -> None:
        """Poll the supervisor and the nodes until the cluster stops, a node is added or removed, or a drill begins. Raises
        ClusterError if the cluster is not running."""
        counts = RequestCounts()
        async with connected(cluster) as client, trio.open_nursery() as nursery:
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
                status = await self._control.acall("status")
        except ClusterError:
            return False
        if status is None:
            self._tell("the cluster's supervisor does not answer")
            return True
        board = self._board
        board.dark = {name for name, domain in status["domains"].items() if domain["power"] == "dark"}
        board.silenced = {name for name, domain in status["domains"].items() if domain["silenced"]}
        before, board.phases = board.phases, {name: node["phase"] for name, node in status["nodes"].items()}
        if before and before.keys() != board.phases.keys():
            return False  # nodes were added or removed; `run` reads the folder again
        board.faults = {
            label: [(sender, receiver) for sender, receiver in fault["pairs"]]
            for label, fault in status["faults"].items()
            if fault["kind"] == "partition"
        }
        for event in self._events.read():
            # The file also contains events of earlier runs. If the machine has restarted since then, its clock began again at 0,
            # so their times may even be later than now.
            if status["started_at"] <= event.get("at_us", 0) <= status["now"] + 1_000_000:
                board.event(event)
        self._tell()
        return True

    async def _poll(self, client: Client, place: Place, counts: RequestCounts) -> None:
        """Poll the status of one node until cancelled."""
        while True:
            began = trio.current_time()
            status, reason = None, ""
            try:
                status = await client.status(place.id, timeout_s=POLL_S)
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
                await self._control.acall("partition", label=label, pairs=[[one, other], [other, one]])
            else:
                await self._control.acall("heal", label=label)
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
