"""Tests the advice before it is given: the program runs again while the tracer makes the syncs that it seems to lack.

If a cut of that *trial* fails, its cause may show that a further sync is needed, or an earlier one, and the next trial has it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from sim.crash.explain.diagnosis import Diagnosis
from sim.crash.explain.inquiry import Inquiry
from sim.crash.record.added_syncs import ANY, AddedSync, Additions, covers, covers_step
from sim.crash.recording.hazards import Act, Occurrence, Part, Place, Step
from sim.crash.recording.trace import NAMING, in_words, pattern
from sim.crash.wording import count, listed, step_in_words

MAX_TRIALS: Final = 5
_NAMED: Final = 4
"""A recipe lists at most so many kinds of files one by one."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Trial:
    additions: Sequence[Additions]
    """One for each recorded run."""
    passed_cuts: int
    failed: bool
    inquiries: Sequence[Inquiry]
    doubt: str
    """Why it proves nothing, although no cut has failed."""


@dataclass(slots=True)
class Advice:
    """What the trials have shown so far."""

    doubt: str
    """Why no syncs are confirmed."""
    syncs: dict[Place, list[AddedSync]] = field(default_factory=dict)
    """With all of these the program has passed."""
    passed_cuts: int = 0
    diagnoses: list[Diagnosis] = field(default_factory=list)
    """Of the trials that have failed."""
    lines: dict[Place | Occurrence, list[str]] = field(default_factory=dict)
    missing_tool: str = ""


def find_advice(
    advice: Advice, inquiries: Sequence[Inquiry], try_syncs: Callable[[Sequence[Place]], Trial], prints: bool
) -> None:
    """Fills `advice`, so that the lines stay if `try_syncs` raises. Without places, that only looks for lines. `prints`: the
    program acknowledges by printing. Otherwise the tracer does not see acknowledgements, and syncs right after a change."""
    places = [] if _is_hopeless(inquiries) else list(dict.fromkeys(_places(inquiries, prints)))
    for _ in range(MAX_TRIALS):
        trial = try_syncs(places)
        for additions in trial.additions:
            advice.lines = additions.lines | advice.lines
            advice.missing_tool = advice.missing_tool or additions.missing_tool
        if not places:
            advice.doubt = "the evidence points to no sync that could make the test pass"
            return
        if not trial.failed:
            _conclude(advice, places, trial)
            return
        advice.doubt = "the program still failed when the test made the syncs that it seemed to lack"
        if diagnoses := [one for inquiry in trial.inquiries for one in inquiry.diagnoses]:
            advice.doubt += f". That failure had this cause: {diagnoses[0].text.removesuffix('.')}"
            advice.diagnoses += diagnoses
        more = _extended(places, _places(trial.inquiries, prints))
        if more == places:
            return
        places = more


def _is_hopeless(inquiries: Sequence[Inquiry]) -> bool:
    return any(one.is_beyond_syncs for inquiry in inquiries for one in inquiry.diagnoses)


def _places(inquiries: Sequence[Inquiry], prints: bool) -> list[Place]:
    places = [one.place for inquiry in inquiries for one in inquiry.diagnoses if one.place]
    return [one._replace(step=Step(Act.GO_ON)) if one.step.act is Act.ACKNOWLEDGE and not prints else one for one in places]


def _extended(places: Sequence[Place], needed: Iterable[Place]) -> list[Place]:
    """If a trial lacks the same kind of sync for another name, the names vary, and so the next trial ignores them."""
    extended = list(places)
    for new in needed:
        if any(covers(old, new) for old in extended):
            continue
        alike = [old for old in extended if (old.part, old.step.act) == (new.part, new.step.act)]
        files = new.pattern if all(old.pattern == new.pattern for old in alike) else ANY
        step = new.step if all(old.step == new.step for old in alike) else Step(new.step.act, ANY)
        extended = [*(old for old in extended if old not in alike), Place(new.part, files, step)]
    return extended


def _conclude(advice: Advice, places: Sequence[Place], trial: Trial) -> None:
    """A proposed sync that was never made is dropped, because an earlier one has left nothing for it to do."""
    made = [sync for additions in trial.additions for sync in additions.syncs]
    taken = {Step(Act.ACKNOWLEDGE), Step(Act.GO_ON), *(step for additions in trial.additions for step in additions.steps)}
    if trial.doubt:
        advice.doubt = f"the experiment with added syncs proves nothing: {trial.doubt}"
    elif not made or not all(any(covers_step(place.step, step) for step in taken) for place in places):
        advice.doubt = "the program did not come to the same places when it ran again (try more --seconds)"
    else:
        advice.doubt, advice.passed_cuts = "", trial.passed_cuts
        for sync in made:
            advice.syncs.setdefault(sync.proposed, []).append(sync)


def recipe(syncs: Sequence[AddedSync]) -> str:
    """Returns sentences that name exactly the syncs that were made, by one example of each kind."""
    by_step: dict[Step, list[AddedSync]] = {}
    for sync in syncs:
        by_step.setdefault(sync.proposed.step, []).append(sync)
    return " ".join(_sentence(step, alike) for step, alike in by_step.items())


def _sentence(step: Step, syncs: Sequence[AddedSync]) -> str:
    first = syncs[0].hazard
    if step.act is Act.GO_ON:
        when = "right after each change to it"
    elif step.pattern == ANY:
        when = f"before each step like {step_in_words(first)}, whatever the name"
    else:
        when = f"before {step_in_words(first)}"
    targets = _targets(syncs)
    if len(targets) == 1:
        return f"The missing call is an fsync of {targets[0]} {when}."
    return f"The missing calls are fsyncs of {listed(targets, len(targets))} {when.replace(' to it', ' to them')}."


def _targets(syncs: Sequence[AddedSync]) -> list[str]:
    targets = []
    if renamed := next((sync.hazard for sync in syncs if sync.proposed.part is Part.RENAMED), None):
        assert renamed.call is not None
        source = renamed.call.source
        is_folder = renamed.name.startswith(f"{source}/")
        targets = [source, "of each changed file and folder in it"] if is_folder else [renamed.name]
    for of_folders in (False, True):
        names: dict[str, dict[str, None]] = {}
        for proposed, hazard in syncs:
            if proposed.part is not Part.RENAMED and (hazard.change.op in NAMING) == of_folders:
                names.setdefault(pattern(hazard.to_sync), {})[in_words(hazard.to_sync) if of_folders else hazard.to_sync] = None
        noun = "folder" if of_folders else "file"
        if len(names) > _NAMED or (len(names) > 1 and any(sync.proposed.pattern == ANY for sync in syncs)):
            targets.append(f"each changed {noun} ({listed([next(iter(alike)) for alike in names.values()])})")
        else:
            targets += [f"each changed {noun} like {first}" if more else first for first, *more in names.values()]
    return targets


def confirmation(advice: Advice, with_others: bool) -> str:
    others = ", and those of the other causes" if with_others else ""
    return (
        f"This advice is confirmed: the program ran again while the test made these syncs at each such place{others}, and it "
        f"passed all {count(advice.passed_cuts, 'cut')}."
    )
