"""Says which step of the program has depended on the change that a cut has lost. Whether a sync helps is left to `advice.py`."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from sim.crash.cut.differences import Comparison, Damage, Difference
from sim.crash.recording.hazards import ADDING, Act, Hazard, HazardPlace, Part, Step, find_hazards
from sim.crash.recording.trace import CHANGING, NAMING, Call, FileType, Op
from sim.crash.recording.view import View
from sim.crash.subjects.subject import Kind
from sim.crash.wording import call_in_words


@dataclass(slots=True, frozen=True)
class Diagnosis:
    subject: str
    """A key for what is at fault, such as the pattern of a file. It is the same wherever the program makes this mistake."""
    text: str
    calls: tuple[Call, ...] = ()
    """Those at fault."""
    place: HazardPlace | None = None
    """Where a sync may help."""
    is_beyond_syncs: bool = False
    """No sync in the run can help."""


IN_RECOVERY = Diagnosis(
    "/recovery", "The program recovers from the first cut, but not from a second one during that recovery.", is_beyond_syncs=True
)


def without_any_loss(view: View, kind: Kind) -> Diagnosis:
    """Diagnose a failure in a folder that is exactly as the program saw it."""
    last = _change_before(view, view.calls_made)
    moment = f"after {call_in_words(last)}" if last else "before its first change"
    text = f"The program fails even if nothing is lost, so a kill {moment} would do the same."
    # A save that is not atomic fails after many of its calls, and all of these failures are one cause.
    return Diagnosis(f"/kill/{kind}", text, (last,) if last else (), is_beyond_syncs=True)


def diagnose(
    difference: Difference, comparison: Comparison, kind: Kind, danger: Callable[[HazardPlace], tuple[float, int]]
) -> list[Diagnosis]:
    """`kind`: what the check has found. `danger`: how likely a cut that reaches a place is to fail."""
    view, pattern = comparison.view, difference.key.pattern
    if difference.key.damage is Damage.ATTRIBUTES:
        text = f"{difference.name} has its content, but {difference.text}. An fdatasync does not cover such a change."
        return [Diagnosis(pattern, text, place=HazardPlace(Part.ATTRIBUTES, pattern, Step(Act.GO_ON)))]
    hazards = list(_hazards_of(difference, view))
    suspects = [one for one in hazards if comparison.has_kept_step(one) and not _is_for_another_client(one, view, kind)]
    found = []
    # Whatever this cut shows, a file needs its content before it gets its final name.
    if difference.key.damage is not Damage.GAP and (rename := _final_rename(hazards, suspects)):
        found.append(rename)
        suspects = [one for one in suspects if one.place.part is Part.NAME and one.change.time_us >= rename.time_us]
    for of_name in (False, True):
        if alike := [one for one in suspects if (one.place.part is Part.NAME) == of_name]:
            found.append(max(alike, key=lambda one: (danger(one.place), _plausibility(one))))
    diagnoses = [_of_hazard(one, difference, view) for one in found]
    is_gap = difference.key.damage is Damage.GAP and difference.acknowledgement is None
    return [_of_interruption(difference, comparison), *diagnoses] if is_gap or not found else diagnoses


def _final_rename(hazards: Sequence[Hazard], kept: Sequence[Hazard]) -> Hazard | None:
    """Returns the rename that puts a file to use. One that comes after an acknowledgement does not, as when a log is rotated."""
    final, name = None, ""
    for hazard in hazards:
        if hazard.call is None:
            break
        # A file may be renamed within a temporary folder first.
        is_outer = name.startswith(f"{hazard.call.source}/") and (hazard in kept or final not in kept)
        if hazard.place.part is Part.RENAMED and (final is None or is_outer):
            final, name = hazard, hazard.call.name
    return final


def _plausibility(hazard: Hazard) -> tuple[bool, int]:
    """Decides between steps that the cuts do not tell apart. A sync before the first rename, overwrite or the like also protects
    the later ones. If there are only appends and creations, the last is the likeliest to mark the work as complete."""
    if hazard.place.step.act in ADDING:
        return False, hazard.time_us
    return True, -hazard.time_us


def _hazards_of(difference: Difference, view: View) -> Iterator[Hazard]:
    """Yields the hazards of the changes that are lost with a difference, also those whose step comes after the cut."""
    history, lost = view.history, view.history.calls[difference.call]
    for hazard in find_hazards(history.run, history.trace, only="" if lost.type == FileType.FOLDER else lost.file):
        if lost.op not in NAMING:
            is_lost = hazard.change.op not in NAMING and hazard.change.time_us >= lost.time_us
        elif hazard.call is lost:
            is_lost = hazard.place.part is Part.RENAMED
        else:  # the content is lost with the name, whereas the file's earlier names do not matter
            is_lost = hazard.change.file == lost.file and (
                hazard.change.op not in NAMING or hazard.change.time_us >= lost.time_us
            )
        sync = history.syncs[history.number_of(lost if lost.op not in NAMING else hazard.change)]
        was_synced = (
            sync is not None and sync.ended is not None and (sync.ended_us < hazard.time_us or sync.ended < view.position)
        )
        if is_lost and (hazard.call is lost or not was_synced):
            yield hazard


def _is_for_another_client(hazard: Hazard, view: View, kind: Kind) -> bool:
    """An acknowledgement during a sync is usually that of another write, unless a write is lost."""
    return hazard.call is None and kind in (Kind.NO_START, Kind.WRONG) and _was_syncing(hazard, view)


def _was_syncing(hazard: Hazard, view: View) -> bool:
    return view.is_syncing(view.history.number_of(hazard.change))


def _of_hazard(hazard: Hazard, difference: Difference, view: View) -> Diagnosis:
    change, step = hazard.change, hazard.call
    if step is None:
        what = "its folder" if change.op in NAMING else "it"
        yet = " yet" if view.history.was_syncing(view.history.number_of(change), hazard.acknowledgement) else ""
        text = f"{hazard.name} was {_participle(change)} before acknowledgement {hazard.acknowledgement:,}, "
        text += f"but {what} was not synced{yet}."
    elif hazard.place.part is not Part.RENAMED:
        text = _overtaken(change, step)
    elif step.op == Op.CREATE:
        text = f"{hazard.name} was linked to {step.name} before its data was synced."
    else:
        what = "what is in it" if step.type == FileType.FOLDER else "its data"
        text = f"{step.source} was renamed to {step.name} before {what} was synced."
    return Diagnosis(difference.key.pattern, text, (change, step) if step else (change,), hazard.place)


def _of_interruption(difference: Difference, comparison: Comparison) -> Diagnosis:
    """Diagnose a cut in the middle of a change that the program cannot recover from."""
    view, name, damage, subject = comparison.view, difference.name, difference.key.damage, difference.key.pattern
    calls, file = view.history.calls, view.names.get(name)
    lost = calls[difference.call]
    if damage is Damage.GAP:
        old = calls[view.vacated[name]]
        gone = "removed" if old.op == Op.REMOVE else f"renamed to {old.name}"
        return Diagnosis(subject, f"{name} was {gone} before its replacement took its name, and the cut came in between.", (old,))
    if file and file.emptied is not None and lost.op == Op.WRITE:
        text = f"{name} was truncated and then written again in place, and the cut came in between."
        return Diagnosis(subject, text, (calls[file.emptied],))
    # The second of two writes in a row is no hazard, because most programs write a record in pieces. But it may be a commit mark.
    later = [number for number in comparison.survivors if number > difference.call and calls[number].file == lost.file]
    if later and lost.op == Op.WRITE:
        place = HazardPlace(Part.DATA, view.history.patterns.of(lost.name), Step(Act.GO_ON))
        return Diagnosis(subject, _overtaken(lost, calls[min(later)]), (lost, calls[min(later)]), place)
    if damage is Damage.ZEROS:
        zeros = "ends in zeros" if difference.reaches_end else "has a range of zeros"
        text = f"{name} {zeros}, because its new size reached the disk before its data, and the program cannot cope with that."
        return Diagnosis(subject, text, (lost,))
    before = _change_before(view, difference.call)
    since = f" after {call_in_words(before)}, and" if before and call_in_words(before) != call_in_words(lost) else ""
    text = f"The program does not recover from a cut that comes{since} before {call_in_words(lost)} is wholly on the disk."
    return Diagnosis(subject, text, (lost,))


def share_a_mistake(some: Sequence[Diagnosis], others: Sequence[Diagnosis]) -> bool:
    """Whether two failures come from the same file, or need a sync before the same step."""
    return any(_is_same(one, other) for one in some for other in others)


def _is_same(one: Diagnosis, other: Diagnosis) -> bool:
    if one.place is None or other.place is None:
        # Without an experiment, nothing says that a sync mends an interruption of the same file, too.
        return one.place is other.place and one.subject == other.subject
    return one.place.step == other.place.step or one.subject == other.subject


def _overtaken(change: Call, step: Call) -> str:
    words = call_in_words(step)
    return f"{words[0].upper()}{words[1:]} reached the disk, but {call_in_words(change)} before it did not."


def _participle(call: Call) -> str:
    if call.op == Op.RENAME:
        return "replaced" if call.replaces else f"renamed from {call.source}"
    words = {Op.CREATE: "created", Op.RESIZE: "resized", Op.REMOVE: "removed", Op.EXCHANGE: "replaced"}
    return words.get(Op(call.op), "written")


def _change_before(view: View, number: int) -> Call | None:
    return next((call for call in reversed(view.history.calls[:number]) if call.op in CHANGING), None)
