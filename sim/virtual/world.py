"""A simulated cluster on virtual time: nodes, clients, links, power and faults. *Oracles* are checks that watch every step.

`World(plan, oracles).run()` depends only on the plan (the seed, faults and settings of the run) and the code: the same plan gives
the same `Result.trace_hash` in any process. A run has three parts. First, faults happen as scheduled. Then a randomly chosen
majority is healthy while all other nodes have permanent faults, and the majority must make progress. Last, everything is
repaired, and all nodes must reach the same state. (`sim.virtual.healing` has the last two parts. Between them, a plan
may have `sim.virtual.lasting_rounds`.)
"""

from __future__ import annotations

import time
import traceback
from array import array
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from consensus import marks
from consensus.core import Core
from node.replica.replica import Settings
from sim.check.history import Operation
from sim.faults.fault import Fault, Topology
from sim.virtual import subjects
from sim.virtual.clients.client import Client
from sim.virtual.clock import Clock
from sim.virtual.explain import explain
from sim.virtual.faults import catalogue
from sim.virtual.faults.kind import UNTIL_THE_END
from sim.virtual.faults.members import MEMBERS
from sim.virtual.faults.running import Running
from sim.virtual.final_checks import check_run
from sim.virtual.healing import Healing, Stuck
from sim.virtual.host import Host
from sim.virtual.lasting_rounds import LastingRounds
from sim.virtual.network import Network
from sim.virtual.observers import Observers
from sim.virtual.oracles.oracle import Oracle, Violation
from sim.virtual.overrides import Overrides
from sim.virtual.plan import Plan
from sim.virtual.power import PowerTree
from sim.virtual.result import CRASH, LIVENESS, OK, VIOLATION, Result, trace_hash
from sim.virtual.streams import Streams
from sim.virtual.timeline import Timeline
from sim.virtual.trace import Trace


class CoreFailed(Exception):
    """A node's core (the protocol), replica (core, journal and state together) or state machine raised an unexpected
    exception."""


class World:
    """The simulated cluster. The module docstring describes a run."""

    verdicts = (Violation, Stuck, CoreFailed)
    """The exceptions that end a run with a failure."""

    def __init__(
        self, plan: Plan, oracles: Sequence[type[Oracle]], trace: Trace | None = None, on_crash: str = "stop",
        timeline: Timeline | None = None,
    ) -> None:  # fmt: skip
        """`oracles` check the run; `sim.virtual.observed` chooses those that a plan asks for. `trace`: records every event.
        `on_crash`: what happens if a core, replica or state machine raises an exception. With `stop` the run ends. With `go_on`
        only that node's process ends, as on a real node, and the run may still find a violation. `timeline`: runs the events;
        None for a new one. A debugger passes its own.

        Raises subjects.SubjectError or kind.FaultError if the plan cannot be carried out."""
        self.plan = plan
        self.trace = trace
        self.on_crash = on_crash
        self.timeline = timeline or Timeline()
        self.streams = Streams(plan.seed)
        self.protocol = subjects.protocol(plan.protocol)
        self.machine = subjects.machine(plan.machine)
        self.settings = _settings(plan)
        self.first_limits = self.settings.first_limits(signed=self.protocol.requests is not None)
        """The limits of the replicated state at the beginning of the log, such as the maximum number of client sessions."""
        self.coded = plan.coded
        self.bulk = plan.weather.bulk
        """Additional microseconds for each KiB of a snapshot that is sent."""
        self.names = [f"n{number}" for number in range(1, plan.nodes + 1)]
        self.founders = self.names[: plan.founders or plan.nodes]
        """The members of the cluster at the beginning."""
        self.first_members = [f"{self.names[0]} voter*{plan.votes}", *self.founders[1:]] if plan.votes > 1 else self.founders
        """The same with their votes, in the text form of `consensus.raft.membership`."""
        self.witnesses = plan.witness_names
        """Nodes that vote and store the log, but do not apply it."""
        self.quorum, self.budget, self.may_lie = _tolerated(self.protocol, plan)
        """How many nodes must be healthy for progress, how many may be lost, and how many may be Byzantine."""
        self.power = PowerTree({name: plan.domains[k % len(plan.domains)] for k, name in enumerate(self.names)})
        self._begin_records()
        self.topology = Topology(self.names, self.power.places(), self.names)
        """The nodes and the places in the power supply that the parameters of faults may name."""
        self._check_plan()
        self.observers = Observers([oracle(self) for oracle in oracles])
        self._populate()

    def _begin_records(self) -> None:
        """Create what the run, its faults and its checks write down."""
        self.sent = 0
        """Number of messages sent so far, without those on the fast path (`Link.plain`). Traces use it to name messages."""
        self.dropped = self.turns = 0
        """Number of dropped messages, and number of turns (passes of the main loop) of all nodes."""
        self.ledger = array("Q")
        """For each delivered message one number, which contains its time and link (`sim.virtual.network`). The trace hash is
        computed from this list and `history`."""
        self.notes: Counter[str] = Counter()
        """Events of the run -> how often they happened, for reports."""
        self.history: list[Operation] = []
        self.overrides = Overrides()
        self.excused: dict[str, str] = {}
        """Nodes with permanent damage because of a fault -> what was damaged. Oracles accept that such a node refuses to start or
        to serve."""
        self.diverged: dict[str, int] = {}
        """Nodes whose state was made to diverge from the log -> the index from which on it is wrong. Clients ignore their
        replies."""
        self.harmed: dict[str, int] = {}
        """Like `diverged`, but entries are never removed: snapshots that a node sent before it was repaired may still be in
        use."""
        self.divergence_noticed = False
        """Whether the nodes have found states to differ since `diverged` was last empty."""
        self.snapshots: dict[str, int] = {}
        """Node -> index of its last log entry when its newest snapshot became durable."""
        self.liars: dict[str, str] = {}
        """Nodes that have ever been Byzantine -> the strategy. Oracles accept whatever they send."""
        self.signed: dict[bytes, Any] = {}
        """Signature -> the data that a client signed. Empty if the protocol does not sign requests."""
        self.core_error = ""
        """With `on_crash="go_on"`: the first exception that ended a process."""
        self.phase, self.phase_began = "faults", 0
        """Part of the run, and when it began: `faults`, `members` (all nodes become members), `quorum` (only a majority is
        healthy), `lost` (too many nodes are lost) or `healed`."""

    def _check_plan(self) -> None:
        """Raise an exception if the faults or the protocol's options are invalid."""
        catalogue.check(self.plan.schedule, self.topology)
        # Create one core only to check the options. Invalid ones would otherwise look like nodes that cannot start.
        self.protocol.core(self.names[0], self.names, Random(0), self.plan)

    def _populate(self) -> None:
        """Create the network, the nodes, the clients and the faults."""
        plan = self.plan
        clients = [f"c{number}" for number in range(1, plan.clients + 1)]
        self.network = Network(self, self.names, clients, plan.weather)
        rng = self.streams.of("clocks")
        self.hosts = {name: Host(self, name, _clock(rng, plan.drift)) for name in self.names}
        for host in self.hosts.values():
            host.listen()
        self.clients = [self.make_client(name) for name in clients]
        self.running = [Running(self, fault) for fault in plan.schedule]

    def make_client(self, name: str) -> Client:
        """Create a client. Subclasses may return another class with the same interface."""
        if self.protocol.client is not None:
            made: Client = self.protocol.client(self, name)
            return made
        return Client(self, name, self.plan.load)

    def admit(self, name: str) -> Client:
        """Add a client during the run, and return it. The run does not require it to make progress, but its history is checked
        like that of other clients. If `name` is taken, the client gets a longer name."""
        while (name, self.names[0]) in self.network.links:
            name += "'"
        self.connect(name)
        return self.make_client(name)

    def connect(self, name: str) -> None:
        """Create the links between a new client and all nodes."""
        self.network.admit(name)
        for host in self.hosts.values():
            self.network.links[name, host.name].deliver = host.hear_client

    # ---------------------------------------------------------------------------------------------------- the run

    def run(self) -> Result:
        """Run the whole plan and return the result."""
        began = time.perf_counter()
        marks.clear()
        result = Result(self.plan, OK)
        try:
            self._play(result)
            if self.core_error:
                raise CoreFailed(self.core_error)
        except Violation as violation:
            result.outcome, result.oracle = VIOLATION, violation.oracle
            result.text, result.nodes = violation.text, violation.nodes
        except Stuck as stuck:
            result.outcome, result.oracle, result.text = LIVENESS, "liveness", str(stuck)
        except CoreFailed as failure:
            result.outcome, result.oracle, result.text = CRASH, "crash", str(failure)
        result.at = self.timeline.now
        if self.trace is not None and result.outcome != OK:
            self.trace.tell(result.at, "violation", oracle=result.oracle, text=result.text, nodes=result.nodes)
        self._sum_up(result)
        result.real_s = time.perf_counter() - began
        return result

    def _play(self, result: Result) -> None:
        self.begin()
        self.timeline.run(self.plan.duration)
        for running in self.running:
            self.end_fault(running)
        healing = Healing(self)
        if self.has_lost_too_many():
            healing.check_lost_quorum()
        else:
            self._make_all_members()
            if self.plan.quorum:
                result.recovery_us = healing.check_quorum_progress()
            if self.plan.rounds:
                LastingRounds(self).run()
                self._make_all_members()
            if healing.divergence_has_spread() and healing.divergence_is_detected():
                return
            if not healing.check_full_recovery():
                return
            healing.check_handover()
        self._check_run()

    def begin(self) -> None:
        """Start every node with an empty disk, and schedule the faults.

        For callers that drive a world step by step instead of calling `run`: call this first, then `timeline.run` as often as
        needed, then `settle`. Each of these calls may raise one of `verdicts`."""
        self.tell_phase("faults", "scheduled faults")
        for host in self.hosts.values():
            for hook in self.observers.formatted:
                hook(host)
            host.boot()
        for running in self.running:
            self.timeline.at(running.fault.at, self._begin, running)
            if running.fault.until > running.fault.at:
                self.timeline.at(running.fault.until, self.end_fault, running)

    def settle(self) -> None:
        """End every fault, repair everything, wait until all nodes have the same state, and check the whole run. Raises one of
        `verdicts` if a check fails."""
        self._make_all_members()
        Healing(self).check_full_recovery()
        self._check_run()

    def _make_all_members(self) -> None:
        """If the members of the cluster may have changed during the run, make every node a member again, except lost ones."""
        if self.members_change():
            Healing(self).make_all_members()

    def members_change(self) -> bool:
        """Whether the members of the cluster may change in this run."""
        return len(self.founders) < len(self.names) or any(running.fault.kind == MEMBERS for running in self.running)

    def inject(self, fault: Fault) -> Running:
        """Start a fault now. Its times `at` and `until` are ignored: it lasts until `end_fault`, unless it ends by itself. Has no
        effect after the first part of the run, the one with faults. Raises FaultError if the fault is invalid."""
        catalogue.check([fault], self.topology)
        running = Running(self, fault)
        self.running.append(running)
        self._begin(running)
        return running

    def end_fault(self, running: Running) -> None:
        """End a fault if it is still active."""
        course = running.course
        if course is not None:
            course.close()
            self._ended(running)

    def _check_run(self) -> None:
        check_run(self)
        for hook in self.observers.finished:
            hook()

    def _begin(self, running: Running) -> None:
        """Start a fault for the first time, if the part of the run with faults has not ended."""
        if self.phase != "faults":
            return  # an edited schedule may contain faults that begin after this part
        if self.trace is not None:
            fault = running.fault
            self.trace.tell(self.timeline.now, "fault", number=fault.number, name=running.label, text=str(fault))
        self.start(running)

    def start(self, running: Running) -> None:
        """Start a fault, for the first time or again. `end_fault` ends it."""
        running.course = catalogue.KINDS[running.fault.kind].course(self, running)
        self._step(running)

    def _step(self, running: Running) -> None:
        """Run the generator of a fault until it yields a number of microseconds, and schedule its next step after that time."""
        course = running.course
        if course is None:
            return
        try:
            wait = next(course)
        except StopIteration:
            self._ended(running)
            return
        if wait < UNTIL_THE_END:
            self.timeline.after(wait, self._step, running)

    def _ended(self, running: Running) -> None:
        running.course = None
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "calm", number=running.fault.number)

    def lost(self) -> dict[str, str]:
        """Returns the nodes that can never start again -> the reason."""
        return {host.name: host.lost for host in self.hosts.values() if host.lost}

    def has_lost_too_many(self) -> bool:
        """Whether more nodes are lost than the protocol tolerates, and the plan allows that."""
        return self.plan.over_budget and len(self.lost()) > self.budget

    def able_to_serve(self) -> list[str]:
        """Returns the nodes with a correct state: not lost, not diverged, and no witnesses."""
        unable = {*self.lost(), *self.diverged, *self.witnesses}
        return [name for name in self.names if name not in unable]

    def explain(self) -> str:
        """Returns one line for each node and client: what it is doing and waiting for."""
        return explain(self)

    # ------------------------------------------------------------------------- events reported by nodes and clients

    def asked(self, operation: Operation) -> Operation:
        """Add an operation that a client has started to the history. Returns the operation."""
        self.history.append(operation)
        for hook in self.observers.invoked:
            hook(operation)
        return operation

    def answered(self, operation: Operation) -> None:
        """Tell the oracles that an operation has its outcome."""
        for hook in self.observers.returned:
            hook(operation)

    def count(self, what: str) -> None:
        """Increment a counter in `notes`."""
        self.notes[what] += 1

    def synced(self, host: Host, job: int) -> None:
        """Tell the oracles that a write to a node's journal is durable. `job`: the number of the write."""
        for hook in self.observers.synced:
            hook(host, job)

    def state_diverged(self, host: Host, index: int, why: str) -> None:
        """Note that a node's state is wrong from `index` on. `why`: for `excused`."""
        if not self.diverged:
            self.divergence_noticed = False  # what the nodes found before was repaired
        self.diverged.setdefault(host.name, index)
        self.harmed.setdefault(host.name, index)
        self.excused[host.name] = why

    def state_replaced(self, host: Host, index: int) -> None:
        """Update `diverged` after a node has installed a snapshot up to `index`. The new state is wrong if the sender's was."""
        self.diverged.pop(host.name, None)
        # It is not known who sent the snapshot. So every other node whose state was ever wrong at that index counts as a possible
        # sender.
        senders = [other for other, harmed in self.harmed.items() if harmed <= index and other != host.name]
        if senders:
            self.state_diverged(host, index, f"it may have installed a snapshot from {senders[0]}, whose state had diverged")

    def replica_event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        """Count an event that a replica has reported, and pass it on to the oracles and the trace. A change of role is not
        passed on, and is only counted if the node became the leader."""
        if name == "role":
            if fields["role"] == "leader":
                self.notes["leaders"] += 1
            return
        self.notes[name] += 1
        if name == "diverged":
            self.divergence_noticed = True
        if name == "snapshot" and host.replica is not None:
            self.snapshots[host.name] = host.replica.core.observe().last_index
        for hook in self.observers.event:
            hook(host, name, fields)
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "event", host.name, name=name, fields=fields)

    def core_failed(self, host: Host, error: Exception) -> None:
        """Handle an exception of a core, replica or state machine: end the run or only the process (see `on_crash`)."""
        frames = traceback.extract_tb((error.__cause__ or error).__traceback__)
        where = f"{frames[-1].filename.rsplit('/', 1)[-1]}:{frames[-1].lineno}" if frames else "?"
        text = f"{host.name}: {type(error).__name__}: {error} ({where})"
        if self.on_crash == "stop":
            raise CoreFailed(text) from error
        self.core_error = self.core_error or text
        for hook in self.observers.crashed:
            hook(host, text)
        host.crashed = text
        host.kill()

    def disk_failed(self, host: Host, error: Exception) -> None:
        """Stop a node after a failed disk operation, and restart it later."""
        self.notes["nodes stopped by their disk"] += 1
        host.crashed = f"stopped: {error}"
        host.restart_after_disk_error()

    def tell_phase(self, name: str, text: str) -> None:
        """Set the current part of the run (`phase`). `text` describes it in the trace."""
        self.phase, self.phase_began = name, self.timeline.now
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "phase", name=name, text=text)

    def leader(self) -> str | None:
        """Returns the node that leads in the highest term, according to the nodes themselves, or None."""
        if self.protocol.leader is not None:
            return self.protocol.leader(self)
        best, found = -1, None
        for host in self.hosts.values():
            if host.view is not None and host.view.role == "leader" and host.view.term > best:
                best, found = host.view.term, host.name
        return found

    def core(self, name: str) -> Core | None:
        """Returns the consensus core of a node, or None if the node does not run."""
        replica = self.hosts[name].replica
        return replica.core if replica else None

    def _sum_up(self, result: Result) -> None:
        """Fill in the numbers of the result. `bites` are effects of a fault, such as dropped messages."""
        result.messages, result.dropped, result.turns = (len(self.ledger) + self.dropped, self.dropped, self.turns)
        result.operations = len(self.history)
        result.acknowledged = sum(operation.outcome == "ok" for operation in self.history)
        for running in self.running:
            total = sum(running.effects.values())
            result.bites[running.label] = result.bites.get(running.label, 0) + total
            result.by_number[running.fault.number] = total
            for what, count in sorted(running.effects.items()):
                key = f"{running.label}: {what}"
                result.details[key] = result.details.get(key, 0) + count
        result.marks = dict(marks.reached())
        result.notes = dict(self.notes)
        result.lost = self.lost()
        result.trace_hash = trace_hash(self.ledger, self.history)


def _settings(plan: Plan) -> Settings:
    """Returns the settings of all nodes. Raises SubjectError if the plan names an unknown one."""
    try:
        settings = Settings(**plan.settings)
    except TypeError as error:
        raise subjects.SubjectError(f"settings: {error}") from None
    return replace(settings, snapshot_growth=max(settings.snapshot_bytes, 1 << 16))


def _tolerated(protocol: subjects.ProtocolSubject, plan: Plan) -> tuple[int, int, int]:
    """Returns the values of `World.quorum`, `World.budget` and `World.may_lie`."""
    if plan.committee is not None:
        budget, may_lie = plan.committee
        return plan.nodes - budget, budget, may_lie
    return protocol.quorum(plan.nodes), protocol.budget(plan.nodes), protocol.liars(plan.nodes)


def _clock(rng: Random, most: int) -> Clock:
    """Returns a clock with a random offset and a drift of at most `most` parts per million."""
    return Clock(rng.randrange(10**9), rng.randint(-most, most) if most else 0)
