"""Offline audit of node data folders: rebuilds each node's log from its disk and compares the logs.

A new segment of a journal starts with a copy of the entries that the node still needs, and replaces the segment before it. A node
may keep replaced segments as archives. If it has deleted them, its log begins at a snapshot, whose manifest has the chain value
there (`sim.check.audit.chains`). Chain values cover all earlier entries, so a *fork*, an index at which two nodes committed
different entries, still shows after these entries are gone.

The log is read one record at a time. Only the term and the chain value of each entry stay in memory.

The *agreed log* is what the cluster committed: the entries that some node recorded as committed, followed by those that a
majority of the cluster's nodes have in their folders.

If a BFT cluster has changed its committee, all nodes must also agree on where and how each epoch has ended.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from consensus.core import Record, entry_position
from consensus.raft import records as raft
from node.storage.snapshot import SnapshotError
from sim.check.assertable import Assertable
from sim.check.audit.bft_handovers import FIRST_EPOCH, Handover, read_handover
from sim.check.audit.chains import ZERO, Chain, next_value, position_of
from sim.check.audit.folders import EPOCH_END, Damage, Deleted, Item, Snapshot, Source, read_folder

type Anchor = Callable[[int, int], bytes | None]
"""(index, term) -> the chain value there, if any log has it."""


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
    """Index ranges (first, last) found in no segment. If there are no `errors`, the node has deleted these entries, or has
    fetched a snapshot instead of them."""
    deleted_up_to: int = 0
    """If the node has deleted segments on purpose: it need not have the entries up to this one."""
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
    """Ranges of the agreed log whose entries are in no folder, although no node has deleted them on purpose."""
    compared: int
    """Number of successful comparisons: for each entry of the agreed log, the number of nodes with its chain value, minus one."""
    first_index: int = 1
    """The entries from this one on were checked. Of the earlier ones, some or all were deleted, or belong to the cluster from
    which this one was recovered. It is `agreed_index` + 1 if only snapshots are left."""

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
        return (
            f"PASSED: the logs of {len(self.nodes)} nodes agree up to entry {self.agreed_index:,}{checked_from(self.first_index)}"
        )


def checked_from(first_index: int) -> str:
    """Return the words to append to a verdict that has left out the entries before this one."""
    return f"; checked from entry {first_index:,} on" if first_index > 1 else ""


class _Scan:
    """Reads one folder.

    The chain value at the end of a snapshot cannot be computed if the folder lacks the entries before it. It is taken from the
    snapshot's manifest. If that file is gone, too, `anchor` may know it from another log."""

    def __init__(self, node: str, origin: tuple[int, bytes], anchor: Anchor) -> None:
        self.log = NodeLog(node=node)
        self.chain = Chain()
        self.snapshots: dict[int, Snapshot] = {}
        self.handovers: dict[Handover, None] = {}
        """BFT only: the ends of epochs that the node has recorded, oldest first."""
        self.unknown: list[tuple[int, int]] = []
        """(index, term) of the values that were needed, and that `anchor` did not know."""
        self._origin = origin
        self._anchor = anchor

    def read(self, items: Iterable[Item]) -> None:
        log, segment = self.log, ""
        for item in items:
            if isinstance(item, Damage):
                log.damage.append(item)
            elif isinstance(item, Snapshot):
                self.snapshots[item.index] = item
            elif isinstance(item, Deleted):
                log.deleted_up_to = max(log.deleted_up_to, item.up_to)
            else:
                log.segments += item[0] != segment
                segment, record = item
                try:
                    self._add(record)
                except (ValueError, TypeError, IndexError) as error:
                    log.errors.append(f"{segment}: {error}")

        log.last_index = self.chain.last_index
        if log.commit > log.last_index and not log.damage:
            log.errors.append(
                f"its journal says that entries up to {log.commit} are committed, but its log ends at {log.last_index}"
            )
        for snapshot in self.snapshots.values():
            if snapshot.index <= log.commit and self.chain.at(snapshot.index) not in (None, snapshot.chain):
                log.errors.append(f"{snapshot.name} is of another log than its journal")

    def _add(self, record: Record) -> None:
        kind, data = record
        if kind == raft.ENTRY:
            self._add_entry(data)
        elif kind in (raft.BASE, raft.COMMIT):
            summary = raft.replay([record])
            if summary.base_index:
                self._add_base(summary.base_index, summary.base_term)
            self.log.commit = max(self.log.commit, summary.commit, summary.base_index)
        elif kind == EPOCH_END:
            self.handovers[read_handover(data)] = None

    def _add_entry(self, entry: bytes) -> None:
        """Store an entry in place of the old one at its index and all later ones. Raises ValueError if it is invalid, or, after
        storing it, if entries before it are missing."""
        log, chain = self.log, self.chain
        index, term, _ = entry_position(entry)
        if index < 1:
            raise ValueError(f"an entry with index {index}; the first one is 1")
        last = chain.last_index
        log.first_index = min(log.first_index or index, index)
        log.entries += 1
        log.rewritten += max(last - index + 1, 0)

        previous = chain.at(index - 1)
        if previous is None and (previous_term := chain.term_at(index - 1)) is not None:
            previous = self._from_other_logs(index - 1, previous_term)
        value = self._from_own_files(index, term) if previous is None else next_value(previous, entry)
        chain.cut(index)
        chain.append(index, term, value, has_entry=True)

        if index > last + 1:
            log.gaps.append((last + 1, index - 1))
            raise ValueError(f"entry {index} follows entry {last}")

    def _add_base(self, index: int, term: int) -> None:
        """Note that a snapshot covers the log up to this position."""
        chain = self.chain
        if chain.term_at(index) == term:
            return
        # The log jumps to the snapshot. Entries that were not committed here may have been replaced by a new leader.
        chain.cut(min(self.log.commit, index - 1) + 1)
        self.log.gaps.append((chain.last_index + 1, index))
        chain.append(index, term, self._from_own_files(index, term) or self._from_other_logs(index, term))

    def _from_own_files(self, index: int, term: int) -> bytes | None:
        if index == self._origin[0]:
            return self._origin[1]
        snapshot = self.snapshots.get(index)
        return snapshot.chain if snapshot is not None and _is_same_term(term, snapshot.term) else None

    def _from_other_logs(self, index: int, term: int) -> bytes | None:
        value = self._anchor(index, term)
        if value is None:
            self.unknown.append((index, term))
        return value


def _is_same_term(wanted: int, found: int | None) -> bool:
    """An entry of another term was never committed. The log of a plugin protocol does not tell a snapshot's term, and gives 0."""
    return wanted in (0, found)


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
    return ArchivedLog(paths, source, members, origin).report


def _scan_all(folders: Mapping[str, Path], source: Source, origin: tuple[int, bytes]) -> dict[str, _Scan]:
    """Read the folders, in the order of their names."""
    scans: dict[str, _Scan] = {}

    def anchor(index: int, term: int) -> bytes | None:
        found = (scan.chain.at(index) for scan in scans.values() if _is_same_term(term, scan.chain.term_at(index)))
        return next((value for value in found if value is not None), None)

    def read(name: str) -> None:
        scan = _Scan(name, origin, anchor)
        scan.read(source(folders[name]))
        scans[name] = scan

    for name in sorted(folders):
        read(name)

    # A log that was read later may have a value that an earlier one needs. That one may then have a value for a third.
    progress = True
    while progress:
        progress = False
        for name in sorted(folders):
            unknown = scans[name].unknown
            if any(anchor(index, term) for index, term in unknown):
                read(name)
                progress = progress or len(scans[name].unknown) < len(unknown)
    return scans


def _compare(scans: Mapping[str, _Scan], reference: Chain, forks: list[Fork], began: int) -> AuditReport:
    """Compare each log with the agreed one, `reference`. `began`: the entry after which the cluster's log begins."""
    agreed = reference.last_index
    for scan in scans.values():
        same, _ = scan.chain.compare(reference, agreed)
        scan.log.agreed_index = int(same.max(initial=0))
        # An equal value proves the entries before it, even if no node that still has them has recorded their commit.
        reference.take_values(scan.chain, scan.log.agreed_index)

    common = min((scan.log.agreed_index for scan in scans.values()), default=0)
    compared = -len(reference.known(agreed)[0])
    for scan in scans.values():
        scan.log.chain_at_common = (scan.chain.at(common) or b"").hex()
        compared += len(scan.chain.compare(reference, agreed)[0])

    first_index, missing = _extent(scans, reference, began)
    return AuditReport(
        nodes={name: scan.log for name, scan in scans.items()},
        agreed_index=agreed,
        common_index=common,
        chain=(reference.at(agreed) or ZERO).hex(),
        forks=forks,
        missing=missing,
        compared=max(compared, 0),
        first_index=first_index,
    )


def _compare_handovers(scans: Mapping[str, _Scan]) -> None:
    """Add an error to the log of each node that contradicts a handover. Chain values alone would not show that: they do not cover
    the next committee, and a node that has missed the end may be the only one with later entries."""
    first_found: dict[int, tuple[str, Handover]] = {}
    for name, scan in scans.items():
        for handover in scan.handovers:
            other, known = first_found.setdefault(handover.epoch, (name, handover))
            if handover != known:
                scan.log.errors.append(f"its handover of epoch {handover.epoch} differs from one that {other} has")
            if scan.chain.at(handover.index) not in (None, handover.chain):
                scan.log.errors.append(f"its handover of epoch {handover.epoch} is not that of its log at {handover.index}")
    for scan in scans.values():
        epoch = max((handover.epoch + 1 for handover in scan.handovers), default=FIRST_EPOCH)
        if epoch in first_found:
            other, end = first_found[epoch]
            if scan.log.commit > end.index:
                scan.log.errors.append(
                    f"it has committed entry {scan.log.commit} in epoch {epoch}, which {other} has seen end at {end.index}"
                )


def _add_committed(reference: Chain, scans: Mapping[str, _Scan], locate: Callable[[str, int], str]) -> list[Fork]:
    """Add to `reference` the chain values that nodes recorded as committed, and return the forks between them. `locate`
    describes a node's entry."""
    forks: list[Fork] = []
    used: list[str] = []
    for name in sorted(scans, key=lambda name: (-_committed(scans[name].log), name)):
        chain, upto = scans[name].chain, _committed(scans[name].log)
        _, differing = chain.compare(reference, upto)
        if len(differing):
            index = int(differing[0])
            agreed, own = reference.at(index) or b"", chain.at(index) or b""
            other = next((each for each in used if scans[each].chain.at(index) == agreed), name)
            forks.append(Fork(index, (other, name), (agreed.hex(), own.hex()), (locate(other, index), locate(name, index))))
        else:
            reference.take_values(chain, upto)
        used.append(name)
    return forks


def _committed(log: NodeLog) -> int:
    return min(log.commit, log.last_index)


def _add_majority(reference: Chain, chains: Sequence[Chain], members: int) -> None:
    """Extend `reference` by the chain values that a majority of the members has."""
    while True:
        index, last = reference.last_index + 1, reference.at(reference.last_index)
        votes = Counter(value for chain in chains if chain.at(index - 1) == last and (value := chain.at(index)) is not None)
        winner, count = votes.most_common(1)[0] if votes else (b"", 0)
        if count <= members // 2:
            return
        reference.append(index, 0, winner)


def _extent(scans: Mapping[str, _Scan], reference: Chain, began: int) -> tuple[int, list[tuple[int, int]]]:
    """Return `first_index` and `missing` of the report."""
    agreed = reference.last_index
    held = [scan.chain.entries(min(agreed, max(_committed(scan.log), scan.log.agreed_index))) for scan in scans.values()]
    bounds = np.unique(np.concatenate([[0, agreed + 1], *held]))
    absent = [(int(bounds[row]) + 1, int(bounds[row + 1]) - 1) for row in np.flatnonzero(np.diff(bounds) > 1)]

    # One node's deletion explains why nobody has an entry: the others may have been dark, or have fetched a snapshot.
    deleted = max([began, *(scan.log.deleted_up_to for scan in scans.values())])
    missing = [(max(first, deleted + 1), last) for first, last in absent if last > deleted]
    unchecked = max([began, *(min(last, deleted) for first, last in absent if first <= deleted)])

    # Entries can be checked only after a known chain value. The snapshot at which a journal begins may be gone.
    if reference.at(unchecked) is None:
        known, _ = reference.known(agreed)
        unchecked = int(known[known > unchecked].min(initial=agreed))
    return unchecked + 1, missing


def _locate(folder: Path, source: Source, index: int) -> str:
    """Describe the last entry that a folder contains for `index`, and its segment."""
    found = "in no segment"
    for item in source(folder):
        if not isinstance(item, tuple):
            continue
        segment, (kind, data) = item
        if kind == raft.ENTRY:
            at, term, what = position_of(data)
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
        began, first_value = origin or (0, ZERO)
        scans = _scan_all(folders, self._source, (began, first_value))
        _compare_handovers(scans)

        self._agreed = Chain()
        if began:
            self._agreed.append(began, 0, first_value)
        forks = _add_committed(self._agreed, scans, lambda name, index: _locate(folders[name], self._source, index))
        _add_majority(self._agreed, [scan.chain for scan in scans.values()], members or len(folders))
        self.report = _compare(scans, self._agreed, forks, began)

        self._snapshots = [snapshot for scan in scans.values() for snapshot in scan.snapshots.values()]
        self.after = self.report.first_index - 1
        """The iteration begins after this entry."""
        self.reached = self.after
        """Index of the last entry returned by the iteration."""

    def prepare_replay(self, restore: Callable[[list[bytes], tuple[int, bytes]], None]) -> bool:
        """Bring a new state to the earliest point from which the log is complete, and let the iteration begin there. Returns
        False if the beginning of the log is gone, and no snapshot can take its place.

        `restore` gets the chunks of a snapshot, and the index and chain value that they must have. It may raise ValueError. It is
        not called if the log is complete from entry 1. Raises OSError."""
        if self.report.first_index == 1:
            return True
        for snapshot in sorted(self._snapshots, key=lambda snapshot: snapshot.index):
            if snapshot.index + 1 < self.report.first_index or self._agreed.at(snapshot.index) != snapshot.chain:
                continue
            try:
                restore(snapshot.read(), (snapshot.index, snapshot.chain))
            except SnapshotError, ValueError:
                continue  # another node may have an intact copy
            self.after = self.reached = snapshot.index
            return True
        return False

    def __iter__(self) -> Iterator[bytes]:
        """Yield the encoded entries that follow the entry `after`, without gaps.

        Stops early if no folder contains the next entry; see `reached` and `complete`. Can be iterated again. Does not keep the
        entries in memory.
        """
        self.reached = self.after
        chain, progress = self._agreed.at(self.after) or ZERO, True
        while progress and self.reached < self.report.agreed_index:
            progress = False
            for name in sorted(self._folders):
                for item in self._source(self._folders[name]):
                    if not isinstance(item, tuple) or item[1][0] != raft.ENTRY:
                        continue
                    entry = item[1][1]
                    wanted = self.reached + 1
                    if position_of(entry)[0] != wanted or wanted > self.report.agreed_index:
                        continue
                    value = next_value(chain, entry)
                    if self._agreed.at(wanted) != value:
                        # A later leader replaced this entry. The agreed entry comes later in the journal.
                        continue
                    chain, self.reached, progress = value, wanted, True
                    yield entry
                    if self.complete:
                        return

    @property
    def complete(self) -> bool:
        """True if the last iteration has reached the end of the agreed log."""
        return self.reached == self.report.agreed_index
