"""How the folder that a cut has left differs from what the program saw at that moment.

Only changes that were not synced can be missing, so only they are looked for."""

import os
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from node.wording import counted
from sim.crash.recording.hazards import Hazard, HazardPlace
from sim.crash.recording.trace import NAMING, Op
from sim.crash.recording.view import File, Piece, View
from sim.crash.wording import listed
from sim.foreign.recorded_disk.images import data_ranges
from sim.system_calls import file_identity

QUICK_LOOK: Final = 128
"""After each cut, only so many of the latest names and files are compared, and of each file as many of its writes."""
_SECTOR: Final = 512


class Damage(StrEnum):
    NAME = "name"
    """The creation or rename that gave a file its name is lost."""
    GAP = "gap"
    """The same, but the name's earlier file is gone, too."""
    REMOVAL = "removal"
    DATA = "data"
    ZEROS = "zeros"
    """The file has its new size, but zeros where data was written."""
    RENAMED_EARLY = "renamed early"
    """A rename has survived, but data that was written before it has not."""
    ATTRIBUTES = "attributes"
    UNSEEN = "unseen"
    """No cause is claimed for it: the trace has missed changes to the file."""


class Key(NamedTuple):
    """What differences of the same kind have in common, in any cut."""

    pattern: str
    damage: Damage
    is_acknowledged: bool


@dataclass(slots=True, frozen=True, kw_only=True)
class Difference:
    name: str
    key: Key
    text: str
    call: int
    """The number of the first call that is lost."""
    acknowledgement: int | None
    """The number of the first one after that call, if it came before the cut."""
    reaches_end: bool = False
    """Nothing but zeros follows in the file."""
    alike: int = 0
    """How many more files have a difference of this kind."""

    def __str__(self) -> str:
        return f"{self.name}: {self.text}" + (f" (and {self.alike:,} more like it)" if self.alike else "")


def one_of_each_kind(differences: Sequence[Difference]) -> tuple[Difference, ...]:
    """Returns the latest difference of each kind."""
    counts = Counter(difference.key for difference in differences)
    latest = {difference.key: difference for difference in sorted(differences, key=lambda one: one.call)}
    return tuple(replace(difference, alike=counts[key] - 1) for key, difference in latest.items())


def identity_at(path: Path) -> str | None:
    try:
        return file_identity(path)
    except OSError:
        return None


class Comparison:
    """Compares a folder, before the program recovers in it. `limit`: see `QUICK_LOOK`. Raises OSError."""

    def __init__(self, view: View, folder: Path, limit: int | None) -> None:
        self.view = view
        self._calls = view.history.calls
        self._folder = folder
        self._limit = limit
        self._found: dict[str, str | None] = {}
        self.survivors = [] if view.last_synced is None else [view.last_synced]
        """Some calls that have reached the disk."""
        self.differences = [*self._names(), *self._contents(), *self._unseen()]
        self.differences += self._attributes({one.name for one in self.differences})

    def reached(self) -> frozenset[HazardPlace]:
        """Returns the places at which this disk really has a step, and lacks the change before it."""
        places = set()
        for difference in self._of_calls():
            lost = self._calls[difference.call]
            hazards = self.view.history.hazards.get(lost.file, [])
            first = bisect_right(hazards, lost.time_us, key=lambda hazard: hazard.time_us)
            for hazard in hazards[first : first + QUICK_LOOK]:
                is_lost = lost.op in NAMING or hazard.change.op not in NAMING  # the content is lost with the name
                if is_lost and hazard.place not in places and self.has_kept_step(hazard):
                    places.add(hazard.place)
        return frozenset(places)

    def has_kept_step(self, hazard: Hazard) -> bool:
        """Whether it came before the cut, and has reached the disk. If later calls hide what it did, that is inferred."""
        step, history = hazard.call, self.view.history
        if step is None or hazard.position > self.view.position:
            return hazard.position <= self.view.position
        number = history.number_of(step)
        if number in self.survivors:
            return True
        for difference in self._of_calls():
            lost = self._calls[difference.call]
            if lost.op in NAMING and step.op in NAMING and lost.name == step.name:
                return step.op != Op.REMOVE and self._found.get(difference.name) == step.file
            if lost.file == step.file and difference.call <= number and (lost.op in NAMING or step.op not in NAMING):
                return False
        commits = history.run.kernel.commits
        was_committed = bisect_right(commits, step.position) < bisect_right(commits, self.view.position)
        return number < max(self.survivors, default=-1) or (was_committed and step.op != Op.WRITE)

    def _of_calls(self) -> Iterator[Difference]:
        """Yields the differences that a lost call explains."""
        return (one for one in self.differences if one.key.damage not in (Damage.UNSEEN, Damage.ATTRIBUTES))

    def _difference(self, name: str, damage: Damage, call: int, text: str) -> Difference:
        if self.view.is_mismatched(name):
            return self._without_call(name, text)
        history = self.view.history
        acknowledgement = history.acknowledgement_after(call, self.view.position)
        is_acknowledged = acknowledgement is not None and damage not in (Damage.GAP, Damage.RENAMED_EARLY, Damage.ZEROS)
        key = Key(history.patterns.of(name), damage, is_acknowledged)
        return Difference(name=name, key=key, text=text, call=call, acknowledgement=acknowledgement)

    def _names(self) -> Iterator[Difference]:
        names = self.view.names
        latest = sorted(self.view.unsynced_names.items(), key=lambda pair: -pair[1])[: self._limit]
        found = self._found = {name: identity_at(self._folder / name) for name, _ in latest}
        lost = {name: call for name, call in latest if name in names and found[name] != names[name].identity}
        for name, call in latest:
            if name in lost:
                damage = Damage.GAP if found[name] is None and self._was_being_replaced(name, call) else Damage.NAME
                what = f"the rename from {self._calls[call].source}" if self._calls[call].op != Op.CREATE else "its creation"
                left = "it is missing" if found[name] is None else "it is still the old file"
                yield self._difference(name, damage, call, f"{what} is lost, so {left}")
            elif name in names or (found[name] is None and self.view.vacated.get(name) == call and call not in lost.values()):
                self.survivors.append(call)
            elif found[name] is not None and call not in lost.values():
                yield self._difference(name, Damage.REMOVAL, call, "it was removed or renamed, but it is still there")

    def _was_being_replaced(self, name: str, call: int) -> bool:
        """A lock or a journal also comes and goes, but acknowledgements lie in between."""
        vacated = self.view.vacated.get(name)
        if vacated is None:
            return False
        after = self.view.history.acknowledgement_after
        return after(vacated, self.view.position) == after(call, self.view.position)

    def _contents(self) -> Iterator[Difference]:
        unsynced = [(name, file) for name, file in self.view.names.items() if file in self.view.unsynced_files]
        for name, file in sorted(unsynced, key=lambda pair: -pair[1].changes[-1])[: self._limit]:
            if not file.is_opaque and identity_at(self._folder / name) == file.identity:
                descriptor = os.open(self._folder / name, os.O_RDONLY | os.O_NOATIME)
                try:
                    yield from self._content(name, file, descriptor)
                finally:
                    os.close(descriptor)

    def _content(self, name: str, file: File, descriptor: int) -> Iterator[Difference]:
        size = os.fstat(descriptor).st_size
        pieces = sorted(file.pieces, key=lambda piece: piece.call)
        if self._limit and len(pieces) > self._limit:
            pieces = pieces[: self._limit // 2] + pieces[-self._limit // 2 :]
        lost, zeros = [], []
        for piece, written in zip(pieces, self.view.history.data(pieces), strict=True):
            found = os.pread(descriptor, len(written), piece.start)
            if found == written:
                self.survivors.append(piece.call)
                continue
            lost.append(piece)
            zeros += _zeros(piece, written, found)
        reaches_end = False
        if zeros:
            start, end = min(zeros)[0], max(zeros)[1]
            reaches_end = end == size
            if reaches_end:
                text = f"it ends in {counted(_zeros_at_end(descriptor, start, end), 'zero byte')} where data was written"
            else:
                text = f"at byte {start:,} it has zeros where data was written"
        elif size != file.size:
            text = f"it is empty instead of having {file.size:,} bytes" if not size else f"it has {size:,} of {file.size:,} bytes"
            text = f"it still has {size:,} bytes instead of {file.size:,}" if size > file.size else text
        elif lost:
            more = f", and so are {len(lost) - 1:,} later ones" if len(lost) > 1 else ""
            text = f"the write of {lost[0].end - lost[0].start:,} bytes at {lost[0].start:,} is lost in whole or in part{more}"
        else:
            return
        first = lost[0].call if lost else file.resized
        if first is None:  # it is longer, by a write that has begun only after the cut's position was read
            return
        if file.renamed is not None and file.renamed > first:
            yield self._difference(name, Damage.RENAMED_EARLY, first, text)
        else:
            yield replace(self._difference(name, Damage.ZEROS if zeros else Damage.DATA, first, text), reaches_end=reaches_end)

    def _unseen(self) -> Iterator[Difference]:
        view, samples = self.view, self.view.history.run.kernel.dirty
        place = bisect_right(samples, view.position, key=lambda sample: sample.position)
        for name, size in samples[place - 1].sizes.items() if place else ():
            if name in view.names and (view.names[name].is_opaque or (view.is_blind and not view.names[name].pieces)):
                text = f"{size / 1024:g} KiB were only in memory; the trace does not show how it was changed"
                yield self._without_call(name, text)

    def _attributes(self, damaged: set[str]) -> Iterator[Difference]:
        """`damaged`: the names that have another difference, whose repair also restores their attributes."""
        for name, attributes in sorted(self.view.attributes().items(), key=lambda pair: -pair[1].time_us)[: self._limit]:
            if name in damaged or not os.path.lexists(self._folder / name):
                continue
            if lost := attributes.lost_at(self._folder / name):
                damage = Damage.UNSEEN if self.view.is_mismatched(name) else Damage.ATTRIBUTES
                yield self._without_call(name, f"the change of its {listed(lost)} is lost", damage)

    def _without_call(self, name: str, text: str, damage: Damage = Damage.UNSEEN) -> Difference:
        key = Key(self.view.history.patterns.of(name), damage, is_acknowledged=False)
        return Difference(name=name, key=key, text=text, call=self.view.calls_made - 1, acknowledgement=None)


def _zeros_at_end(descriptor: int, start: int, end: int) -> int:
    """Holes are not read, because they may be larger than the memory."""
    for first, last in reversed(list(data_ranges(descriptor))):
        offset = max(first, start)
        if offset < last and (data := os.pread(descriptor, last - offset, offset).rstrip(b"\0")):
            return end - offset - len(data)
    return end - start


def _zeros(piece: Piece, written: bytes, found: bytes) -> list[tuple[int, int]]:
    """Returns the ranges of a piece, each within a sector, that hold nothing but zeros although other data was written."""
    edges = [0, *range(-piece.start % _SECTOR or _SECTOR, len(found), _SECTOR), len(found)]
    return [
        (piece.start + start, piece.start + end)
        for start, end in pairwise(edges)
        if found.count(0, start, end) == end - start and written.count(0, start, end) < end - start
    ]
