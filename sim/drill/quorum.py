"""Finds out what the cuts and faults of a run, taken together, have left of the cluster, and what it has promised then.

Writes must go on while clients can reach a healthy, connected quorum; with our Raft, one member of it is enough. That
depends on the links and nodes that were really hit, not on how the scenario names them. At other times the cluster must
stay safe and come back afterwards, but a limit on time applies only if the scenario states it. `sim.drill.slow_quorum` has the
one exception: a quorum that is merely slow must acknowledge something.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any, Final, TypedDict

from consensus.quorum import majority
from node.io.config.abilities import abilities_of
from node.io.config.config import RAFT, Timing
from node.io.config.plugins import is_plugin
from sim.check.catalogue import CHECKS
from sim.check.history import Operation
from sim.check.records import TOOK_EFFECT, CutRecord, FaultRecord, nodes_of
from sim.check.run.availability import REJOIN_US, describe_fault, failure, gaps, time_to_first
from sim.check.run.progress import RESUME_US, Stretch, Window
from sim.check.verdict import Requirements
from sim.drill.slow_quorum import SlowTime, only_slows
from sim.faults.catalogue import IN_SCENARIOS
from sim.faults.shapes import Pair, largest_clique
from sim.scenario.tables import MEMBERS, OUTSIDE, Scenario, ScenarioFault, plugin_of
from sim.scenario.targets import stopped_by_partition

USUAL_DELAY_MS: Final = 40
"""A link is healthy if it delays data by at most this, and by at most a third of the timeout for elections or rounds."""
RECONNECT_US: Final = 1_000_000
"""When writes have resumed, every client has found a node again within this time."""


class Happened(TypedDict):
    """The cuts and faults of a run, as in run.json."""

    cuts: list[CutRecord]
    faults: list[FaultRecord]


class Members:
    """The members of a cluster in the course of a run."""

    def __init__(self, facts: Happened, scenario: Scenario) -> None:
        self.changes = [fault for fault in facts["faults"] if fault["kind"] == MEMBERS]
        self._scenario = scenario

    def after(self, change: FaultRecord) -> set[str]:
        """Return the members that a change aims at."""
        return set(self._scenario.faults[change["number"] - 1].members)

    def at(self, at_us: float) -> set[str]:
        """Return the members according to the last change that was committed by then."""
        shape = self._scenario.cluster
        members = set(shape.node_names[: shape.founders or None])
        for change in self.changes:
            if change[TOOK_EFFECT] and change["at_us"] + change["counts"]["change_us"] <= at_us:
                members = self.after(change)
        return members


@dataclass(slots=True, frozen=True, kw_only=True)
class _Span:
    """A cut or fault."""

    label: str
    begin_us: int
    end_us: float
    down: Collection[str] = ()
    """The nodes that take no part."""
    cut: Collection[Pair] = ()
    slow_nodes: Collection[str] = ()
    slow_links: Collection[Pair] = ()
    slowed_by: ScenarioFault | None = None
    """Its plan, if it does nothing but slow down disks, links or CPUs."""
    restarts: bool = False
    """Whether the nodes that are down start anew at its end."""
    exempt: bool = False
    """Whether the scenario allows writes to stop during it."""
    fault: FaultRecord | None = None


@dataclass(slots=True)
class Episode:
    """A cut or fault, and all that overlap it directly or through others."""

    spans: list[_Span] = field(default_factory=list)

    @property
    def begin_us(self) -> int:
        """When the first began."""
        return self.spans[0].begin_us

    @property
    def end_us(self) -> float:
        """When the last ended."""
        return max(span.end_us for span in self.spans)

    @property
    def labels(self) -> list[str]:
        """Such as `cut 1` and `fault 2`."""
        return [span.label for span in self.spans]

    @property
    def faults(self) -> list[FaultRecord]:
        """The records of its faults."""
        return [span.fault for span in self.spans if span.fault]

    def active(self, at_us: float, restart_us: int = 0) -> list[_Span]:
        """Return those that are in effect at this time. `restart_us`: for how long a node that starts anew still is down."""
        return [span for span in self.spans if span.begin_us <= at_us < span.end_us + restart_us * span.restarts]

    def always_leaves(self, holds: Callable[[Sequence[_Span], float], bool]) -> bool:
        """Return whether something holds throughout. It can only be lost when a cut or fault begins."""
        return all(holds(self.active(span.begin_us), span.begin_us) for span in self.spans)


class Quorum:
    """What the cuts and faults of a run have left of the cluster."""

    def __init__(self, facts: Happened, scenario: Scenario, *, repairs: bool = True, overloaded: bool = False) -> None:
        """`repairs`: whether a node with damaged files must come back. Another program may refuse to start instead.
        `overloaded`: whether the load was too much even without a fault."""
        self._facts, self._scenario = facts, scenario
        self._members = Members(facts, scenario)
        self._forwards = scenario.cluster.protocol == RAFT and repairs
        """Whether followers pass writes to the leader. That is not known of other programs."""
        is_final = {"": False, "some data": not repairs, "all data": not abilities_of(scenario.cluster.protocol).rejoins}
        self._lost = [fault for fault in facts["faults"] if fault[TOOK_EFFECT] and is_final[IN_SCENARIOS[fault["kind"]].destroys]]
        """The faults whose nodes are gone for good."""
        self._episodes: list[Episode] = []
        spans = list(_spans(facts, scenario))
        if overloaded:
            spans.append(_Span(label="overload", begin_us=0, end_us=math.inf, slow_nodes=scenario.cluster.node_names))
        for span in sorted(spans, key=lambda span: span.begin_us):
            if not self._episodes or span.begin_us >= self._episodes[-1].end_us:
                self._episodes.append(Episode())
            self._episodes[-1].spans.append(span)
        self.beyond = [episode for episode in self._episodes if not episode.always_leaves(self._has_quorum)]
        """The episodes that left no quorum at some moment."""
        self.unpromised = [episode for episode in self._episodes if not episode.always_leaves(self._has_healthy_quorum)]
        """These, and the episodes that left only a quorum that was slow, or out of the clients' reach."""

    def _running(self, active: Sequence[_Span], at_us: float) -> list[str]:
        """Return the honest members that are not down."""
        absent = {*span.down for span in active} | {member.node for member in self._scenario.liars}
        absent.update(node for fault in self._lost if fault["at_us"] <= at_us for node in nodes_of(fault))
        return sorted(self._members.at(at_us) - absent)

    def _has_quorum(self, active: Sequence[_Span], at_us: float) -> bool:
        return self._is_quorum(self._running(active, at_us), {*span.cut for span in active}, at_us)

    def _has_healthy_quorum(self, active: Sequence[_Span], at_us: float) -> bool:
        bad_links = {pair for span in active for pair in (*span.cut, *span.slow_links)}
        unfit = {*span.slow_nodes for span in active}
        out_of_reach = {*pair for pair in bad_links if OUTSIDE in pair}
        reached = [node for node in self._running(active, at_us) if node not in unfit | out_of_reach]
        if not self._any_forwards(reached, bad_links):
            unfit |= out_of_reach
        if is_plugin(self._scenario.cluster.protocol) and (unfit or any(span.slow_links for span in active)):
            return False  # a plugin declares which nodes it needs, but not that it gets around a sick one
        return self._is_quorum([node for node in self._running(active, at_us) if node not in unfit], bad_links, at_us)

    def _any_forwards(self, reached: Sequence[str], bad_links: Collection[Pair]) -> bool:
        """Return whether one of these nodes can serve clients whoever leads. A witness cannot, because it answers no queries."""
        shape = self._scenario.cluster
        witnesses = shape.node_names[shape.nodes - shape.witnesses :]
        badly_linked = {*pair for pair in bad_links}
        return self._forwards and any(node not in witnesses and node not in badly_linked for node in reached)

    def _is_quorum(self, nodes: list[str], cut: Collection[Pair], at_us: float) -> bool:
        shape, apart = self._scenario.cluster, {*cut, *((b, a) for a, b in cut)}
        if protocol := plugin_of(shape):
            down = [node for node in shape.node_names if node not in nodes]
            silent = [(node, other) for node in down for other in shape.node_names if other != node]
            stopped = protocol.stopped_without(shape.node_names, down)
            return not (stopped or stopped_by_partition(protocol, shape.node_names, [*cut, *silent]))
        if shape.committee is not None:
            return largest_clique(nodes, apart) >= shape.committee.quorum
        # Raft's followers need not hear each other, but a witness cannot lead them.
        witnesses, domain_of = shape.node_names[shape.nodes - shape.witnesses :], shape.domain_of
        groups = [[node for node in nodes if (leader, node) not in apart] for leader in nodes if leader not in witnesses]
        majorities = [group for group in groups if len(group) >= majority(list(self._members.at(at_us)))]
        return any(len({domain_of[node] for node in group}) >= shape.storage.get("commit_domains", 0) for group in majorities)

    def _demands_progress(self, active: Sequence[_Span], at_us: float) -> bool:
        if any(span.exempt for span in active):
            return False
        if len(active) > 1 and any(span.fault and span.fault["kind"] == MEMBERS for span in active):
            return False  # the record does not say which members were needed when
        if "max_progress_ms" in self._scenario.stated:
            return self._has_quorum(active, at_us)
        if len(active) > 1 and plugin_of(self._scenario.cluster):
            return False
        return self._has_healthy_quorum(active, at_us)

    def _stretches(self) -> list[Stretch]:
        """Return the times of cuts and faults in which writes must go on."""
        stretches: list[Stretch] = []
        excused_until_us = None
        for episode in self._episodes:
            changes = {at for span in episode.spans for at in (span.begin_us, span.end_us, span.end_us + REJOIN_US)}
            for begin_us, end_us in pairwise(sorted(int(at) for at in changes if at <= episode.end_us and math.isfinite(at))):
                if not self._demands_progress(episode.active(begin_us, REJOIN_US), begin_us):
                    excused_until_us = None if "max_progress_ms" in self._scenario.stated else end_us
                elif stretches and stretches[-1].end_us == begin_us:
                    stretches[-1].end_us = end_us
                else:
                    stretches.append(Stretch(begin_us, end_us, excused_until_us))
        return stretches

    def slow_times(self, load_end_us: int) -> list[SlowTime]:
        """Return the times in which a quorum of Raft or BFT was connected, but none was quick."""
        scenario = self._scenario
        # A stated limit replaces ours. And what Byzantine members cost does not follow from the slowness.
        if is_plugin(scenario.cluster.protocol) or "max_progress_ms" in scenario.stated or scenario.liars:
            return []
        times = []
        for episode in self.unpromised:
            changes = {int(min(at, load_end_us)) for span in episode.spans for at in (span.begin_us, span.end_us)}
            for begin_us, end_us in pairwise(sorted(changes)):
                active = episode.active(begin_us)
                slowing = [span for span in active if not span.down]
                faults = [(span.begin_us, span.slowed_by) for span in slowing if span.slowed_by]
                if len(faults) < len(slowing) or any(span.exempt for span in active):
                    continue
                if self._has_quorum(active, begin_us) and not self._has_healthy_quorum(active, begin_us):
                    name = ", ".join(span.label for span in active)
                    times.append(SlowTime(name=name, begin_us=begin_us, end_us=end_us, faults=faults))
        return times

    def windows(self) -> list[Window]:
        """Return the window of each fault, with what is demanded during and after it."""
        stretches, bound_us = self._stretches(), self._scenario.require.max_progress_ms * 1000
        windows = []
        for fault in self._facts["faults"]:
            episode, span = next((episode, span) for episode in self._episodes for span in episode.spans if span.fault is fault)
            begin_us, end_us = fault["at_us"], fault["until_us"]
            window = Window(describe_fault(fault), begin_us, end_us)
            if span.slow_nodes or span.slow_links:
                window.in_time_us = self._in_time_us()
            parts = [replace(one, begin_us=max(one.begin_us, begin_us), end_us=min(one.end_us, end_us)) for one in stretches]
            window.due = [part for part in parts if part.end_us - part.begin_us > bound_us]
            # When only links were cut, nothing has to start and no backlog is in flight, so the usual limit holds.
            only_cut = len(episode.spans) == 1 and span.cut
            if episode in self.unpromised and not only_cut and "max_progress_ms" not in self._scenario.stated:
                window.resume_us = RESUME_US
            windows.append(window)
        return windows

    def _in_time_us(self) -> int:
        """Return how long a write may take to count as progress. Whoever allows a pause also allows a write to take that long."""
        required = self._scenario.require
        usual_ms = required.max_progress_ms if "max_progress_ms" in self._scenario.stated else Requirements().max_write_ms
        return int(max(usual_ms, required.max_write_ms) * 1000)

    def record_progress(self) -> None:
        """Note in the record of each fault whether writes had to go on during it."""
        for fault, window in zip(self._facts["faults"], self.windows(), strict=True):
            fault["progress"] = bool(window.due)

    def stopping_cuts(self, acks: Sequence[int], end_us: int) -> dict[int, str]:
        """Return the cuts after which writes stopped for too long only outside the promise: number, from 1 on -> why."""
        if "max_outage_ms" in self._scenario.stated:
            return {}
        limit_us = self._scenario.require.max_outage_ms * 1000
        begins = [cut["at_us"] for cut in self._facts["cuts"]]
        found = {}
        for number, (at_us, next_us) in enumerate(zip(begins, [*begins[1:], end_us], strict=False), 1):
            last_us = max(end_us, *acks[-1:], at_us)
            long = [(begin, end) for begin, end in gaps(acks, at_us, last_us) if begin < next_us and end - begin >= limit_us]
            causes = [self._beyond_during(begin, end, REJOIN_US) for begin, end in long]
            if causes and all(causes):
                found[number] = self._describe(causes[0])
        return found

    def _beyond_during(self, begin_us: int, end_us: int, after_us: int) -> list[Episode]:
        return [episode for episode in self.unpromised if begin_us < episode.end_us + after_us and episode.begin_us < end_us]

    def relaxed(self, operations: Sequence[Operation], acks: Sequence[int]) -> Scenario:
        """Return the scenario with the limits on requests and on quality that apply to this run."""
        scenario = self._scenario
        if not self.unpromised:
            return scenario
        limits: dict[str, Any] = {
            "rank_requests_may_fail": scenario.require.rank_requests_may_fail + self._failed_without_quorum(operations, acks),
            # The updates that have waited may be learned in another order, or not at all.
            "max_quality_change": 1.0,
        }
        unstated = {key: value for key, value in limits.items() if key not in scenario.stated}
        return replace(scenario, require=replace(scenario.require, **unstated))

    def _failed_without_quorum(self, operations: Sequence[Operation], acks: Sequence[int]) -> int:
        queries = [one for one in operations if one.op == "query"]
        if self._scenario.workload.machine == "ranking":
            failed = [one for one in queries if failure(one)]
        else:
            failed = [one for one in queries if one.consistency == "any" and one.outcome != "ok"]
        times = [(episode.begin_us, _resumed_us(episode, acks) + RECONNECT_US) for episode in self.unpromised]
        return sum(any(one.invoke < end and begin <= (one.returned or end) for begin, end in times) for one in failed)

    def statement(self, of_cuts_alone: bool) -> str:
        """Return a sentence for the verdict, or an empty string. `of_cuts_alone`: whether cuts without a fault count."""
        episodes = [episode for episode in self.unpromised if episode.faults or of_cuts_alone]
        if not episodes:
            return ""
        sentence = f"At times {self._describe(episodes)}; for those times, only safety and a later recovery were demanded"
        stated = any(key in self._scenario.stated for kind in CHECKS.values() for key in kind.keys)
        return f"{sentence}, besides the scenario's own limits." if stated else f"{sentence}."

    @property
    def lack(self) -> str:
        """What the cluster lacked at the times beyond its promise; empty if there were none."""
        return self._describe(self.unpromised) if self.unpromised else ""

    def _describe(self, episodes: Sequence[Episode]) -> str:
        if all(episode in self.beyond for episode in episodes):
            lack = "no quorum was left"
        elif is_plugin(self._scenario.cluster.protocol):
            lack = "the faults were more than the protocol declares to survive"
        else:
            lack = "every quorum was slowed down or out of the clients' reach"
        return f"{lack} ({', '.join(label for episode in episodes for label in episode.labels)})"


def _resumed_us(episode: Episode, acks: Sequence[int]) -> float:
    wait_us = None if math.isinf(episode.end_us) else time_to_first(acks, int(episode.end_us))
    return math.inf if wait_us is None else episode.end_us + wait_us


def _slow_pairs(fault: FaultRecord, faults: Sequence[FaultRecord], scenario: Scenario) -> Sequence[str]:
    """Return the directions that are not healthy during a fault, although data passes."""
    slows = IN_SCENARIOS[fault["kind"]].slows
    if slows is None:
        return ()
    if slows.limits_capacity:
        return fault["pairs"]
    key = "election_ms" if scenario.cluster.committee is None else "round_ms"
    usual_ms = min(USUAL_DELAY_MS, scenario.cluster.timing.get(key, getattr(Timing(), key)) / 3)
    # Delays on one link add up. The one that begins last is blamed for the sum.
    total_ms: defaultdict[str, float] = defaultdict(float)
    for other in faults:
        if other["at_us"] <= fault["at_us"] < other["until_us"]:
            for pair in dict.fromkeys(other["pairs"]):
                total_ms[pair] += _one_way_delay_ms(scenario.faults[other["number"] - 1])
    return [pair for pair in fault["pairs"] if total_ms[pair] > usual_ms]


def _one_way_delay_ms(plan: ScenarioFault) -> float:
    """Return by how much a fault of links delays data, if that is all that it does; else 0."""
    slows = plan.entry.slows
    if slows is None or slows.limits_capacity:
        return 0
    return slows.added_us(plan) / 2 / 1000


def _links(pairs: Sequence[str]) -> list[Pair]:
    return [(sender, receiver) for sender, _, receiver in (pair.partition(">") for pair in pairs)]


def _spans(facts: Happened, scenario: Scenario) -> Iterator[_Span]:
    for number, cut in enumerate(facts["cuts"], 1):
        end_us = cut.get("restored_at_us") or math.inf
        yield _Span(label=f"cut {number}", begin_us=cut["at_us"], end_us=end_us, down=cut["nodes"], restarts=True)
    for fault in facts["faults"]:
        plan = scenario.faults[fault["number"] - 1]
        kind = plan.entry
        nodes = nodes_of(fault) if kind.hits_nodes and "no_target" not in fault else []
        yield _Span(
            label=fault["label"],
            begin_us=fault["at_us"],
            end_us=fault["until_us"],
            down=() if kind.slows else nodes,
            cut=_links(fault["pairs"]) if kind.harm == "cuts" else (),
            slow_nodes=nodes if kind.slows else (),
            slow_links=_links(_slow_pairs(fault, facts["faults"], scenario)),
            slowed_by=plan if only_slows(plan) else None,
            exempt=not plan.progress,
            restarts=kind.restarts,
            fault=fault,
        )
