"""Makes the syncs that a program may lack, while it is stopped, and notes where in its source they belong."""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sim.crash.record import stacks
from sim.crash.recording.hazards import Act, Hazard, HazardPlace, Occurrence, Part, Step, Unsynced
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Patterns, folder_of

ANY: Final = "/"
"""In a proposed place, this stands for all patterns. No name in the data folder can be equal to it."""


@dataclass(slots=True, frozen=True)
class Proposal:
    """The syncs that an advice proposes. The program is run again with them, to see whether they remove its failures."""

    patterns: Patterns
    places: tuple[HazardPlace, ...]
    """Where the hazards are to be removed."""
    guilty: frozenset[Occurrence]
    """The calls that have caused a failure. Their lines of source code are wanted for the report."""


class AddedSync(NamedTuple):
    proposed: HazardPlace
    hazard: Hazard


@dataclass(slots=True)
class Additions:
    """What was done for a `Proposal`."""

    syncs: list[AddedSync] = field(default_factory=list)
    steps: Counter[Step] = field(default_factory=Counter)
    """How often the program took each step."""
    lines: dict[HazardPlace | Occurrence, list[str]] = field(default_factory=dict)
    missing_tool: str = ""
    """What must be installed to get lines."""


def covers_step(proposed: Step, step: Step) -> bool:
    return proposed.act is step.act and proposed.pattern in (ANY, step.pattern)


def covers(proposed: HazardPlace, place: HazardPlace) -> bool:
    if proposed.part is not place.part or not covers_step(proposed.step, place.step):
        return False
    if proposed.part is Part.NAME and folder_of(proposed.pattern) == folder_of(place.pattern):
        return True  # a sync of a folder covers all its names
    return proposed.pattern in (ANY, place.pattern)


class SyncAdder:
    """Carries out a `Proposal`. `existing`: see `Trace.before`. `sync`: syncs a name as if the program did, so that the call
    comes back to `after`."""

    def __init__(self, proposal: Proposal, existing: Iterable[Call], sync: Callable[[str], None]) -> None:
        self._proposal = proposal
        self._unsynced = Unsynced(existing, proposal.patterns)
        self._sync = sync
        self.additions = Additions()

    def before(self, thread: int, call: Call | None) -> None:
        """This is an `Interceptor` of the tracer."""
        if call is not None and call.op not in CHANGING:
            return
        step = self._unsynced.step_of(call)
        occurrence = Occurrence(step, self.additions.steps[step])
        if occurrence in self._proposal.guilty:
            self._note_lines(occurrence, thread)
        for proposed in self._proposal.places:
            if covers_step(proposed.step, step) and self._sync_at(proposed, self._unsynced.hazards(call, latest=None)):
                self._note_lines(proposed, thread)
            # A sync right after this call is made by `after`. But only here do we know the thread, which has the lines.
            if call is not None and covers(proposed, self._right_after(call).place):
                self._note_lines(proposed, thread)

    def after(self, call: Call) -> None:
        if call.op not in CHANGING:
            self._unsynced.follow(call)
            return
        self.additions.steps[self._unsynced.step_of(call)] += 1
        self._unsynced.follow(call)
        for proposed in self._proposal.places:
            self._sync_at(proposed, [self._right_after(call)])

    def after_attributes(self, thread: int, name: str) -> None:
        place = HazardPlace(Part.ATTRIBUTES, self._unsynced.pattern(name), Step(Act.GO_ON))
        # The trace has no `Call` for a change of attributes, so one is made up.
        hazard = Hazard(place, change=Call(Op.UNSEEN, position=0, time_us=0, name=name), name=name, call=None)
        for proposed in self._proposal.places:
            if self._sync_at(proposed, [hazard]):
                self._note_lines(proposed, thread)

    def _right_after(self, call: Call) -> Hazard:
        """Returns the hazard that a sync right after this change would remove."""
        part = Part.NAME if call.op in NAMING else Part.DATA
        place = HazardPlace(part, self._unsynced.pattern(call.name), Step(Act.GO_ON))
        return Hazard(place, change=call, name=call.name, call=None)

    def _sync_at(self, proposed: HazardPlace, hazards: Iterable[Hazard]) -> bool:
        """Make the syncs that remove those of the hazards that are at the proposed place. Returns whether there were any."""
        by_name = {hazard.to_sync: hazard for hazard in hazards if covers(proposed, hazard.place)}
        for name, hazard in by_name.items():
            with contextlib.suppress(OSError):  # another thread has removed it; if that matters, a cut will fail
                self._sync(name)
                self.additions.syncs.append(AddedSync(proposed, hazard))
        return bool(by_name)

    def _note_lines(self, key: HazardPlace | Occurrence, thread: int) -> None:
        if key not in self.additions.lines:
            self.additions.lines[key] = stacks.source_lines(thread)
            if not self.additions.lines[key] and not self.additions.missing_tool:
                self.additions.missing_tool = stacks.missing_tool(thread)
