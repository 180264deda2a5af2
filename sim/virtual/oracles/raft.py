"""Oracle for Raft's safety properties, based on the nodes' journals.

It keeps two copies of every node's log: one with all records that the core wanted to store, and one
with those that the disk has synced. It decodes the records itself. It compares these logs with what the node tells other nodes,
what it applies as committed, who becomes leader, and what a node reads back after a crash. The prefix of a log up to an index is
represented by a hash, so two prefixes are compared in one step.
"""

import struct
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import dropwhile
from typing import Any, ClassVar, Final

from consensus.core import CoreView, EntryKind, Record
from consensus.raft.messages import AppendEntriesReply, RequestVote, RequestVoteReply
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import JournalOracle
from sim.virtual.oracles.raft_quorums import KIND, Voters, can_commit, is_quorum, voters_in, voters_of
from sim.virtual.records.observers import Forgotten

HARD_STATE: Final = 1
ENTRY: Final = 2
BASE: Final = 3
"""The kinds of journal records: term and vote, a log entry, and the position up to which a snapshot replaces the log."""
TERM: Final = struct.Struct("<Q")
"""The beginning of a `HARD_STATE` record. The rest is the name of the candidate that got the vote, or empty."""
INDEX_AND_TERM: Final = struct.Struct("<QQ")
"""The beginning of an `ENTRY` record, and a whole `BASE` record."""

type Change = tuple[int, int, int, Any]
"""The effect of a record on a log. An entry: (`ENTRY`, index, prefix hash, term). Term and vote: (`HARD_STATE`, term, 0, vote). A
snapshot: (`BASE`, index, 0, term)."""


@dataclass(slots=True)
class Shadow:
    """A node's log, reconstructed from its records. It begins after index `base`. `prefixes[i]` is a hash of all entries up to
    index `base + 1 + i`; `terms[i]` is the term of that entry."""

    term: int = 0
    voted: str = ""
    base: int = 0
    base_term: int = 0
    base_prefix: int = 0
    prefixes: list[int] = field(default_factory=list)
    terms: list[int] = field(default_factory=list)
    covered: int = 0
    """Index of the newest durable snapshot, even if the log still contains entries up to there."""

    @property
    def reach(self) -> int:
        """Highest index up to which the log or the snapshot contains everything."""
        return max(self.last, self.covered)

    @property
    def last(self) -> int:
        return self.base + len(self.prefixes)

    def prefix(self, index: int) -> int | None:
        """Returns the prefix hash at an index, or None if the index is after the end of the log or before its base."""
        if index == self.base:
            return self.base_prefix
        place = index - self.base - 1
        return self.prefixes[place] if 0 <= place < len(self.prefixes) else None

    def truncate(self, last: int) -> None:
        """Remove all entries after `last`."""
        del self.prefixes[max(0, last - self.base) :]
        del self.terms[max(0, last - self.base) :]


class RaftLog(JournalOracle):
    """Checks log matching and leader completeness. Also checks that a committed entry is durable on a majority, and that a node
    sends nothing that a power cut could make untrue (Raft paper, figure 3 and section 5; thesis 3.8)."""

    name = "raft log"
    listens: ClassVar[tuple[type, ...]] = (AppendEntriesReply, RequestVote, RequestVoteReply)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._recorded: dict[str, Shadow] = {}
        """Node -> its log, including records that are not synced yet."""
        self._durable: dict[str, Shadow] = {}
        """Node -> its log as far as it is synced."""
        self._unsynced: dict[str, set[int]] = {name: set() for name in world.names}
        """Node -> prefix hashes of the entries that were not synced when it went down. They may have replaced durable ones."""
        self._first_seen: dict[tuple[int, int], tuple[int, str]] = {}
        """(index, term) of an entry -> (prefix hash, first node that recorded it)."""
        self._committed: list[int] = [0]
        """Prefix hash at each index that any node has applied."""
        self._committed_in: list[int] = [0]
        """For each of these indexes, the latest term in which it can have been committed. Never decreases."""
        self._entries: dict[int, bytes] = {}  # prefix hash -> the last entry of the prefix
        self._candidate: dict[str, tuple[int, int]] = {}
        """Newest vote of each node for itself that is on its disk: (term, last index of the log at that time)."""
        self._wiped: list[tuple[str, Shadow]] = []
        """(node, log) of disks that were wiped or damaged. Their entries still count as durable, because a leader may have
        counted them before."""
        self._rolled_back: set[str] = set()
        """Nodes whose next start is from an older copy of their disk."""
        self._voters: dict[int, Voters] = {0: voters_of(world.first_members)}
        """Prefix hash -> the voters after the last entry of the prefix."""

    # Reconstructing the logs

    def formatted(self, host: Host) -> None:
        if host.name in self._durable:
            self._wiped.append((host.name, self._durable[host.name]))
        self._recorded[host.name] = Shadow()
        self._durable[host.name] = Shadow()
        self._candidate[host.name] = (0, 0)

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        if forgotten is None:
            self._rolled_back.discard(host.name)
        else:
            self._rolled_back.add(host.name)

    def _read(self, shadow: Shadow, records: Sequence[Record], who: str) -> list[Change]:
        """Apply records to a log. Returns the changes. Once the records are synced, `durable` applies these to the durable
        log."""
        changes: list[Change] = []
        for kind, data in records:
            if kind == ENTRY:
                index, term = INDEX_AND_TERM.unpack_from(data)
                if index > shadow.base:
                    changes.append((ENTRY, index, self._entry(shadow, index, term, data, who), term))
            elif kind == HARD_STATE:
                shadow.term = TERM.unpack_from(data)[0]
                shadow.voted = data[8:].decode()
                changes.append((HARD_STATE, shadow.term, 0, shadow.voted))
            elif kind == BASE:
                index, term = INDEX_AND_TERM.unpack(data)
                self._rebase(shadow, index, term)
                changes.append((BASE, index, 0, term))
        return changes

    def durable(self, host: Host, records: list[Change]) -> None:
        """Apply changes from `_read` to the durable log."""
        name, shadow = host.name, self._durable[host.name]
        for kind, number, prefix, more in records:
            if kind == ENTRY:
                if number <= shadow.last:
                    shadow.truncate(number - 1)
                shadow.prefixes.append(prefix)
                shadow.terms.append(more)
            elif kind == HARD_STATE:
                shadow.term, shadow.voted = number, more
                # Only the first record of a vote counts. Each new journal file repeats it, and the log may be shorter by then.
                if more == name and number > self._candidate[name][0]:
                    self._candidate[name] = (number, shadow.reach)
            else:
                self._rebase(shadow, number, more)

    def went_down(self, host: Host) -> None:
        changes = [change for _, records in self._written[host.name] for change in records]
        entries = [prefix for kind, _, prefix, _ in changes if kind == ENTRY]
        # Skip durable entries at the start: they are only repeated. One after a new entry may be the end of a truncated log.
        self._unsynced[host.name] = set(dropwhile(self._durable[host.name].prefixes.__contains__, entries))
        super().went_down(host)

    def _entry(self, shadow: Shadow, index: int, term: int, entry: bytes, who: str) -> int:
        last = shadow.base + len(shadow.prefixes)
        if index > last + 1:
            self.violated(f"{who} records entry {index}, but its log ends at entry {last}", who)
        if index <= last:
            shadow.truncate(index - 1)
        before = shadow.prefixes[-1] if shadow.prefixes else shadow.base_prefix
        prefix = hash((before, entry))
        known, other = self._first_seen.setdefault((index, term), (prefix, who))
        if known != prefix:
            self.violated(
                f"log matching: the logs of {other} and {who} differ up to index {index}, though both have an entry of "
                f"term {term} there",
                other,
                who,
            )
        if prefix not in self._voters:
            self._voters[prefix] = self._voters[before] if entry[KIND] != EntryKind.MEMBERS else voters_in(entry)
        self._entries[prefix] = entry
        shadow.prefixes.append(prefix)
        shadow.terms.append(term)
        return prefix

    def _rebase(self, shadow: Shadow, index: int, term: int) -> None:
        """Apply a snapshot that covers everything up to `index`. Later entries stay if the log agrees with the snapshot there."""
        shadow.covered = max(shadow.covered, index)
        if index <= shadow.base:
            return
        place = index - shadow.base - 1
        if place < len(shadow.terms) and shadow.terms[place] == term:
            return  # the whole log can be kept
        if index >= len(self._committed):
            self.violated(f"a snapshot covers index {index}, which no node has applied")
        shadow.base, shadow.base_term, shadow.base_prefix = index, term, self._committed[index]
        shadow.prefixes, shadow.terms = [], []

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        self.store(host, self._read(self._recorded[host.name], records, host.name))

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        """Check that the journal still contains everything that was durable. A damaged journal may lack entries, but neither
        the term nor the vote. An older copy may lack anything."""
        name = host.name
        found, known = Shadow(), self._durable[name]
        # This also works if a snapshot has replaced the beginning of the log: the journal then starts with a `BASE` record.
        self._read(found, records, name)
        if name in self._rolled_back:
            self._candidate[name] = (0, 0)
        elif found.term < known.term:
            self.violated(f"{name} had term {known.term} on its disk and comes back in term {found.term}", name)
        elif found.term == known.term and known.voted and found.voted != known.voted:
            self.violated(f"{name} had voted for {known.voted} in term {known.term} and comes back without this vote", name)
        if host.started_with_damage or name in self._rolled_back:
            self._rolled_back.discard(name)
            self._wiped.append((name, known))
        else:
            self._compare_logs(name, found, known)
        self._recorded[name] = found
        self._durable[name] = Shadow(
            term=found.term,
            voted=found.voted,
            base=found.base,
            base_term=found.base_term,
            base_prefix=found.base_prefix,
            prefixes=list(found.prefixes),
            terms=list(found.terms),
            covered=found.covered,
        )

    def _compare_logs(self, name: str, found: Shadow, known: Shadow) -> None:
        """Check that the log `found` after a restart contains everything that was durable before (`known`)."""
        # The end of the log may have been replaced by a later leader's entries or snapshot, even if that write was not synced.
        # The new entries may be fewer, and of earlier terms (paper, figure 8).
        if found.prefix(found.last) in self._unsynced[name]:
            return  # the hash stands for the whole log up to there
        if found.base > known.base and known.prefix(found.base) != found.base_prefix:
            # The prefix of the snapshot is committed, so it can only have replaced an entry of another term.
            place = found.base - known.base - 1
            if place < len(known.terms) and known.terms[place] == found.base_term:
                self.violated(f"{name} comes back with another log up to {found.base} than it had", name)
            return
        if found.reach < known.reach:
            self.violated(f"{name} had entries up to {known.last} on its disk and comes back with {found.last}", name)
        shared = min(found.last, known.last)
        one, two = found.prefix(shared), known.prefix(shared)
        if one is not None and two is not None and one != two:
            self.violated(f"{name} comes back with another log up to {shared} than it had", name)

    # Checks

    def said(self, host: Host, dest: str, message: Any) -> None:
        """Check that what a message asserts about its sender is on the sender's disk (rules 1 and 2 of `consensus.core`)."""
        disk = self._durable[host.name]
        if type(message) is AppendEntriesReply and message.term == disk.term and message.index <= disk.base + len(disk.prefixes):
            return  # fast path for most messages
        if disk.term < message.term:
            self.violated(
                f"{host.name} tells {dest} of term {message.term}; its disk knows term {disk.term} ({type(message).__name__})",
                host.name,
            )
        if disk.term > message.term:
            return  # the message belongs to an earlier term; no later term relies on it
        kind = type(message)
        if kind is AppendEntriesReply:
            if message.success and message.index > disk.reach:
                self.violated(
                    f"{host.name} tells {dest} that it holds index {message.index}; its disk holds {disk.reach}", host.name
                )
        elif kind is RequestVote:
            if disk.voted != host.name:
                self.violated(f"{host.name} asks for votes, but its vote for itself is not on its disk", host.name)
            # A candidate sends its request only when its own vote is on disk. Before that, another node may have won the term and
            # truncated this log. The request then names entries that are gone. This is harmless, because the candidate can no
            # longer win.
            since, reach = self._candidate[host.name]
            held = max(disk.reach, reach) if since == message.term else disk.reach
            if message.last_index > held:
                self.violated(
                    f"{host.name} asks for votes with a log up to {message.last_index}; its disk held {held}", host.name
                )
        elif message.granted and disk.voted != dest:
            self.violated(f"{host.name} votes for {dest}; its disk says {disk.voted or 'nobody'}", host.name)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        """Check that an applied entry is durable on this node (rule 3 of `consensus.core`). If no node has applied the entry
        before, also check that it is durable on a majority."""
        disk = self._durable[host.name]
        if index <= self._recorded[host.name].covered:
            # A snapshot on this disk covers the entry, though the record of that snapshot may not be durable yet.
            disk = self._recorded[host.name]
        elif index > disk.reach:
            self.violated(f"{host.name} applies index {index}; its disk holds {disk.reach}", host.name)
        prefix = disk.prefix(index)
        if prefix is None:
            return  # a snapshot covers the entry; another oracle compares chain values (hashes of the log)
        committed = self._committed
        if index < len(committed):
            if committed[index] != prefix:
                self.violated(f"{host.name} applies another entry at index {index} than was committed", host.name)
            return
        start = len(committed) - 1
        if disk.prefix(start) != committed[start]:
            self.violated(f"{host.name}'s log has lost the committed entry {start}", host.name)
        disks = [*self._durable.items(), *self._wiped]
        held = [name for name, shadow in disks if shadow.prefix(index) == prefix]
        if not is_quorum(self._voters[prefix], held) and not self._is_later_quorum(index, prefix, held):
            self.violated(
                f"{host.name} treats index {index} as committed, but only {', '.join(held) or 'nobody'} "
                f"{'has' if len(held) == 1 else 'have'} it on disk",
                host.name,
            )
        self._check_domains(host, index, prefix, held)
        for place in range(start + 1, index + 1):
            value = disk.prefix(place)
            if value is None:
                self.violated(f"{host.name} applies up to {index} without entry {place}", host.name)
            else:
                committed.append(value)
                self._committed_in.append(max(self._committed_in[-1], self._recorded[host.name].term))

    def _check_domains(self, host: Host, index: int, prefix: int, held: list[str]) -> None:
        """Check that a committed entry is on disks in enough power domains, if the plan requires several."""
        plan = self.world.plan
        if plan.timing.get("commit_domains", 1) == 1 or can_commit(self._voters[prefix], held, plan):
            return
        if not any(can_commit(voters, held, plan) for voters in self._later_voters(index, prefix)):
            self.violated(
                f"{host.name} treats index {index} as committed, but only {', '.join(held)} have it on disk, and they are in too "
                "few power domains",
                host.name,
            )

    def _is_later_quorum(self, index: int, prefix: int, held: list[str]) -> bool:
        return any(is_quorum(voters, held) for voters in self._later_voters(index, prefix))

    def _later_voters(self, index: int, prefix: int) -> set[Voters]:
        """Returns the voters after entry `index` in all logs that have it. The leader that committed the entry may have had a
        later change of the members in its log already, and a leader always counts by the latest members in its log."""
        logs = [log for log in self._recorded.values() if log.prefix(index) == prefix]
        return {self._voters[place] for log in logs for place in log.prefixes[index - log.base :]}

    def changed(self, host: Host, view: CoreView) -> None:
        """Check leader completeness: a new leader has every committed entry."""
        if view.role != "leader":
            return
        wanted = self._recorded[host.name]
        # Only entries committed in earlier terms count. A candidate may win an old term after the leader of a later term has
        # committed entries. The winner lacks these entries, but it can never commit anything.
        last = bisect_left(self._committed_in, view.term) - 1
        if last > wanted.base and wanted.prefix(last) != self._committed[last]:
            self.violated(
                f"leader completeness: {host.name} leads term {view.term} without the committed entry {last}", host.name
            )

    def entries_so_far(self) -> set[tuple[int, int]]:
        """Returns (index, term) of every entry that any node has recorded."""
        return set(self._first_seen)

    def has_new_entry_of_others(self, name: str, commit_index: int, old: set[tuple[int, int]]) -> bool:
        """Whether this node's log has an entry up to `commit_index` that is not among the `old` ones, and that is on the disks of
        a quorum of other nodes. Of an entry that came in a snapshot, only the former is checked."""
        log = self._recorded[name]
        if log.base and (log.base, log.base_term) not in old:
            return True
        for index, term in enumerate(log.terms[: max(commit_index - log.base, 0)], log.base + 1):
            if (index, term) not in old:
                prefix = log.prefixes[index - log.base - 1]
                disks = [(other, disk) for other, disk in (*self._durable.items(), *self._wiped) if other != name]
                held = [other for other, disk in disks if disk.prefix(index) == prefix or disk.base > index]
                return is_quorum(self._voters[prefix], held) or self._is_later_quorum(index, prefix, held)
        return False

    def log(self) -> list[bytes]:
        """Returns the committed entries, from index 1 on."""
        return [self._entries[prefix] for prefix in self._committed[1:]]
