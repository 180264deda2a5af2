"""A single Raft server. The test plays its peers, its disk and its clock."""

import random
from collections.abc import Sequence

from raft_properties import check_invariants
from solo_core import SoloCore

from consensus.core import EntryKind, Record, Role, SnapshotMeta, encode_entry, entry_position
from consensus.raft import RaftCore, Timing
from consensus.raft.messages import AppendEntries, AppendEntriesReply, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from consensus.raft.records import COMMIT

THREE = ("n1", "n2", "n3")
FIVE = ("n1", "n2", "n3", "n4", "n5")


def entries(*terms: int, first: int = 1) -> list[bytes]:
    """Returns entries with these terms. Their indexes start at `first`."""
    return [encode_entry(index, term, EntryKind.BLOCK, b"%d.%d" % (term, index)) for index, term in enumerate(terms, first)]


def snapshot(index: int, term: int, members: Sequence[str] = THREE) -> SnapshotMeta:
    return SnapshotMeta(index, term, bytes(32), tuple(members), bytes(32), 0)


class Solo(SoloCore[RaftCore]):
    """Server n1. Its invariants are checked after every input."""

    def __init__(
        self,
        members: Sequence[str] = THREE,
        journal: Sequence[Record] = (),
        snap: SnapshotMeta | None = None,
        timing: Timing | None = None,
        seed: int = 1,
    ) -> None:
        self.members = members
        super().__init__(RaftCore("n1", members, random.Random(seed), timing), journal, snap)

    @property
    def install(self) -> tuple[str, SnapshotMeta] | None:
        """The latest request to fetch a snapshot."""
        return self.installs[-1] if self.installs else None

    def take(self) -> None:
        super().take()
        check_invariants(self.core)

    def later(self, duration: int) -> None:
        """Advance the clock by `duration`, and handle every timeout on the way."""
        end = self.clock + duration
        while self.core.deadline <= end:
            self.clock = max(self.clock, self.core.deadline)
            self.core.timeout(self.clock, self.out)
            self.take()
            if self.records and all(kind == COMMIT for kind, _ in self.records):
                self.sync()  # an idle leader's note of its commit index; no test means to stall this write
            assert self.core.deadline > self.clock, "a time-out that was handled is due again at once"
        self.clock = end

    def expire(self) -> None:
        """Advance the clock to the next deadline, and handle the timeout."""
        self.later(max(0, self.core.deadline - self.clock))

    def said[T](self, kind: type[T], lists: str = "now wait") -> list[tuple[str, T]]:
        """Returns the messages of one kind that the server wants to send, and discards them."""
        found: list[tuple[str, T]] = []
        for name in lists.split():
            box = getattr(self, name)
            found += [item for item in box if isinstance(item[1], kind)]
            box[:] = [item for item in box if not isinstance(item[1], kind)]
        return found

    def quiet(self) -> None:
        """Discard all messages that the server wants to send."""
        self.now, self.wait = [], []

    # -- taking a role

    def follow(self, term: int, log: Sequence[bytes] = (), leader: str = "n2", commit: int = 0) -> None:
        """Make the server a follower with this log, all of it durable."""
        self.append(leader, term, 0, 0, log, commit)
        self.sync()
        self.quiet()
        assert self.core.role == Role.FOLLOWER

    def append(
        self,
        sender: str,
        term: int,
        prev_index: int,
        prev_term: int,
        log: Sequence[bytes] = (),
        commit: int = 0,
        read_round: int = 0,
    ) -> AppendEntriesReply | None:
        """Deliver an AppendEntries message. Returns the reply."""
        self.said(AppendEntriesReply)
        self.give(sender, AppendEntries(term, prev_index, prev_term, commit, read_round, list(log)))
        answers = self.said(AppendEntriesReply)
        assert all(dest == sender for dest, _ in answers)
        return answers[0][1] if answers else None

    def campaign(self) -> None:
        """Make the server a candidate that has sent its vote requests."""
        if self.core.role == Role.FOLLOWER:
            self.expire()
        asked = self.said(PreVote, "now")
        assert asked
        for peer in self.members[1:]:
            if self.core.role == Role.PRECANDIDATE:
                self.give(peer, PreVoteReply(self.core.term + 1, True))
        assert self.core.role == Role.CANDIDATE
        self.sync()

    def lead(self, commit: bool = True) -> None:
        """Make the server a leader. `commit`: its first entry is committed as well."""
        self.campaign()
        self.said(RequestVote)
        for peer in self.members[1 : len(self.members) // 2 + 1]:
            self.give(peer, RequestVoteReply(self.core.term, True))
        assert self.core.role == Role.LEADER
        self.sync()
        if commit:
            for peer in self.members[1:]:
                self.ack(peer, self.core.state.log.last_index)
            assert self.core.state.commit_index == self.core.state.log.last_index
        self.quiet()

    def ack(self, peer: str, index: int, read_round: int = 0) -> None:
        """Deliver a reply that the peer's log agrees with the server's up to `index`."""
        self.give(peer, AppendEntriesReply(self.core.term, True, index, 0, 0, read_round))

    def terms(self) -> list[int]:
        """Returns the terms of all entries in the log."""
        log = self.core.state.log
        return [entry_position(entry)[1] for entry in log.slice(1, log.last_index)]

    def restart(self) -> Solo:
        """Returns the same server after a power cut. Unsynced records are lost."""
        return Solo(self.members, self.journal, self.core.state.snapshot)
