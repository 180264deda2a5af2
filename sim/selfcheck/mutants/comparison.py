"""Compares random with guided exploration: how much CPU time does each need to catch a mutant?"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from sim import invocation
from sim.explore.guided.corpus import load as load_plans
from sim.explore.request import Request
from sim.explore.swarm import Options, usual_nodes
from sim.faults.fault import ScheduleError
from sim.selfcheck.mutants.catalogue import CORE, Mutant, MutantError, load, pick
from sim.selfcheck.mutants.findings import NEVER_RAN, NOT_TESTED, Terms
from sim.selfcheck.mutants.runner import in_parallel
from sim.selfcheck.mutants.worker import GUIDED, RANDOM, Order, run_order


@dataclass(slots=True)
class Effort:
    """What one kind of exploration needed. `cpu_s`: seconds of CPU time of all searches together. `runs`: simulated runs.
    `catches`: searches that caught the mutant. `plan`: the plan of the first run that caught it, as JSON text."""

    cpu_s: float = 0.0
    runs: int = 0
    catches: int = 0
    plan: str = ""
    ran: bool = False
    """Whether any run has reached the changed code."""

    @property
    def each_s(self) -> float:
        """Seconds of CPU time for each catch. Without any catch, the time spent, which is then a lower bound."""
        return self.cpu_s / max(self.catches, 1)

    def __str__(self) -> str:
        if not (self.catches or self.ran):
            return f"{NEVER_RAN} in {self.runs} runs" if self.runs else NOT_TESTED
        return f"{'' if self.catches else '> '}{self.each_s:.1f} s ({self.catches} in {self.runs} runs)"


@dataclass(slots=True)
class MutantEfforts:
    """The efforts for one mutant."""

    mutant: Mutant
    random: Effort = field(default_factory=Effort)
    guided: Effort = field(default_factory=Effort)

    def __str__(self) -> str:
        return f"{self.mutant.name:38} random {self.random!s:26} guided {self.guided}"

    def as_json(self) -> dict[str, Any]:
        found: dict[str, Any] = {"name": self.mutant.name}
        for name, effort in ((RANDOM, self.random), (GUIDED, self.guided)):
            found[name] = {"cpu_s": round(effort.cpu_s, 2), "runs": effort.runs, "catches": effort.catches, "ran": effort.ran}
        return found


def compare(
    names: Sequence[str], protocol: str, terms: Terms, jobs: int, corpus: Path | None, on_result: Callable[[MutantEfforts], None]
) -> list[MutantEfforts]:
    """Search for each mutant with both kinds of exploration. Each kind starts one search after another, until it has caught the
    mutant `terms.stop` times or has used `terms.budget` seconds of CPU time. `names`: if empty, all mutants of the protocol
    except those of the test harness. `corpus`: a folder of plans with which guided searches begin. `on_result` is called with
    the efforts for each mutant. Raises MutantError if a mutant or the corpus cannot be used."""
    if corpus is not None:
        try:
            load_plans(corpus, Request(Options(protocol=protocol, nodes=usual_nodes(protocol))))
        except ScheduleError as error:
            raise MutantError(str(error)) from None
    chosen = pick(names, protocol) if names else [mutant for mutant in load(protocol).values() if mutant.family == CORE]
    return in_parallel(partial(_compare, terms=terms, corpus=corpus), chosen, jobs, on_result)


def _compare(mutant: Mutant, terms: Terms, corpus: Path | None) -> MutantEfforts:
    found = MutantEfforts(mutant)
    for search, effort in ((RANDOM, found.random), (GUIDED, found.guided)):
        folder = str(corpus.resolve()) if corpus is not None and search == GUIDED else ""
        order = Order(
            protocol=mutant.protocol, mutants=[mutant.name], stop=terms.stop, purpose=mutant.purpose, budget=terms.budget
        )
        for row in run_order(replace(order, search=search, first=terms.first, corpus=folder)):
            effort.cpu_s += row["cpu_s"]
            effort.runs += row["runs"]
            effort.ran |= row["ran"]
            effort.catches += bool(row["oracle"])
            effort.plan = effort.plan or row["plan"]
    return found


def save_plans(folder: Path, found: Sequence[MutantEfforts]) -> Iterator[str]:
    """Save one plan for each mutant that guided exploration has caught. Yields the commands that replay them. Raises OSError."""
    for comparison in found:
        if comparison.guided.plan:
            folder.mkdir(parents=True, exist_ok=True)
            path = folder / f"{comparison.mutant.name.rpartition(':')[2]}.json"  # the name of a user's mutant has a path
            path.write_text(comparison.guided.plan + "\n", encoding="utf-8")
            yield invocation.line("partition", "replay", path, "--on-crash", "go-on", "--mutant", comparison.mutant.name)


def summary(found: Sequence[MutantEfforts]) -> str:
    """Returns the result for the median mutant, and how many mutants were caught. A mutant that was not caught counts with the
    time that was spent on it."""
    texts = []
    for name, efforts in ((RANDOM, [one.random for one in found]), (GUIDED, [one.guided for one in found])):
        caught = sum(effort.catches > 0 for effort in efforts)
        texts.append(f"{name} {median(effort.each_s for effort in efforts):.1f} s ({caught} of {len(found)} mutants caught)")
    return f"median mutant: {', '.join(texts)}"


def markdown(found: Sequence[MutantEfforts]) -> list[str]:
    """Returns the table for the documentation."""
    lines = ["| mutant | random | guided |", "|---|---|---|"]
    return [*lines, *(f"| `{one.mutant.name}` | {one.random} | {one.guided} |" for one in found), "", summary(found)]
