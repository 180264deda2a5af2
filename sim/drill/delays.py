"""Finds the times at which a run missed the limits of its checks of real time. `sim.check.run.stalls` compares them with the
stalls of the machine.

Only the checks in `lateness_of` can be excused by a stall. All others, above all the safety checks, fail a run in any case.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from sim.check.history import Operation
from sim.check.records import FaultRecord, RunRecord
from sim.check.run.availability import RANK_LIMIT_US, acknowledgements, failure, gaps, watched_faults, watched_heals
from sim.check.run.goodput import MILLION, WELL, Goodput
from sim.check.run.stalls import Delay, Lateness, excuse, name_busy_machine, read_stalls
from sim.check.run.under_attack import BUSY, HOSTILE, operations_during, percentile_99_ms, unanswered_during
from sim.check.verdict import RunVerdict
from sim.drill.quorum import Quorum
from sim.report.run_folder import iterate_metrics
from sim.scenario.scenario import Scenario

ELECTION_US: Final = 500_000
"""The cause of an election lies within this time before the first sample with the new term."""
ALARM_US: Final = 1_000_000
"""The drill learns of an alarm within this time, if it and the nodes can run."""
TRAP_US: Final = 1_000_000
"""The time before a cut in which the drill tries to catch a node between a write and its fsync."""
OF_TIME: Final = (
    "write_outages", "progress_during_faults", "progress_after_heals", "rank_requests_answered", "reads_answered",
    "answered_in_time", "fresh_again", "went_to_its_end", "writes_settled", "all_recovered", "latency_under_attack",
    "leader_under_attack", "poison_alarm", "poison_gone", "quality_restored", "hr_at_10", "ndcg_at_10",
)  # fmt: skip
"""The checks that something happens in time: those in `lateness_of`."""


def weigh_stalls(
    verdict: RunVerdict,
    folder: Path,
    facts: RunRecord,
    operations: Sequence[Operation],
    scenario: Scenario,
    served: Goodput,
    stopping: Iterable[int] = (),
) -> None:
    """Change a verdict where the machine is to blame. `facts`: the content of run.json. `stopping`: the numbers of the cuts that
    may stop writes. Raises OSError, HistoryError or RunFolderError."""
    if verdict["passed"]:
        return
    stalls = read_stalls(folder)
    if stalls is None:
        return
    run = _Run(verdict, folder, facts, operations, scenario)
    excuse(verdict, run.lateness_of(served, set(stopping)), stalls)
    name_busy_machine(verdict, run.missed_requirements(), stalls)


def _delay_of(operation: Operation, limit_us: int, answered: bool) -> Delay:
    end_us = operation.invoke + limit_us if operation.returned is None else operation.returned
    return Delay(operation.invoke, end_us, limit_us, ended=answered)


def _late_queries(queries: Iterable[Operation], limit_us: int) -> list[Delay]:
    delays = [_delay_of(query, limit_us, query.outcome == "ok") for query in queries]
    return [delay for delay in delays if not delay.ended or delay.end_us - delay.begin_us > limit_us]


def _allowed_misses(count: int, share: float) -> int:
    """Return how many of `count` requests may be late if `share` of them must be in time."""
    return count - math.ceil(count * share)


class _Run:
    """The record of a run, with a method for each check of real time."""

    def __init__(
        self, verdict: RunVerdict, folder: Path, facts: RunRecord, operations: Sequence[Operation], scenario: Scenario
    ) -> None:
        self._verdict = verdict
        self._folder = folder
        self._facts = facts
        self._operations = operations
        self._scenario = scenario
        self._required = scenario.require
        self._queries = [operation for operation in operations if operation.op == "query"]
        self._acks = acknowledgements(operations)
        self._end_us: int = facts["load_end_us"]
        self._windows = Quorum(facts, scenario, repairs="system" not in facts).windows()
        self._dark = [(cut["at_us"], cut.get("restored_at_us") or self._end_us) for cut in facts["cuts"]]
        self._progress_us = int(self._required.max_progress_ms * 1000)

    def lateness_of(self, served: Goodput, stopping: set[int]) -> dict[str, Lateness]:
        """Return the delays of each check of real time, by its name."""
        rollback, quality = self._missed_rollback(), self._lost_updates()
        return {
            "write_outages": self._outages(stopping),
            "progress_during_faults": self._pauses_during_faults(),
            "progress_after_heals": self._pauses_after_heals(),
            "rank_requests_answered": self._failed_rank_requests(),
            "reads_answered": self._failed_reads(),
            "answered_in_time": self._requests_not_in_time(served),
            "fresh_again": self._stale_seconds(served),
            "went_to_its_end": self._requests_before_stop(),
            "writes_settled": self._unsettled(),
            "all_recovered": self._catching_up(),
            "latency_under_attack": self._slow_under_attack(),
            "leader_under_attack": self._elections_under_attack(),
            "poison_alarm": rollback,
            "poison_gone": rollback,
            "quality_restored": rollback,
            "hr_at_10": quality,
            "ndcg_at_10": quality,
        }

    def _outages(self, stopping: set[int]) -> Lateness:
        """The verdict has only the longest gap of each cut, but a stall must not hide a shorter one that is also too long."""
        limit_us = int(self._required.max_outage_ms * 1000)
        outages = self._verdict["write_outages"]
        last_ack_us = max(self._acks, default=0)
        delays = []
        for number, outage in enumerate(outages, 1):
            if number in stopping:
                continue
            next_cut_us = outages[number]["at_us"] if number < len(outages) else last_ack_us
            for begin_us, end_us in gaps(self._acks, outage["at_us"], last_ack_us):
                if begin_us < next_cut_us and end_us - begin_us >= limit_us:
                    delays.append(Delay(begin_us, end_us, limit_us))
        # The gap that was open when the load ended is too long like any other, or because it is the longest after its cut.
        last_write_us = max((operation.invoke for operation in self._operations if operation.op == "write"), default=0)
        if last_write_us - last_ack_us >= limit_us:
            delays.append(Delay(last_ack_us, last_write_us, limit_us, ended=False))
        for outage in outages:
            longest = max(outage, outage.get("later") or outage, key=itemgetter("gap_us"))
            if not (outage["ended"] and longest["ended"]):
                gap = longest if outage["ended"] else outage
                delays.append(Delay(gap["begin_us"], gap["end_us"], min(limit_us, gap["gap_us"]), ended=False))
        return Lateness(delays)

    def _pauses_during_faults(self) -> Lateness:
        delays = []
        for window in watched_faults(self._windows, self._progress_us, self._dark):
            for begin_us, end_us in gaps(self._acks, window.begin_us, window.end_us):
                if end_us - begin_us > self._progress_us:
                    delays.append(Delay(begin_us, end_us, self._progress_us))
        return Lateness(delays)

    def _pauses_after_heals(self) -> Lateness:
        delays = []
        for window, took_us in watched_heals(self._acks, self._windows, self._progress_us, self._end_us, self._dark):
            limit_us = max(self._progress_us, window.resume_us)
            if took_us is None:
                delays.append(Delay(window.end_us, self._end_us, limit_us, ended=False))
            elif took_us > limit_us:
                delays.append(Delay(window.end_us, window.end_us + took_us, limit_us))
        return Lateness(delays)

    def _failed_rank_requests(self) -> Lateness:
        delays = []
        for query in self._queries:
            if failure(query) is not None:
                only_slow = failure(query, limit_us=2**62) is None
                delays.append(_delay_of(query, RANK_LIMIT_US, only_slow))
        return Lateness(delays, self._required.rank_requests_may_fail)

    def _failed_reads(self) -> Lateness:
        failed = [query for query in self._queries if query.consistency == "any" and query.outcome != "ok"]
        return Lateness(_late_queries(failed, self._scenario.answer_timeout_us), self._required.rank_requests_may_fail)

    def _requests_not_in_time(self, served: Goodput) -> Lateness:
        begin_us = self._facts["load_begin_us"]
        counted = [query for query in self._queries if begin_us <= query.invoke < begin_us + len(served.seconds) * MILLION]
        tolerated = _allowed_misses(len(counted), self._required.min_in_time)
        return Lateness(_late_queries(counted, self._scenario.answer_timeout_us), tolerated)

    def _stale_seconds(self, served: Goodput) -> Lateness:
        """A delay for each row of seconds with too few fresh answers, if it lasts beyond the time allowed for the recovery."""
        if served.restored_us is None:
            return Lateness([])
        limit_us = int(self._required.max_recovery_s * MILLION)
        delays = []
        end_us = self._facts["load_begin_us"]
        for fresh, seconds in groupby(served.seconds, lambda second: second.fresh >= WELL * second.asked):
            begin_us, end_us = end_us, end_us + len(list(seconds)) * MILLION
            ended = end_us + MILLION <= self._end_us
            if fresh or (ended and end_us <= served.restored_us + limit_us):
                continue
            if begin_us <= served.restored_us + limit_us:
                delays.append(Delay(served.restored_us, end_us, limit_us, ended))
            else:
                # The first and the last second of the row may each have been good for the most part.
                delays.append(Delay(begin_us, end_us, min(2 * MILLION, end_us - begin_us), ended=False))
        return Lateness(delays)

    def _requests_before_stop(self) -> Lateness:
        at_us, wanted = self._facts.get("ended_early_us"), self._scenario.stop
        if at_us is None:
            return Lateness([])
        window_us = int(wanted.seconds * MILLION)
        seen = [query for query in self._queries if at_us - window_us <= (query.returned or 0) <= at_us]
        late = Lateness(_late_queries(seen, self._scenario.answer_timeout_us), _allowed_misses(len(seen), wanted.in_time))
        if len(late.delays) > late.tolerated:
            return late
        # The drill was stopped because hardly any request ended.
        return Lateness([Delay(at_us - window_us, at_us, window_us, ended=False)])

    def _unsettled(self) -> Lateness:
        deadline_us = int(self._scenario.writes.deadline_s * MILLION)
        return Lateness([Delay(self._end_us, self._end_us + deadline_us, deadline_us, ended=False)])

    def _catching_up(self) -> Lateness:
        if self._facts["surprises"]:  # more time would not have helped a node that has ended
            return Lateness([])
        end_us = self._facts["begin_us"] + int(self._facts["duration_s"] * MILLION)
        # A node catches up within a small part of the time that the drill waits. So stalls must have taken nearly all of it.
        return Lateness([Delay(self._end_us, end_us, (end_us - self._end_us) // 10, ended=False)])

    def _faults(self, kind: str) -> list[FaultRecord]:
        return [fault for fault in self._facts["faults"] if fault["kind"] == kind and "elections" in fault]

    def _slow_under_attack(self) -> Lateness:
        normal_ms = percentile_99_ms(operations_during(self._operations, self._faults(BUSY)))
        if math.isinf(normal_ms):
            return Lateness([])
        attacked = operations_during(self._operations, self._faults(HOSTILE))
        attacked += unanswered_during(self._operations, self._faults(HOSTILE))
        # The percentile is interpolated, so it may be too high with exactly one slow operation in a hundred.
        tolerated = max(0, len(attacked) - 1) // 100
        return Lateness(_late_queries(attacked, int(self._required.max_times_slower * normal_ms * 1000)), tolerated)

    def _elections_under_attack(self) -> Lateness:
        attacks = self._faults(HOSTILE)
        if not attacks:
            return Lateness([])
        delays, term = [], 0
        for row in iterate_metrics(self._folder):
            if "event" in row or row.get("term", 0) <= term:
                continue
            if any(attack["at_us"] <= row["t"] <= attack["until_us"] + ELECTION_US for attack in attacks):
                delays += [Delay(row["t"] - ELECTION_US, row["t"], ELECTION_US, ended=False)] * (row["term"] - term)
            term = row["term"]
        return Lateness(delays, sum(control["elections"] for control in self._faults(BUSY)))

    def _missed_rollback(self) -> Lateness:
        """If the drill has not seen the alarm at the end of the attack, it orders no rollback, and three checks fail."""
        missed = [fault for fault in self._facts["faults"] if "poison" in fault and not fault["poison"]["alarm"]]
        return Lateness([Delay(fault["until_us"] - ALARM_US, fault["until_us"], ALARM_US, ended=False) for fault in missed])

    def _lost_updates(self) -> Lateness:
        """The quality depends on real time only through updates that ran into their deadline, from which nothing was learned."""
        deadline_us = int(self._scenario.writes.deadline_s * MILLION)
        failed = [operation for operation in self._operations if operation.op == "write" and operation.outcome != "ok"]
        return Lateness([_delay_of(write, deadline_us, answered=False) for write in failed])

    def missed_requirements(self) -> dict[str, tuple[int, int]]:
        """Return the times at which the run missed something that it needs, and that a busy machine can prevent."""
        facts, required = self._facts, self._required
        missed = {}
        if facts.get("unsteady", ""):
            missed["before the first fault"] = (facts["load_begin_us"], self._end_us)
        for fault in facts["faults"]:
            if not fault["bit"]:
                missed[f"during {fault['label']}"] = (fault["at_us"], fault["until_us"])
        cuts = self._verdict["cuts"]
        if len(cuts) < required.min_cuts:  # a cut waits until the nodes have recovered from the one before
            missed["to recover in time for all cuts"] = (facts["load_begin_us"], self._end_us)
        untrapped = required.cut_between_write_and_fsync and not any(cut["between_write_and_fsync"] for cut in cuts)
        nothing_dropped = required.unsynced_bytes and not any(cut["unsynced_bytes_dropped"] for cut in cuts)
        leader_spared = required.leader_cut and not any(cut["leader_domain"] for cut in cuts)
        for number, outage in enumerate(self._verdict["write_outages"], 1):
            if outage["offered_per_s"] < required.min_writes_per_s:
                missed[f"after cut {number}"] = (outage["at_us"], outage["until_us"])
            if untrapped or nothing_dropped or leader_spared:
                missed[f"before cut {number}"] = (outage["at_us"] - TRAP_US, outage["at_us"])
        return missed
