"""Tests the advice before it is given: the program runs again while the tracer makes the syncs that it seems to lack.

If a cut of that *trial* fails, its cause may show that a further sync is needed, or an earlier one, and the next trial has it."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from node.wording import counted
from sim.crash.explain.diagnosis import Diagnosis, share_a_mistake
from sim.crash.explain.inquiry import Inquiry
from sim.crash.record.added_syncs import ANY, AddedSync, Additions, covers, covers_step
from sim.crash.recording.hazards import Act, HazardPlace, Occurrence, Part, Step
from sim.crash.recording.trace import in_words, pattern
from sim.crash.wording import common_pattern, step_in_words

MAX_TRIALS: Final = 5
_NAMED: Final = 3
"""If more kinds of files need the same kind of sync, they share one line of a recipe."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Trial:
    additions: Sequence[Additions]
    """One for each recorded run."""
    passed_cuts: int
    failed: bool
    """A cut has failed, apart from `other_failures`."""
    other_failures: int = 0
    """How many cuts have failed for a cause that needs another remedy than a sync."""
    inquiries: Sequence[Inquiry]
    doubt: str
    """Why it proves nothing, although no cut has failed."""


@dataclass(slots=True)
class Advice:
    """What the trials have shown so far."""

    doubt: str
    """Why no syncs are confirmed."""
    syncs: dict[HazardPlace, list[AddedSync]] = field(default_factory=dict)
    """With all of these the program has passed, apart from `other_failures`."""
    passed_cuts: int = 0
    other_failures: int = 0
    other_cause: str = ""
    """A cause of the other failures, if possible one that only the trial has shown."""
    diagnoses: list[Diagnosis] = field(default_factory=list)
    """Of the trials that have failed."""
    lines: dict[HazardPlace | Occurrence, list[str]] = field(default_factory=dict)
    missing_tool: str = ""


def find_advice(
    advice: Advice, inquiries: Sequence[Inquiry], try_syncs: Callable[[Sequence[HazardPlace]], Trial], prints: bool
) -> None:
    """Fills `advice`, so that the lines stay if `try_syncs` raises. Without places, that only looks for lines. `prints`: the
    program acknowledges by printing. Otherwise the tracer does not see acknowledgements, and syncs right after a change."""
    places = list(dict.fromkeys(_places(inquiries, prints)))
    known = _diagnoses(inquiries)
    for _ in range(MAX_TRIALS):
        trial = try_syncs(places)
        for additions in trial.additions:
            advice.lines = additions.lines | advice.lines
            advice.missing_tool = advice.missing_tool or additions.missing_tool
        if not places:
            advice.doubt = "the evidence points to no sync that could make the test pass"
            return
        diagnoses = _diagnoses(trial.inquiries)
        more = _extended(places, _places(trial.inquiries, prints))
        remaining = [one for one in diagnoses if one.place is None]
        new = [one for one in remaining if not share_a_mistake([one], known)]
        # If each file now breaks in another way, as one does that is rewritten in place, the syncs have only moved the failure.
        mends_a_file = bool({one.subject for one in known if one.place} - {one.subject for one in new})
        lacks_no_sync = not trial.failed and more == places
        if lacks_no_sync and mends_a_file:
            advice.other_cause = next((one.text for one in new + remaining), "")
            _conclude(advice, places, trial)
            return
        advice.doubt = "the program still failed when the test made the syncs that it seemed to lack"
        if diagnoses:
            advice.doubt += f". That failure had this cause: {diagnoses[0].text.removesuffix('.')}"
            advice.diagnoses += diagnoses
        if more == places:
            return
        places = more


def _diagnoses(inquiries: Sequence[Inquiry]) -> list[Diagnosis]:
    return [*inquiry.diagnoses for inquiry in inquiries]


def _places(inquiries: Sequence[Inquiry], prints: bool) -> list[HazardPlace]:
    places = [one.place for one in _diagnoses(inquiries) if one.place]
    return [one._replace(step=Step(Act.GO_ON)) if one.step.act is Act.ACKNOWLEDGE and not prints else one for one in places]


def _extended(places: Sequence[HazardPlace], needed: Iterable[HazardPlace]) -> list[HazardPlace]:
    """If a trial lacks the same kind of sync for another name, the names vary, and so the next trial ignores them."""
    extended = list(places)
    for new in needed:
        if any(covers(old, new) for old in extended):
            continue
        alike = [old for old in extended if (old.part, old.step.act) == (new.part, new.step.act)]
        files = new.pattern if all(old.pattern == new.pattern for old in alike) else ANY
        step = new.step if all(old.step == new.step for old in alike) else Step(new.step.act, ANY)
        extended = [*(old for old in extended if old not in alike), HazardPlace(new.part, files, step)]
    return extended


def _conclude(advice: Advice, places: Sequence[HazardPlace], trial: Trial) -> None:
    """A proposed sync that was never made is dropped, because an earlier one has left nothing for it to do."""
    made = [*additions.syncs for additions in trial.additions]
    taken = {Step(Act.ACKNOWLEDGE), Step(Act.GO_ON), *(step for additions in trial.additions for step in additions.steps)}
    if trial.doubt:
        advice.doubt = f"the experiment with added syncs proves nothing: {trial.doubt}"
    elif not trial.passed_cuts:
        advice.doubt = "with the added syncs, every cut failed for another cause, which must be mended first"
    elif not made or not all(any(covers_step(place.step, step) for step in taken) for place in places):
        advice.doubt = "the program did not come to the same places when it ran again (try more --seconds)"
    else:
        advice.doubt, advice.passed_cuts, advice.other_failures = "", trial.passed_cuts, trial.other_failures
        for sync in made:
            advice.syncs.setdefault(sync.proposed, []).append(sync)


def recipe(syncs: Sequence[AddedSync]) -> str:
    """Returns a line for each sync that the program lacks. Its repetitions in a loop share one, with patterns for their names."""
    sorts: dict[tuple[Part, Act], list[AddedSync]] = {}
    # Folders come last, as they do in a correct save.
    for sync in sorted(syncs, key=lambda sync: sync.proposed.part is Part.NAME):
        sorts.setdefault((sync.proposed.part, sync.proposed.step.act), []).append(sync)
    calls = []
    for of_one_sort in sorts.values():
        kinds: dict[tuple[Step, str], list[AddedSync]] = {}
        for sync in of_one_sort:
            ignores_names = sync.proposed.pattern == ANY or sync.proposed.part is Part.RENAMED
            kinds.setdefault((sync.proposed.step, ANY if ignores_names else pattern(sync.hazard.to_sync)), []).append(sync)
        groups = list(kinds.values()) if len(kinds) <= _NAMED else [of_one_sort]
        calls += [f"an fsync of {_target(alike)} {_when(alike)}." for alike in groups]
    return "The missing call is " + "\nAlso missing is ".join(dict.fromkeys(calls)) if calls else ""


def _when(alike: Sequence[AddedSync]) -> str:
    proposed, hazard = alike[0]
    if proposed.part is Part.ATTRIBUTES:
        return "right after each change to its attributes"
    if proposed.step.act is Act.GO_ON:
        return "right after each change to it"
    if steps := [sync.hazard.call for sync in alike if sync.hazard.call]:
        name, source = common_pattern(step.name for step in steps), common_pattern(step.source for step in steps)
        hazard = hazard._replace(call=replace(steps[0], name=name, source=source))
    return f"before {step_in_words(hazard)}"


def _target(alike: Sequence[AddedSync]) -> str:
    part, hazards = alike[0].proposed.part, [sync.hazard for sync in alike]
    name = common_pattern(hazard.to_sync for hazard in hazards)
    if part is Part.RENAMED:
        if folders := [one.call.source for one in hazards if one.call and one.name.startswith(f"{one.call.source}/")]:
            return f"{common_pattern(folders)} and of each changed file and folder in it"
        is_nameless = name == "*" or name.endswith(" (deleted)")
        return "the new file" if is_nameless else name
    noun = "folder" if part is Part.NAME else "file"
    if name == "*":
        return f"each changed {noun}"
    if "*" in name:
        return f"each changed {noun} {name}"
    return in_words(name) if part is Part.NAME else name


def confirmation(advice: Advice, with_others: bool) -> str:
    others = ", and those of the other causes" if with_others else ""
    text = f"the program ran again while the test made these syncs at each such place{others}, and it"
    if not advice.other_failures:
        return f"This advice is confirmed: {text} passed all {counted(advice.passed_cuts, 'cut')}."
    return (
        f"This advice helps, but is not enough: {text} passed {counted(advice.passed_cuts, 'cut')}. "
        f"But {advice.other_failures:,} still failed for another cause, which no sync removes. {advice.other_cause}"
    ).strip()
