"""What the parts of a simulated run share: the plan, virtual time, random streams, and the records of the run and of its faults.

Hosts, links and clients know the world only as a `RunContext`.
"""

from array import array
from collections import Counter
from collections.abc import Generator, Hashable
from dataclasses import replace
from random import Random
from typing import Any

from consensus.bft.committee import CommitteeError
from consensus.bft.roster import Roster
from node.io.config.plugins import PluginError
from node.replica.replica import Settings
from sim.check.history import Operation
from sim.faults.byzantine.committee import EPOCH, notary, roster_of
from sim.faults.fault import Fault, Topology, label
from sim.virtual import subjects
from sim.virtual.determinism.streams import Streams
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.plan import Plan
from sim.virtual.power import PowerTree
from sim.virtual.records.damage import DamageRecord
from sim.virtual.records.lineage import LineageRecord
from sim.virtual.records.observers import Observers
from sim.virtual.records.trace import Trace

Course = Generator[int]
"""The generator of a running fault: it injects the fault, yields the microseconds to wait before it continues, and undoes
everything in a `finally` block. The world closes it when the fault's time is over."""


class RunFailed(Exception):
    """Base class of the exceptions that end a run with a failure."""


class CoreFailed(RunFailed):
    """A node's core, replica or state machine raised an unexpected exception. `exception`: as in `RunResult`."""

    def __init__(self, text: str, exception: str = "") -> None:
        super().__init__(text)
        self.exception = exception


class RunContext:
    """What all parts of a simulated run share. The parameters are those of `World`."""

    def __init__(self, plan: Plan, trace: Trace | None, on_crash: str, timeline: Timeline | None) -> None:
        self.plan = plan
        self.trace = trace
        self.on_crash = on_crash
        self.timeline = timeline or Timeline()
        self.streams = Streams(plan.seed)
        self.protocol = subjects.protocol(plan.protocol)
        self.machine = subjects.machine(plan.machine)
        self.settings = replace(_settings(plan), first_command=self.machine.first_command)
        self.first_limits = self.settings.first_limits(signed=self.protocol.requests is not None)
        """The limits of the replicated state at the beginning of the log, such as the maximum number of client sessions."""
        self.coded = plan.coded
        self.bulk = plan.weather.bulk
        """Additional microseconds for each KiB of a snapshot that is sent."""
        self.bulk_until = 0
        """Virtual time at which the last piece of a snapshot that is in transit will have been transferred."""
        self.names = plan.node_names
        self._kept = self.names
        self.founders = self.names[: plan.founders or plan.nodes]
        """The members of the cluster at the beginning."""
        self.first_members = [f"{self.names[0]} voter*{plan.votes}", *self.founders[1:]] if plan.votes > 1 else self.founders
        """The same with their votes, in the text form of `consensus.raft.membership`."""
        self.witnesses = plan.witness_names
        """Nodes that vote and store the log, but do not apply it."""
        self.quorum, self.budget, self.may_lie = _tolerated(self.protocol, plan)
        """How many nodes must be healthy for progress, how many may be lost, and how many may be Byzantine."""
        self.lineage: LineageRecord | None = None
        """The committees so far, if the plan lets them change. The three numbers above are then those of the newest one."""
        if plan.changes_committee:
            self.lineage = LineageRecord(first_roster(plan))
        self.power = PowerTree(plan.power_paths)
        self.topology = Topology(self.names, self.power.places(), self.names, strategies=self.protocol.strategy_names)
        """The nodes and the places in the power supply that the parameters of faults may name."""
        self.observers = Observers()

        # What the run, its faults and its checks write down.
        self.sent = 0
        """Number of messages sent so far, without those on the fast path (`Link.plain`). Traces use it to name messages."""
        self.dropped = self.turns = 0
        """Number of dropped messages, and number of turns of all nodes."""
        self.ledger = array("Q")
        """For each delivered message one number, which contains its time and link (`sim.virtual.net.network`). The trace hash is
        computed from this list and `history`."""
        self.notes: Counter[str] = Counter()
        """Events of the run -> how often they happened, for reports."""
        self.steps: list[str] = []
        """See `RunResult.steps`."""
        self.blank_signatures = 0
        """Number of blank signatures that Byzantine nodes have made (`sim.faults.byzantine.keys.Notary.blank_signature`)."""
        self.history: list[Operation] = []
        self.guesses: list[Operation] = []
        """The writes of hostile clients in sessions that did not exist yet. There are too many of them for the history."""
        self.overrides = Overrides()
        self.unplanned_faults: dict[int, str] = {}
        """Number -> kind of the active faults that a drill or a script has caused. They are not in `World.running`."""
        self.damage = DamageRecord()
        self.snapshots: dict[str, int] = {}
        """Node -> index of its last log entry when its newest snapshot became durable."""
        self.byzantine: dict[str, str] = {}
        """Nodes that have ever been Byzantine -> the strategy. Oracles accept whatever they send."""
        self.signed: dict[bytes, Any] = {}
        """Signature -> the data that a client signed. Empty if the protocol does not sign requests."""
        self.core_error = ""
        """With `on_crash="go_on"`: the first exception that ended a process."""
        self.core_exception = ""
        """Its class and source file (`RunResult.exception`)."""
        self.phase, self.phase_began = "faults", 0
        """Part of the run, and when it began: `faults`, `members` (all nodes become members), `quorum` (only a majority is
        healthy), `lost` (too many nodes, or committed entries, may be lost) or `healed`."""

    @property
    def members(self) -> list[str]:
        """The members of the newest BFT committee if that can change, else all nodes, or those of `keep_members`."""
        return self._kept if self.lineage is None else list(self.lineage.newest.names)

    def keep_members(self, names: list[str]) -> None:
        """Note that these are the members for the rest of the run."""
        self._kept = names
        self.quorum, self.budget = self.protocol.quorum(len(names)), self.protocol.budget(len(names))

    def hand_over(self, handover: bytes, roster: Roster) -> None:
        """Note that the first node has entered the epoch of `roster`."""
        assert self.lineage is not None
        self.lineage.handovers.append(handover)
        self.lineage.rosters.append(roster)
        self.quorum, self.budget, self.may_lie = len(roster.members) - roster.stop, roster.stop, roster.lie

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

    def tell_step(self, text: str) -> None:
        """Add a sentence to `steps`, and to the trace."""
        self.steps.append(f"{self.timeline.now / 1e6:.6f} s: {text}")
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "event", name="attack", text=text)

    def enter_phase(self, name: str, text: str) -> None:
        """Set the current part of the run (`phase`). `text` describes it in the trace."""
        self.phase, self.phase_began = name, self.timeline.now
        if self.trace is not None:
            self.trace.tell(self.timeline.now, "phase", name=name, text=text)


class ActiveFault:
    """A fault of a run and its effects. `label`: the name under which the effects are counted."""

    def __init__(self, world: RunContext, fault: Fault) -> None:
        self.world = world
        self.fault = fault
        self.label = label(fault)
        self.effects: Counter[str] = Counter()
        """Effect -> how often it happened."""
        self.course: Course | None = None
        """None before the fault begins and after it has ended."""

    @property
    def rng(self) -> Random:
        """The fault's own random number generator. Other faults do not influence what it draws."""
        return self.world.streams.of(f"fault/{self.fault.number}")

    def took_effect(self, what: str) -> None:
        """Record a real effect of the fault, such as a dropped message or lost bytes."""
        self.effects[what] += 1
        if self.world.trace is not None and self.effects[what] == 1:
            self.world.trace.tell(self.world.timeline.now, "bite", number=self.fault.number, what=what)


class Overrides:
    """Settings that faults change for a while, such as the speed of a CPU: for each, its original value and the values of the
    active faults. If faults overlap, the one that has begun last decides."""

    def __init__(self) -> None:
        self._values: dict[Hashable, list[tuple[ActiveFault | None, Any]]] = {}

    def begin(self, setting: Hashable, by: ActiveFault, value: Any, present: Any) -> Any:
        """Record that a fault changes a setting to `value`, and return `value`. `present`: what the setting is now."""
        self._values.setdefault(setting, [(None, present)]).append((by, value))
        return value

    def end(self, setting: Hashable, by: ActiveFault) -> Any:
        """Return what the setting must be after this fault has ended."""
        left = self._values[setting] = [one for one in self._values[setting] if one[0] is not by]
        value = left[-1][1]
        if len(left) == 1:
            del self._values[setting]
        return value


def _settings(plan: Plan) -> Settings:
    """Returns the settings of all nodes. Raises PluginError if the plan names an unknown one."""
    try:
        settings = Settings(**plan.settings)
    except TypeError as error:
        raise PluginError(f"settings: {error}") from None
    return replace(settings, snapshot_growth=max(settings.snapshot_bytes, 1 << 16))


def _tolerated(protocol: subjects.ProtocolSubject, plan: Plan) -> tuple[int, int, int]:
    """Returns the values of `World.quorum`, `World.budget` and `World.may_lie`."""
    nodes = plan.founders if plan.changes_committee else plan.nodes
    if plan.committee is not None:
        budget, may_lie = plan.committee
        return nodes - budget, budget, may_lie
    return protocol.quorum(nodes), protocol.budget(nodes), protocol.liars(nodes)


def first_roster(plan: Plan) -> Roster:
    """Returns the roster of the founders of a BFT cluster. Raises PluginError if they are too few for `Plan.committee`."""
    names = plan.node_names
    try:
        return roster_of(EPOCH, names[: plan.founders], notary(tuple(names), plan.clients), plan.committee)
    except CommitteeError as error:
        raise PluginError(f"committee: {error}") from None
