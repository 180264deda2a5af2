"""Runs a drill for each seed, and makes the first failure of each kind small."""

import contextlib
import hashlib
import json
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from node.admin.errors import ClusterError
from node.io import private_files
from sim import invocation
from sim.check.catalogue import kind_of
from sim.drill.explore.exploration import Exploration, Finding
from sim.drill.explore.runs import NOT_POSSIBLE, Outcome, Runs, stored_kinds
from sim.drill.explore.schedules import Event, Values, events_of, with_events
from sim.drill.explore.shrinking import shrink
from sim.drill.explore.subjects import draw_scenarios, kinds_to_draw
from sim.drill.run import MAX_SEED, DrillOptions
from sim.drill.systems.plan import knows_leader
from sim.linux import require_linux
from sim.scenario.scenario import ScenarioError
from sim.scenario.writing import to_toml
from sim.systems import lookup
lazy from sim.drill.real_worlds import in_isolation

MAX_SEEDS: Final = 2_000
"""About a day of real runs."""
SHRINKING_S: Final = 180.0
"""After this time, shrinking begins no further run."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Progress:
    """What a campaign calls to show its progress."""

    starts: Callable[[str, Sequence[Event]], None] = lambda what, events: None
    event: Callable[[str], None] = lambda line: None
    """Something has happened within the run."""
    ends: Callable[[Outcome], None] = lambda outcome: None
    found: Callable[[Finding], None] = lambda finding: None
    """A finding is new, or has a smaller scenario."""


class _OutOfTime(Exception):
    pass


class Campaign:
    """Drills with random faults."""

    def __init__(
        self, name: str | None, options: DrillOptions, *, seeds: range, kinds: Sequence[str], out: Path | None, show: Progress
    ) -> None:
        """Draw all schedules, and make the folder or resume it. `name`: the scenario that gives the cluster and the load.
        `kinds`: of cuts and faults; empty: the usual ones. Raises ScenarioError or SystemUnavailable."""
        if not 0 < len(seeds) <= MAX_SEEDS or seeds[0] < 0 or seeds[-1] > MAX_SEED:
            raise ScenarioError(f"a campaign has 1 to {MAX_SEEDS} seeds, from 0 to {MAX_SEED}; change --seeds or --first")
        chosen = kinds_to_draw(kinds, options, stored_kinds(out))
        replicas: list[str] = []
        has_leads = True
        if options.system is None:
            self._scenarios = draw_scenarios(name, options, chosen, seeds)
        else:
            require_linux("testing another program")
            self._scenarios = in_isolation(lambda _: draw_scenarios(name, options, chosen, seeds))
            system = lookup.named(options.system)[1]
            replicas = [f"n{number}" for number in range(1, system.nodes + 1)] if system.nodes > 1 else []
            has_leads = knows_leader(system)
        self._options, self._show = options, show
        self._runs = Runs(out, {"scenario": name, "options": options.arguments(), "faults": chosen}, options, show.event)
        self.result = Exploration(folder=self._runs.folder, replicas=replicas, knows_leader=has_leads)
        self._smallest: dict[str, Values] = {}
        """The check of a finding -> the smallest scenario that has failed it."""

    def run(self, *, stop_after: int = 0, shrinks: bool = True, repeats: int = 3, budget_s: float = SHRINKING_S) -> Exploration:
        """`stop_after`: begin no seed after this many have failed; 0: run all. `repeats`: how often the smallest scenario of
        each finding is run again. `budget_s`: the time for shrinking all findings. Raises ClusterError if not even the first run
        is possible, and what `Runs.run` does; `result` then has all that was found so far."""
        try:
            self._run_seeds(stop_after)
            deadline = time.monotonic() + budget_s
            done: list[Finding] = []
            # Shrinking can add findings.
            while shrinks and (finding := next((one for one in self.result.findings if one not in done), None)):
                self._shrink(finding, deadline)
                self._repeat(finding, repeats)
                done.append(finding)
        except BaseException as error:
            self.result.stopped = "interrupted" if isinstance(error, KeyboardInterrupt) else str(error) or repr(error)
            raise
        finally:
            private_files.write_text(self.result.folder / "summary.json", json.dumps(self.result.as_json(), indent=2) + "\n")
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

    def _add_failure(self, outcome: Outcome, values: Values, while_shrinking: bool = False) -> None:
        findings = self.result.findings
        check, detail = next(iter(outcome.failed.items()))
        finding = next((one for one in findings if one.check == check), None)
        if finding is None:
            finding = Finding(
                check=check,
                safety=not kind_of(check).of_time,
                seeds=[outcome.seed],
                detail=detail,
                while_shrinking=while_shrinking,
            )
            findings.append(finding)
            findings.sort(key=lambda one: not one.safety)
            self._keep(finding, values)
        elif not while_shrinking:
            finding.seeds.append(outcome.seed)

    def _keep(self, finding: Finding, values: Values) -> None:
        """Make this scenario the one that shows a finding."""
        seed = finding.seeds[0]
        self._smallest[finding.check] = values
        file = self._runs.save(Path(finding.check), values | {"title": f"faults of seed {seed} that have failed {finding.check}"})
        finding.scenario, finding.faults = str(file), [str(event) for event in events_of(values)]
        words = ["run", str(file), "--seed", str(seed), *self._options.arguments()]
        finding.command = invocation.line("drill", *words)
        self._show.found(finding)

    def _shows(self, finding: Finding, what: str, values: Values, suffix: str) -> bool:
        """Run a scenario, and return whether it fails the check of a finding. Any other failure is a finding of its own."""
        seed = finding.seeds[0]
        name = f"seed-{seed}-{hashlib.sha256(to_toml(values).encode()).hexdigest()[:8]}-{suffix}"
        outcome = self._run(f"{what} {finding.check}", name, values, seed)
        if outcome.failed:
            self._add_failure(outcome, values, while_shrinking=True)
        return finding.check in outcome.failed

    def _shrink(self, finding: Finding, deadline: float) -> None:
        whole = self._smallest[finding.check]

        def fails(events: Sequence[Event], attempt: int) -> bool:
            if time.monotonic() >= deadline:
                raise _OutOfTime
            values = with_events(whole, events)
            if failed := self._shows(finding, "shrinking", values, f"attempt-{attempt}"):
                self._keep(finding, values)
            return failed

        with contextlib.suppress(_OutOfTime):
            shrink(events_of(whole), fails)
            finding.is_smallest = True

    def _repeat(self, finding: Finding, repeats: int) -> None:
        """The runs that have chosen the smallest scenario do not count: it was chosen because they failed."""
        for number in range(1, repeats + 1):
            finding.repeats_failed += self._shows(finding, "repeating", self._smallest[finding.check], f"repeat-{number}")
            finding.repeats = number
