"""The data folder as the program saw it at a moment of its run, and which of its changes were not synced yet."""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from sim.crash.recording.attributes import Attributes
from sim.crash.recording.hazards import Hazard, find_hazards
from sim.crash.recording.recorded_run import RecordedRun
from sim.crash.recording.trace import CHANGING, TOP, WRITTEN, Call, FileType, Op, Patterns, Trace


class Piece(NamedTuple):
    """A range of a file, and the number of the call that has written it last."""

    start: int
    end: int
    call: int


@dataclass(slots=True, eq=False)
class File:
    """A file, a folder or a symbolic link. The numbers are those of calls."""

    identity: str
    type: str
    size: int = 0
    initial_size: int = 0
    initial_mode: int = 0
    attributes: Attributes | None = None
    """None if the program has not set any."""
    target: str = ""
    is_new: bool = True
    """It was made during the run, so its calls have all of its content."""
    was_synced: bool = False
    is_opaque: bool = False
    """It can change without a call, so its content is not known."""
    is_declared_unseen: bool = False
    """The trace itself says that it is opaque."""
    changes: list[int] = field(default_factory=list)
    """All its writes and resizes."""
    pieces: list[Piece] = field(default_factory=list)
    """Those that are not synced, in the order of the file."""
    resized: int | None = None
    """Its last resize, unless that is synced."""
    emptied: int | None = None
    """The last resize that has cut data off, unless data was written and synced since."""
    renamed: int | None = None

    def write(self, piece: Piece) -> None:
        self.pieces.insert(self.cut_out(piece.start, piece.end), piece)

    def cut_out(self, start: int, end: int) -> int:
        """Remove a range from the pieces. Returns the place that it has among them."""
        first = bisect_right(self.pieces, start, key=lambda piece: piece.end)
        last = bisect_left(self.pieces, end, key=lambda piece: piece.start)
        touched = self.pieces[first:last]
        before = [piece._replace(end=start) for piece in touched[:1] if piece.start < start]
        after = [piece._replace(start=end) for piece in touched[-1:] if piece.end > end]
        self.pieces[first:last] = before + after
        return first + len(before)


class Moment(NamedTuple):
    """Where a program is in its work, told by its latest change. It is equal in each round of a loop."""

    op: str = ""
    pattern: str = ""
    is_acknowledged: bool = False


class History:
    """What all views of one recording share."""

    def __init__(self, folder: Path, run: RecordedRun, trace: Trace) -> None:
        self.run = run
        self.trace = trace
        self.calls = trace.calls
        self.syncs = trace.syncs()
        self.patterns = Patterns(call.name for call in trace.calls)
        self._written = folder / WRITTEN
        acknowledged = (write for write in run.writes if write.acknowledged is not None)
        self._acknowledgements = sorted(acknowledged, key=lambda write: write.acknowledged_us)

    @cached_property
    def hazards(self) -> dict[str, list[Hazard]]:
        """By the identity of the file whose change is not synced."""
        by_file: dict[str, list[Hazard]] = {}
        for hazard in find_hazards(self.run, self.trace):
            by_file.setdefault(hazard.change.file, []).append(hazard)
        return by_file

    @cached_property
    def _numbers(self) -> dict[int, int]:
        return {id(call): number for number, call in enumerate(self.calls)}

    def number_of(self, call: Call) -> int:
        return self._numbers[id(call)]

    def acknowledgement_after(self, call: int, position: int) -> int | None:
        """Returns the number, counted from 1, of the first acknowledgement after a call, if that came before a cut."""
        place = bisect_right(self._acknowledgements, self.calls[call].time_us, key=lambda write: write.acknowledged_us)
        return place + 1 if place < len(self._acknowledgements) and self._acknowledgements[place].promised(position) else None

    def was_syncing(self, call: int, acknowledgement: int) -> bool:
        """Whether the sync that covers a call had begun at an acknowledgement."""
        sync = self.syncs[call]
        return sync is not None and sync.time_us < self._acknowledgements[acknowledgement - 1].acknowledged_us

    def data(self, pieces: list[Piece]) -> Iterator[bytes]:
        """Yields what was written to each piece. Raises OSError."""
        with open(self._written, "rb", 0) as written:
            for start, end, number in pieces:
                call = self.calls[number]
                assert call.data is not None
                written.seek(call.data + start - call.offset)
                yield written.read(end - start)


class View:
    """Moves forward in time."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.position = -1
        self.calls_made = 0
        self.names: dict[str, File] = {}
        self.unsynced_names: dict[str, int] = {}
        """For each name, the last call that has given or taken it, unless that is synced."""
        self.vacated: dict[str, int] = {}
        """For each name, the last call that has taken a durable file from it."""
        self.unsynced_files: dict[File, None] = {}
        self.last_synced: int | None = None
        """The latest change that is synced."""
        self.is_blind = False
        """Any file can change without a call."""
        self._attributes_set = 0
        self._mismatched = {*files for files in history.trace.mismatches.values()}
        self._files = {TOP: File(TOP, FileType.FOLDER)}
        for call in history.trace.before:
            file = self.names[call.name] = self._file(call)
            file.size, file.is_new, file.was_synced = call.size, False, True
            file.initial_size = call.size

    def advance(self, position: int) -> None:
        assert position >= self.position
        self.position, calls = position, self.history.calls
        while self.calls_made < len(calls) and calls[self.calls_made].position <= position:
            self._set_attributes(before_us=calls[self.calls_made].time_us)
            self._apply(self.calls_made, calls[self.calls_made])
            self.calls_made += 1
        self._set_attributes(before_us=math.inf)
        self.unsynced_names = {name: call for name, call in self.unsynced_names.items() if not self._is_synced(call)}
        for file in list(self.unsynced_files):
            self._forget_synced(file)

    def moment(self) -> Moment:
        history = self.history
        for number in reversed(range(self.calls_made)):
            if (call := history.calls[number]).op in CHANGING:
                is_acknowledged = history.acknowledgement_after(number, self.position) is not None
                return Moment(call.op, history.patterns.of(call.name), is_acknowledged)
        return Moment()

    def knows_everything(self) -> bool:
        """Whether repairs can give exactly the folder that the program saw."""
        if self.is_blind or self.history.trace.mismatches:
            return False
        if any(file.is_opaque for file in self.names.values()):
            return False
        return not any(one.is_partial for one in self.attributes().values())

    def is_mismatched(self, name: str) -> bool:
        """Whether the trace has missed a change to this name or to its file, at any time of the run."""
        file = self.names.get(name)
        return name in self.history.trace.mismatches or (file is not None and file.identity in self._mismatched)

    def attributes(self) -> dict[str, Attributes]:
        """Returns those that the program has set, by the names of their files."""
        files = {TOP: self._files[TOP], **self.names} if self._attributes_set else {}
        return {name: file.attributes for name, file in files.items() if file.attributes}

    def is_syncing(self, call: int) -> bool:
        """Whether the sync that covers a call has begun."""
        sync = self.history.syncs[call]
        return sync is not None and sync.position <= self.position

    def _is_synced(self, call: int) -> bool:
        sync = self.history.syncs[call]
        if sync is None or sync.ended is None or sync.ended > self.position:
            return False
        self.last_synced = max(call, self.last_synced or 0)
        return True

    def _forget_synced(self, file: File) -> None:
        unsynced = [piece for piece in file.pieces if not self._is_synced(piece.call)]
        if file.emptied is not None and any(self._is_synced(piece.call) for piece in file.pieces if piece.call > file.emptied):
            file.emptied = None
        file.pieces = unsynced
        if file.resized is not None and self._is_synced(file.resized):
            file.resized = None
        if not file.pieces and file.resized is None:
            del self.unsynced_files[file]

    def _file(self, call: Call) -> File:
        if call.file not in self._files:
            self._files[call.file] = File(call.file, call.type, target=call.source, is_opaque=call.file in self._mismatched)
        return self._files[call.file]

    def _set_attributes(self, before_us: float) -> None:
        changes = self.history.trace.attributes
        while self._attributes_set < len(changes):
            new = changes[self._attributes_set]
            if new.position > self.position or new.time_us >= before_us:
                return
            self._attributes_set += 1
            # A file from O_TMPFILE may not have had a call yet.
            file = self._file(Call(Op.CREATE, new.position, new.time_us, file=new.file))
            old = file.attributes or new
            modified_ns = old.modified_ns if new.modified_ns is None else new.modified_ns
            file.attributes = new._replace(modified_ns=modified_ns, is_partial=old.is_partial or new.is_partial)

    def _apply(self, number: int, call: Call) -> None:
        if call.op == Op.SYNC_ALL:
            for file in self._files.values():
                file.was_synced = True
            return
        if not call.file:
            self.is_blind = True
            return
        file = self._file(call)
        if call.op == Op.WRITE:
            end = call.offset + call.length
            file.write(Piece(call.offset, end, number))
            self._change(file, number, max(file.size, end))
        elif call.op == Op.RESIZE:
            if call.size < file.size:
                file.cut_out(call.size, file.size)
                file.emptied = number
            file.resized = number
            self._change(file, number, call.size)
        elif call.op == Op.UNSEEN:
            file.is_opaque = file.is_declared_unseen = True
        elif call.op == Op.SYNC:
            file.was_synced = True
        else:
            self._change_names(number, call, file)
        if file.type == FileType.FILE and call.op in (Op.SYNC, Op.RENAME) and call.size > file.size:
            file.is_opaque = True  # it has grown without a write, for example through io_uring

    def _change(self, file: File, number: int, size: int) -> None:
        file.size = size
        if file.attributes:
            file.attributes = file.attributes._replace(modified_ns=None)
        file.changes.append(number)
        self.unsynced_files[file] = None

    def _change_names(self, number: int, call: Call, file: File) -> None:
        replaced = self._take(call.name)
        if call.op == Op.REMOVE:
            self._vacate(call.name, number, file)
            return
        file.initial_mode = file.initial_mode or call.mode
        moved = {"": file}
        if call.op != Op.CREATE:
            moved |= self._take(call.source)
            self._vacate(call.source, number, file)
            file.renamed = number
        self.names |= {call.name + rest: one for rest, one in moved.items()}
        if call.op == Op.EXCHANGE:
            self.names |= {call.source + rest: one for rest, one in replaced.items()}
        self.unsynced_names[call.name] = number

    def _vacate(self, name: str, number: int, file: File) -> None:
        self.unsynced_names[name] = number
        if file.was_synced or file.type == FileType.LINK:  # a symbolic link cannot be synced
            self.vacated[name] = number

    def _take(self, name: str) -> dict[str, File]:
        """Remove a name and those below it. Returns their files, by what follows that name."""
        file = self.names.pop(name, None)
        if file is None:
            return {}
        prefix = f"{name}/"
        below = [other for other in self.names if other.startswith(prefix)] if file.type == FileType.FOLDER else []
        return {"": file, **{other[len(name) :]: self.names.pop(other) for other in below}}
