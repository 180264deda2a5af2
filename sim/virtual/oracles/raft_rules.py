"""Oracles for single rules of Raft. All but `OwnInvariants` read journals and messages.

`sim.virtual.oracles.raft` checks what the rules achieve: no committed entry is lost. A broken rule causes such a loss only under
rare conditions, but these oracles detect the broken rule immediately.
"""

from collections.abc import Sequence
from typing import Any, ClassVar, Final

from consensus.core import CoreView, Record
from consensus.raft.core import RaftCore
from consensus.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, PreVoteReply, RequestVoteReply
from consensus.raft.timing import SafetyViolation
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import JournalOracle, Oracle
from sim.virtual.oracles.raft import BASE, ENTRY, HARD_STATE, INDEX_AND_TERM, TERM
from sim.virtual.oracles.raft_quorums import is_quorum, voters_of
from sim.virtual.records.observers import Forgotten


class VotesOnDisk(JournalOracle):
    """The leader of a term has votes from a majority, and each vote is on the voter's disk (Raft paper, 5.2)."""

    name = "votes on disk"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._given: dict[int, dict[str, str]] = {}  # term -> voter -> candidate
        self._checked: dict[str, int] = {}  # leader -> the latest term that it has won

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        self.store(host, [data for kind, data in records if kind == HARD_STATE])

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self.durable(host, [data for kind, data in records if kind == HARD_STATE])

    def durable(self, host: Host, records: list[bytes]) -> None:
        for data in records:
            candidate = data[8:].decode()
            if candidate:
                self._given.setdefault(TERM.unpack_from(data)[0], {})[host.name] = candidate

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role != "leader" or self._checked.get(host.name) == view.term:
            return  # checked only once a term, because the members may change after the election
        self._checked[host.name] = view.term
        votes = [voter for voter, candidate in self._given.get(view.term, {}).items() if candidate == host.name]
        voters = voters_of(view.membership)
        if not is_quorum(voters, votes):
            self.violated(
                f"{host.name} leads term {view.term} with the votes of {', '.join(votes) or 'nobody'}, which are no majority of "
                f"{' and of '.join(str(len(group)) for group in dict.fromkeys(voters))} voters",
                host.name,
            )


class AcknowledgementsKept(Oracle):
    """A node never denies an entry that it has acknowledged to the same leader in the same term. Only that leader could make the
    node remove the entry, but a leader never removes entries from its own log (paper, figure 3, leader append-only)."""

    name = "kept acknowledgements"
    listens: ClassVar[tuple[type, ...]] = (AppendEntriesReply,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._acknowledged: dict[tuple[str, str], tuple[int, int]] = {}  # (node, leader) -> (term, index)

    def formatted(self, host: Host) -> None:
        for other in self.world.names:
            self._acknowledged.pop((host.name, other), None)

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        self.formatted(host)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        if host.started_with_damage:
            self.formatted(host)

    def said(self, host: Host, dest: str, message: Any) -> None:
        term, index = self._acknowledged.get((host.name, dest), (0, 0))
        if message.success:
            if message.term > term or (message.term == term and message.index > index):
                self._acknowledged[host.name, dest] = (message.term, message.index)
        elif message.term == term and 0 < message.index <= index:
            self.violated(
                f"{host.name} denies index {message.index} to {dest} in term {term}, in which it acknowledged index {index}",
                host.name,
            )


class OwnTermCommits(Oracle):
    """A leader advances its commit index only to entries of its own term. This also commits the entries before them (paper,
    5.4.2)."""

    name = "commit rule"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._terms: dict[str, dict[int, int]] = {name: {} for name in world.names}
        """Node -> index -> term of the entry that the node has recorded there."""
        self._covered: dict[str, int] = dict.fromkeys(world.names, 0)
        """Node -> index of the node's newest snapshot."""
        self._known: dict[str, int] = {}
        """Leader -> its commit index at the last check."""

    def formatted(self, host: Host) -> None:
        self._terms[host.name] = {}

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        terms = self._terms[host.name]
        for kind, data in records:
            if kind == ENTRY:
                index, term = INDEX_AND_TERM.unpack_from(data)
                terms[index] = term
            elif kind == BASE:
                self._covered[host.name] = max(self._covered[host.name], INDEX_AND_TERM.unpack(data)[0])

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self._known.pop(host.name, None)
        self.recorded(host, records)

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role == "leader":
            self._known.setdefault(host.name, view.commit_index)
        else:
            self._known.pop(host.name, None)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        known = self._known.get(host.name)
        if known is None or host.replica is None:
            return
        view = host.replica.core.observe()
        if view.role != "leader" or view.commit_index <= known:
            return
        self._known[host.name] = view.commit_index
        term = self._terms[host.name].get(view.commit_index)
        if term is not None and term != view.term and view.commit_index > self._covered[host.name]:
            self.violated(
                f"{host.name} leads term {view.term} and advances its commit index to {view.commit_index}, an entry of term "
                f"{term}",
                host.name,
            )


class LaterTerms(Oracle):
    """A node that receives a later term enters it at once and stops leading (paper, 5.1, and figure 2, rules for all servers)."""

    name = "later terms"
    # Not included: vote and pre-vote requests, which nodes ignore while they hear a leader (thesis 4.2.3), and the messages for
    # linearizable reads, which are not part of the paper's protocol.
    hears: ClassVar[tuple[type, ...]] = (AppendEntries, AppendEntriesReply, InstallSnapshot, PreVoteReply, RequestVoteReply)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        before, replica = host.view, host.replica
        if before is not None and message.term <= before.term:
            return  # `replica.view` has the same term or a later one, but computing it takes longer
        if replica is None or message.term <= replica.view.term:
            return
        if type(message) is PreVoteReply and message.granted:
            return  # it names the term of the planned election, which no node has entered yet
        self.violated(
            f"{host.name} stays in term {replica.view.term}, though {sender} has told it of term {message.term} "
            f"({type(message).__name__})",
            host.name,
            sender,
        )


class CandidatesPersist(Oracle):
    """Within a term, a candidate becomes a follower only if another server has won the election (paper, 5.2). If candidates gave
    up because of each other, an election could fail although one of them has the votes of a majority."""

    name = "candidates persist"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._candidates: dict[str, tuple[int, int]] = {}
        """Candidate -> (number of its process, term)."""

    def changed(self, host: Host, view: CoreView) -> None:
        before = self._candidates.pop(host.name, None)
        if view.role == "candidate":
            self._candidates[host.name] = (host.life, view.term)
        elif view.role == "follower" and view.leader is None and before == (host.life, view.term):
            replica = host.replica
            if replica is not None and not (replica.quarantined or replica.stopping or view.rejoining):
                self.violated(f"{host.name} gives up as a candidate of term {view.term}, though nobody has won it", host.name)


MAX_REPEATS: Final = 40
"""How often a leader may send the same entries to a peer within `REPEATS_WITHIN_US`. A correct leader seldom needs more than
three times. If a link loses nearly all messages, the leader may send them at every heartbeat, that is, 20 times."""
REPEATS_WITHIN_US: Final = 1_000_000
"""Microseconds in which repeated entries are counted."""


class RepeatedEntries(Oracle):
    """A leader does not send the same entries to a peer again and again, for example while the peer's disk is full. On a real
    network they could take so much time that heartbeats come too late."""

    name = "repeated entries"
    listens: ClassVar[tuple[type, ...]] = (AppendEntries,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._sent: dict[tuple[str, str, int], int] = {}
        """(leader, peer, index before the first entry) -> how many messages with these entries were sent since `_since`."""
        self._since = 0

    def said(self, host: Host, dest: str, message: Any) -> None:
        if not message.entries:
            return
        now = self.world.timeline.now
        if now - self._since >= REPEATS_WITHIN_US:
            self._sent.clear()
            self._since = now
        what = (host.name, dest, message.prev_index)
        count = self._sent[what] = self._sent.get(what, 0) + 1
        if count > MAX_REPEATS:
            start = message.prev_index
            self.violated(
                f"{host.name} has sent the entries after index {start} to {dest} {count} times in less than a second", host.name
            )


class OwnInvariants(Oracle):
    """The core's own `check` methods pass after every turn. A real node does not call them."""

    name = "raft invariants"

    def acted(self, host: Host) -> None:
        replica = host.replica
        if replica is None:
            return
        core = replica.core
        if not isinstance(core, RaftCore):
            return
        try:
            core.state.check()
            if core.leading is not None:
                core.leading.check()
        except SafetyViolation as broken:
            self.violated(str(broken), host.name)


RULES: Final[tuple[type[Oracle], ...]] = (
    VotesOnDisk,
    AcknowledgementsKept,
    OwnTermCommits,
    LaterTerms,
    CandidatesPersist,
    RepeatedEntries,
    OwnInvariants,
)
