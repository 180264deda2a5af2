"""Offline audit of node data folders: rebuilds each node's log from its disk and compares the logs.

A new segment of a journal starts with a copy of the entries that the node still needs, and replaces the segment before it. In
drills, nodes keep replaced segments as archives, so the log can be rebuilt from its first entry.

The log is read one record at a time. Only the term and the hash chain value of each entry stay in memory (40 bytes). The chain
value of entry i is the hash of (chain value of entry i - 1 + encoded entry i); before the first entry it is 32 zero bytes. Two
logs with equal chain values at one index are equal up to that index. So one comparison of arrays finds the first fork, an index
at which two nodes committed different entries.

The *agreed log* is what the cluster committed: the entries that some node recorded as committed, followed by those that a
majority of the cluster's nodes have in their folders.

If a BFT cluster has changed its committee, all nodes must also agree on where and how each epoch has ended.
"""

import hashlib
import sys
from array import array
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

import numpy as np
from blake3 import blake3
from numpy.typing import NDArray

from consensus.core import EntryKind, entry_position
from consensus.raft import records as raft
from sim.check.assertable import Assertable
from sim.check.audit.bft_handovers import FIRST_EPOCH, Handover, read_handover
from sim.check.audit.folders import EPOCH_END, Damage, Item, Source, read_folder

ZERO: Final = bytes(32)
"""Chain value before the first entry. At other indexes, the arrays of this module contain it where a value is unknown."""


@dataclass(slots=True)
class Fork:
    """Two nodes committed different logs."""

    index: int
    """First index at which their chain values differ."""
    nodes: tuple[str, str]
    chains: tuple[str, str]
    entries: tuple[str, str]
    """Description of each node's entry and the segment that contains it."""


@dataclass(slots=True, kw_only=True)
class NodeLog:
    """The log of one node, as found on its disk."""

    node: str
    first_index: int = 0
    """First entry found; 0 if none."""
    last_index: int = 0
    commit: int = 0
    """Highest index that the node recorded as committed. It may lag behind the real commit index."""
    agreed_index: int = 0
    """Up to this index, the node's log equals the cluster's agreed log."""
    chain_at_common: str = ""
    """Chain value at the report's `common_index`."""
    entries: int = 0
    segments: int = 0
    rewritten: int = 0
    """Number of entries that were replaced: by a new leader's entries, or by a copy at the start of the next segment."""
    gaps: list[tuple[int, int]] = field(default_factory=list)
    """Index ranges (first, last) found in no segment. If there are no `errors`, the node has fetched a snapshot instead of these
    entries."""
    damage: list[Damage] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    """Messages about records that are invalid or contradict other records."""


@dataclass(slots=True, kw_only=True, repr=False)
class AuditReport(Assertable):
    """Result of the audit of all folders of a cluster."""

    nodes: dict[str, NodeLog]
    agreed_index: int
    """Index of the last entry of the agreed log."""
    common_index: int
    """Every node's log equals the agreed log at least up to this index."""
    chain: str
    """Chain value at `agreed_index`."""
    forks: list[Fork]
    missing: list[tuple[int, int]]
    """Ranges of the agreed log whose entries are in no folder."""
    compared: int
    """Number of successful comparisons: for each entry of the agreed log, the number of nodes with its chain value, minus one."""

    @property
    def passed(self) -> bool:
        """True if there is no fork, corruption, contradiction or missing entry, and at least one value was compared."""
        return not any(self._problems()) and self.compared > 0

    def as_json(self) -> dict[str, Any]:
        """Return the report as plain data for a JSON file."""
        return asdict(self) | {"passed": self.passed}

    def _problems(self) -> Iterator[str]:
        for fork in self.forks:
            yield f"the logs of {' and '.join(fork.nodes)} fork at entry {fork.index}"
        for name, log in self.nodes.items():
            yield from (f"{name}: {error}" for error in log.errors)
            yield from (f"{name}: {damage.segment} is corrupt" for damage in log.damage if damage.kind == "corrupt")
        for first, last in self.missing:
            yield f"no folder has the entries {first} to {last}"

    def _explain(self) -> str:
        if problems := list(self._problems()):
            return f"FAILED: {'; '.join(problems)}"
        if not self.compared:
            return "VOID: nothing was compared, because no entry is in the folders of two nodes"
        return f"PASSED: the logs of {len(self.nodes)} nodes agree up to entry {self.agreed_index:,}"


class _Chain:
    """Chain values and terms of one node, by index. A value of zeros means that it is unknown."""

    def __init__(self) -> None:
        self.values = bytearray(ZERO)
        self.terms = array("Q", [0])
        self.handovers: dict[Handover, None] = {}
        """BFT only: the ends of epochs that the node has recorded, oldest first."""

    def __len__(self) -> int:
        """Index of the last entry."""
        return len(self.values) // 32 - 1

    def at(self, index: int) -> bytes | None:
        value = bytes(self.values[32 * index : 32 * index + 32])
        if len(value) < 32 or (index and value == ZERO):
            return None
        return value

    def put(self, entry: bytes, index: int, term: int) -> None:
        """Store entry `index`. Removes the old entry at that index and all entries after it."""
        previous = self.at(index - 1)
        self.cut(index)
        self.values += ZERO if previous is None else _next_value(previous, entry)
        self.terms.append(term)

    def cut(self, index: int) -> None:
        """Remove entry `index` and all entries after it."""
        del self.values[32 * index :], self.terms[index:]

    def jump(self, index: int, term: int, value: bytes | None) -> None:
        """Extend the log to `index`, though the entries up to there are unknown. `value`: chain value at `index`, if known."""
        missing = index - len(self)
        self.values += bytes(32 * missing)
        self.terms.extend([0] * missing)
        self.terms[index] = term
        if value is not None:
            self.values[32 * index :] = value


def _rows(values: bytearray, upto: int) -> NDArray[np.uint64]:
    """Return chain values 0..upto as rows of four integers."""
    return np.frombuffer(bytes(values[: 32 * (upto + 1)]), dtype=np.uint64).reshape(-1, 4)


def _known(rows: NDArray[np.uint64]) -> NDArray[np.bool_]:
    return np.asarray(rows.any(axis=1))


def _scan(node: str, items: Iterator[Item], anchor: Callable[[int, int], bytes | None]) -> tuple[NodeLog, _Chain, int]:
    """Read one folder.

    A snapshot from another node replaces entries that this folder does not contain, so the chain value at its end cannot be
    computed from this folder. `anchor(index, term)` returns this value if another log contains it. The third returned value is
    the number of needed values that `anchor` did not know.
    """
    log, chain, unknown = NodeLog(node=node), _Chain(), 0
    segment = ""
    for item in items:
        if isinstance(item, Damage):
            log.damage.append(item)
            continue
        name, (kind, data) = item
        if name != segment:
            segment = name
            log.segments += 1
        if kind == raft.ENTRY:
            try:
                index, term, _ = entry_position(data)
            except ValueError as error:
                log.errors.append(f"{segment}: {error}")
                continue
            last = len(chain)
            if index < 1:
                log.errors.append(f"{segment}: an entry with index {index}; the first one is 1")
                continue
            if index > last + 1:
                log.errors.append(f"{segment}: entry {index} follows entry {last}")
                log.gaps.append((last + 1, index - 1))
                chain.jump(index - 1, 0, None)
            elif index <= last:
                log.rewritten += last - index + 1
            log.first_index = min(log.first_index or index, index)
            log.entries += 1
            chain.put(data, index, term)
        elif kind in (raft.BASE, raft.COMMIT):
            try:
                summary = raft.replay([item[1]])
            except ValueError as error:
                log.errors.append(f"{segment}: {error}")
                continue
            log.commit = max(log.commit, summary.commit)
            index, term = summary.base_index, summary.base_term
            if index > len(chain) or (index and chain.terms[index] != term):
                # A snapshot from another node replaced the tail of this log. Entries that were not committed here may have
                # been replaced by a new leader.
                chain.cut(min(log.commit, index - 1, len(chain)) + 1)
                log.gaps.append((len(chain) + 1, index))
                value = anchor(index, term)
                unknown += value is None
                chain.jump(index, term, value)
        elif kind == EPOCH_END:
            try:
                chain.handovers[read_handover(data)] = None
            except (ValueError, TypeError, IndexError) as error:
                log.errors.append(f"{segment}: {error}")
    log.last_index = len(chain)
    if log.commit > log.last_index and not log.damage:
        log.errors.append(f"its journal says that entries up to {log.commit} are committed, but its log ends at {log.last_index}")
    return log, chain, unknown


def audit_folders(
    folders: Mapping[str, Path | str],
    source: Source | None = None,
    members: int | None = None,
    origin: tuple[int, bytes] | None = None,
) -> AuditReport:
    """Audit data folders, given by node name.

    `source` reads one folder (default: Raft's journal). `members` is the cluster size (default: the number of folders).
    `origin`: (index, chain value) of the entry after which the log begins, if the cluster was created from a backup.
    Problems inside the folders are part of the report. Raises OSError if a folder cannot be read.
    """
    paths = {name: Path(folder) for name, folder in folders.items()}
    report, _ = _audit(paths, source or read_folder, int(members or len(folders)), origin or (0, ZERO))
    return report


def _audit(
    folders: Mapping[str, Path], source: Source, members: int, origin: tuple[int, bytes] = (0, ZERO)
) -> tuple[AuditReport, _Chain]:
    names = sorted(folders)
    logs: dict[str, NodeLog] = {}
    chains: dict[str, _Chain] = {}
    began, first_value = origin

    def anchor(index: int, term: int) -> bytes | None:
        if index == began:
            return first_value
        # An entry of another term was never committed. Plugin protocols have no terms: theirs is 0.
        found = (chain.at(index) for chain in chains.values() if index < len(chain.terms) and term in (0, chain.terms[index]))
        return next((value for value in found if value is not None), None)

    # A log that continues after a snapshot may itself contain the value at the end of another node's snapshot. So read the logs
    # again until that reveals no more values.
    unknown = dict.fromkeys(names, sys.maxsize)
    progress = True
    while progress:
        progress = False
        for name in names:
            if unknown[name]:
                logs[name], chains[name], lacking = _scan(name, source(folders[name]), anchor)
                progress = progress or lacking < unknown[name]
                unknown[name] = lacking

    _compare_handovers(logs, chains)
    reference = _Chain()
    if began:
        reference.jump(began, 0, first_value)
    forks = _complete(reference=reference, names=names, logs=logs, chains=chains, members=members, folders=folders, source=source)
    agreed = len(reference)
    compared = -int(_known(_rows(reference.values, agreed)).sum())
    for name in names:
        logs[name].agreed_index, same = _agreed_prefix(chains[name].values, reference.values)
        compared += same
    common = min((log.agreed_index for log in logs.values()), default=0)
    for name in names:
        logs[name].chain_at_common = (chains[name].at(common) or b"").hex()
    report = AuditReport(
        nodes=logs,
        agreed_index=agreed,
        common_index=common,
        chain=bytes(reference.values[-32:]).hex(),
        forks=forks,
        missing=_missing(logs, agreed, began),
        compared=max(compared, 0),
    )
    return report, reference


def _compare_handovers(logs: Mapping[str, NodeLog], chains: Mapping[str, _Chain]) -> None:
    """Add an error to the log of each node that contradicts a handover. Chain values alone would not show that: they do not cover
    the next committee, and a node that has missed the end may be the only one with later entries."""
    first_found: dict[int, tuple[str, Handover]] = {}
    for name, chain in chains.items():
        for handover in chain.handovers:
            other, known = first_found.setdefault(handover.epoch, (name, handover))
            if handover != known:
                logs[name].errors.append(f"its handover of epoch {handover.epoch} differs from one that {other} has")
            if chain.at(handover.index) not in (None, handover.chain):
                logs[name].errors.append(f"its handover of epoch {handover.epoch} is not that of its log at {handover.index}")
    for name, chain in chains.items():
        epoch = max((handover.epoch + 1 for handover in chain.handovers), default=FIRST_EPOCH)
        if epoch in first_found:
            other, end = first_found[epoch]
            if logs[name].commit > end.index:
                logs[name].errors.append(
                    f"it has committed entry {logs[name].commit} in epoch {epoch}, which {other} has seen end at {end.index}"
                )


def _complete(
    reference: _Chain,
    names: list[str],
    logs: Mapping[str, NodeLog],
    chains: Mapping[str, _Chain],
    members: int,
    folders: Mapping[str, Path],
    source: Source,
) -> list[Fork]:
    """Add the chain values of the agreed log to `reference`, which contains only the value with which the log begins. Return the
    forks between entries that nodes recorded as committed."""
    noted = {name: min(logs[name].commit, logs[name].last_index) for name in names}
    forks: list[Fork] = []
    used: list[str] = []
    for name in sorted(names, key=lambda name: (-noted[name], name)):
        upto, length = noted[name], min(noted[name], len(reference)) + 1
        # Only the first `length` values can be compared: either of the two logs may be shorter.
        own, agreed = _rows(chains[name].values, upto), _rows(reference.values, length - 1)
        known_here, known_there = _known(own[:length]), _known(agreed)
        differing = np.flatnonzero(known_here & known_there & (own[:length] != agreed).any(axis=1))
        if len(differing):
            index = int(differing[0])
            value = reference.at(index)
            other = next(each for each in used if chains[each].at(index) == value)
            forks.append(
                Fork(
                    index,
                    (other, name),
                    ((value or b"").hex(), (chains[name].at(index) or b"").hex()),
                    (_locate(folders[other], source, index), _locate(folders[name], source, index)),
                )
            )
        else:
            for gap in np.flatnonzero(known_here & ~known_there).tolist():
                if gap:
                    reference.values[32 * gap : 32 * gap + 32] = own[gap].tobytes()
            reference.values += chains[name].values[32 * length : 32 * (upto + 1)]
        used.append(name)
    while True:
        index, last = len(reference) + 1, reference.at(len(reference))
        votes = Counter(
            value for name in names if chains[name].at(index - 1) == last and (value := chains[name].at(index)) is not None
        )
        winner, count = votes.most_common(1)[0] if votes else (b"", 0)
        if count <= members // 2:
            return forks
        reference.values += winner


def _agreed_prefix(own: bytearray, reference: bytearray) -> tuple[int, int]:
    """Return the highest index at which a node's chain value equals the agreed one, and the number of equal values."""
    upto = min(len(own), len(reference)) // 32 - 1
    own_rows, agreed_rows = _rows(own, upto), _rows(reference, upto)
    same = np.flatnonzero(_known(own_rows) & (own_rows == agreed_rows).all(axis=1))
    return (int(same[-1]), len(same)) if len(same) else (0, 0)


def _missing(logs: Mapping[str, NodeLog], agreed: int, began: int) -> list[tuple[int, int]]:
    """Return the index ranges after entry `began` that are missing on every node."""
    held = np.zeros(agreed + 2, dtype=bool)
    for log in logs.values():
        own = np.ones(agreed + 2, dtype=bool)
        own[log.last_index + 1 :] = False
        for first, last in log.gaps:
            own[first : last + 1] = False
        held |= own
    lacking = np.flatnonzero(~held[1 : agreed + 1]) + 1
    lacking = lacking[lacking > began]
    ranges: list[tuple[int, int]] = []
    for index in lacking.tolist():
        if ranges and ranges[-1][1] == index - 1:
            ranges[-1] = (ranges[-1][0], index)
        else:
            ranges.append((index, index))
    return ranges


def _next_value(previous: bytes, entry: bytes) -> bytes:
    """Returns the chain value of an entry. `previous`: that of the entry before it."""
    function = blake3 if _position(entry)[2] == EntryKind.BLAKE3_BLOCK else hashlib.sha256
    return function(previous + entry).digest()


def _position(entry: bytes) -> tuple[int, int, int]:
    """Returns (index, term, kind) of an entry; (0, 0, 0) if its bytes are too short."""
    try:
        return entry_position(entry)
    except ValueError:
        return 0, 0, 0


def _locate(folder: Path, source: Source, index: int) -> str:
    """Describe the last entry that a folder contains for `index`, and its segment."""
    found = "in no segment"
    for item in source(folder):
        if isinstance(item, Damage):
            continue
        segment, (kind, data) = item
        if kind == raft.ENTRY:
            at, term, what = _position(data)
            if at == index:
                found = f"entry {index} of term {term}, kind {what}, {len(data)} bytes, in {segment}"
    return found


class ArchivedLog:
    """The agreed log of a cluster. Entries are read from the folders and checked against its chain values."""

    def __init__(
        self,
        folders: Mapping[str, Path],
        source: Source | None = None,
        members: int | None = None,
        origin: tuple[int, bytes] | None = None,
    ):
        """Audit the folders; `report` contains the result. For the arguments see `audit_folders`. Raises OSError."""
        self._folders = folders
        self._source = source or read_folder
        self.report, self._agreed = _audit(folders, self._source, members or len(folders), origin or (0, ZERO))
        self.reached = 0
        """Index of the last entry returned by the iteration."""

    def __iter__(self) -> Iterator[bytes]:
        """Yield the encoded entries from index 1 on, without gaps.

        Stops early if no folder contains the next entry; see `reached` and `complete`. Can be iterated again. Does not keep the
        entries in memory.
        """
        self.reached = 0
        chain, progress = ZERO, True
        while progress and self.reached < self.report.agreed_index:
            progress = False
            for name in sorted(self._folders):
                for item in self._source(self._folders[name]):
                    if isinstance(item, Damage) or item[1][0] != raft.ENTRY:
                        continue
                    entry = item[1][1]
                    wanted = self.reached + 1
                    if _position(entry)[0] != wanted or wanted > self.report.agreed_index:
                        continue
                    value = _next_value(chain, entry)
                    if self._agreed.at(wanted) != value:
                        # A later leader replaced this entry. The agreed entry comes later in the journal.
                        continue
                    chain, self.reached, progress = value, wanted, True
                    yield entry
                    if self.complete:
                        return

    @property
    def complete(self) -> bool:
        """True if the last iteration returned every entry of the agreed log."""
        return self.reached == self.report.agreed_index
