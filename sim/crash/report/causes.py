"""Groups the failed cuts of a crash test by their causes, and gives each cause its share of the advice."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from sim.crash.cut.job import Outcome
from sim.crash.explain.advice import Advice, confirmation, recipe
from sim.crash.explain.diagnosis import Diagnosis
from sim.crash.explain.inquiry import Inquiry, inquiry_for
from sim.crash.record.added_syncs import covers
from sim.crash.recording.hazards import Act, HazardPlace
from sim.crash.report.result import CrashCause
from sim.crash.report.verdict import Evidence
from sim.crash.wording import call_in_words

_SENTENCES: Final = 3


@dataclass(slots=True, eq=False)
class _Group:
    inquiries: list[Inquiry]
    places: list[HazardPlace] = field(default_factory=list)
    """Of its confirmed syncs."""
    cuts: list[int] = field(default_factory=list)

    @property
    def diagnoses(self) -> list[Diagnosis]:
        return [*inquiry.diagnoses for inquiry in self.inquiries]


def causes_of(failed: Sequence[Outcome], evidence: Evidence) -> list[CrashCause]:
    groups = _groups(evidence.inquiries, evidence.advice)
    mended = [group for group in groups if group.places]
    unexamined: dict[str, list[int]] = {}
    for outcome in failed:
        assert outcome.finding is not None
        if inquiry := inquiry_for(outcome, evidence.inquiries):
            next(group for group in groups if inquiry in group.inquiries).cuts.append(outcome.cut.number)
        elif len(mended) == 1 and not evidence.advice.other_failures:
            mended[0].cuts.append(outcome.cut.number)
        else:
            unexamined.setdefault(outcome.finding.kind, []).append(outcome.cut.number)
    causes = [_cause(group, evidence, with_others=len(mended) > 1) for group in groups]
    why = "the test was interrupted" if evidence.interrupted else "only the first few failures are"
    text = f"They were not examined, because {why}. The command below examines this one."
    causes += [CrashCause(text="", remedy="", evidence=text, cuts=tuple(cuts), example=cuts[0]) for cuts in unexamined.values()]
    return sorted(causes, key=lambda cause: (not cause.remedy, not cause.text))


def _groups(inquiries: Sequence[Inquiry], advice: Advice) -> list[_Group]:
    groups: list[_Group] = []
    for inquiry in inquiries:
        places = [place for place in advice.syncs if any(_mends(place, one) for one in inquiry.diagnoses)]
        new = _Group([inquiry], places)
        alike = [group for group in groups if _belong_together(group, new)]
        groups.append(new)
        _merge(groups, [*alike, new])
    if advice.syncs:
        first = max(groups, key=lambda group: (bool(group.places), any(one.place for one in group.diagnoses)))
        first.places += [place for place in advice.syncs if not any(place in group.places for group in groups)]
        _merge(groups, [first, *(group for group in groups if _is_symptom(group, advice))])
    return groups


def _is_symptom(group: _Group, advice: Advice) -> bool:
    """What has vanished in the trial without a sync of its own was another symptom of the same mistake."""
    if group.places or not group.diagnoses:
        return False
    if advice.other_failures:
        return not any(inquiry.needs_another_remedy for inquiry in group.inquiries)
    return not any(one.is_beyond_syncs for one in group.diagnoses)


def _mends(confirmed: HazardPlace, diagnosis: Diagnosis) -> bool:
    if diagnosis.place is None:
        return False
    step = confirmed.step if confirmed.step.act is Act.GO_ON else diagnosis.place.step
    return covers(confirmed, diagnosis.place._replace(step=step))


def _belong_together(group: _Group, other: _Group) -> bool:
    if set(group.places) & set(other.places):
        return True
    return any(one.has_same_cause(another) for one in group.inquiries for another in other.inquiries)


def _merge(groups: list[_Group], alike: Sequence[_Group]) -> None:
    first, *others = alike
    for other in others:
        first.inquiries += other.inquiries
        first.places += [place for place in other.places if place not in first.places]
        groups.remove(other)


def _cause(group: _Group, evidence: Evidence, with_others: bool) -> CrashCause:
    advice = evidence.advice
    example = next((one for one in group.inquiries if one.archive or one.archive_doubt), group.inquiries[0])
    mended = [one for one in (*group.diagnoses, *advice.diagnoses) if any(_mends(place, one) for place in group.places)]
    relevant = mended or group.diagnoses
    if advice.other_failures:
        # The syncs have not mended everything, so the other findings are more than symptoms. The first to be found comes first.
        relevant = [*inquiry.diagnoses for inquiry in evidence.inquiries if inquiry in group.inquiries]
    told: dict[object, Diagnosis] = {}
    for one in relevant:
        told.setdefault(_sort_of(one), one)
    diagnoses = list(told.values())[:_SENTENCES]
    text = " ".join(one.text for one in diagnoses)
    remedy = recipe([*advice.syncs[place] for place in group.places])
    if remedy:
        proof = confirmation(advice, with_others)
    elif text:
        doubt = advice.doubt or "it needs another remedy than a sync"
        proof = f"{example.evidence} The cause is unconfirmed and has no advice, because {doubt}.".strip()
    else:
        proof = example.evidence
    return CrashCause(
        text=text,
        remedy=remedy,
        evidence=proof,
        cuts=tuple(group.cuts),
        example=example.cut,
        archive=example.archive and evidence.folder / example.archive.name,
        archive_doubt=example.archive_doubt,
        parts=((text, remedy),) if text else (),
        confirmed=bool(remedy) and not advice.other_failures,
        other_failures=advice.other_failures if remedy else 0,
        check_may_be_too_strict=all(inquiry.check_may_be_too_strict for inquiry in group.inquiries),
        source_lines=tuple(dict.fromkeys(_source_lines(group, diagnoses, advice))),
    )


def _sort_of(diagnosis: Diagnosis) -> object:
    """A cause has one sentence of each sort."""
    if diagnosis.is_beyond_syncs:
        return diagnosis.subject
    if diagnosis.place:
        return diagnosis.place.part, diagnosis.place.step.act
    return tuple(call.op for call in diagnosis.calls)


def _source_lines(group: _Group, diagnoses: Sequence[Diagnosis], advice: Advice) -> Iterator[str]:
    occurrences = {**inquiry.occurrences for inquiry in group.inquiries}
    for diagnosis in diagnoses:
        # The line of the step follows below, if a sync belongs there.
        for call in diagnosis.calls[:1] if group.places else diagnosis.calls:
            if call.time_us in occurrences and (frames := advice.lines.get(occurrences[call.time_us])):
                yield f"{call_in_words(call)} is made at {', called from '.join(frames)}"
    for place in group.places:
        if frames := advice.lines.get(place):
            yield f"the sync belongs {'after' if place.step.act is Act.GO_ON else 'before'} {', called from '.join(frames)}"
