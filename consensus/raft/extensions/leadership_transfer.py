"""Leadership transfer (thesis 3.10): a leader asks another server to take over. Writes then pause for a few milliseconds, instead
of an election time-out. The thesis has the mechanism, `TimeoutNow`. The rest of this module decides when to use it, and for whom.

A leader hands over for these reasons, of which each of the first four outranks the next:

- It runs on battery power, so that its priority is 0. It thus hands over before the battery is empty.
- A follower calls it slow (`consensus.raft.extensions.slow_leader`).
- An operator has chosen another member.
- Another member has a higher priority.
- It is being removed or shut down, or it hears fewer power domains than a commit needs. Any priority above 0 is then enough.

The leader first finds out who could lead (`consensus.raft.extensions.survey`), unless it is shutting down. Then it stops
accepting proposals, and asks its successor to request votes at once. If no later term begins within a vote time-out, the leader
accepts proposals again. Only elections decide who leads, so a lost or late message does no harm.

If the leader lacks power domains and cannot reach the only suitable successor, it *makes way*: it steps down, and stays out of
elections for a while.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import NEVER, NodeId, Out, Refusal, RefusalCode
from consensus.marks import sometimes
from consensus.raft.election import FOLLOWER, Election
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.extensions.probes import Pulse
from consensus.raft.extensions.slow_leader.detector import SlownessDetector
from consensus.raft.extensions.survey import CanLead, Ping, Pong, Survey
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import Progress
from consensus.raft.timing import Timeouts
from consensus.wire import register

LONGEST_PAUSE: Final = 20
"""The pause between attempts grows to this many times `Timing.stall`, or to `Timing.settle` if that is longer. A failed attempt
can cost several election timeouts, and each server that is elected makes its own."""
CHOICE_TIMEOUTS: Final = 6
"""A leader tries for this many election timeouts to hand over to a chosen peer. That is enough for a survey and a request."""
IGNORED_SURVEYS: Final = 2
"""A peer that has been sent this many surveys, and has never answered one, is asked without an answer."""


@register(10)
@dataclass(slots=True)
class TimeoutNow:
    """The leader of `term` asks a follower to take over (thesis 3.10). `last_index` is that of the leader's last log entry. A
    follower that lacks this entry could not win, so it ignores the message. `pinned`: an operator has chosen the follower, so it
    keeps the leadership although another member has a higher priority."""

    term: int
    last_index: int
    pinned: bool = False


class LeadershipTransfer:
    """A server's part in transfers, as the leader or as its successor. `search` is None unless the server leads."""

    __slots__ = ("_election", "_eligibility", "_pinned_term", "_slowness", "_state", "_survey", "backoff", "search")

    def __init__(
        self, state: PersistentState, election: Election, eligibility: Eligibility, slowness: SlownessDetector, survey: Survey
    ) -> None:
        self._state = state
        self._election = election
        self._eligibility = eligibility
        self._slowness = slowness
        self._survey = survey
        self._pinned_term = 0  # the term for which an operator has chosen this server
        self.backoff = Backoff(election.timeouts)
        self.search: SuccessorSearch | None = None

    # ----------------------------------------------------------------------------------------- as the successor

    def accept(self, sender: NodeId, message: TimeoutNow, now: int) -> bool:
        """Handle a request to take over. Returns True if this server must now become a candidate."""
        state = self._state
        if message.term != state.term or self._election.leader != sender or self._election.role != FOLLOWER:
            sometimes("a request to take over is ignored: it comes from an earlier leader")
            return False
        if message.last_index > state.log.last_index:
            sometimes("a request to take over is ignored: the last entries have not arrived yet")
            return False
        if not self._eligibility.can_take_over(now):
            sometimes("a server does not take over: it cannot lead now")
            return False

        if message.pinned:
            self._pinned_term = state.term + 1
        return True

    # -------------------------------------------------------------------------------------------- as the leader

    def begin_term(self, peers: Mapping[NodeId, Progress]) -> None:
        """`peers`: the leader's own table, which it keeps up to date."""
        state = self._state
        self.search = SuccessorSearch(state, self._election.timeouts, self._eligibility, self._slowness, self.backoff, peers)
        self.search.pinned = self._pinned_term == state.term

    def end_term(self) -> None:
        self.search = None

    def why_refuse_proposal(self) -> Refusal | None:
        if self.search is None or self.search.successor is None:
            return None
        sometimes("a proposal is refused: another server is taking over")
        return Refusal(RefusalCode.NO_QUORUM, f"{self._state.node} is handing over leadership to {self.search.successor}")

    def tick(self, has_committed: bool, lacks_domains: bool, now: int, out: Out) -> bool:
        """Look for a better leader. Returns True if this one must make way. `has_committed`: an entry of its own term is
        committed. `lacks_domains`: it hears too few power domains to commit."""
        search = self.search
        if search is None or not (has_committed or lacks_domains):
            return False
        search.tick(lacks_domains, now, out)

        if lacks_domains and search.try_to_make_way(now):
            self._eligibility.made_way_at = now
            return True
        return False

    def awaits_successor(self, now: int) -> bool:
        """Return whether a leader that will be removed should wait for a transfer: a peer is ready, and no attempt has just
        failed. So it also waits while no peer is able to lead; without this leader, nothing could be written."""
        if self.search is None:
            return False
        return self.search.successor is not None or (now >= self.backoff.until and bool(self.search.ready_peers(0, now)))

    def hand_over_at_once(self, now: int, out: Out) -> None:
        """Ask the best peer to take over without a survey, because this server stops leading in any case."""
        if self.search is not None:
            for peer in self.search.ready_peers(0, now)[:1]:
                out.now.append((peer, TimeoutNow(self._state.term, self._state.log.last_index)))

    def on_pong(self, sender: NodeId, message: Pong, now: int, out: Out) -> None:
        if self.search is None:
            self._survey.on_pong(sender, message, now, out)
        elif message.term == self._state.term:
            self.search.answered(sender)
            if message.able:
                self.search.able(sender, now, out)

    def on_can_lead(self, sender: NodeId, message: CanLead, now: int, out: Out) -> None:
        if self.search is not None and message.term == self._state.term and message.node in self.search.peers:
            self.search.able(message.node, now, out)

    def on_probe(self, sender: NodeId, probe: Pulse, now: int, out: Out) -> None:
        """Accept a follower's offer to replace this leader, which it calls slow."""
        if self.search is not None and probe.replaces == self._state.node and probe.term == self._state.term:
            self.search.choose(sender, now, by_operator=False)
            self.search.able(sender, now, out)  # a quorum has just answered its bandwidth probe


class Backoff:
    """Spaces a server's attempts to hand over, because each stops writes for a moment. The pause doubles with each failure. It
    outlasts a term: a successor that fails has usually ended the leader's term, and the leader is elected again."""

    __slots__ = ("_asked", "_pause", "_paused_until", "_timeouts", "_timing")

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self._timing = timeouts.timing
        self._asked: NodeId | None = None
        self._pause = self._timing.stall
        self._paused_until = -NEVER

    @property
    def until(self) -> int:
        """No attempt begins before this time. It allows for the election that the last one may have begun."""
        return self._paused_until + self._timeouts.vote

    def attempt(self, successor: NodeId, now: int) -> None:
        """Note that an attempt begins. It counts as failed until `follows` says otherwise."""
        self._asked = successor
        self._paused_until = now + self._pause
        self._pause = min(2 * self._pause, max(LONGEST_PAUSE * self._timing.stall, self._timing.settle))

    def follows(self, leader: NodeId) -> None:
        """Note that this server has a new leader."""
        if leader == self._asked:
            self.reset()

    def reset(self) -> None:
        """Forget all failed attempts."""
        self._asked, self._pause, self._paused_until = None, self._timing.stall, -NEVER


class SuccessorSearch:
    """A leader's search for a better leader. `successor` is the member that it has asked to take over, else None."""

    __slots__ = (
        "_able", "_answered", "_asked_at", "_backoff", "_better_since", "_by_operator", "_chosen", "_chosen_until", "_due",
        "_eligibility", "_slowness", "_state", "_surveyed_at", "_surveys", "_timeouts", "_timing", "peers", "pinned", "successor",
    )  # fmt: skip

    def __init__(
        self,
        state: PersistentState,
        timeouts: Timeouts,
        eligibility: Eligibility,
        slowness: SlownessDetector,
        backoff: Backoff,
        peers: Mapping[NodeId, Progress],
    ) -> None:
        self._state = state
        self._timeouts = timeouts
        self._timing = timeouts.timing
        self._eligibility = eligibility
        self._slowness = slowness
        self._backoff = backoff
        self.peers = peers

        self._better_since: dict[NodeId, int] = {}
        """Peer that would be a better leader -> since when, without interruption."""
        self._due: list[NodeId] = []
        """Those of them that have been so for long enough, the best first."""
        self._able: dict[NodeId, int] = {}
        """Server -> when it was last reported that it could lead."""
        self._answered: set[NodeId] = set()
        """Peers that have ever answered a survey of this leader."""
        self._surveys: dict[NodeId, int] = {}
        """Peer -> how many surveys in a row it has been sent."""
        self._surveyed_at = -NEVER
        self._asked_at = 0
        """Since when the leader has been waiting for its successor."""
        self._chosen: NodeId | None = None
        self._chosen_until = 0
        self._by_operator = False
        self.pinned = False
        """Whether an operator has chosen this leader, so that a higher priority is no reason to hand over."""
        self.successor: NodeId | None = None

    def choose(self, peer: NodeId, now: int, *, by_operator: bool) -> None:
        """Hand over to this peer as soon as it is ready and able, whatever its priority."""
        self._chosen, self._by_operator = peer, by_operator
        self._chosen_until = now + CHOICE_TIMEOUTS * self._timeouts.election

    def on_operator_choice(self, successor: NodeId, now: int) -> Refusal | None:
        """See `consensus.core.MovesLeadership`."""
        node, voters = self._state.node, self._state.log.membership.successors
        if successor not in voters:
            raise ValueError(f"{successor[:100]!r} is not a voter; choose one of {', '.join(voters)}")
        if successor in self._slowness.slow and self._timing.slow:
            raise ValueError(f"{successor} is slow, and would be replaced at once; choose another node, or set slow_ms = 0")

        if successor == node:
            self.pinned = True
        elif successor in self.ready_peers(0, now):
            self.choose(successor, now, by_operator=True)
        elif successor in self.ready_peers(-1, now):
            raise ValueError(f"{successor} is on battery, a witness, in quarantine or shutting down; choose another node")
        else:
            return Refusal(RefusalCode.BUSY, f"{successor} does not answer, lags behind, or has a full disk", node)
        return None

    def tick(self, lacks_domains: bool, now: int, out: Out) -> None:
        """Ask the best peer that is able to take over, if it is better than this leader. Called at regular intervals.
        `lacks_domains`: this leader cannot commit, so every able peer is better."""
        if self.successor is not None:
            if now < self._asked_at + self._timeouts.vote:
                # The first message may have been lost, or may have arrived before the last entries.
                out.now.append((self.successor, self._request(self.successor)))
                return
            sometimes("a leader goes on: its successor was not elected in time")
            self.successor = None

        self._find_better_peers(lacks_domains, now)
        if now < self._backoff.until or not (self._due or lacks_domains):
            self._due, self._surveys = [], {}
            return

        for peer in self._due:
            # Surveys or their answers may be lost although the peer keeps up with the log. It is then asked all the same, unless
            # the reason is a lack of domains: if one is dark, a successor could not even answer reads.
            ignores_surveys = self._surveys.get(peer, 0) >= IGNORED_SURVEYS and peer not in self._answered
            cannot_say = ignores_surveys and not lacks_domains
            if cannot_say or self._is_able(peer, now):
                self._ask(peer, now, out)
                return

        if now >= self._surveyed_at + self._timeouts.election:
            self._surveyed_at = now
            surveyed = list(self.peers) if lacks_domains else self._due
            self._surveys = {peer: min(self._surveys.get(peer, 0) + 1, IGNORED_SURVEYS) for peer in surveyed}
            ping = Ping(self._state.term, survey=True)
            out.now += [(peer, ping) for peer in surveyed]

    def _find_better_peers(self, lacks_domains: bool, now: int) -> None:
        """Update `_better_since` and `_due`."""
        state, priority = self._state, self._eligibility.priority
        stays = state.node in state.log.membership.successors and not lacks_domains
        better = self.ready_peers(priority if stays else 0, now)

        # A leader on battery power takes any successor at once, because its power may fail at any moment. So does one that must
        # go.
        settle = self._timing.settle if priority and stays else 0
        if priority and stays:
            better = [peer for peer in better if not (self.pinned or self._slowness.is_shunned(peer))]

        if now >= self._chosen_until:
            self._chosen = None
        if self._chosen is not None and self._chosen in self.ready_peers(0, now):
            better, settle = [self._chosen], 0

        self._better_since = {peer: self._better_since.get(peer, now) for peer in better}
        self._due = [peer for peer in better if now - self._better_since[peer] >= settle]

    def answered(self, peer: NodeId) -> None:
        """Note that a peer has answered a survey."""
        self._answered.add(peer)

    def able(self, node: NodeId, now: int, out: Out) -> None:
        """Note that a server could lead. If it is the best choice, it is asked at once; others wait for the next `tick`."""
        self._able[node] = now
        if self._due and self._due[0] == node:
            self._ask(node, now, out)

    def try_to_make_way(self, now: int) -> bool:
        """Call this after `tick`, if the leader lacks power domains. Returns True if a server is able that `tick` could not ask.
        The leader must then step down, which counts as an attempt."""
        if self.successor is None and now >= self._backoff.until:
            for node in self._state.log.membership.voters:
                if node != self._state.node and self._is_able(node, now):
                    self._backoff.attempt(node, now)
                    return True
        return False

    def ready_peers(self, above: int, now: int) -> Sequence[NodeId]:
        """Return the voters with a priority above `above` that could take over immediately: they answer, have disk space, and
        lack only a few entries. Healthy ones come first, then the highest priority, then the longest log."""
        log = self._state.log
        found: list[tuple[bool, bool, int, int, int, NodeId]] = []
        for peer in log.membership.successors:
            progress = self.peers.get(peer)
            if (
                progress is not None
                and progress.priority > above
                and progress.is_near(log, log.last_index, now - self._timeouts.election)
            ):
                is_shunned = self._slowness.is_shunned(peer)
                is_slow = is_shunned and peer in self._slowness.slow
                found.append((is_slow, is_shunned, -progress.priority, -progress.match_index, len(found), peer))
        return [ranked[-1] for ranked in sorted(found)]

    def _is_able(self, node: NodeId, now: int) -> bool:
        return now - self._able.get(node, -NEVER) <= 2 * self._timeouts.election

    def _ask(self, peer: NodeId, now: int, out: Out) -> None:
        sometimes("a leader asks a member with a higher priority to take over")
        self.successor, self._due = peer, []
        self._asked_at = now
        self._backoff.attempt(peer, now)
        out.now.append((peer, self._request(peer)))

    def _request(self, peer: NodeId) -> TimeoutNow:
        return TimeoutNow(self._state.term, self._state.log.last_index, pinned=self._by_operator and peer == self._chosen)
