"""The rules that a walk checks after every step. They hold for every protocol, and need only `Out` and `Core.observe`."""

from collections.abc import Sequence
from typing import Final

from consensus.core import CoreView, entry_payload, entry_position
from sim.virtual.records.chronicle import Chronicle, Commit
from sim.virtual.records.result import LIVENESS
from sim.virtual.records.votes import KEPT_PROMISES, Votes

COMMITTED_LOG: Final = "committed log"
ELECTION_SAFETY: Final = "election safety"
FRESH_READS: Final = "fresh reads"
LATEST_MEMBERS: Final = "latest members"
"""The names of the rules, which are also those of the oracles that check them in full runs."""


class Broken(Exception):
    """A rule does not hold."""

    def __init__(self, rule: str, text: str, *nodes: str) -> None:
        super().__init__(text)
        self.rule = rule
        self.nodes = list(dict.fromkeys(nodes))


class Fork(Broken):
    """Two entries are committed at `index`."""

    def __init__(self, index: int, story: str, *nodes: str) -> None:
        super().__init__(COMMITTED_LOG, story, *nodes)
        self.index = index


class Stalled(Broken):
    """The members have not caught up in the calm ending."""

    def __init__(self, story: str, *nodes: str) -> None:
        super().__init__(LIVENESS, story, *nodes)


class Rules:
    """What a walk has seen so far. The methods raise Broken."""

    def __init__(self, chronicle: Chronicle) -> None:
        self.chronicle = chronicle
        self.votes = Votes()
        self.refused: set[bytes] = set()
        """The payloads that a core has refused."""
        self._last_write = 0
        """The index of the last committed entry with a payload. No client can tell whether a read has missed an empty one."""
        self._reads: dict[int, int] = {}
        """Token of a read barrier -> the index that it must cover."""
        self._members: dict[int, CoreView] = {}
        """Index -> the first view of a node whose log was committed, and ended there."""
        self._past_members: dict[int, tuple[str, list[str]]] = {}
        """Index -> the first node that has named the members after this entry, and these."""

    def check_view(self, now: int, view: CoreView) -> None:
        node = view.node
        if view.role == "leader" and (other := self.chronicle.note_leader(now, view)) != node:
            text = f"{other} and {node} both lead term {view.term}"
            raise Broken(ELECTION_SAFETY, self.chronicle.with_events(text), other, node)
        # A core may notice the following by itself, and blame its disk. But a walk never damages one.
        if view.rolled_back_from:
            text = f"{node} has forgotten entry {view.rolled_back_from}, which it had confirmed"
            raise Broken(KEPT_PROMISES, self.chronicle.with_events(text), node)
        if view.conflict_index:
            text = f"{node} has committed entry {view.conflict_index}, and finds that a leader has another one"
            raise Broken(COMMITTED_LOG, self.chronicle.with_events(text), node)

    def check_members(self, view: CoreView) -> None:
        """Check a node that has handed out its whole log. All nodes with that log must count the same members."""
        first = self._members.setdefault(view.last_index, view)
        if first.membership != view.membership:
            text = (
                f"after entry {view.last_index}, the members are {', '.join(view.membership)} for {view.node}, but were "
                f"{', '.join(first.membership)} for {first.node}"
            )
            raise Broken(LATEST_MEMBERS, text, view.node, first.node)

    def check_past_members(self, node: str, index: int, members: Sequence[str]) -> None:
        """All snapshots that end with the same entry must name the same members."""
        first, expected = self._past_members.setdefault(index, (node, sorted(members)))
        if sorted(members) != expected:
            text = f"members_at({index}) is {', '.join(members)} for {node}, but was {', '.join(expected)} for {first}"
            raise Broken(LATEST_MEMBERS, self.chronicle.with_events(text), node, first)

    def check_vote(self, vote: CoreView) -> None:
        if breach := self.votes.breach(vote):
            raise Broken(KEPT_PROMISES, self.chronicle.with_events(breach), vote.node)

    def check_commit(self, commit: Commit, previous: int) -> None:
        """`previous`: the index of the entry that this node has handed out before."""
        commits, node = self.chronicle.commits, commit.node
        index = entry_position(commit.entry)[0]
        if index != previous + 1:
            raise Broken(COMMITTED_LOG, f"{node} hands out entry {index} after entry {previous}", node)
        if index <= len(commits):
            first = commits[index - 1]
            if first.entry != commit.entry:
                raise Fork(index, self.chronicle.fork(commit), node, first.node)
            return
        commits.append(commit)
        if payload := entry_payload(commit.entry):
            self._last_write = index
            if payload in self.refused:
                raise Broken(COMMITTED_LOG, f"{node} commits entry {index}, although its proposal was refused", node)

    def begin_read(self) -> int:
        """Returns the token for a new read barrier."""
        token = len(self._reads) + 1
        self._reads[token] = self._last_write
        return token

    def check_read(self, node: str, token: int, index: int) -> None:
        """`index`: the last entry that the read sees."""
        needed = self._reads[token]
        if index < needed:
            missed = self.chronicle.commits[needed - 1]
            text = (
                f"{node} answers a read from index {index}, but {missed.node} had committed entry {needed} in term "
                f"{missed.term}, at {missed.at / 1e6:.6f} s, before the read began"
            )
            raise Broken(FRESH_READS, self.chronicle.with_events(text), node, missed.node)
