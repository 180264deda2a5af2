"""The program of a drill: runs a load on a cluster, cuts power and network links, and records what happens."""

import dataclasses
import json
import random
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, TextIO

import trio

from node.io import private_files
from node.io.client.types import Event, EventHook
from node.io.config import plugins
from node.io.config.abilities import abilities_of
from node.version import VERSION
from sim.check.history import HistoryWriter, Operation
from sim.check.records import EarlyEndRecord, LoadRecord, NodeRecord, RunRecord, StateRecord
from sim.check.run.progress import RESUME_US
from sim.drill.failovers import Failovers
from sim.drill.faults import Faults
from sim.drill.live import Live, Watcher
from sim.drill.load import Load, OperationRecorder
from sim.drill.outages import Outages
from sim.drill.poison import Poisoner
from sim.drill.quorum import Quorum
from sim.drill.timetable import Timetable
from sim.drill.view import NodeView
from sim.drill.world import DrillNode, DrillWorld, RealProcesses
from sim.faults.fault_keys import FaultKeys
from sim.local.stall_meter import StallMeter
from sim.report import run_folder
from sim.report.run_folder import sample
from sim.scenario.scenario import Scenario, ServiceThreshold, plugin_of
from sim.workload.stream import Stream

SAMPLE_S: Final = 0.25
"""Interval between the samples of a node's status in metrics.jsonl."""
UNDER_LOAD: Final = "under load"
"""The phase of a drill in which the load, the cuts and the faults happen."""
LOAD_AFTER_CUT_S: Final = 1.5
"""How long the load continues after the last power cut ended."""
LOAD_AFTER_FAULT_MS: Final = 500
"""How long the load continues after the last fault ended, in addition to the time allowed for writes to resume."""
TIMEOUTS_TO_RESUME: Final = 8
"""An election with a split vote or two is over after this many of the protocol's timeouts."""
NO_LOAD: Final[LoadRecord] = {"writes_begun": 0, "writes_unsettled": 0, "interactions_sent": 0}
"""`Load.facts` of a run that ended before its load began."""
CHECK_S: Final = 0.1
"""Interval of the checks."""
MIN_ANSWERS: Final = 5
"""If fewer requests than this ended within a time window, the threshold counts as missed."""


class Guard:
    """Ends a drill if too few requests are answered in time. [steady] is checked once, just before the first cut or fault. [stop]
    is checked all the time after that, or from the start if there is no [steady]."""

    def __init__(self, scenario: Scenario, now: Callable[[], int], end: Callable[[], None]) -> None:
        """`now` returns the time in microseconds. `end` is called when the drill must end."""
        self.unsteady = ""
        """Why the drill ended before its first fault; empty if it did not."""
        self.stopped = ""
        """Why [stop] ended the drill; empty if it did not."""
        self.ended_us: int | None = None
        """When the drill was ended for one of these reasons."""
        self._steady, self._stop = scenario.steady, scenario.stop
        self._answer_timeout_us = scenario.answer_timeout_us
        begins = [cut.at_s - cut.battery_s for cut in scenario.cuts] + [fault.at_s for fault in scenario.faults]
        self._first_s = min(begins, default=0.0)
        self._longest_us = int(max(self._steady.seconds, self._stop.seconds) * 1e6)
        self._now = now
        self._end = end
        self._seen: deque[tuple[int, bool]] = deque()
        """(time, whether it was answered in time) of the latest queries."""
        self._first_us: int | None = None
        """When the first query ended."""

    def add(self, operation: Operation) -> None:
        """Take a finished operation into account. Only queries count."""
        if operation.op != "query" or operation.returned is None:
            return
        if self._first_us is None:
            self._first_us = operation.returned
        took = operation.returned - operation.invoke
        self._seen.append((operation.returned, operation.outcome == "ok" and took <= self._answer_timeout_us))
        while self._seen[0][0] < operation.returned - self._longest_us:
            self._seen.popleft()

    async def run(self) -> None:
        """Watch from the start of the load. Returns when the drill must end, or when there is nothing more to check."""
        if self._steady.in_time and self._first_s:
            await trio.sleep(max(0.0, self._first_s - CHECK_S))
            self.unsteady = self._shortfall(self._steady)
            if self.unsteady:
                self.ended_us = self._now()
                self._end()
                return
        while self._stop.in_time:
            await trio.sleep(CHECK_S)
            # Wait for one full time window. Otherwise the first few answers would decide. A load may begin with writes only.
            if self._first_us is not None and self._now() - self._first_us > self._stop.seconds * 1e6:
                self.stopped = self._shortfall(self._stop)
                if self.stopped:
                    self.ended_us = self._now()
                    self._end()
                    return

    def _shortfall(self, wanted: ServiceThreshold) -> str:
        """Return why the last `wanted.seconds` do not meet the threshold, or an empty string."""
        since = self._now() - wanted.seconds * 1e6
        answers = [in_time for at, in_time in self._seen if at >= since]
        if len(answers) < MIN_ANSWERS:
            return f"only {len(answers)} requests ended within {wanted.seconds:g} s"
        share = sum(answers) / len(answers)
        if share >= wanted.in_time:
            return ""
        return f"{share:.1%} of requests were answered in time in {wanted.seconds:g} s, {wanted.in_time:.1%} are required"


@dataclasses.dataclass(slots=True, frozen=True, kw_only=True)
class DrillOrder:
    """What a drill is asked to do, whatever its world."""

    scenario: Scenario
    stream: Stream | None
    """The training data of the ranking model; None if the nodes run another state machine."""
    folder: Path
    seed: int
    command: str
    """The command line that reproduces the run, for run.json."""
    watcher: Watcher
    """Is called with the progress."""
    keeps_data: bool = False
    """Whether the cluster may have a user's data, which the load must leave as it is."""


class Drill[AnyWorld: DrillWorld](ABC):
    """One run on a started cluster. `run` writes three files to `folder`: `history.jsonl` (the clients' operations),
    `metrics.jsonl` (samples of each node's status, and events) and `run.json` (facts about the run). With real processes,
    it also writes `stalls.jsonl` (when they could not run).

    A subclass adds what depends on the program that the nodes run: `RidethroughDrill` and `SystemDrill`."""

    def __init__(self, cluster: AnyWorld, order: DrillOrder) -> None:
        scenario, stream = order.scenario, order.stream
        self.cluster = cluster
        self.scenario = scenario
        self.folder = order.folder
        self.seed = order.seed
        self.command = order.command
        names = [node.id for node in cluster.nodes]
        self.live = Live(begin_us=cluster.begin_us, outside=set(names[scenario.cluster.founders or len(names) :]))
        self.surprises: list[str] = []
        """Unexpected events on nodes, such as a process that ended by itself."""
        self._watcher = order.watcher
        if stream is not None:
            stream = stream.head(min(scenario.writes.interactions or len(stream), len(stream)))
        self._stream = stream
        self._load: Load | None = None
        self._outages: Outages | None = None
        self._faults: Faults | None = None
        self._guard: Guard | None = None
        self._last_write_us = 0
        """When the latest write was sent that has been acknowledged."""
        self._load_us = [0, 0]
        """When the load began and ended (us)."""
        self._not_caught_up = ["the run was stopped before the end"]
        """Descriptions of the honest nodes that were behind others at the end. The initial text stays if the run was stopped."""
        world: DrillWorld = cluster  # mypy does not narrow a type variable to a protocol
        self._stall_meter = StallMeter(world.parent_pids) if isinstance(world, RealProcesses) else None

    def run(self) -> None:
        """Execute the scenario. Raises ClientError, ClusterError or LinksError, and NoTarget if
        there is no target for a cut or fault. They may be in an exception group."""
        self.cluster.run(self._main)
        self._write_facts()

    def hints(self) -> list[str]:
        """Return what may explain why `run` has raised an exception."""
        return self.surprises

    def _show_progress(self, phase: str | None = None) -> None:
        """Report the current state to the progress display. `phase`: a description of what happens now; None if it has not
        changed."""
        if phase is not None:
            self.live.phase = phase
        self.live.seconds = (self.cluster.now() - self.cluster.begin_us) / 1e6
        self._watcher(self.live)

    def _note(self, text: str) -> None:
        self.live.note(self.cluster.now(), text)

    async def _main(self) -> None:
        cluster = self.cluster
        await self._move_to_regions()
        metrics = open(self.folder / "metrics.jsonl", "w", encoding="utf-8", buffering=1 << 16, opener=private_files.opener)  # noqa: SIM115
        with metrics, HistoryWriter(self.folder / "history.jsonl") as history:

            def write_row(values: dict[str, Any]) -> None:
                metrics.write(json.dumps(values, separators=(",", ":")) + "\n")

            def record_client_event(event: Event) -> None:
                if event.kind in ("leader", "resend", "session", "session_lost"):
                    write_row({"t": cluster.now(), "event": f"client_{event.kind}", "node": event.node, "detail": event.detail})

            async with cluster.watching() as events, self._connect(record_client_event) as view, trio.open_nursery() as nursery:
                if self._stall_meter is not None:
                    nursery.start_soon(self._stall_meter.run, self.folder)
                nursery.start_soon(self._record_events, events, write_row)
                nursery.start_soon(self._sample_nodes, view, write_row, (metrics, history))
                recorder = OperationRecorder(cluster, history)
                load = self._load = self.live.load = await self._new_load(recorder, record_client_event)
                self._show_progress("getting ready")
                async with load.opened():
                    await self._wait_until_ready()
                    await trio.sleep(self.scenario.cluster.cold_s)  # nodes are slower just after their start
                    await self._run_load(view, load, recorder)
                    self._show_progress("waiting until every node has caught up")
                    await load.settle()
                    self._not_caught_up = await self._catch_up()
                    assert self._faults is not None
                    await self._faults.collect()
                nursery.cancel_scope.cancel()

    async def _move_to_regions(self) -> None:
        """Give each link the delay of its distance, for good. The record of the run begins afterwards, so this is no fault."""
        by_delay: dict[float, list[tuple[str, str]]] = {}
        for pair, delay_ms in self.scenario.cluster.distances_ms.items():
            by_delay.setdefault(delay_ms, []).append(pair)
        for delay_ms, pairs in by_delay.items():
            keys = FaultKeys(delay_ms=delay_ms)
            await self.cluster.begin_on_links(f"distance {delay_ms:g} ms", pairs, "delay", keys, self.seed)

    async def _run_load(self, view: NodeView, load: Load, recorder: OperationRecorder) -> None:
        """Run the load, the cuts and the faults."""
        scenario, cluster = self.scenario, self.cluster
        self._load_us = [cluster.now(), cluster.now()]
        self.live.load_s = scenario.seconds
        if not self.live.load_s and self._stream is not None:
            self.live.load_s = len(self._stream) / scenario.writes.batch / scenario.writes.per_s
        failovers = self._new_failovers()
        timetable = Timetable([*scenario.cuts, *scenario.faults], failovers)
        outages = self._outages = Outages(cluster, view, self.live, random.Random(f"{self.seed}/drill"), timetable)
        faults = self._faults = Faults(
            world=cluster,
            view=view,
            live=self.live,
            seed=self.seed,
            protocol=plugin_of(scenario.cluster),
            poisoner=self._new_poisoner(recorder),
            timetable=timetable,
            rejoins=abilities_of(scenario.cluster.protocol).rejoins,
        )
        self._show_progress(UNDER_LOAD)
        disturbed = trio.CancelScope()

        async def disturb() -> None:
            with disturbed:
                async with trio.open_nursery() as tasks:
                    for cut in scenario.cuts:
                        tasks.start_soon(outages.run, cut)
                    for number, fault in enumerate(scenario.faults, 1):
                        tasks.start_soon(faults.run, number, fault)

        guard = self._guard = Guard(scenario, cluster.now, disturbed.cancel)

        def take_outcome(operation: Operation) -> None:
            guard.add(operation)
            failovers.add(operation)
            if operation.op == "write" and operation.outcome == "ok":
                self._last_write_us = max(self._last_write_us, operation.invoke)

        recorder.on_outcome = take_outcome
        async with trio.open_nursery() as nursery:
            failovers.start_operator(nursery)
            nursery.start_soon(disturb)
            async with trio.open_nursery() as guarding:
                guarding.start_soon(guard.run)
                await load.run(self._may_end)
                guarding.cancel_scope.cancel()  # without load, no request is answered
            self._load_us[1] = cluster.now()
            # Wait until no cut or fault is active. Those that have not begun by then are cancelled.
            while self.live.dark or self.live.faults:
                await trio.sleep(0.05)
            nursery.cancel_scope.cancel()

    def _may_end(self, seconds: float) -> bool:
        """Return whether the load may end after this many seconds.

        The planned time must be over, every cut and fault must have ended, and the load must have continued for a while
        after the last one. Without a planned time, the load on a ranking model ends with the stream. If the `Guard` has
        ended the drill because too few requests were answered, the load may end immediately.
        """
        scenario, guard = self.scenario, self._guard
        if guard is not None and (guard.unsteady or guard.stopped):
            return True
        if (not scenario.seconds and self._stream is not None) or seconds < scenario.seconds:
            return False
        assert self._outages is not None
        assert self._faults is not None
        cuts, faults = self._outages.end_times, self._faults.end_times
        if (len(cuts), len(faults)) != (len(scenario.cuts), len(scenario.faults)):
            return False
        resumed_ms = scenario.require.max_progress_ms + LOAD_AFTER_FAULT_MS
        # A cut may have stopped the writes of a plugin protocol. Then they get the same time to resume as after a fault.
        after_cut_ms = max(LOAD_AFTER_CUT_S * 1e3, resumed_ms if plugins.is_plugin(scenario.cluster.protocol) else 0)
        until = [at + after_cut_ms * 1e3 for at in cuts]
        until += [at + resumed_ms * 1e3 for at in faults]
        return self.cluster.now() > max(until, default=0) and not self._awaits_writes(max([*cuts, *faults], default=0))

    def _awaits_writes(self, healed_us: int) -> bool:
        """Return whether writes have not resumed yet, and still may: after a time without a quorum, or with long timeouts."""
        assert self._outages is not None
        assert self._faults is not None
        if self._last_write_us > healed_us:
            return False
        if self.cluster.now() < healed_us + self._election_s * 1e6:
            return True
        if self.cluster.now() > healed_us + RESUME_US + LOAD_AFTER_FAULT_MS * 1000:
            return False
        return bool(Quorum({"cuts": self._outages.records, "faults": self._faults.final_records()}, self.scenario).unpromised)

    @property
    def _election_s(self) -> float:
        """How long the nodes may need to find a leader with the scenario's own timeout; 0 if it sets none."""
        shape = self.scenario.cluster
        return TIMEOUTS_TO_RESUME * shape.timing.get("election_ms" if shape.committee is None else "round_ms", 0) / 1000

    async def _record_events(self, events: AsyncIterable[dict[str, Any]], write_row: Callable[..., None]) -> None:
        """Write the events of nodes and links to metrics.jsonl, and note processes that end unexpectedly."""
        async for event in events:
            at = event.pop("at", None) or event.pop("t", None) or self.cluster.now()
            write_row({"t": at, **event})
            node = event.get("node", "")
            removed = self._faults is not None and node in self._faults.removed and event.get("code") == 0
            erased = self.live.damaged.get(node) == "erase"  # when its power returns, it starts, finds no files, and ends
            if event.get("event") == "exit" and not (event.get("expected") or removed or erased):
                lines = event.get("tail") or []
                if lines and lines[-1].startswith("ridethrough: "):  # the node has said why it stops
                    lines = [lines[-1].removeprefix("ridethrough: ")]
                tail = " | ".join(lines)
                self.surprises.append(f"{node} ended unexpectedly (code {event.get('code')}): {tail[:300]}")

    async def _sample_nodes(
        self, view: NodeView, write_row: Callable[..., None], files: Sequence[TextIO | HistoryWriter]
    ) -> None:
        """Poll the status of all nodes until cancelled, and show the progress. Also flushes the run's `files` regularly, so that
        `ridethrough cluster dashboard` can follow the run."""
        async with trio.open_nursery() as nursery:
            for member in self.cluster.nodes:
                nursery.start_soon(self._sample_node, member, write_row)
            while True:
                self.live.leader = view.leader
                self._show_progress()
                for file in files:
                    file.flush()
                await trio.sleep(SAMPLE_S)

    def _sample(self, member: DrillNode, status: Mapping[str, Any] | None) -> dict[str, Any]:
        """Return a node's row for metrics.jsonl."""
        power = "dark" if member.domain in self.live.dark else "lit"
        return sample(member.id, member.domain, power, status, self.cluster.now())

    def _node_record(self, member: DrillNode, data: str) -> NodeRecord:
        record = NodeRecord(domain=member.domain, data=data)
        if member.lies:
            record["lies"] = member.lies
        if member.id in self.live.damaged:
            record["disk"] = self.live.damaged[member.id]
        if member.id in self.live.outside:
            record["member"] = False
        return record

    def _write_facts(self) -> None:
        cluster = self.cluster
        data = cluster.data_folders()
        more = cluster.facts()
        load = self._load.facts() if self._load else NO_LOAD
        early_end: EarlyEndRecord = {"ended_early_us": self._guard.ended_us} if self._guard and self._guard.ended_us else {}
        facts: RunRecord = {
            "format": run_folder.FORMAT,
            "version": VERSION,
            "scenario": self.scenario.name,
            "seed": self.seed,
            "command": self.command,
            "begin_us": cluster.begin_us,
            "load_begin_us": self._load_us[0],
            "load_end_us": self._load_us[1],
            "duration_s": round((cluster.now() - cluster.begin_us) / 1e6, 1),
            "started_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "cuts": sorted(self._outages.records if self._outages else (), key=itemgetter("at_us")),
            "faults": self._faults.final_records() if self._faults else [],
            "nodes": {member.id: self._node_record(member, data[member.id]) for member in cluster.nodes},
            "unsteady": self._guard.unsteady if self._guard else "",
            "stopped": self._guard.stopped if self._guard else "",
            **early_end,
            "settings": dataclasses.asdict(self.scenario),
            "data": self._stream.report.source if self._stream is not None else "",
            "links": cluster.links,
            "machine": self.scenario.workload.machine,
            "protocol": self.scenario.cluster.protocol,
            **self._state_record(),
            **load,
            "caught_up": not self._not_caught_up,
            "behind": self._not_caught_up,
            "surprises": [*self.surprises, *more.pop("surprises", ())],
            **more,
        }
        Quorum(facts, self.scenario, repairs="system" not in facts).record_progress()
        private_files.write_text(self.folder / "run.json", json.dumps(facts, indent=2) + "\n")

    # What depends on the program that the nodes run

    @abstractmethod
    def _connect(self, events: EventHook) -> AbstractAsyncContextManager[NodeView]:
        """Begin to talk to the nodes. The methods below are called after this."""

    @abstractmethod
    async def _new_load(self, recorder: OperationRecorder, events: EventHook) -> Load:
        """Wait until the nodes serve, and return the load for them."""

    @abstractmethod
    def _new_failovers(self) -> Failovers:
        """Return what recognizes a failover of these nodes."""

    async def _wait_until_ready(self) -> None:  # noqa: B027  # most loads write nothing when they are opened
        """Wait until the nodes have taken in what the load wrote when it was opened."""

    def _new_poisoner(self, recorder: OperationRecorder) -> Poisoner | None:
        """Return what carries out a fault of kind `poison`, or None if the load trains no model."""
        return None

    @abstractmethod
    async def _sample_node(self, member: DrillNode, write_row: Callable[..., None]) -> None:
        """Write samples of a node to metrics.jsonl until cancelled."""

    @abstractmethod
    async def _catch_up(self) -> list[str]:
        """Let the nodes catch up after the load has settled. Returns descriptions of those that are behind."""

    def _state_record(self) -> StateRecord:
        """Return what the nodes have reported about their replicated state."""
        return {"evidence": {}, "limits": {}, "digests": {}}
