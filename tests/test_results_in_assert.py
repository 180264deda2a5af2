"""Every object that holds a verdict has `passed`, is false unless it has passed, and says why in its `repr`."""

import dataclasses
import inspect
import re
import sys
from annotationlib import Format, get_annotations
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import ridethrough
from ridethrough import (
    CampaignResult,
    CrashResult,
    DrillResult,
    Failure,
    GridResult,
    Operation,
    Plan,
    Verification,
    check_history,
)
from sim.check.audit.audit import AuditReport, Fork, NodeLog
from sim.check.general import READ, WRITE, CellVerdict, Op, Outcome, Verdict
from sim.check.verdict import Check
from sim.drill.explore import exploration as drills
from sim.drill.explore.runs import Outcome as DrillOutcome
from sim.explore.exhaust.search import Exploration
from sim.explore.lockstep.lockstep import LockstepResult
from sim.grid.results import GridRun
from sim.incidents.compare import Outcome as IncidentOutcome
from sim.virtual.records.caveats import NOTICED_LOSS, UNNOTICED_LOSS
from sim.virtual.records.result import RunResult


def make(kind: type, **given: Any) -> Any:
    """Returns an instance of a dataclass. The required fields that do not matter to the test are empty."""
    required = [field.name for field in dataclasses.fields(kind) if field.default is field.default_factory]
    return kind(**dict.fromkeys(required, ()) | given)


def history(read: int) -> Verdict:
    return check_history([Op(WRITE, "colour", 0, 0, 1, 1), Op(READ, "colour", 0, 2, 3, read)])


def audit(**given: Any) -> AuditReport:
    return make(AuditReport, **{"nodes": {}, "agreed_index": 9, "compared": 9} | given)


def grid(*verdicts: str) -> GridResult:
    runs = [make(GridRun, verdict=verdict, reason=f"why {verdict}") for verdict in verdicts]
    return make(GridResult, cells=[None], seeds=2, runs=runs)


def incident(exit_code: int, summary: str) -> IncidentOutcome:
    return make(IncidentOutcome, layout="one feed", exit_code=exit_code, summary=summary)


FAILED_CHECK = Check("writes_in_log", False, "3 are missing", 10)
UNDECIDED = make(CellVerdict, key="colour", outcome=Outcome.UNDECIDED, reason="out of time")

# Each result comes with words that its `repr` must contain.
PASSED = [
    (history(read=1), "is linearizable"),
    (history(read=1).cells[0], "colour"),
    (audit(), "entry 9"),
    (make(Verification, agreed_index=9, checks={}, not_checked={"answers_match": "no query"}), "not checked: answers_match"),
    (Check("writes_in_log", True, "", 10), "writes_in_log"),
    (make(DrillResult, passed=True, checks={}, summary="all is there"), "all is there"),
    (grid("passed", "passed"), "PASSED"),
    (grid("passed").runs[0], "PASSED"),
    (make(CrashResult, passed=True, summary="all is there"), "all is there"),
    (make(CampaignResult, passed=True, seeds=5, figures={"notes": {}}), "5 seeds"),
    (make(CampaignResult, passed=True, seeds=5, figures={"notes": {NOTICED_LOSS: 1}}), "promise"),
    (RunResult(Plan(7), "ok"), "seed 7"),
    (RunResult(Plan(7), "ok", notes={UNNOTICED_LOSS: 1}), "promise"),
    (LockstepResult(7), "PASSED"),
    (Exploration("elections", 10, True, 1.0), "elections"),
    (make(DrillOutcome, outcome="passed"), "PASSED"),
    (drills.Exploration(folder=Path(), runs=[make(DrillOutcome, outcome="passed")]), "PASSED"),
    (incident(0, "all is there"), "all is there"),
]
NOT_PASSED = [
    (history(read=2), "not linearizable"),
    (history(read=2).cells[0], "colour"),
    (check_history([Op(WRITE, "colour", 0, 0, None, 1)]), "VOID"),
    (UNDECIDED, "out of time"),
    (Verdict(Outcome.UNDECIDED, [*history(read=1).cells, UNDECIDED], 4, 1.0), "out of time"),
    (audit(forks=[make(Fork, index=4, nodes=("n1", "n2"))]), "entry 4"),
    (audit(nodes={"n1": NodeLog(node="n1", errors=["bad record"])}), "bad record"),
    (audit(missing=[(3, 5)]), "3 to 5"),
    (audit(compared=0), "VOID"),
    (make(Verification, checks={"writes_in_log": FAILED_CHECK}), "3 are missing"),
    (make(Verification, checks={}, void_reasons=["nothing was compared"]), "VOID"),
    (FAILED_CHECK, "3 are missing"),
    (Check("quality", np.float64(0.1) > 0.5, "too low", 1), "too low"),
    (make(DrillResult, passed=False, checks={"writes_in_log": FAILED_CHECK}), "3 are missing"),
    (make(DrillResult, passed=False, checks={}, void_reasons=("no effect",)), "no effect"),
    (grid("void", "failed"), "why failed"),
    (grid("passed", "void"), "why void"),
    (grid("passed"), "not made"),
    (grid("error").runs[0], "why error"),
    (make(CrashResult, passed=False, summary="3 are missing"), "3 are missing"),
    (make(CampaignResult, passed=False, seeds=5, failures=(make(Failure, seed=3, oracle="raft log"),)), "raft log"),
    (make(CampaignResult, passed=False, void_reasons=("no effect",)), "no effect"),
    (RunResult(Plan(7), "liveness", "liveness", "n1 waits\n" * 100), "n1 waits"),
    (LockstepResult(7, "agreement", "two blocks"), "two blocks"),
    (Exploration("elections", 10, True, 1.0, "two leaders"), "two leaders"),
    (Exploration("elections", 10, False, 1.0), "VOID"),
    (make(DrillOutcome, outcome="failed", failed={"writes_in_log": ""}), "writes_in_log"),
    (make(DrillOutcome, outcome="void", reasons=["no effect"]), "no effect"),
    (drills.Exploration(folder=Path(), findings=[make(drills.Finding, check="writes_in_log")]), "writes_in_log"),
    (drills.Exploration(folder=Path(), drawn=Counter(pause=1)), "pause"),
    (drills.Exploration(folder=Path(), stopped="disk full"), "disk full"),
    (incident(4, "no effect"), "no effect"),
]


def name_of(value: object) -> str:
    return value if isinstance(value, str) else type(value).__name__


@pytest.mark.parametrize("result", [result for result, _ in PASSED], ids=name_of)
def test_a_result_that_has_passed_is_true(result: Any) -> None:
    assert result.passed
    assert result


@pytest.mark.parametrize("result", [result for result, _ in NOT_PASSED], ids=name_of)
def test_a_failed_void_or_undecided_result_is_false(result: Any) -> None:
    assert not result.passed
    assert not result


@pytest.mark.parametrize(("result", "words"), PASSED + NOT_PASSED, ids=name_of)
def test_the_repr_says_why_in_one_line_that_pytest_shows_in_full(result: Any, words: str) -> None:
    text = repr(result)

    assert re.fullmatch(rf"<{type(result).__name__} .+>", text)
    assert words in text
    assert len(text) <= 240


def test_the_failure_of_a_history_is_true_if_there_is_one() -> None:
    assert history(read=2).failure
    assert not history(read=1).failure


def dataclasses_behind(thing: Any) -> list[type]:
    """Returns the dataclasses that a function returns, or that the fields and public methods of a class give."""
    if inspect.isfunction(thing):
        annotations, members = [get_annotations(thing, format=Format.STRING).get("return")], []
    elif inspect.isclass(thing):
        annotations = list(get_annotations(thing, format=Format.STRING).values())
        members = [getattr(member, "fget", member) for name, member in vars(thing).items() if not name.startswith("_")]
    else:
        return []
    # Annotations cannot be evaluated, because some names are imported only for type checkers.
    named = [getattr(sys.modules[thing.__module__], word, None) for word in re.findall(r"\w+", str(annotations))]
    indirect = [kind for member in filter(inspect.isfunction, members) for kind in dataclasses_behind(member)]
    return [*filter(dataclasses.is_dataclass, named), *indirect]


def test_these_examples_cover_every_class_with_a_verdict_that_the_public_api_gives() -> None:
    reached = [getattr(ridethrough, name) for name in ridethrough.__all__]
    for thing in reached:
        reached.extend(kind for kind in dataclasses_behind(thing) if kind not in reached)

    with_verdict = {kind for kind in filter(dataclasses.is_dataclass, reached) if {"passed", "outcome", "verdict"} & {*dir(kind)}}
    with_verdict -= {Operation, Failure}  # a client's request, and the description of a failure

    assert {CellVerdict, GridRun, RunResult} <= with_verdict
    for examples in (PASSED, NOT_PASSED):
        assert with_verdict <= {type(result) for result, _ in examples}
