"""Says in plain sentences what a drill has not checked, and what a summary of many drills has not tested."""

from collections.abc import Collection, Iterable, Mapping

from sim.check.catalogue import CHECKS, kind_of
from sim.check.reasons import Reason, because, in_words
from sim.check.run.decision import Decision


def not_checked(decision: Decision, said: Collection[str] = ()) -> list[str]:
    """Returns sentences about the checks that apply to a run, but were not made. `said`: the checks that the reader is told of
    in another way."""
    # For example, nobody misses the check of refused writes if none was refused.
    no_subject = {check.name for check in decision.checks if not check.needs_count and not kind_of(check.name).why_empty}
    reasons = {name: why for name, why in _reasons(decision).items() if name not in no_subject and name not in said}
    return _sentences("Not checked", reasons)


def untested_in(decision: Decision) -> dict[str, Reason]:
    """Returns the checks that a reader takes for granted, and that a run did not make. Another run may have made them."""
    return {name: why for name, why in _reasons(decision).items() if kind_of(name).assumed}


def made_in(decision: Decision) -> list[str]:
    """Returns the names of such checks that a run has made, whatever their result. From a void run, only failures count."""
    made = [check for check in decision.checks if not check.passed or (check.counted and not decision.void)]
    return [check.name for check in made if kind_of(check.name).assumed]


def never_tested(runs: Iterable[Mapping[str, Reason]], made: Collection[str] = ()) -> list[str]:
    """Returns sentences about the checks that no run has made. `runs`: `untested_in` of each. `made`: `made_in` of all."""
    first: dict[str, Reason] = {}
    for run in runs:
        first = {**run, **first}
    return _sentences("Not tested", {name: first[name] for name in CHECKS if name in first and name not in made})


def _reasons(decision: Decision) -> dict[str, Reason]:
    """Returns why each check was not made. Of an empty check, this says why it was empty."""
    reasons = {check.name: check.why for check in decision.not_made}
    for check in decision.checks:
        if check.name in reasons:
            code = "" if check.needs_count else kind_of(check.name).why_empty
            if check.name == "write_outages":
                code = "few_writes_around_cuts"
            reasons[check.name] = because(code or "nothing_to_look_at")
    return reasons


def _sentences(opening: str, reasons: Mapping[str, Reason]) -> list[str]:
    """Checks with the same reason share a sentence."""
    questions: dict[str, list[str]] = {}
    for name, why in reasons.items():
        questions.setdefault(in_words(why, as_clause=True), []).append(f"whether {kind_of(name).question}")
    return [f"{opening}: {' and '.join(dict.fromkeys(asked))}, because {clause}." for clause, asked in questions.items()]
