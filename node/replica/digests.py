"""Comparison of state digests between replicas. It finds out within seconds that a replica has diverged, and which one.

While there are writes, the leader appends a *digest entry* to the log at regular intervals (by default once a second). A replica
that applies this entry computes a hash of its state, the digest, and sends it to all members. At the same entry, all digests must
be equal. A replica that has diverged stops serving until `node.replica.repair` has replaced its state.

While the code of a user's machine is changed on one node after the other, replicas can differ although none is faulty. Then the
results that clients have got must stand, so the node that has acknowledged them overrules members with other code.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId
from consensus.marks import sometimes
from consensus.quorum import Group, is_quorum
from node.protocol import DigestReport

_DIGEST: Final = 32

KEPT: Final = 16
"""Reports are kept for this many digest entries, the newest ones."""
PART_WAIT_US: Final = 300
"""After a digest entry, wait at least this many microseconds for each part of the state that was hashed. Hashing a part takes 3
to 10, so digests take a few per cent of the time."""
BULK_WAITS: Final = 4
"""During a bulk load, the wait for each part is this many times as long. The state may grow severalfold until the next digest."""
MAX_WAIT_INTERVALS: Final = 5
"""But do not wait longer than this many intervals: a replica that has diverged must be found soon."""
MAX_BUSY_INTERVALS: Final = 30
"""The same limit while entries follow each other without a pause of one interval. A few thousand interactions change nearly every
part of a large model, so each digest hashes all of it."""
PORTION_PAUSE: Final = 30
"""A large state is hashed in portions. The next one begins after this many microseconds, times `Settings.digest_parts`. All
replicas hash at the same time. Without pauses, writes would be slow until they have finished."""


class DigestSchedule:
    """When the leader proposes the next digest entry, and when this replica goes on hashing its state."""

    def __init__(self, interval: int) -> None:
        """`interval`: microseconds between two digest entries."""
        self.deadline = 0
        """When the leader proposes the next digest entry, if entries have been applied since `compared_index`."""
        self.compared_index = -1
        """Log index of the newest digest entry that was applied. A leader proposes no further one while this is also the last
        entry that was applied. It is -1 after the start, and after a member has asked for a comparison of all states. The next
        one is then proposed in any case."""
        self.portion_at = 0
        """When the next portion of an unfinished digest is hashed."""
        self._interval = interval
        self._latest = 0  # `note_entry` moves the deadline no further than this

    def postpone(self, now: int, parts: int = 0, is_loading: bool = False) -> None:
        """Let the next digest entry be proposed one interval from now, or later if `parts` parts of the state were hashed for the
        last one. Called when a digest entry is proposed or applied. `is_loading`: whether a bulk load is under way."""
        wait = max(self._interval, PART_WAIT_US * parts)
        busy_wait = max(wait, BULK_WAITS * PART_WAIT_US * parts) if is_loading else wait
        self.deadline = now + min(wait, MAX_WAIT_INTERVALS * self._interval)
        self._latest = now + min(busy_wait, MAX_BUSY_INTERVALS * self._interval)

    def note_entry(self, now: int) -> None:
        """Note that an entry is applied. If the last digest took long, the next digest entry waits for a pause between
        entries."""
        if self.deadline < self._latest:
            self.deadline = min(max(self.deadline, now + self._interval), self._latest)

    def wake(self) -> None:
        """Let the next digest entry be proposed at its usual time, even if nothing has been written since the last one."""
        self.compared_index = -1

    def hasten(self, now: int) -> None:
        """Let the next digest entry be proposed after one interval at the latest, even if nothing has been written since the last
        one."""
        self.compared_index = -1
        self.deadline = self._latest = min(self.deadline, now + self._interval)


@dataclass(slots=True, frozen=True)
class Finding:
    """A replica whose state differs from the majority's at the same index. If `node` is None, the replicas differ, but no
    majority agrees, so it is unknown which of them is wrong."""

    node: NodeId | None
    index: int
    forked: bool
    """Whether the logs themselves differ, not only the states computed from them. This shows in the chain values, which are
    hashes over the log."""

    def __str__(self) -> str:
        what = "history (chain value)" if self.forked else "state digest"
        if self.node is None:
            return f"the replicas differ in their {what} at index {self.index}, and no majority agrees"
        return f"{self.node} differs from the majority in its {what} at index {self.index}"


def _values(reports: Mapping[NodeId, DigestReport]) -> dict[NodeId, tuple[bytes, bytes]]:
    """Return member -> the digest and the chain value to compare. The texts of exceptions count only if a report has no digest
    without them."""
    if all(report.without_texts for report in reports.values()):
        return {member: (report.without_texts, report.chain) for member, report in reports.items()}
    return {member: (report.digest, report.chain) for member, report in reports.items()}


class DigestWatch:
    """Collects the digests that the members report for each digest entry, and compares them."""

    def __init__(self, node: NodeId, members: Sequence[NodeId]) -> None:
        self.node = node
        self.members = tuple(members)
        self.quorums: Sequence[Group] = (self.members,)
        """Groups of voters. A quorum contains a majority of each group (`consensus.quorum`). Learners only report."""
        self.own: DigestReport | None = None
        """The newest report of this node."""
        self.agreed_index = 0
        """The newest digest entry at which a majority, including this node, had the same digest."""
        self._by_index: dict[int, dict[NodeId, DigestReport]] = {}
        self._found: dict[tuple[NodeId | None, int], None] = {}  # (node, index) of the findings returned so far

    def set_members(self, members: Sequence[NodeId], quorums: Sequence[Group]) -> None:
        """Set the members, and the groups of voters if the protocol has them. Each voter counts once, even if it has several
        votes, because these do not make its state more trustworthy."""
        self.members = tuple(members)
        self.quorums = tuple([tuple(dict.fromkeys(group)) for group in quorums]) or (self.members,)

    def knows(self, index: int) -> bool:
        """Whether a member has reported its digest for the digest entry at log index `index`."""
        return index in self._by_index

    def confirms(self, report: DigestReport) -> bool:
        """Return whether a majority of the members has the same digest as this node's `report`. This node counts as one of
        them."""
        reports = {member: other for member in self.members if (other := self._report_of(member, report.index)) is not None}
        reports[self.node] = report
        values = _values(reports)
        if self.node in self._overruled(reports, values):
            return False
        return is_quorum(self.quorums, [member for member, value in values.items() if value == values[self.node]])

    def _report_of(self, member: NodeId, index: int) -> DigestReport | None:
        return self._by_index.get(index, {}).get(member)

    def add(self, sender: NodeId, report: DigestReport) -> list[Finding]:
        """Add a member's report (`sender` may be this node). Returns the findings that result from it and have not been returned
        before."""
        if sender not in self.members:
            return []
        if sender == self.node:
            self.own = report
        by_index = self._by_index
        if report.index not in by_index:
            if len(by_index) >= KEPT:
                oldest = min(by_index)
                if report.index < oldest:
                    sometimes("a digest is ignored: its mark was compared long ago")
                    return []  # the sender is applying old entries again
                del by_index[oldest]
            by_index[report.index] = {}
        by_index[report.index][sender] = report
        return self._compare(report.index)

    def _compare(self, index: int) -> list[Finding]:
        reports = _values(self._by_index[index])
        if overruled := self._overruled(self._by_index[index], reports):
            sometimes("the node that has acknowledged results overrules members with other code")
            return self._new([Finding(member, index, forked=False) for member in overruled])
        values = list(reports.values())
        value, count = values[0], values.count(values[0])
        if count < len(values):
            value, count = Counter(values).most_common(1)[0]
        if not is_quorum(self.quorums, [member for member, report in reports.items() if report == value]):
            if count < len(reports):
                sometimes("digests differ and no majority says who has diverged")
            # If two digests differ, some replica has diverged. Later reports may show which one.
            forked = len({chain for _, chain in reports.values()}) > 1
            return self._new([Finding(None, index, forked)] if count < len(reports) else [])
        if reports.get(self.node) == value:
            sometimes("a majority is found to have the same state digest")
            self.agreed_index = max(self.agreed_index, index)
        if count == len(values):
            return []
        sometimes("a digest differs from the majority's")
        return self._new(
            [
                Finding(member, index, got[1] != value[1])
                for member in self.members
                if (got := reports.get(member)) is not None and got != value
            ]
        )

    def _overruled(self, reports: Mapping[NodeId, DigestReport], values: Mapping[NodeId, tuple[bytes, bytes]]) -> list[NodeId]:
        """Return the members whose other code has given commands another meaning than was acknowledged. They may be a majority.
        Empty if the majority must decide: if the code does not explain the difference, or two meanings were acknowledged."""
        authors = [member for member, report in reports.items() if report.has_acknowledged]
        if not authors:
            return []
        author = reports[authors[0]]
        differing = [member for member, value in values.items() if value != values[authors[0]]]
        for member in differing:
            report = reports[member]
            if report.has_acknowledged or report.code in (author.code, b"") or report.chain != author.chain:
                return []
        return differing

    def _new(self, findings: list[Finding]) -> list[Finding]:
        """Return the findings that have not been returned before."""
        new = [finding for finding in findings if (finding.node, finding.index) not in self._found]
        self._found.update(((finding.node, finding.index), None) for finding in new)
        while len(self._found) > KEPT * (len(self.members) + 1):
            del self._found[next(iter(self._found))]
        return new


class ByzantineDigestWatch(DigestWatch):
    """A `DigestWatch` for members that may be Byzantine. Reports are stored separately for each member, so no member can displace
    the reports of another. Only the first report of a member for a digest entry counts. Digest entries are compared only if this
    node has reported its own digest there."""

    def __init__(self, node: NodeId, members: Sequence[NodeId]) -> None:
        super().__init__(node, members)
        self._reports: dict[NodeId, dict[int, DigestReport]] = {member: {} for member in members}

    def set_members(self, members: Sequence[NodeId], quorums: Sequence[Group]) -> None:
        super().set_members(members, quorums)
        self._reports = {member: self._reports.get(member, {}) for member in (*members, self.node)}

    def knows(self, index: int) -> bool:
        return any(index in reports for reports in self._reports.values())

    def _report_of(self, member: NodeId, index: int) -> DigestReport | None:
        return self._reports[member].get(index)

    def _overruled(self, reports: Mapping[NodeId, DigestReport], values: Mapping[NodeId, tuple[bytes, bytes]]) -> list[NodeId]:
        return []  # no single member acknowledges anything, and a liar could claim that it has

    def add(self, sender: NodeId, report: DigestReport) -> list[Finding]:
        reports = self._reports.get(sender)
        if reports is None or len(report.digest) != _DIGEST or len(report.chain) != _DIGEST:
            return []
        if len(report.without_texts) > _DIGEST or len(report.code) > _DIGEST:
            return []
        index = report.index
        if index in reports:
            sometimes("a member reports a second digest for one mark")
            return []
        if len(reports) >= KEPT:
            del reports[next(iter(reports))]
        reports[index] = report
        if sender == self.node:
            self.own = report
        elif index not in self._reports[self.node]:
            return []
        if self.node not in self.members:
            return []  # nobody reports to a follower
        self._by_index = {
            index: {member: self._reports[member][index] for member in self.members if index in self._reports[member]}
        }
        return self._compare(index)
