"""Runs a drill for each seed, and makes the first failure of each kind small."""

from __future__ import annotations

import hashlib
import json
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from node.admin.errors import ClusterError
from sim import invocation
from sim.check.verdict import FAILED, PASSED, VOID
from sim.drill.explore.runs import NOT_POSSIBLE, Outcome, Runs, is_of_safety
from sim.drill.explore.schedules import Event, Values, events_of, with_events
from sim.drill.explore.shrinking import shrink
from sim.drill.explore.subjects import draw_scenarios, kinds_to_draw
from sim.drill.run import MAX_SEED, DrillOptions
from sim.local.isolation import in_isolation
from sim.scenario.scenario import ScenarioError
from sim.scenario.writing import to_toml

MAX_SEEDS: Final = 2_000
"""About a day of real runs."""
RUN_NOT_POSSIBLE: Final = 3
"""The exit code."""


@dataclass(slots=True, kw_only=True)
class Finding:
    """One kind of failure: the runs whose gravest failed check is the same."""

    check: str
    safety: bool
    seeds: list[int]
    detail: str
    """What the check found in the first of these seeds."""
    scenario: str = ""
    """The smallest file that has shown it."""
    faults: list[str] = field(default_factory=list)
    """The cuts and faults of that file."""
    command: str = ""
    repeats: int = 0
    """How often that file was run again, after it had been chosen."""
    repeats_failed: int = 0


@dataclass(slots=True, kw_only=True)
class Exploration:
    """The result of a campaign."""

    folder: Path
    runs: list[Outcome] = field(default_factory=list)
    """One for each seed that has run."""
    drawn: Counter[str] = field(default_factory=Counter)
    """Kind of cut or fault -> how many the schedules of these runs have."""
    findings: list[Finding] = field(default_factory=list)
    """Those of safety first."""

    @property
    def outcomes(self) -> Counter[str]:
        """Outcome -> number of seeds."""
        return Counter(run.outcome for run in self.runs)

    @property
    def effective(self) -> Counter[str]:
        """Kind of cut or fault -> how many took effect."""
        return Counter(kind for run in self.runs for kind in run.effective)

    @property
    def void_reasons(self) -> list[str]:
        """Why the campaign as a whole proves nothing."""
        reasons = [f"no fault of kind {kind} took effect" for kind in self.drawn if not self.effective[kind]]
        return reasons + ["most seeds were void"] * (2 * self.outcomes["void"] > len(self.runs))

    @property
    def exit_code(self) -> int:
        """As that of a single drill."""
        if self.findings:
            return FAILED
        if self.outcomes[NOT_POSSIBLE]:
            return RUN_NOT_POSSIBLE
        return VOID if self.void_reasons else PASSED

    def as_json(self) -> dict[str, Any]:
        """The content of `summary.json`."""
        return {
            "folder": str(self.folder),
            "exit_code": self.exit_code,
            "seeds": len(self.runs),
            "outcomes": dict(self.outcomes),
            "void_reasons": self.void_reasons,
            "faults": {kind: {"drawn": count, "took_effect": self.effective[kind]} for kind, count in self.drawn.items()},
            "findings": [asdict(finding) for finding in self.findings],
            "runs": [{key: value for key, value in asdict(run).items() if key != "scenario"} for run in self.runs],
        }


@dataclass(slots=True, frozen=True, kw_only=True)
class Progress:
    """What a campaign calls to show its progress."""

    starts: Callable[[str, Sequence[Event]], None] = lambda what, events: None
    event: Callable[[str], None] = lambda line: None
    """Something has happened within the run."""
    ends: Callable[[Outcome], None] = lambda outcome: None


class Campaign:
    """Drills with random faults."""

    def __init__(
        self, name: str | None, options: DrillOptions, *, seeds: range, kinds: Sequence[str], out: Path | None, show: Progress
    ) -> None:
        """Draw all schedules, and make the folder or resume it. `name`: the scenario that gives the cluster and the load.
        `kinds`: of cuts and faults; empty: the usual ones. Raises ScenarioError or SystemUnavailable."""
        if not 0 < len(seeds) <= MAX_SEEDS or seeds[0] < 0 or seeds[-1] > MAX_SEED:
            raise ScenarioError(f"a campaign has 1 to {MAX_SEEDS} seeds, from 0 to {MAX_SEED}; change --seeds or --first")
        chosen = kinds_to_draw(kinds, options)
        if options.system is None:
            self._scenarios = draw_scenarios(name, options, chosen, seeds)
        else:
            self._scenarios = in_isolation(lambda _: draw_scenarios(name, options, chosen, seeds))
        self._options, self._show = options, show
        self._runs = Runs(out, {"scenario": name, "options": options.arguments(), "faults": chosen}, options, show.event)
        self.result = Exploration(folder=self._runs.folder)

    def run(self, *, stop_after: int = 0, shrinks: bool = True, repeats: int = 3) -> Exploration:
        """`stop_after`: begin no seed after this many have failed; 0: run all. `repeats`: how often the smallest scenario of
        each finding is run again. Raises ClusterError if not even the first run is possible, and what `Runs.run` does."""
        try:
            self._run_seeds(stop_after)
            for finding in self.result.findings if shrinks else ():
                self._shrink(finding, repeats)
        finally:
            (self.result.folder / "summary.json").write_text(json.dumps(self.result.as_json(), indent=2) + "\n", encoding="utf-8")
        return self.result

    def _run_seeds(self, stop_after: int) -> None:
        result = self.result
        for place, (seed, values) in enumerate(self._scenarios.items(), 1):
            outcome = self._run(f"seed {seed} ({place} of {len(self._scenarios)})", f"seed-{seed}", values, seed)
            if outcome.outcome == NOT_POSSIBLE and not result.runs:
                raise ClusterError(outcome.reasons[0])
            result.runs.append(outcome)
            result.drawn.update(event.kind for event in events_of(values))
            if outcome.failed:
                self._add_failure(outcome, values)
            if 0 < stop_after <= result.outcomes["failed"]:
                return

    def _run(self, what: str, name: str, values: Values, seed: int) -> Outcome:
        self._show.starts(what, events_of(values))
        outcome = self._runs.run(name, values, seed)
        self._show.ends(outcome)
        return outcome

    def _add_failure(self, outcome: Outcome, values: Values) -> None:
        findings = self.result.findings
        check, detail = next(iter(outcome.failed.items()))
        finding = next((one for one in findings if one.check == check), None)
        if finding is not None:
            finding.seeds.append(outcome.seed)
            return
        finding = Finding(check=check, safety=is_of_safety(check), seeds=[outcome.seed], detail=detail)
        self._keep(finding, values)
        findings.append(finding)
        findings.sort(key=lambda one: not one.safety)

    def _keep(self, finding: Finding, values: Values) -> None:
        """Make this scenario the one that shows a finding."""
        seed = finding.seeds[0]
        file = self._runs.save(Path(finding.check), values | {"title": f"faults of seed {seed} that have failed {finding.check}"})
        finding.scenario, finding.faults = str(file), [str(event) for event in events_of(values)]
        words = ["run", str(file), "--seed", str(seed), *self._options.arguments()]
        finding.command = f"{invocation.command('drill')} {shlex.join(words)}"

    def _shrink(self, finding: Finding, repeats: int) -> None:
        seed = finding.seeds[0]
        whole = self._scenarios[seed]

        def shows_it(what: str, events: Sequence[Event], suffix: str) -> bool:
            values = with_events(whole, events)
            name = f"seed-{seed}-{hashlib.sha256(to_toml(values).encode()).hexdigest()[:8]}-{suffix}"
            return finding.check in self._run(f"{what} {finding.check}", name, values, seed).failed

        def fails(events: Sequence[Event], attempt: int) -> bool:
            failed = shows_it("shrinking", events, f"attempt-{attempt}")
            if failed:
                self._keep(finding, with_events(whole, events))
            return failed

        smallest = shrink(events_of(whole), fails)
        # The runs that have chosen it do not count: it was chosen because they failed.
        for number in range(1, repeats + 1):
            finding.repeats_failed += shows_it("repeating", smallest, f"repeat-{number}")
            finding.repeats = number
