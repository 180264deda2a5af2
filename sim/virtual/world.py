"""The world in which a cluster runs on virtual time: hosts, clients, links, power and faults. Oracles watch every step.

`World(plan, oracles).run()` depends only on the plan and the code: the same plan gives the same `RunResult.trace_hash` in any
process. A run has three parts. First, faults happen as scheduled. Then a randomly chosen majority is healthy while all other
nodes have permanent faults, and the majority must make progress. Last, everything is repaired, and all nodes must reach the same
state. The last two parts are in `sim.virtual.phases`, with the further rounds that a plan may have between and after them.

The plan of a walk has none of these parts. Its world only takes the plan's steps (`sim.virtual.walks`).
"""

import time
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from consensus import marks
from consensus.seat import ForkError
from node.io.config.plugins import PluginError, is_plugin
from sim.faults.aimed.attacks import KIND as AIMED
from sim.faults.fault import Fault
from sim.virtual import subjects
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, CoreFailed, Course, RunContext
from sim.virtual.determinism.timeline import Clock, Timeline
from sim.virtual.faults import catalogue
from sim.virtual.hosts.host import Host
from sim.virtual.net.network import Network
from sim.virtual.oracles.bft_epochs import across_epochs
from sim.virtual.oracles.byzantine import AGREEMENT
from sim.virtual.oracles.durability import DurableCommits, KeptPromises
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.standard import STANDARD, CommittedLog
from sim.virtual.phases.failover_rounds import run_failover_rounds
from sim.virtual.phases.final_checks import check_run, check_stalled_run, check_state_records
from sim.virtual.phases.forwarding_round import ForwardingRound
from sim.virtual.phases.healing import Healing, Stuck
from sim.virtual.phases.idle_rounds import IdleRounds, idle_during_faults
from sim.virtual.phases.lasting_rounds import LastingRounds
from sim.virtual.phases.lost_entries import check_evidence_is_kept, wait_for_fate_of_entries
from sim.virtual.phases.readiness_rounds import ReadinessRounds
from sim.virtual.phases.sick_rounds import SickRounds
from sim.virtual.plan import SICK_ROUNDS, Plan
from sim.virtual.records.observers import Observer, Observers
from sim.virtual.records.result import CRASH, LIVENESS, OK, VIOLATION, RunResult, trace_hash
from sim.virtual.records.trace import Trace
from sim.virtual.walks.rules import Broken
from sim.virtual.walks.timed import TimedWalk
from sim.virtual.walks.traced import TracedWalk
from sim.virtual.walks.walk import Walk

type ClientFactory = Callable[[RunContext, dict[str, Host], str], Any]
"""(world, its hosts, a name) -> what takes the place of a client, such as a `sim.virtual.clients.dialling.Dialler`."""


class World(BaseWorld):
    """The simulated world of one run. The module docstring describes a run.

    These members are public, for faults, oracles and tests of your own. All others belong to the simulator and may change,
    although they have no underscore.

    - Its parts: `plan`, `names`, `hosts`, `clients`, `network`, `power`, `timeline`.
    - Its state: `leader`, `core`, `lost`, `explain`, `history`, `running`.
    - To act on it: `run`, `begin`, `inject`, `start`, `end_fault`, `connect`, `asked`, `count`.
    """

    verdicts = (Violation, Stuck, CoreFailed, Broken)
    """The exceptions that end a run with a failure."""

    def __init__(
        self, plan: Plan, oracles: Sequence[type[Observer]], trace: Trace | None = None, on_crash: str = "stop",
        timeline: Timeline | None = None, make_client: ClientFactory | None = None,
    ) -> None:  # fmt: skip
        """`oracles` check the run; `oracles_of` chooses those that a plan asks for. `trace`: records every event.
        `on_crash`: what happens if a core, replica or state machine raises an exception. With `stop` the run ends. With `go_on`
        only that node's process ends, as on a real node, and the run may still find a violation. `timeline`: runs the events;
        None for a new one. A debugger passes its own. `make_client`: makes the clients; None for those that the plan asks
        for.

        Raises PluginError or FaultError if the plan cannot be carried out."""
        super().__init__(plan, trace, on_crash, timeline)
        self._timed_walk: TimedWalk | None = None
        if plan.walk is not None:
            self._prepare_walk()
            return
        self.check_faults(plan.schedule)
        if plan.sick_rounds and not (plan.timing.get("pulse") and set(plan.sick_rounds) <= set(SICK_ROUNDS)):
            raise PluginError(f"sick_rounds need a timing.pulse above 0, and their kinds are {', '.join(SICK_ROUNDS)}")
        if plan.load.steady_bytes and not (plan.project_client and plan.machine == "kv"):
            raise PluginError("load.steady_bytes needs project_client and the machine kv")
        # Create one core only to check the options. Invalid ones would otherwise look like nodes that cannot start.
        self.protocol.core(self.names[0], self.members, Random(0), plan)
        self.observers = Observers([oracle(self) for oracle in oracles])
        clients = [f"c{number}" for number in range(1, plan.clients + 1)]
        self.network = Network(self, self.names, clients, plan.weather)
        self.guests = []
        rng = self.streams.of("clocks")
        self.hosts = {name: Host(self, name, _clock(rng, plan.drift)) for name in self.names}
        for host in self.hosts.values():
            host.listen(self.network)
        if make_client is not None:
            self.clients = [make_client(self, self.hosts, name) for name in clients]
        elif plan.project_client:
            from sim.virtual.phases.project_clients import endpoints  # other runs need not load trio and the client

            self.clients = endpoints(self, clients)
        else:
            self.clients = [self.make_client(name) for name in clients]
        self.running = [ActiveFault(self, fault) for fault in plan.schedule]

    def _prepare_walk(self) -> None:
        plan = self.plan
        self.protocol.core(self.names[0], self.names, Random(0), plan)  # only to check the options
        self.network = Network(self, self.names, [], plan.weather)
        self.hosts = {name: Host(self, name, Clock()) for name in self.names}
        self.clients, self.guests, self.running = [], [], []
        walk = self.walk = Walk(plan) if self.trace is None else TracedWalk(plan, self.trace, self.observers)
        self._timed_walk = TimedWalk(walk, self.timeline, self._copy_views_of_walk)

    def _copy_views_of_walk(self) -> None:
        assert self.walk is not None
        for name, host in self.walk.hosts.items():
            self.hosts[name].view, self.hosts[name].applied = host.view, host.index

    def check_faults(self, faults: Sequence[Fault]) -> None:
        catalogue.check(faults, self.topology)

    def course_of(self, running: ActiveFault) -> Course:
        return catalogue.KINDS[running.fault.kind].course(self, running)

    # ---------------------------------------------------------------------------------------------------- the run

    def run(self) -> RunResult:
        """Run the whole plan and return the result."""
        began = time.perf_counter()
        marks.clear()
        result = self._run_in_full() if self._timed_walk is None else self._timed_walk.run()
        if self.trace is not None and result.outcome != OK:
            self.trace.tell(result.at, "violation", oracle=result.oracle, text=result.text, nodes=result.nodes)
        result.real_s = time.perf_counter() - began
        return result

    def _run_in_full(self) -> RunResult:
        result = RunResult(self.plan, OK)
        try:
            try:
                self._play(result)
            except Stuck:
                check_stalled_run(self)
                raise
            if self.core_error:
                raise CoreFailed(self.core_error, self.core_exception)
        except Violation as violation:
            result.outcome, result.oracle = VIOLATION, violation.oracle
            result.text, result.nodes = violation.text, violation.nodes
        except Stuck as stuck:
            result.outcome, result.oracle, result.text = LIVENESS, "liveness", str(stuck)
        except CoreFailed as failure:
            result.outcome, result.oracle, result.text = CRASH, "crash", str(failure)
            result.exception = failure.exception
            if failure.exception.partition(" ")[0] == ForkError.__name__:
                result.outcome, result.oracle, result.exception = VIOLATION, AGREEMENT, ""
        result.at = self.timeline.now
        self._sum_up(result)
        return result

    def _play(self, result: RunResult) -> None:
        """Run the parts of the plan in order. The final checks are skipped if an older disk has lost committed entries, or if the
        nodes have detected a diverged state that has spread. The history may then rightly differ from the log."""
        self.begin()
        if self.plan.project_client:
            from sim.virtual.phases.project_clients import play

            if play(self, result):
                self._check_run()
            return
        self._run_faults()
        for running in self.running:
            self.end_fault(running)
        if self.damage.at_risk is not None:
            wait_for_fate_of_entries(self)
        if self.damage.loss_excused:
            check_evidence_is_kept(self)
            return
        healing = Healing(self)
        if self.has_lost_too_many() or not healing.wait_for_rejoins():
            healing.check_lost_quorum()
        else:
            self._make_all_members()
            if self.plan.failovers:
                result.failovers_us = run_failover_rounds(self)
            if self.plan.readiness_rounds:
                ReadinessRounds(self).run()
            if self.plan.idle_rounds:
                IdleRounds(self).run()
            quorum_phase_us = self.plan.quorum
            if quorum_phase_us > 0:
                result.recovery_us = healing.check_quorum_progress()
            if self.plan.rounds:
                LastingRounds(self).run()
                self._make_all_members()
            if self.plan.sick_rounds:
                SickRounds(self).run()
            if healing.divergence_has_spread() and healing.heal_and_await_divergence_alarm():
                return
            if not healing.check_full_recovery():
                return
            forwarding = ForwardingRound(self)
            if forwarding.is_due():
                forwarding.run()
                healing.check_full_recovery()
            healing.check_handover()
        self._check_run()

    def _run_faults(self) -> None:
        if [fault.kind for fault in self.plan.schedule] != [AIMED]:
            if self.plan.idle_rounds:
                idle_during_faults(self)
            self.timeline.run(self.plan.duration)
            return
        # Nobody can tell in advance how long the attacks take, so the plan's duration is only a limit.
        attacks = self.running[0]
        self.timeline.run(min(attacks.fault.at, self.plan.duration))
        self.timeline.run_until(self.plan.duration, lambda: attacks.course is None)

    def begin(self) -> None:
        """Start every node with an empty disk, and schedule the faults.

        For callers that drive a world step by step instead of calling `run`: call this first, then `timeline.run` as often as
        needed, then `settle`. Each of these calls may raise one of `verdicts`."""
        if self._timed_walk is not None:
            self._timed_walk.begin()
            return
        self.enter_phase("faults", "scheduled faults")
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
        if self.walk is not None:
            return  # it has checked each step at once
        if self.damage.at_risk is not None:
            wait_for_fate_of_entries(self)
        if self.damage.loss_excused:
            check_evidence_is_kept(self)
            return
        self._make_all_members()
        if Healing(self).check_full_recovery():
            self._check_run()

    def _make_all_members(self) -> None:
        """If the members of the cluster may have changed during the run, make every node a member again, except lost ones."""
        if self.members_change():
            Healing(self).make_all_members()

    def _check_run(self) -> None:
        check_run(self)
        for hook in self.observers.finished:
            hook()
        check_state_records(self)

    def _sum_up(self, result: RunResult) -> None:
        """Fill in the numbers of the result."""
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
        result.steps = list(self.steps) if result.outcome != OK else []
        result.lost = self.lost()
        result.trace_hash = trace_hash(self.ledger, self.history)


def _clock(rng: Random, most: int) -> Clock:
    """Returns a clock with a random offset and a drift of at most `most` parts per million."""
    return Clock(rng.randrange(10**9), rng.randint(-most, most) if most else 0)


def oracles_of(plan: Plan) -> list[type[Observer]]:
    """Returns the standard oracles, those of the protocol and the machine, and those named in the plan. Raises
    PluginError if the protocol or an oracle cannot be used."""
    protocol = subjects.protocol(plan.protocol)
    found = [*STANDARD, *protocol.oracles, *subjects.machine(plan.machine).oracles]
    found += map(subjects.oracle, plan.oracles)
    # The final checks need an oracle that records the committed log.
    if not any(hasattr(kind, "log") for kind in found):
        found.append(CommittedLog)
    if is_plugin(plan.protocol) and not protocol.byzantine:
        found += [DurableCommits, KeptPromises]
    return across_epochs(found) if plan.changes_committee else found


def observed(plan: Plan, trace: Trace | None = None, on_crash: str = "stop", timeline: Timeline | None = None) -> World:
    """Returns a world with the oracles of `oracles_of(plan)`. The other parameters and the errors are those of
    `World`."""
    return World(plan, oracles_of(plan), trace, on_crash, timeline)
