"""The results of a campaign: counts over all seeds, the failures, and the exit code."""

import hashlib
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from sim.explore import dangers
from sim.explore.coverage import (
    all_places,
    counted_as,
    ineffective,
    mark_places,
    menu,
    plugin_places,
    shares_hold,
    without_direction,
)
from sim.explore.failure_kinds import GRAVEST_FIRST, Signature, by_kind, signature
from sim.explore.machines import family
from sim.explore.reach import Reach, left_out
from sim.explore.request import Request
from sim.explore.statistics import until_first, wilson
from sim.explore.worker import Batch
from sim.virtual import subjects
from sim.virtual.oracles import slow_progress
from sim.virtual.phases import failover_rounds, idle_rounds, readiness_rounds, sick_rounds
from sim.virtual.plan import Plan
from sim.virtual.records.result import ANSWERS_JUDGED, CONFLICTS, CRASH, LIVENESS, OK, VIOLATION, RunResult

EXIT_OK, EXIT_VIOLATION, EXIT_BAD_INPUT, EXIT_LIVENESS, EXIT_VOID, EXIT_CRASH = 0, 1, 2, 3, 4, 5
EXIT_INTERRUPTED, EXIT_CLOSED = 130, 141
EXITS: Final[Mapping[str, int]] = {OK: EXIT_OK, VIOLATION: EXIT_VIOLATION, LIVENESS: EXIT_LIVENESS, CRASH: EXIT_CRASH}
"""Outcome of a run -> exit code."""

MANY_ROUNDS: Final = 30
"""If this many rounds with sick nodes, or with a failover, were skipped, some must also have been judged."""
MIN_RANKING_SEEDS: Final = 5
"""Of so many ranking seeds, one must reach the oracle. A single run may end earlier, for example because it has lost a quorum."""


def _percentiles(times: list[int]) -> dict[str, int]:
    ordered = sorted(times)
    if not ordered:
        return {}
    chosen = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
    return {name: ordered[min(len(ordered) - 1, int(share * len(ordered)))] for name, share in chosen.items()}


@dataclass(slots=True, kw_only=True)
class Summary:
    """Collects the results of a campaign; `take` adds a batch. Except for the times, it depends only on the request and the
    seeds."""

    request: Request
    seeds: int = 0
    machines: Counter[str] = field(default_factory=Counter)
    """State machine -> how many seeds ran it."""
    outcomes: Counter[str] = field(default_factory=Counter)
    failures: list[RunResult] = field(default_factory=list)
    drawn: Counter[str] = field(default_factory=Counter)
    """Label of a fault -> how often it was scheduled."""
    effects: Counter[str] = field(default_factory=Counter)
    """Label of a fault -> how often it had an effect."""
    seeds_with: Counter[str] = field(default_factory=Counter)
    """Label of a fault -> how many passing seeds had it in their schedule."""
    seeds_with_effect: Counter[str] = field(default_factory=Counter)
    """Label of a fault -> in how many of those seeds it had an effect."""
    details: Counter[str] = field(default_factory=Counter)
    """`label: effect` -> how often a fault with this label had this effect."""
    marks: Counter[str] = field(default_factory=Counter)
    """Coverage mark -> how often it was reached."""
    notes: Counter[str] = field(default_factory=Counter)
    """Other counts, such as elections and installed snapshots."""
    seeds_with_conflicts: int = 0
    """In how many seeds a Byzantine node sent two different signed statements for one slot."""
    dangers: Counter[str] = field(default_factory=Counter)
    """See `sim.explore.dangers`."""
    lost: int = 0
    """How many nodes refused to start."""
    operations: list[int] = field(default_factory=list)
    """How many client operations each seed had."""
    acknowledged: int = 0
    recovery_us: list[int] = field(default_factory=list)
    """For each seed that required progress, the time from the repair of a majority until every client had made progress."""
    failovers_us: list[int] = field(default_factory=list)
    """See `RunResult.failovers_us`."""
    messages: int = 0
    dropped: int = 0
    virtual_us: int = 0
    core_s: float = 0.0
    wall_s: float = 0.0
    hashes: list[tuple[int, str]] = field(default_factory=list)
    """(seed, trace hash). The hash covers the times of all messages and the results of all client operations."""
    interrupted: bool = False
    next_seed: int | None = None
    """The first seed that was left out because enough seeds had failed (`Campaign.stop_after`). None if there is none."""
    died: str = ""
    """Why a worker process died, or an empty string."""
    complete: bool = False
    """Whether every fault is required to have an effect, and every rarely taken branch to be taken. If this was required but did
    not happen, the campaign is void: it proves nothing."""
    guided: bool = False
    """Whether plans were made from earlier ones (`sim.explore.guided`)."""
    kept: list[Plan] = field(default_factory=list)
    """In a guided campaign: the plans that were the first to reach a mark."""

    @property
    def byzantine(self) -> bool:
        """Whether the protocol tolerates Byzantine nodes."""
        return subjects.protocol(self.request.options.protocol).byzantine

    def take(self, batch: Batch, stop_after: int = 0) -> bool:
        """Add a batch. Stops after `stop_after` failures in total (0: never) and returns whether this number was reached."""
        self.core_s += batch.core_s
        for result in batch.results:
            self._add(result)
            if stop_after and len(self.failures) >= stop_after:
                return True
        return False

    def _add(self, result: RunResult) -> None:
        self.seeds += 1
        self.machines[family(result.plan.machine)] += 1
        self.outcomes[result.outcome] += 1
        if result.outcome != OK:
            self.failures.append(result)
        self.drawn.update(map(counted_as, result.plan.schedule))
        for name, count in result.bites.items():
            self.effects[without_direction(name)] += count
        if result.outcome == OK:  # failed runs end before all of their faults have begun
            self.seeds_with.update(set(map(counted_as, result.plan.schedule)))
            self.seeds_with_effect.update({without_direction(name) for name, count in result.bites.items() if count})
        self.details.update(result.details)
        self.marks.update(result.marks)
        self.notes.update(result.notes)
        self.seeds_with_conflicts += CONFLICTS in result.notes
        self.dangers.update(dangers.met_in(result))
        self.lost += len(result.lost)
        self.operations.append(result.operations)
        self.acknowledged += result.acknowledged
        if result.recovery_us:
            self.recovery_us.append(result.recovery_us)
        self.failovers_us += result.failovers_us
        self.messages += result.messages
        self.dropped += result.dropped
        self.virtual_us += result.at
        self.hashes.append((result.plan.seed, result.trace_hash))

    # ------------------------------------------------------------------------------ effects, marks and exit code

    def kinds(self) -> dict[Signature, list[RunResult]]:
        """Returns each kind of failure with its runs, safety first."""
        return by_kind(self.failures, signature)

    def faults(self) -> dict[str, int]:
        """Returns label of a fault -> how often it had an effect, for every fault that could be drawn or had an effect."""
        known = {name: self.effects[name] for name in menu(self.request.drawn_from)}
        return {**known, **{name: count for name, count in sorted(self.effects.items()) if name not in known}}

    def without_effect(self) -> list[str]:
        """Returns the faults that could be drawn but never had an effect."""
        return [name for name, count in self.faults().items() if not count]

    def places(self) -> dict[str, str]:
        """Returns mark -> place in the code, for every mark that the protocol can reach and every other mark that was reached.
        The place is empty if it is not known."""
        protocol, machine = self.request.options.protocol, self.request.options.machine
        known, everywhere = mark_places(protocol, machine) | plugin_places(protocol), all_places()
        return {**known, **{name: everywhere.get(name, "") for name in sorted(self.marks) if name not in known}}

    def unreached(self) -> list[str]:
        """Returns the marks that no seed reached."""
        return [name for name in self.places() if not self.marks[name]]

    def void(self) -> list[str]:
        """Returns the reasons why this campaign proves nothing, if there are any."""
        if not self.seeds:
            return ["no seed was run"]
        reasons = []
        if not self.notes["leaders"] and not self.byzantine and subjects.abilities(self.request.options.protocol).has_leader:
            reasons.append("no leader was ever elected")
        if not self.acknowledged:
            reasons.append("no operation was ever acknowledged")
        if self.machines["ranking"] >= MIN_RANKING_SEEDS and not self.notes[ANSWERS_JUDGED]:
            reasons.append("no answer of the ranking machine was ever judged")
        if self.notes[sick_rounds.SKIPPED] >= MANY_ROUNDS and not self.notes[sick_rounds.JUDGED]:
            reasons.append("no round with sick nodes was ever judged")
        if self.notes[failover_rounds.SKIPPED] >= MANY_ROUNDS and not self.failovers_us:
            reasons.append("no failover was ever judged")
        if self.notes[readiness_rounds.SKIPPED] >= MANY_ROUNDS and not self.notes[readiness_rounds.JUDGED]:
            reasons.append("the readiness for writes was never judged")
        if self.notes[idle_rounds.SKIPPED] >= MANY_ROUNDS and not self.notes[idle_rounds.JUDGED]:
            reasons.append("no idle cluster was ever judged")
        if self.notes[slow_progress.SLOW_WORLDS] and not self.notes[slow_progress.STRETCHES_JUDGED]:
            reasons.append("the progress of a slow world was never judged")
        if self.drawn and not any(self.effects.values()):
            reasons.append("no fault ever had an effect")
        if not self.drawn and menu(self.request.drawn_from):
            reasons.append("no fault was ever scheduled")
        totals: Counter[str] = Counter()
        for name, count in self.faults().items():
            for kind in self.request.options.kinds:
                if name == kind or name.startswith(f"{kind} "):
                    totals[kind] += count
        reasons += [
            f"fault {kind!r} was requested and never had an effect" for kind in self.request.options.kinds if not totals[kind]
        ]
        if not self.complete and not self.guided and shares_hold(self.request.options):
            reasons += ineffective(self.seeds_with, self.seeds_with_effect)
        if self.complete:
            reasons += [f"fault {name!r} never had an effect" for name in self.without_effect()]
            reasons += [f"mark {name!r} was never reached" for name in self.unreached()]
        return reasons

    def reach(self) -> Reach:
        return Reach.of(self.notes, self.details)

    def left_out(self) -> dict[str, str]:
        """Returns the parts of the protocol that were never tested, as code -> sentence."""
        return left_out(self.request.options.protocol, self.reach(), self.notes)

    def exit_code(self) -> int:
        """Returns the exit code. Failures take precedence over an interruption, and an interruption over a void campaign."""
        for outcome in GRAVEST_FIRST:
            if self.outcomes[outcome]:
                return EXITS[outcome]
        if self.died:
            return EXIT_CRASH
        if self.interrupted:
            return EXIT_INTERRUPTED
        return EXIT_VOID if self.void() else EXIT_OK

    # ------------------------------------------------------------------------------------------------------- figures

    def digest(self) -> str:
        """Returns a hash over the trace hashes of all seeds."""
        digest = hashlib.sha256()
        for seed, trace_hash in self.hashes:
            digest.update(f"{seed} {trace_hash}\n".encode())
        return digest.hexdigest()[:32]

    def rates(self) -> dict[str, float]:
        """Returns rates per second, relative to real time and to the CPU time of one core."""
        wall, core = max(self.wall_s, 1e-9), max(self.core_s, 1e-9)
        return {
            "seeds_per_second": round(self.seeds / wall, 3),
            "seeds_per_core_second": round(self.seeds / core, 3),
            "virtual_over_real": round(self.virtual_us / 1e6 / core, 1),
            "messages_per_second": round(self.messages / wall, 1),
            "messages_per_core_second": round(self.messages / core, 1),
        }

    def failing(self) -> dict[str, float | None]:
        """Returns the share of seeds that failed, and how many seeds must be run on average until one fails, each with the ends
        of its 95 % confidence interval (`sim.explore.statistics`). If no seed has failed, the average and its upper end are
        None."""
        failures = len(self.failures)
        low, high = wilson(failures, self.seeds)
        mean, least, most = until_first(failures, self.seeds)
        share = failures / self.seeds if self.seeds else 0.0
        return {"share": share, "low": low, "high": high, "until_first": mean, "until_first_low": least, "until_first_high": most}

    def recovery(self) -> dict[str, int]:
        """Returns percentiles, in microseconds, of the time from the repair of a majority until every client had made
        progress."""
        return _percentiles(self.recovery_us)

    def failover(self) -> dict[str, int]:
        """Returns the same percentiles of the time for which a power cut has stopped writes."""
        return _percentiles(self.failovers_us)

    def as_json(self, replays: Mapping[int, str], folders: Mapping[int, str]) -> dict[str, Any]:
        """Returns the results for JSON output. `replays`, `folders`: command and report folder of each failing seed."""
        rows: dict[str, list[dict[str, Any]]] = {outcome: [] for outcome in GRAVEST_FIRST}
        for result in self.failures:
            seed = result.plan.seed
            row = {"seed": seed, "oracle": result.oracle, "text": result.text, "nodes": result.nodes}
            row |= {"at": result.at, "replay": replays[seed], "folder": folders.get(seed)}
            rows[result.outcome].append(row)
        kinds = []
        for (outcome, name), runs in self.kinds().items():
            seeds = [run.plan.seed for run in runs]
            kind = {"outcome": outcome, "oracle": runs[0].oracle, "name": name, "count": len(runs), "seeds": seeds}
            kinds.append(kind | {"text": runs[0].text, "replay": replays[seeds[0]], "folder": folders.get(seeds[0])})
        operations = self.operations or [0]
        return {
            "seeds": self.seeds,
            "machines": dict(sorted(self.machines.items())),
            "failing": self.failing(),
            **self.rates(),
            "seconds": round(self.wall_s, 3),
            "core_seconds": round(self.core_s, 3),
            "virtual_seconds": round(self.virtual_us / 1e6, 3),
            "messages": self.messages,
            "dropped": self.dropped,
            "operations": {"total": sum(operations), "least": min(operations), "acknowledged": self.acknowledged},
            "recovery_us": self.recovery(),
            "failover_us": self.failover(),
            "faults": self.faults(),
            "fault_details": dict(sorted(self.details.items())),
            "faults_drawn": dict(sorted(self.drawn.items())),
            "faults_never_bit": self.without_effect(),
            "fault_seeds": {name: [count, self.seeds_with_effect[name]] for name, count in sorted(self.seeds_with.items())},
            "marks": {name: self.marks[name] for name in self.places()},
            "mark_places": self.places(),
            "marks_never_reached": self.unreached(),
            "notes": dict(sorted(self.notes.items())),
            "reach": asdict(self.reach()),
            "left_out": self.left_out(),
            "seeds_with_conflicts": self.seeds_with_conflicts,
            "near_danger": dangers.as_json(self.dangers) if self.byzantine else None,
            "nodes_lost": self.lost,
            "failure_kinds": kinds,
            "violations": rows[VIOLATION],
            "liveness": rows[LIVENESS],
            "crashes": rows[CRASH],
            "void": self.void(),
            "interrupted": self.interrupted,
            "next_seed": self.next_seed,
            "died": self.died,
            "hashes_digest": self.digest(),
            "exit_code": self.exit_code(),
        }
