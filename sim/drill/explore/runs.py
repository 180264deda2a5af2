"""The runs of a campaign, and the folder that remembers them. A run that the folder has already is not made again, so a campaign
goes on where it was interrupted, also in the middle of shrinking."""

import contextlib
import json
import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from node.admin.errors import ClusterError
from node.formats import take_version
from node.io import private_files
from node.io.documents import parse_toml
from sim.check.assertable import Assertable
from sim.check.reasons import Reason, because
from sim.check.records import TOOK_EFFECT
from sim.check.run.decision import decision_of
from sim.check.verdict import RunVerdict
from sim.drill.explore.schedules import CUT, Values
from sim.drill.run import DrillOptions, carry_out, make_folder
from sim.drill.untested import made_in, never_tested, untested_in
from sim.local.network.links import LinksError
from sim.report.service import of_worst_period
from sim.scenario.scenario import ScenarioError
from sim.scenario.writing import to_toml

FORMAT: Final = 1
SETTINGS: Final = "explore.json"
RUNS: Final = "runs.jsonl"
NOT_POSSIBLE: Final = "not possible"


@dataclass(slots=True, frozen=True, kw_only=True, repr=False)
class Outcome(Assertable):
    """What a campaign keeps of a run."""

    name: str
    """Its scenario is `scenarios/<name>.toml`. Unless it has passed, its folder is `runs/<name>`."""
    seed: int
    scenario: str
    """The text of that file."""
    outcome: str
    """`passed`, `failed`, `void` or `NOT_POSSIBLE`."""
    failed: dict[str, str] = field(default_factory=dict)
    """Check -> what it found; those of safety first."""
    reasons: list[str] = field(default_factory=list)
    """Why it is void, or was not possible."""
    effective: list[str] = field(default_factory=list)
    """The kind of each cut and fault that took effect."""
    beyond_promise: str = ""
    acknowledged_writes: int = 0
    command: str = ""
    tested: list[str] = field(default_factory=list)
    untested: dict[str, str] = field(default_factory=dict)
    untested_causes: dict[str, Reason] = field(default_factory=dict)
    """See `made_in` and `untested_in`. `untested` has the same reasons as sentences."""
    served_without: list[str] = field(default_factory=list)
    """As in the verdict."""
    longest_fault_s: float = 0.0
    worst_period: str = ""
    """A sentence, if service clearly fell."""

    @property
    def passed(self) -> bool:
        return self.outcome == "passed"

    def _explain(self) -> str:
        return f"{self.outcome.upper()}: seed {self.seed}: {'; '.join(self.failed or self.reasons) or 'no check failed'}"


class Runs:
    """Makes the runs of a campaign, or remembers them."""

    def __init__(self, out: Path | None, settings: Mapping[str, Any], options: DrillOptions, say: Callable[[str], None]) -> None:
        """`settings`: what a campaign must share with the one in `out` to resume it. `say` receives the events of each run.
        Raises ScenarioError."""
        self._options, self._say = options, say
        self._known: dict[str, Outcome] = {}
        if out is not None and (out / SETTINGS).is_file():
            self.folder = out
            self._resume(settings)
        else:
            self.folder = make_folder(out, "explore", {SETTINGS: json.dumps({"format": FORMAT, **settings}, indent=2) + "\n"})

    def _resume(self, settings: Mapping[str, Any]) -> None:
        path = self.folder / SETTINGS
        try:
            before = json.loads(path.read_bytes())
            take_version("the campaign", before, FORMAT)
            different = [key for key, value in settings.items() if before.get(key) != value]
        except (OSError, ValueError, AttributeError, TypeError) as error:
            raise ScenarioError(f"{path}: {error}; give another --out") from None
        if different:
            was = ", ".join(f"{key} {before.get(key)!r}" for key in different)
            raise ScenarioError(f"{self.folder} has a campaign with {was}; repeat its options, or give another --out")
        with contextlib.suppress(FileNotFoundError):
            for line in (self.folder / RUNS).read_bytes().splitlines():
                with contextlib.suppress(ValueError, TypeError):  # a line that an interruption has torn; its run is repeated
                    known = _with_causes(Outcome(**json.loads(line)))
                    self._known[known.name] = known

    def run(self, name: str, values: Values, seed: int) -> Outcome:
        """Return the outcome of a scenario. Raises what `sim.drill.run.prepare` does, OSError and HistoryError."""
        text, known = to_toml(values), self._known.get(name)
        if known is not None and known.outcome != NOT_POSSIBLE and parse_toml(known.scenario) == parse_toml(text):
            return known
        file, folder = self.save(Path("scenarios", name), values), self.folder / "runs" / name
        private_files.make_folder(folder.parent)
        shutil.rmtree(folder, ignore_errors=True)  # of an interrupted run
        try:
            verdict = carry_out(str(file), self._options, seed, folder, self._say).verdict
            outcome = _outcome_of(verdict, name, text)
        except (ClusterError, LinksError) as error:
            outcome = Outcome(name=name, seed=seed, scenario=text, outcome=NOT_POSSIBLE, reasons=[str(error)])
        self._remember(outcome)
        if outcome.outcome == "passed":
            shutil.rmtree(folder)  # the journals of many runs would fill the disk
        return outcome

    def save(self, name: Path, values: Values) -> Path:
        """Write a scenario into the folder, and return its path."""
        file = self.folder / f"{name}.toml"
        private_files.make_folder(file.parent)
        private_files.write_text(file, to_toml(values))
        return file

    def _remember(self, outcome: Outcome) -> None:
        self._known[outcome.name] = outcome
        with open(self.folder / RUNS, "a+b", opener=private_files.opener) as rows:
            rows.seek(max(0, rows.tell() - 1))
            is_torn = rows.read(1) not in (b"", b"\n")
            rows.write((b"\n" if is_torn else b"") + json.dumps(asdict(outcome)).encode() + b"\n")
            rows.flush()
            os.fsync(rows.fileno())


def stored_kinds(out: Path | None) -> list[str]:
    """Return the kinds of faults that the campaign in a folder draws; empty if there is none, or `Runs` will refuse it."""
    if out is None:
        return []
    try:
        return [str(kind) for kind in json.loads((out / SETTINGS).read_bytes())["faults"]]
    except OSError, ValueError, LookupError, TypeError:
        return []


def _with_causes(stored: Outcome) -> Outcome:
    """A folder that 0.5.0 has stored has only sentences, all of the form "Not tested: ..., because ...."."""
    for name, sentence in stored.untested.items():
        stored.untested_causes.setdefault(name, because("quoted", text=sentence.partition(", because ")[2].removesuffix(".")))
    return stored


def _outcome_of(verdict: RunVerdict, name: str, text: str) -> Outcome:
    decision = decision_of(verdict)
    untested = untested_in(decision)
    harmless = [reason for reason in decision.void if reason["code"] == "harmless_cut"]
    lengths_us = [fault["until_us"] - fault["at_us"] for fault in verdict["faults"] if fault[TOOK_EFFECT]]
    lengths_us += [cut["restored_at_us"] - cut["at_us"] for cut in verdict["cuts"] if cut["restored_at_us"]]
    return Outcome(
        name=name,
        seed=verdict["seed"],
        scenario=text,
        outcome=decision.outcome,
        failed={check.name: check.detail for check in decision.failed},
        reasons=verdict["void_reasons"],
        effective=[CUT] * (len(verdict["cuts"]) - len(harmless)) + [one["kind"] for one in verdict["faults"] if one[TOOK_EFFECT]],
        beyond_promise=verdict.get("beyond_promise", ""),
        acknowledged_writes=verdict["acked_updates"],
        command=verdict["command"],
        tested=made_in(decision),
        untested={name: never_tested([{name: why}])[0] for name, why in untested.items()},
        untested_causes=untested,
        served_without=verdict.get("served_without", []),
        longest_fault_s=round(max(lengths_us, default=0) / 1e6, 1),
        worst_period=of_worst_period(verdict),
    )
