"""Makes the syncs that a program may lack, while it is stopped, and notes where in its source they belong."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sim.crash.record import stacks
from sim.crash.recording.hazards import Act, Hazard, Occurrence, Part, Place, Step, Unsynced
from sim.crash.recording.trace import CHANGING, NAMING, Call, Op, Patterns, folder_of

ANY: Final = "/"
"""In a proposed place, this stands for all patterns. No name has it."""


@dataclass(slots=True, frozen=True)
class Proposal:
    patterns: Patterns
    places: tuple[Place, ...]
    """Where the hazards are to be removed."""
    guilty: frozenset[Occurrence]
    """Calls whose lines of source code are wanted."""


class AddedSync(NamedTuple):
    proposed: Place
    hazard: Hazard


@dataclass(slots=True)
class Additions:
    """What was done for a `Proposal`."""

    syncs: list[AddedSync] = field(default_factory=list)
    steps: Counter[Step] = field(default_factory=Counter)
    """How often the program took each."""
    lines: dict[Place | Occurrence, list[str]] = field(default_factory=dict)
    missing_tool: str = ""
    """What must be installed to get lines."""


def covers_step(proposed: Step, step: Step) -> bool:
    return proposed.act is step.act and proposed.pattern in (ANY, step.pattern)


def covers(proposed: Place, place: Place) -> bool:
    if proposed.part is not place.part or not covers_step(proposed.step, place.step):
        return False
    if proposed.part is Part.NAME and folder_of(proposed.pattern) == folder_of(place.pattern):
        return True  # a sync of a folder covers all its names
    return proposed.pattern in (ANY, place.pattern)


class SyncAdder:
    """`existing`: see `Trace.before`. `sync`: syncs a name as if the program did, so that the call comes back to `after`."""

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
        if (occurrence := Occurrence(step, self.additions.steps[step])) in self._proposal.guilty:
            self._note_lines(occurrence, thread)
        for proposed in self._proposal.places:
            is_right_after = call is not None and covers(proposed, self._right_after(call).place)
            hazards = self._unsynced.hazards(call, latest=None) if covers_step(proposed.step, step) else ()
            if self._remove(proposed, hazards) or is_right_after:
                self._note_lines(proposed, thread)

    def after(self, call: Call) -> None:
        if call.op not in CHANGING:
            self._unsynced.follow(call)
            return
        self.additions.steps[self._unsynced.step_of(call)] += 1
        self._unsynced.follow(call)
        for proposed in self._proposal.places:
            self._remove(proposed, [self._right_after(call)])

    def after_attributes(self, thread: int, name: str) -> None:
        place = Place(Part.ATTRIBUTES, self._unsynced.pattern(name), Step(Act.GO_ON))
        for proposed in self._proposal.places:
            if self._remove(proposed, [Hazard(place, Call(Op.UNSEEN, 0, 0, name), name, None)]):
                self._note_lines(proposed, thread)

    def _right_after(self, call: Call) -> Hazard:
        part = Part.NAME if call.op in NAMING else Part.DATA
        return Hazard(Place(part, self._unsynced.pattern(call.name), Step(Act.GO_ON)), call, call.name, None)

    def _remove(self, proposed: Place, hazards: Iterable[Hazard]) -> bool:
        """Returns whether any of the hazards is at the proposed place."""
        by_name = {hazard.to_sync: hazard for hazard in hazards if covers(proposed, hazard.place)}
        for name, hazard in by_name.items():
            with contextlib.suppress(OSError):  # another thread has removed it; if that matters, a cut will fail
                self._sync(name)
                self.additions.syncs.append(AddedSync(proposed, hazard))
        return bool(by_name)

    def _note_lines(self, key: Place | Occurrence, thread: int) -> None:
        if key not in self.additions.lines:
            self.additions.lines[key] = stacks.source_lines(thread)
            self.additions.missing_tool = self.additions.missing_tool or stacks.missing_tool(thread)
