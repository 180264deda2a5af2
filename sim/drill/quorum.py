"""Finds the times at which the cuts and faults of a run, taken together, left no quorum.

No cluster promises to serve then. So it must stay safe and come back afterwards, but a limit on time applies only if the scenario
states it.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypedDict

from consensus.quorum import majority
from node.io.config.abilities import abilities_of
from sim.check.history import Operation
from sim.check.records import CutRecord, FaultRecord, nodes_of
from sim.check.run.availability import REJOIN_US, Window, failure, gaps, time_to_first, windows_of
from sim.faults.shapes import Pair, largest_clique, reach
from sim.scenario.tables import MEMBERS, ON_LINKS, ON_NODES, RESTARTING, Scenario, plugin_of
from sim.scenario.targets import stopped_by_partition

RESUME_US: Final = 30_000_000
"""When a quorum is back, writes must resume within this time. Processes may have to start, and time-outs may have grown."""
WAIVED: Final = ("max_outage_ms", "max_progress_ms", "rank_requests_may_fail", "max_quality_change")
"""The keys of [require] whose defaults do not apply without a quorum."""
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
            if change["bit"] and change["at_us"] + change["counts"]["change_us"] <= at_us:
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
    restarts: bool = False
    """Whether these nodes start anew at its end."""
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


class Quorum:
    """What the cuts and faults of a run have left of the cluster."""

    def __init__(self, facts: Happened, scenario: Scenario, *, repairs: bool = True) -> None:
        """`repairs`: whether a node with damaged files must come back. Another program may refuse to start instead."""
        self._facts, self._scenario = facts, scenario
        self._members = Members(facts, scenario)
        lasting = ["erase"] * (not abilities_of(scenario.cluster.protocol).rejoins) + ["damage"] * (not repairs)
        self._lost = [fault for fault in facts["faults"] if fault["bit"] and fault["kind"] in lasting]
        """The faults whose nodes are gone for good."""
        self._episodes: list[Episode] = []
        for span in sorted(_spans(facts), key=lambda span: span.begin_us):
            if not self._episodes or span.begin_us >= self._episodes[-1].end_us:
                self._episodes.append(Episode())
            self._episodes[-1].spans.append(span)
        self.beyond = [episode for episode in self._episodes if not self._keeps_quorum(episode, restart_us=0)]
        """The episodes that left no quorum at some moment."""

    def _keeps_quorum(self, episode: Episode, restart_us: int) -> bool:
        """`restart_us`: for how long a node that starts anew still counts as down."""
        for at_us in (span.begin_us for span in episode.spans):
            begun = [span for span in episode.spans if span.begin_us <= at_us]
            active = [span for span in begun if at_us < span.end_us + restart_us * span.restarts]
            down = {node for span in active for node in span.down}
            down.update(node for fault in self._lost if fault["at_us"] <= at_us for node in nodes_of(fault))
            if not self._is_quorum(self._members.at(at_us), down, {pair for span in active for pair in span.cut}):
                return False
        return True

    def _is_quorum(self, members: Collection[str], down: Collection[str], cut: Collection[Pair]) -> bool:
        shape = self._scenario.cluster
        if protocol := plugin_of(shape):
            silent = [(node, other) for node in down for other in shape.node_names if other != node]
            stopped = protocol.stopped_without(shape.node_names, down)
            return not (stopped or stopped_by_partition(protocol, shape.node_names, [*cut, *silent]))
        byzantine = [member.node for member in self._scenario.liars]
        left = [node for node in shape.node_names if node in members and node not in down and node not in byzantine]
        if shape.committee is None:
            return reach(left, cut) >= majority(list(members))
        return largest_clique(left, {*cut, *((b, a) for a, b in cut)}) >= shape.committee.quorum

    def windows(self) -> list[Window]:
        """Return the window of each fault, with what is demanded during and after it."""
        windows = windows_of(self._facts["faults"])
        by_label = {fault["label"]: window for fault, window in zip(self._facts["faults"], windows, strict=True)}
        for episode in self._episodes:
            is_beyond, together = episode in self.beyond, self._demands_progress(episode)
            # When only links were cut, nothing has to start, so the usual limit holds.
            only_links = len(episode.spans) == 1 and episode.faults and episode.faults[0]["kind"] in ON_LINKS
            for window in (by_label[fault["label"]] for fault in episode.faults):
                window.despite_overlap = together
                if is_beyond and not only_links and "max_progress_ms" not in self._scenario.stated:
                    window.resume_us = RESUME_US
        return windows

    def _demands_progress(self, episode: Episode) -> bool:
        """Return whether a quorum is certain to have been left all the time."""
        shape = self._scenario.cluster
        if shape.witnesses or shape.storage.get("commit_domains") or plugin_of(shape):
            return False  # not every majority is a quorum
        if not all(fault["progress"] and fault["kind"] != MEMBERS for fault in episode.faults):
            return False
        return self._keeps_quorum(episode, restart_us=REJOIN_US)

    def stopping_cuts(self, acks: Sequence[int], end_us: int) -> dict[int, str]:
        """Return the cuts after which writes stopped for too long only when no quorum was left: number, from 1 on -> why."""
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
                found[number] = f"no quorum was left ({_listed(causes[0])})"
        return found

    def _beyond_during(self, begin_us: int, end_us: int, after_us: int) -> list[Episode]:
        return [episode for episode in self.beyond if begin_us < episode.end_us + after_us and episode.begin_us < end_us]

    def relaxed(self, operations: Sequence[Operation], acks: Sequence[int]) -> Scenario:
        """Return the scenario with the limits on requests and on quality that apply to this run."""
        scenario = self._scenario
        if not self.beyond:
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
        times = [(episode.begin_us, _resumed_us(episode, acks) + RECONNECT_US) for episode in self.beyond]
        return sum(any(one.invoke < end and begin <= (one.returned or end) for begin, end in times) for one in failed)

    def statement(self, of_cuts_alone: bool) -> str:
        """Return a sentence for the verdict, or an empty string. `of_cuts_alone`: whether cuts without a fault count."""
        episodes = [episode for episode in self.beyond if episode.faults or of_cuts_alone]
        if not episodes:
            return ""
        sentence = f"At times no quorum was left ({_listed(episodes)}); for those, only safety and a later recovery were demanded"
        stated = [key for key in WAIVED if key in self._scenario.stated]
        return f"{sentence}, and the scenario's own {' and '.join(stated)}." if stated else f"{sentence}."


def _resumed_us(episode: Episode, acks: Sequence[int]) -> float:
    wait_us = None if math.isinf(episode.end_us) else time_to_first(acks, int(episode.end_us))
    return math.inf if wait_us is None else episode.end_us + wait_us


def _listed(episodes: Sequence[Episode]) -> str:
    return ", ".join(label for episode in episodes for label in episode.labels)


def _spans(facts: Happened) -> Iterator[_Span]:
    for number, cut in enumerate(facts["cuts"], 1):
        end_us = cut.get("restored_at_us") or math.inf
        yield _Span(label=f"cut {number}", begin_us=cut["at_us"], end_us=end_us, down=cut["nodes"], restarts=True)
    for fault in facts["faults"]:
        kind = fault["kind"]
        stops = kind in ON_NODES and kind != "throttle" and "no_target" not in fault and "slow_us" not in fault["counts"]
        pairs = (pair.partition(">") for pair in fault["pairs"] if kind == "partition")
        yield _Span(
            label=fault["label"],
            begin_us=fault["at_us"],
            end_us=fault["until_us"],
            down=nodes_of(fault) if stops else (),
            cut=[(sender, receiver) for sender, _, receiver in pairs],
            restarts=kind in RESTARTING,
            fault=fault,
        )
