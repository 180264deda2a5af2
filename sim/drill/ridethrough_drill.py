"""The part of a drill that needs Ridethrough's own nodes: their client and loads, their statuses and alarms."""

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import trio

from consensus.raft.membership import read_texts
from node.io.client.client import Client
from node.io.client.types import EventHook, NodeUnavailable
from node.io.config.abilities import abilities_of
from node.io.monitoring.alarms import OF_FAULTS, Alarm, Watch
from node.replica.distance import advice_text, slowness_text
from node.replica.status import is_rejoining
from sim.check.records import StateRecord
from sim.drill.failovers import Failovers, OwnFailovers
from sim.drill.load import HarmlessWriter, KvLoad, Load, OperationRecorder, RankingLoad, Writer, users_of_model
from sim.drill.poison import Poisoner
from sim.drill.program import SAMPLE_S, UNDER_LOAD, Drill, DrillOrder
from sim.drill.readiness import wait_until_ready
from sim.drill.shown_alarms import ShownAlarms
from sim.drill.view import ClientView, NodeView
from sim.drill.world import DrillNode, RidethroughWorld
from sim.scenario.scenario import MEMBERS

POLLS_PER_SAMPLE: Final = 3
"""How often a node's status is polled within `SAMPLE_S`. Every status is examined for alarms, but only one is written."""
CATCH_UP_S: Final = 30.0
"""Longest wait for the nodes to catch up after the load."""
START_S: Final = 30.0
"""Longest wait for the first leader."""
OWN_KEYS: Final = "ridethrough-drill/"
"""In a key-value store that may have a user's data, the keys of the load begin with this."""


class RidethroughDrill(Drill[RidethroughWorld]):
    """A drill of Ridethrough, with real processes or on virtual time."""

    _client: Client

    def __init__(self, cluster: RidethroughWorld, order: DrillOrder) -> None:
        super().__init__(cluster, order)
        self._keeps_data = order.keeps_data
        self._ranking_load: RankingLoad | None = None
        self._alarms = Watch(OF_FAULTS)
        self._shown_alarms = ShownAlarms()
        self._has_advised = False
        self._statuses: dict[str, dict[str, Any]] = {}
        self._evidence: dict[str, list[dict[str, Any]]] = {}
        """BFT: node -> the evidence that it has ever reported, which is pairs of contradicting messages signed by one node. Nodes
        keep it in memory only, so a power cut deletes it."""

    @contextlib.asynccontextmanager
    async def _connect(self, events: EventHook) -> AsyncIterator[NodeView]:
        async with self.cluster.open_client("load", self.seed, events) as self._client:
            yield ClientView(self._client)

    async def _new_load(self, recorder: OperationRecorder, events: EventHook) -> Load:
        self._show_progress("waiting for a leader")
        await self._client.wait_connected(leader=True, timeout_s=max(START_S, self._election_s))
        if self._stream is None:
            return KvLoad(self.scenario, self.cluster, recorder, self.seed, events, OWN_KEYS if self._keeps_data else "")
        writer = await self._new_writer(recorder)
        self._ranking_load = RankingLoad(self.scenario, self._stream, self._client, recorder, self.seed, writer)
        return self._ranking_load

    async def _new_writer(self, recorder: OperationRecorder) -> Writer:
        users = await users_of_model(self._client) if self._keeps_data else None
        if users is None:
            return Writer(self._client, recorder, self.scenario.writes)
        self._note("the model has data already, so the drill leaves out its training data and sends writes that change nothing")
        return HarmlessWriter(self._client, recorder, self.scenario.writes, users)

    def _new_failovers(self) -> Failovers:
        return OwnFailovers(self.cluster, self.live, self.scenario.cluster, lambda: self._client.leader)

    async def _wait_until_ready(self) -> None:
        if self.cluster.nodes_can_lag():
            members = [node.id for node in self.cluster.nodes if not node.lies and not self.live.is_gone(node.id)]
            await wait_until_ready(self._client, members)

    def _new_poisoner(self, recorder: OperationRecorder) -> Poisoner | None:
        if self._ranking_load is None or self._stream is None:
            return None
        return Poisoner(
            client=self._client,
            recorder=recorder,
            writer=self._ranking_load.writer,
            stream=self._stream,
            alarmed=self._alarms.is_raised,
            note=self._note,
        )

    async def _sample_node(self, member: DrillNode, write_row: Callable[..., None]) -> None:
        """Poll a node's status until cancelled. Looks for alarms each time, but writes only some of the statuses to
        metrics.jsonl."""
        rounds = 0
        while True:
            began = trio.current_time()
            status = None
            round_trip_s = sum(link.round_trip for link in self._client.links if link.member.id == member.id)
            with contextlib.suppress(NodeUnavailable):
                status = dict(await self._client.status(member.id, timeout_s=SAMPLE_S + round_trip_s))
            self._record_alarms(member, status, write_row)
            if status is None or rounds % POLLS_PER_SAMPLE == 0:
                self._record_sample(member, status, write_row)
            rounds += 1
            await trio.sleep_until(began + SAMPLE_S / POLLS_PER_SAMPLE)

    def _record_alarms(self, member: DrillNode, status: dict[str, Any] | None, write_row: Callable[..., None]) -> None:
        if member.lies or self.live.phase != UNDER_LOAD:
            return
        now, before = self.cluster.now(), self._alarms.by_named_node()
        if member.id in self.live.outside:  # nobody monitors a node that has not joined yet, or was removed
            self._alarms.forget(member.id)
        else:
            self._alarms.look(member.id, status, now)
        after = self._alarms.by_named_node()
        changes: dict[str, list[tuple[Alarm, bool]]] = {}
        for (node, name), alarm in (before | after).items():
            raised = (node, name) in after
            if raised != ((node, name) in before):
                changes.setdefault(node, []).append((alarm, raised))
                row = {"t": now, "event": "alarm", "node": node, "alarm": name, "raised": raised}
                write_row(row | {"silent": ends} if (ends := alarm.other_ends(status)) else row)
        for node, of_node in changes.items():
            if shown := self._shown_alarms.choose(node, of_node, len(after), now):
                figures = slowness_text(status) if status and shown.is_of_whole_cluster else ""
                self._note(f"alarm: {shown.headline([node], shown.other_ends(status))}. {shown.means} {figures}".rstrip())

    def _record_sample(self, member: DrillNode, status: dict[str, Any] | None, write_row: Callable[..., None]) -> None:
        write_row(self._sample(member, status))
        if status is None:
            return
        self._remember_status(member.id, status)
        if status.get("timing_advice") and not (self._has_advised or member.lies):
            self._has_advised = True
            self._note(f"{member.id}: {advice_text(status['round_trip_us'], status['timing_advice'])}")
        if (mistake := status.get("machine_mistake")) and mistake not in self.surprises:
            self.surprises.append(mistake)
            self._note(f"{member.id}: {mistake}")
        if status["quarantined"] and not member.lies:
            note = f"{member.id}: {status['quarantined']}"
            if note not in self.surprises:
                self.surprises.append(note)

    def _remember_status(self, node: str, status: dict[str, Any]) -> None:
        """Remember a node's latest status, and all evidence that it has reported."""
        self._statuses[node] = status
        held = self._evidence.setdefault(node, [])
        held += [piece for piece in status.get("facts", {}).get("evidence", ()) if piece not in held]

    def _running_time_s(self) -> float:
        """A clock that stops while the drill stands still. A replica without time to catch up would seem to lack writes."""
        return trio.current_time() - (self._stall_meter.stood_still_s if self._stall_meter else 0.0)

    async def _catch_up(self) -> list[str]:
        """Wait until all honest members have applied the same log entries and report the hash (digest) of their state after the
        last one. Witnesses report no hash, because they have no state. Gives up after `CATCH_UP_S`. Returns descriptions of the
        nodes that are behind."""
        client = self._client
        until = self._running_time_s() + CATCH_UP_S
        behind: list[str] = ["nobody answered"]
        hashes = abilities_of(self.scenario.cluster.protocol).compares_states
        while self._running_time_s() < until and behind:
            if any(fault.kind == MEMBERS for fault in self.scenario.faults):
                with contextlib.suppress(NodeUnavailable):  # a change may have been finished after its fault had ended
                    status = await client.status(client.leader or "", timeout_s=1)
                    self.live.outside = {node.id for node in self.cluster.nodes}.difference(read_texts(status["members"]).names)
            statuses: dict[str, dict[str, Any]] = {}
            for member in self.cluster.nodes:
                if member.lies or self.live.is_gone(member.id):
                    continue
                try:
                    statuses[member.id] = dict(await client.status(member.id, timeout_s=1))
                    self._remember_status(member.id, statuses[member.id])
                except NodeUnavailable as error:
                    statuses[member.id] = {"error": str(error)}
            self._statuses = statuses
            top = max((status.get("applied_index", 0) for status in statuses.values()), default=0)
            behind = [
                f"{name}: {status.get('error') or status['applied_index']} of {top}, digest at {status.get('digest_index')}"
                for name, status in statuses.items()
                if status.get("applied_index") != top
                or (hashes and status.get("digest_index") != top and not status.get("witness"))
            ]
            behind += [f"{name}: has not rejoined" for name, status in statuses.items() if is_rejoining(status)]
            await trio.sleep(0.1)
        return behind

    def _state_record(self) -> StateRecord:
        statuses = self._statuses.items()
        return {
            "evidence": self._evidence,
            "limits": {name: status["limits"] for name, status in statuses if "limits" in status},
            "digests": {name: [status["digest_index"], status["digest"]] for name, status in statuses if status.get("digest")},
            "attributes": {
                name: (status["applied_index"], status["attribute_digests"])
                for name, status in statuses
                if "attribute_digests" in status
            },
        }
