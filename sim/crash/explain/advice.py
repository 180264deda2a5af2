"""Tests the advice before it is given: the program runs again while the tracer makes the syncs that it seems to lack.

If a cut of that *trial* fails, its cause may show that a further sync is needed, or an earlier one, and the next trial has it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from node.wording import counted
from sim.crash.explain.diagnosis import Diagnosis
from sim.crash.explain.inquiry import Inquiry
from sim.crash.record.added_syncs import ANY, AddedSync, Additions, covers, covers_step
from sim.crash.recording.hazards import Act, HazardPlace, Occurrence, Part, Step
from sim.crash.recording.trace import in_words, pattern
from sim.crash.wording import listed, step_in_words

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
    syncs: dict[HazardPlace, list[AddedSync]] = field(default_factory=dict)
    """With all of these the program has passed."""
    passed_cuts: int = 0
    diagnoses: list[Diagnosis] = field(default_factory=list)
    """Of the trials that have failed."""
    lines: dict[HazardPlace | Occurrence, list[str]] = field(default_factory=dict)
    missing_tool: str = ""


def find_advice(
    advice: Advice, inquiries: Sequence[Inquiry], try_syncs: Callable[[Sequence[HazardPlace]], Trial], prints: bool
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


def _places(inquiries: Sequence[Inquiry], prints: bool) -> list[HazardPlace]:
    places = [one.place for inquiry in inquiries for one in inquiry.diagnoses if one.place]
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
    """Returns a sentence that names exactly the syncs that were made, by one example of each kind."""
    by_moment: dict[tuple[Step, bool], list[AddedSync]] = {}
    for sync in syncs:
        by_moment.setdefault((sync.proposed.step, sync.proposed.part is Part.ATTRIBUTES), []).append(sync)
    clauses = [f"an fsync of {' and of '.join(_targets(alike))} {_when(alike[0])}" for alike in by_moment.values()]
    if len(clauses) > 1:
        return f"The missing calls are {'; '.join(clauses[:-1])}; and {clauses[-1]}."
    return f"The missing call is {clauses[0]}." if clauses else ""


def _when(sync: AddedSync) -> str:
    if sync.proposed.part is Part.ATTRIBUTES:
        return "right after each change to its attributes"
    if sync.proposed.step.act is Act.GO_ON:
        return "right after each change to it"
    if sync.proposed.step.pattern == ANY:
        return f"before each step like {step_in_words(sync.hazard)}, whatever the name"
    if "*" in sync.proposed.step.pattern:
        return f"before {step_in_words(sync.hazard)}, and before each step like it"
    return f"before {step_in_words(sync.hazard)}"


def _targets(syncs: Sequence[AddedSync]) -> Iterator[str]:
    if renamed := next((sync.hazard for sync in syncs if sync.proposed.part is Part.RENAMED), None):
        assert renamed.call is not None
        is_folder = renamed.name.startswith(f"{renamed.call.source}/")
        yield f"{renamed.call.source} and of each changed file and folder in it" if is_folder else renamed.name
    for part, noun in ((Part.DATA, "file"), (Part.ATTRIBUTES, "file"), (Part.NAME, "folder")):
        own = [sync for sync in syncs if sync.proposed.part is part]
        examples: dict[str, str] = {}
        for sync in own:
            examples.setdefault(pattern(sync.hazard.to_sync), sync.hazard.to_sync)
        if len(examples) > (1 if any(sync.proposed.pattern == ANY for sync in own) else _NAMED):
            yield f"each changed {noun} ({listed(list(examples.values()))})"
            continue
        for kind, name in examples.items():
            if kind != name:
                yield f"each changed {noun} like {name}"
            else:
                yield in_words(name) if part is Part.NAME else name


def confirmation(advice: Advice, with_others: bool) -> str:
    others = ", and those of the other causes" if with_others else ""
    return (
        f"This advice is confirmed: the program ran again while the test made these syncs at each such place{others}, and it "
        f"passed all {counted(advice.passed_cuts, 'cut')}."
    )
