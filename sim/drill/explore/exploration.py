"""The result of a campaign of drills: what it has found, and what it has not tested."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from sim.check.assertable import Assertable
from sim.check.catalogue import UNSYNCED
from sim.check.verdict import FAILED, PASSED, VOID
from sim.drill.explore.runs import NOT_POSSIBLE, Outcome
from sim.drill.explore.schedules import CUT
from sim.drill.untested import never_tested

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
    is_smallest: bool = False
    """Shrinking has ended, because no cut or fault of that file can be left out."""
    while_shrinking: bool = False
    """No seed has failed in this way, but a part of one has."""


@dataclass(slots=True, kw_only=True, repr=False)
class Exploration(Assertable):
    """The result of a campaign."""

    folder: Path
    runs: list[Outcome] = field(default_factory=list)
    """One for each seed that has run."""
    drawn: Counter[str] = field(default_factory=Counter)
    """Kind of cut or fault -> how many the schedules of these runs have."""
    findings: list[Finding] = field(default_factory=list)
    """Those of safety first."""
    replicas: Sequence[str] = ()
    """The nodes of another program, if it has several."""
    knows_leader: bool = True
    stopped: str = ""
    """Why the campaign has not run to its end."""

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
        if 2 * self.outcomes["void"] > len(self.runs):
            reasons = ["most seeds were void"]
        else:
            in_vain = self.effective.keys() - {*run.effective for run in self._judged()}
            reasons = [f"faults of kind {kind} took effect only in void runs" for kind in self.drawn if kind in in_vain]
        if list(self.drawn) == [CUT] and all(UNSYNCED in run.untested for run in self.runs):
            reasons.append("only power cuts were asked for, and they could only kill")
        return [f"no fault of kind {kind} took effect" for kind in self.drawn if not self.effective[kind]] + reasons

    @property
    def not_tested(self) -> list[str]:
        """A sentence for each thing that no run has tested, although a reader might think so."""
        made = {*run.tested for run in self.runs}
        return [*never_tested((run.untested_causes for run in self.runs), made), *self._untested_time_outs()]

    def _judged(self) -> list[Outcome]:
        return [run for run in self.runs if run.outcome in ("passed", "failed")]

    def _untested_time_outs(self) -> Iterator[str]:
        if not self.replicas or not self._judged():
            return
        longest_s = max(run.longest_fault_s for run in self._judged())
        yield f"Not tested: time-outs of more than {longest_s:.0f} s, because no fault lasted longer."
        needed = sorted(set(self.replicas) - {*run.served_without for run in self._judged()})
        if needed and not self.knows_leader:
            yield (
                f"Not tested: a failover from {' or '.join(needed)}, because no run showed the other nodes going on alone. Give "
                "the system's class a method `leads` to aim at the leader."
            )

    @property
    def exit_code(self) -> int:
        """As that of a single drill."""
        if self.findings:
            return FAILED
        if self.outcomes[NOT_POSSIBLE] or self.stopped:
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
            "not_tested": self.not_tested,
            **({"error": self.stopped} if self.stopped else {}),
            "faults": {kind: {"drawn": count, "took_effect": self.effective[kind]} for kind, count in self.drawn.items()},
            "findings": [asdict(finding) for finding in self.findings],
            "runs": [{key: value for key, value in asdict(run).items() if key != "scenario"} for run in self.runs],
        }

    @property
    def passed(self) -> bool:
        return self.exit_code == PASSED

    def _explain(self) -> str:
        if self.findings:
            return f"FAILED: {self.findings[0].check}: {self.findings[0].detail}"
        if self.exit_code == RUN_NOT_POSSIBLE:
            return f"NOT FINISHED: {self.stopped or 'some runs were not possible'}"
        return "PASSED: no seed failed" if self.passed else f"VOID: {'; '.join(self.void_reasons)}"
