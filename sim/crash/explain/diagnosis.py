"""Says in a sentence which mistake of the program has allowed a difference, and what would prevent it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sim.crash.cut.differences import Damage, Difference
from sim.crash.recording.trace import CHANGING, Call, Op, in_words
from sim.crash.recording.view import View
from sim.crash.subjects.subject import Kind


@dataclass(slots=True, frozen=True)
class Diagnosis:
    mistake: str
    """A key that is the same wherever the program makes this mistake."""
    text: str
    remedy: str


IN_RECOVERY = Diagnosis(
    "recovery",
    "The program recovers from the first cut, but not from a second one during that recovery.",
    "Each step of the recovery must leave a folder that can be recovered.",
)


def without_any_loss(view: View, kind: Kind) -> Diagnosis:
    """Diagnose a failure in a folder that is exactly as the program saw it."""
    last = _change_before(view, view.calls_made)
    moment = f"after {_noun(last)}" if last else "before its first change"
    if kind is Kind.LOST:
        remedy = "It has acknowledged something that it had not written yet, or its recovery drops what is there."
    else:
        remedy = "No sync would help. Its files must be usable after each of its calls."
    return Diagnosis("kill", f"The program fails even if nothing is lost, so a kill {moment} would do the same.", remedy)


def diagnose(difference: Difference, view: View, survivors: Sequence[int], kind: Kind) -> Diagnosis:
    """`survivors`: calls that have reached the disk. `kind`: what the check has found."""
    name, call, damage = difference.name, view.history.calls[difference.call], difference.key.damage
    file = view.names.get(name)
    is_syncing = view.is_syncing(difference.call)
    # With several clients, an acknowledgement during a sync is usually that of another write.
    is_unrelated = is_syncing and (kind in (Kind.NO_START, Kind.WRONG) or (damage is Damage.ZEROS and kind is not Kind.LOST))
    later = min((number for number in survivors if number > difference.call), default=None)

    def diagnosis(mistake: str, text: str, remedy: str) -> Diagnosis:
        return Diagnosis(f"{mistake} {difference.key.pattern}", text, remedy)

    if damage is Damage.GAP:
        old = view.history.calls[view.vacated[name]]
        gone = "removed" if old.op == Op.REMOVE else f"renamed to {old.name}"
        text = f"{name} was {gone} before its replacement took its name, and the cut came in between."
        return diagnosis("gap", text, f"Rename the synced replacement directly onto {name}, which is atomic.")
    if damage is Damage.RENAMED_EARLY and file and file.renamed is not None:
        source = view.history.calls[file.renamed].source
        text = f"{source} was renamed to {name} before its data was synced."
        return diagnosis("renamed early", text, f"The missing call is an fsync of {source} before the rename.")
    what, sync = _what_was_not_synced(difference, view)
    if difference.acknowledgement is not None and not is_unrelated:
        event = f"{name} was {_participle(call, name)} before acknowledgement {difference.acknowledgement:,}"
        remedy = f"The missing call is {sync} before the acknowledgement."
        if view.history.was_syncing(difference.call, difference.acknowledgement):
            remedy += " A sync had begun, but the acknowledgement did not wait for it."
            return diagnosis(f"unsynced {what}", f"{event}, but {what} yet.", remedy)
        return diagnosis(f"unsynced {what}", f"{event}, but {what}.", remedy)
    if file and file.emptied is not None and damage in (Damage.DATA, Damage.ZEROS) and call.op == Op.WRITE:
        text = f"{name} was truncated and then written again in place, and the cut came in between."
        return diagnosis("in place", text, f"Write a new file, sync it, rename it onto {name}, and then sync the folder.")
    if damage is Damage.ZEROS and (later is None or is_syncing):
        zeros = "ends in zeros" if difference.reaches_end else "has a range of zeros"
        text = f"{name} {zeros}, because its new size reached the disk before its data, and the program cannot cope with that."
        remedy = "No sync can prevent such zeros. The recovery must treat zeros behind the last synced record like a short one."
        return diagnosis("zeros", text, remedy)
    if later is not None:
        overtaker = view.history.calls[later]
        text = f"{_capital(_noun(overtaker))} reached the disk, but {_noun(call)} before it did not."
        return diagnosis("order", text, f"The missing call is {sync} between the two.")
    before = _change_before(view, difference.call)
    since = f" after {_noun(before)}, and" if before else ""
    text = f"The program does not recover from a cut that comes{since} before {_noun(call)} is wholly on the disk."
    return diagnosis(
        "half done",
        text,
        f"No sync can keep {_noun(call)} from being interrupted. Make it atomic, or let the recovery accept that.",
    )


def _what_was_not_synced(difference: Difference, view: View) -> tuple[str, str]:
    """Returns a clause, and the sync that it asks for."""
    call, file = view.history.calls[difference.call], view.names.get(difference.name)
    if call.op in (Op.WRITE, Op.RESIZE):
        return "it was not synced", f"an fsync of {difference.name}"
    first_write = min((piece.call for piece in file.pieces), default=None) if file else None
    if first_write is not None and _is_promised_with(first_write, difference, view):
        return "neither it nor its folder was synced", f"an fsync of the file and of {in_words(call.folder)}"
    return "its folder was not synced", f"an fsync of {in_words(call.folder)}"


def _is_promised_with(write: int, difference: Difference, view: View) -> bool:
    """Whether a write came before the change of a name, or at least before the acknowledgement that followed it."""
    acknowledgement = view.history.acknowledgement_after(write, view.position)
    return write < difference.call or (acknowledgement is not None and acknowledgement == difference.acknowledgement)


def _participle(call: Call, name: str) -> str:
    if call.op == Op.RENAME and call.name == name:
        return "replaced" if call.replaces else f"renamed from {call.source}"
    words = {Op.CREATE: "created", Op.WRITE: "written", Op.RESIZE: "resized", Op.REMOVE: "removed", Op.EXCHANGE: "replaced"}
    return words.get(Op(call.op), "renamed")


def _noun(call: Call) -> str:
    if call.op in (Op.RENAME, Op.EXCHANGE):
        return f"the rename of {call.source} to {call.name}"
    if call.op == Op.WRITE:
        return f"the write to {call.name} at byte {call.offset:,}"
    words = {Op.CREATE: "creation", Op.REMOVE: "removal", Op.RESIZE: "resizing"}
    return f"the {words[Op(call.op)]} of {call.name}"


def _change_before(view: View, number: int) -> Call | None:
    return next((call for call in reversed(view.history.calls[:number]) if call.op in CHANGING), None)


def _capital(text: str) -> str:
    return text[0].upper() + text[1:]
