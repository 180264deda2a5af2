"""Oracles for a Raft node that has gone back in time: it notices that whenever a running node could tell it, never without
cause, and then stands aside until it has rejoined. What the nodes have recorded of each other plays no part here."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from consensus import wire
from consensus.core import CoreView, Record
from consensus.raft import Timing
from consensus.raft.extensions.probes import Echo, Pulse
from consensus.raft.messages import PreVoteReply, RequestVote
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import JournalOracle, Oracle
from sim.virtual.oracles.raft import RaftLog
from sim.virtual.oracles.raft_evidence import lacked_entry
from sim.virtual.oracles.raft_quorums import is_quorum, voters_of
from sim.virtual.records.damage import DiskCopy
from sim.virtual.records.observers import Forgotten

ROUND_TRIPS: Final = 3
"""A node has met a disk after this many probes, one after the other, were answered from it. The answers to the first two may be
overtaken by older ones."""
HEARTBEATS: Final = 16
"""A node must notice its older disk within this many heartbeats in which nothing disturbs it, its leader or their links. One is
enough, but a fault that has just ended may still delay messages."""
_LOOKS: Final = 5
"""How often the oracle looks during a heartbeat."""


@dataclass(slots=True)
class _Rollback:
    host: Host
    leader: Host
    term: int
    index: int
    noticed: bool = False
    undisturbed: int = 0
    """Looks in a row at which the node could have noticed."""


class RollbackAlarms(Oracle):
    """A node on an older copy of its disk reports `rolled_back` if the leader with its acknowledgements reaches it. No other node
    reports that. No node reports `log_conflict`: if a loss is excused, this oracle has stopped."""

    name = "rollback alarms"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._rollbacks: dict[str, _Rollback] = {}
        self._interval = 1 + world.plan.timing.get("heartbeat", Timing().heartbeat) // _LOOKS

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        if forgotten is None:
            del self._rollbacks[host.name]
            return
        leader, term, index = forgotten
        self._rollbacks[host.name] = rollback = _Rollback(host, self.world.hosts[leader], term, index)
        self._look(rollback)

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "log_conflict":
            self.violated(f"{host.name} reports that a leader contradicts its committed entry {fields['index']}", host.name)
        if name == "rolled_back":
            rollback = self._rollbacks.get(host.name)
            if rollback is None or fields["index"] > rollback.index:
                self.violated(f"{host.name} reports that an older disk took entry {fields['index']} from it; none did", host.name)
            rollback.noticed = True

    def _look(self, rollback: _Rollback) -> None:
        host, leader = rollback.host, rollback.leader
        # `Host.view` would not show that the leader has forgotten a removed member, and with it its acknowledgements.
        view = leader.replica.core.observe() if leader.replica is not None else None
        if rollback.noticed or self._rollbacks.get(host.name) is not rollback:
            return
        if view is None or view.role != "leader" or view.term != rollback.term or host.name not in view.match_index:
            return
        if rollback.index < view.first_index - 1:
            return  # the leader no longer knows the term of that entry
        undisturbed = self._can_send(host, leader) and self._can_send(leader, host)
        idle = host.replica is not None and not host.replica.busy  # its replies wait for its disk
        rollback.undisturbed = rollback.undisturbed + 1 if undisturbed and idle else 0
        if rollback.undisturbed > HEARTBEATS * _LOOKS:
            self.violated(
                f"{host.name} runs on an older copy of its disk, without entry {rollback.index}, which it had acknowledged to "
                f"{leader.name}. It has raised no alarm after {HEARTBEATS} heartbeats of that leader",
                host.name,
                leader.name,
            )
        self.world.timeline.after(self._interval, self._look, rollback)

    def _can_send(self, source: Host, dest: Host) -> bool:
        link = self.world.network.links[source.name, dest.name]
        prompt = source.turn_cost <= self._interval and source.paused_until <= self.world.timeline.now
        return prompt and not (link.cuts or link.conditions)


@dataclass(slots=True)
class _Meeting:
    """How well one process knows the disk that has outgrown its copy. Times are those of its own clock."""

    answered: set[int] = field(default_factory=set)
    """When it sent the probes that were answered from that disk."""
    round_trips: int = 0
    last_answer_at: int = -1


class RememberedDisks(Oracle):
    """A node that has met a disk after it was copied *knows* of the later disk, also after a blackout. The node on the copy
    notices as soon as one that knows sends it a probe, or speaks to it in an election. And a leader without the entries at risk
    is elected only if it needed no pre-vote of one that knows, which could have told the node before it voted."""

    name = "remembered disks"
    listens: ClassVar[tuple[type, ...]] = (Echo, Pulse, PreVoteReply, RequestVote)
    hears: ClassVar[tuple[type, ...]] = (Echo, Pulse, PreVoteReply, RequestVote)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._copy: DiskCopy | None = None
        self._is_restored = False
        self._has_noticed = False
        self._meetings: dict[str, _Meeting] = {}
        self._knowing: set[str] = set()
        self._evidence: set[tuple[str, bytes]] = set()
        """(sender, encoded message) of what those that know have sent to the restored node."""
        self._pre_votes: dict[tuple[str, int], list[str]] = {}
        """(candidate, term) -> the nodes whose pre-votes have reached it since the blackout."""

    def _present_copy(self) -> DiskCopy | None:
        copy = self.world.damage.copy
        if copy is not self._copy:
            self._copy, self._is_restored, self._has_noticed = copy, False, False
            self._meetings, self._knowing, self._evidence, self._pre_votes = {}, set(), set(), {}
        return copy

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        copy = self._present_copy()
        self._knowing.discard(host.name)
        self._is_restored = self._is_restored or (copy is not None and copy.node == host.name)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self._meetings.pop(host.name, None)
        if host.started_with_damage:
            self._knowing.discard(host.name)

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        copy = self._present_copy()
        if name == "rolled_back" and copy is not None and copy.node == host.name:
            self._has_noticed = True

    def said(self, host: Host, dest: str, message: Any) -> None:
        copy = self._present_copy()
        if copy is None or host.replica is None or self._has_noticed:
            return
        if self._is_restored:
            if host.name in self._knowing and dest == copy.node and type(message) is not Echo:
                self._evidence.add((host.name, wire.encode(message)))
            return

        # A node that is not writing has on its disk all that it knows.
        if host.replica.busy:
            return
        if type(message) is Echo and host.name == copy.node and (host.applied > copy.index or host.life != copy.life):
            self._meetings.setdefault(dest, _Meeting()).answered.add(message.sent_at)
        elif type(message) is Pulse and host.name in self._meetings and self._meetings[host.name].round_trips >= ROUND_TRIPS:
            self._knowing.add(host.name)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        copy = self._present_copy()
        if copy is None or host.replica is None:
            return
        if not self._is_restored:
            if type(message) is Echo and sender == copy.node:
                self._count_round_trip(host, message)
            return

        if type(message) is PreVoteReply and message.granted:
            self._pre_votes.setdefault((host.name, message.term), []).append(sender)
        if host.name != copy.node or self._has_noticed or (sender, wire.encode(message)) not in self._evidence:
            return
        view = host.replica.core.observe()
        if not (view.rolled_back_from or view.rejoining):
            kind = type(message).__name__
            text = f"{host.name} does not notice its older disk from a {kind} of {sender}, which has met the newer one"
            self.violated(text, host.name, sender)

    def _count_round_trip(self, host: Host, echo: Echo) -> None:
        meeting = self._meetings.get(host.name)
        if meeting is not None and echo.sent_at in meeting.answered and echo.sent_at > meeting.last_answer_at:
            meeting.round_trips += 1
            meeting.last_answer_at = host.clock.read(self.world.timeline.now)

    def changed(self, host: Host, view: CoreView) -> None:
        if not self._is_restored or lacked_entry(self.world, host, view) is None:
            return
        voters = [host.name, *self._pre_votes.get((host.name, view.term), [])]
        knowing = [name for name in voters if name in self._knowing]
        if knowing and not is_quorum(voters_of(view.membership), [name for name in voters if name not in knowing]):
            self.violated(
                f"{host.name} leads term {view.term} without committed entries, with the help of {knowing[0]}, which knew that "
                "a voter runs on an older copy of its disk",
                host.name,
                knowing[0],
            )


class SilentUntilRejoined(JournalOracle):
    """A node that says that it is rejoining neither votes nor campaigns, also after a restart. That ends only when it has an
    entry which was made after it got its older disk, and which a quorum of the others has on disk."""

    name = "silent until rejoined"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._old_entries: dict[str, set[tuple[int, int]]] = {}
        """Node -> (index, term) of all entries that existed when it was restored."""
        self._votes: dict[str, tuple[int, str | None]] = {}
        """Rejoining node -> its term and vote when it noticed."""
        self._must_remember: set[str] = set()
        """Rejoining nodes that have finished a write since they noticed."""

    def _log(self) -> RaftLog:
        return next(oracle for oracle in self.world.observers.oracles if isinstance(oracle, RaftLog))

    def restored(self, host: Host, forgotten: Forgotten | None) -> None:
        self._old_entries[host.name] = self._log().entries_so_far()
        self._votes.pop(host.name, None)
        self._must_remember.discard(host.name)

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        if host.name in self._votes:
            self.store(host, [None])

    def durable(self, host: Host, records: list[Any]) -> None:
        if host.name in self._votes:
            self._must_remember.add(host.name)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        if host.name not in self._must_remember or host.started_with_damage:
            self._votes.pop(host.name, None)

    def changed(self, host: Host, view: CoreView) -> None:
        name = host.name
        if name in view.rejoining:
            before = self._votes.setdefault(name, (view.term, view.voted_for))
            if view.role != "follower" or (view.voted_for is not None and (view.term, view.voted_for) != before):
                self.violated(f"{name} takes part in the election of term {view.term}, although it has not rejoined", name)
        elif name in self._votes:
            if not self._log().has_new_entry_of_others(name, view.commit_index, self._old_entries[name]):
                self.violated(f"{name} has rejoined without an entry that the others have committed since its start", name)
            self.world.count("rejoins")
            del self._votes[name]
            self._must_remember.discard(name)
