"""Decides whether a run has passed, has failed or is void. `decide` does that for drills of our own nodes and of other programs,
and, from their stored verdicts, for grids and campaigns. It reads the catalogue and the codes of reasons, but no sentence."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace

from sim.check.catalogue import kind_of
from sim.check.reasons import STALLED, Reason, because, in_words
from sim.check.run.stalls import Stalls, longest_span
from sim.check.verdict import REQUIRE_KEYS, Check, DecisionJson, NotMade, NotMadeJson, Result, RunVerdict, Void


@dataclass(slots=True, kw_only=True)
class Decision:
    """What the results of a run amount to."""

    checks: list[Check] = field(default_factory=list)
    not_made: list[NotMade] = field(default_factory=list)
    """Includes those of `checks` that had nothing to check."""
    void: list[Reason] = field(default_factory=list)
    waived: list[Check | Void] = field(default_factory=list)
    """What would have failed the run or made it void, if all limits had applied."""

    @property
    def failed(self) -> list[Check]:
        """The checks that failed; those of safety first."""
        return sorted((check for check in self.checks if not check.passed), key=lambda check: kind_of(check.name).of_time)

    @property
    def outcome(self) -> str:
        """`passed`, `failed` or `void`. A counterexample stays valid in a run that would otherwise be void."""
        if self.failed:
            return "failed"
        return "void" if self.void else "passed"

    def as_json(self) -> DecisionJson:
        """Return its keys of verdict.json."""
        return {
            "passed": self.outcome == "passed",
            "void": bool(self.void),
            "void_reasons": [in_words(reason) for reason in self.void],
            "void_causes": self.void,
            "checks": [check.as_json() for check in self.checks],
            "not_made": [NotMadeJson(name=one.name, reason=in_words(one.why), cause=one.why) for one in self.not_made],
        }


def decide(
    results: Iterable[Result], *, limits: Collection[str] | None = None, stalls: Stalls | None = None, origin_us: int = 0
) -> Decision:
    """`limits`: the keys (see `CheckKind.keys`) that apply; None for all. `stalls`: those of the machine, if they were measured.
    `origin_us`: when the run began."""
    if stalls is not None:
        results = _weigh_stalls(results, stalls, origin_us)
    decision = Decision()
    for result in results:
        if limits is not None and not _applies(result, limits):
            if isinstance(result, Void) or (isinstance(result, Check) and not result.passed):
                decision.waived.append(result)
        elif isinstance(result, Check):
            decision.checks.append(result)
        elif isinstance(result, NotMade):
            decision.not_made.append(result)
        else:
            decision.void.append(result.why)
    _add_empty_checks(decision)

    # A busy machine only explains something else. If that does not count, the explanation does not either.
    has_excused = any(check.why["code"] in STALLED for check in decision.not_made)
    if not has_excused and all(reason["code"] in STALLED for reason in decision.void):
        decision.waived += map(Void, decision.void)
        decision.void = []
    return decision


def _applies(result: Result, limits: Collection[str]) -> bool:
    if isinstance(result, Void):
        return result.why["code"] in limits or result.why["code"] not in REQUIRE_KEYS
    kind = kind_of(result.name)
    return not kind.of_time or any(key in limits for key in kind.keys)


def _add_empty_checks(decision: Decision) -> None:
    empty = [check for check in decision.checks if not check.counted]
    decision.not_made[:0] = [NotMade(check.name, because("empty", detail=check.detail)) for check in empty if check.passed]
    # Too little load empties the check of outages. That need not be said twice.
    lacks_load = any(reason["code"] == "min_writes_per_s" for reason in decision.void)
    needed = [check.name for check in empty if check.needs_count and not (check.name == "write_outages" and lacks_load)]
    decision.void += [because("needed_check_empty", check=name) for name in needed]


def _weigh_stalls(results: Iterable[Result], stalls: Stalls, origin_us: int) -> list[Result]:
    """Withdraw each failure that the stalls explain. Name the machine also if it was busy when the run missed something."""
    weighed = [_excuse(result, stalls, origin_us) if isinstance(result, Check) else result for result in results]
    if excused := [one for one in weighed if isinstance(one, NotMade) and one.why["code"] in STALLED]:
        names, measured = [check.name for check in excused], excused[0].why["values"]["measured"]
        return [Void(because("busy_for_checks", checks=names, measured=measured)), *weighed]
    for when, span in (item for one in weighed if isinstance(one, Void) for item in one.times.items()):
        if stalls.were_frequent(*span):
            return [*weighed, Void(because("busy_at", when=when, measured=stalls.blame(*span, origin_us)))]
    return weighed


def _excuse(check: Check, stalls: Stalls, origin_us: int) -> Check | NotMade:
    if check.passed or not kind_of(check.name).of_time or len(check.delays) <= check.tolerated:
        return check
    unexplained = [delay for delay in check.delays if not stalls.explain(delay)]
    if len(unexplained) > check.tolerated:
        measured = stalls.describe(*longest_span(unexplained), origin_us)
        return replace(check, detail=f"{check.detail}; a busy computer does not explain this: {measured}")
    measured = stalls.blame(*longest_span([delay for delay in check.delays if stalls.explain(delay)]), origin_us)
    return NotMade(check.name, because("busy_during_check", measured=measured, detail=check.detail))


def decision_of(verdict: RunVerdict, limits: Collection[str] | None = None) -> Decision:
    """Decide again from a stored verdict, perhaps with fewer limits."""
    return decide(_stored_results(verdict), limits=limits)


def _stored_results(verdict: RunVerdict) -> Iterator[Result]:
    """Leaves out what `decide` concludes from the empty checks. Verdicts of 0.5.0 and earlier have only sentences."""
    yield from (Check(**check) for check in verdict["checks"])
    made = {check["name"] for check in verdict["checks"]}
    for check in verdict.get("not_made", ()):
        if check["name"] not in made:
            yield NotMade(check["name"], check.get("cause") or because("quoted", text=check["reason"]))
    for reason in verdict.get("void_causes") or [because("quoted", text=text) for text in verdict.get("void_reasons", ())]:
        if reason["code"] != "needed_check_empty":
            yield Void(reason)
