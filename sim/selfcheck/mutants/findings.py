"""The results of running mutants (copies of the source with one safeguard removed): one `Finding` per mutant, and the control,
which is the unchanged source. `Terms` are the limits of such a test."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final

from sim import invocation
from sim.explore.statistics import until_first, wilson
from sim.selfcheck.mutants.catalogue import Mutant, focus_of
from sim.selfcheck.mutants.worker import HANGS, is_caught

Row = dict[str, Any]
CAUGHT: Final = "caught"
CRASHES: Final = "crashes"
TESTED: Final = "only by a test"
NOT_CAUGHT: Final = "not caught"


@dataclass(slots=True, frozen=True)
class Terms:
    """Limits on the runs of each mutant. `first`: the first seed (a seed determines one run). `seeds`: the largest number of
    seeds per mutant. `stop`: stop a mutant after this many detections (0: never)."""

    first: int = 0
    seeds: int = 200
    stop: int = 10
    budget: float = 120.0
    """Seconds per mutant."""

    def most(self, mutant: Mutant) -> int:
        """Returns the largest number of seeds for a mutant. Its focus, a table that restricts which runs are drawn, may multiply
        `seeds`."""
        return self.seeds * seed_factor(focus_of(mutant.protocol, mutant.focus))


def seed_factor(focus: dict[str, Any]) -> int:
    """Returns the factor by which a focus multiplies the number of seeds: its key `times`, 1 by default."""
    return int(focus.get("times", 1))


@dataclass(slots=True)
class Finding:
    """The results of one mutant: a row of the mutation table."""

    mutant: Mutant
    caught: bool = False
    by: Counter[str] = field(default_factory=Counter)
    """Oracle (a check that watches the run) or final check -> how often it was the first to report a violation."""
    seeds: int = 0
    """How many seeds were run."""
    detections: int = 0
    """How many of these seeds caught the mutant."""
    first: int | None = None
    """The first seed that caught the mutant."""
    first_after: int | None = None
    """How many seeds had been run by then, including this one."""
    example: str = ""
    """The error that was reported by the run of seed `first`, or by the search of `scope`."""
    crashes: int = 0
    """Seeds in which a node raised an exception, but no check reported a violation."""
    hangs: int = 0
    """Seeds that did not end in time."""
    stuck: int = 0
    """Seeds in which the cluster made no progress, if the removed safeguard is for safety. If it is for liveness, such seeds
    count in `detections` instead."""
    odd: Counter[str] = field(default_factory=Counter)
    """Reason -> number of seeds that the test harness itself could not finish."""
    truncated: bool = False
    """Whether the time ran out before all seeds were run."""
    scope: str = ""
    """If no seed caught the mutant: the scope in which `ridethrough partition exhaust` found a violation. A scope is a small
    cluster in which every order of events is tried."""
    test: str = ""
    """The unit test that fails because of the mutant, if no run shows anything."""
    words: str = ""
    """Mutants of the test harness: on how many seeds the expected effect showed, without and with the mutant. Mutants that ran as
    real nodes: what the probe that attacked them reported."""

    @property
    def replay(self) -> str:
        """The command that repeats the first detection. Empty if no seed or scope caught the mutant."""
        if self.scope:
            return f"{invocation.command('partition')} exhaust {self.scope} --mutant {self.mutant.name}"
        if self.first is None:
            return ""
        names = f"--mutant {self.mutant.name}"
        if self.mutant.witness:
            names += f" --mutant {self.mutant.witness}"
        return f"{invocation.command('partition')} replay {self.first} {names}"

    @property
    def verdict(self) -> str:
        """`caught` if some seed or scope caught the mutant. Otherwise `crashes` or `hangs` if that happened in some seed, `only
        by a test` if a unit test fails, and else `not caught`."""
        if self.caught:
            return CAUGHT
        return CRASHES if self.crashes else HANGS if self.hangs else TESTED if self.test else NOT_CAUGHT

    @property
    def found(self) -> bool:
        """Whether anything shows that the safeguard is missing: a check, a crash, a run that does not end, or a unit test."""
        return self.verdict != NOT_CAUGHT

    @property
    def per_1000(self) -> float:
        """Detections per 1,000 seeds."""
        return 1000 * self.detections / self.seeds if self.seeds else 0.0

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % confidence interval of `per_1000` (Wilson)."""
        low, high = wilson(self.detections, self.seeds)
        return 1000 * low, 1000 * high

    def as_json(self) -> Row:
        """Returns the results for JSON output. `seeds`: seeds until the first detection. `seeds_run`: all seeds; `per_1000` and
        `until_caught` are estimated from these. `until_caught`: the expected number of seeds until the first detection, with its
        confidence interval."""
        low, high = self.interval
        return {
            "name": self.mutant.name,
            "family": self.mutant.family,
            "removes": self.mutant.removes,
            "caught": self.caught,
            "verdict": self.verdict,
            "by": self.by.most_common(1)[0][0] if self.by else "",
            "objections": dict(self.by.most_common()),
            "seeds": self.first_after,
            "seeds_run": self.seeds,
            "detections": self.detections,
            "per_1000": round(self.per_1000, 1),
            "interval": [round(low, 1), round(high, 1)],
            "until_caught": until_first(self.detections, self.seeds),
            "crashes": self.crashes,
            "hangs": self.hangs,
            "stuck": self.stuck,
            "odd": dict(self.odd),
            "focus": self.mutant.focus,
            "words": self.words,
            "test": self.test,
            "example": self.example,
            "replay": self.replay,
        }

    def take(self, row: Row) -> None:
        """Add the result of a seed."""
        self.seeds += 1
        outcome = row["outcome"]
        if is_caught(row, self.mutant.purpose):
            self.caught = True
            self.detections += 1
            self.by[row["oracle"]] += 1
            if self.first is None:
                self.first, self.first_after, self.example = row["seed"], self.seeds, row["text"]
        elif row["crash"]:
            self.crashes += 1
        elif outcome == HANGS:
            self.hangs += 1
        elif outcome == "liveness":
            self.stuck += 1
        elif outcome != "ok":
            self.odd[row["oracle"] or outcome] += 1


@dataclass(slots=True)
class Control:
    """The results of the unmutated source for one focus, or for the probe that `focus` names."""

    focus: str
    seeds: int = 0
    unit: str = "seeds"
    """What `seeds` counts."""
    red: list[str] = field(default_factory=list)
    """Seeds or attacks that did not pass, with the reported error."""
    details: Counter[str] = field(default_factory=Counter)
    """Effect of a fault or other event -> how often it happened in all seeds."""


@dataclass(slots=True)
class Table:
    """The results of all mutants of a protocol, or of those that were asked for: the mutation table."""

    terms: Terms
    findings: list[Finding]
    controls: list[Control]
    seconds: float
    protocol: str = "raft"

    @property
    def green(self) -> bool:
        """Whether every mutant was found and the control passed."""
        return all(finding.found for finding in self.findings) and not any(control.red for control in self.controls)
