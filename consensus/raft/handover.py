"""Planned changes of leadership (thesis 3.10). A leader hands over to a member with a higher priority, and to any member if it is
being removed, or if it cannot reach as many power domains as a commit needs.

Each node has a configured priority. While it runs on battery power, its priority is 0. So a leader that learns of a power failure
hands over before its battery is empty. Writes then pause for a few milliseconds instead of an election timeout. A leader that is
shut down hands over even to a member with a lower priority, but not to one with priority 0.

A leader also hands over to a follower that calls it slow (`consensus.raft.health`), and to one that an operator has chosen. The
reasons rank in this order: battery, slowness, the operator's choice, priority.

The leader first finds out who could lead (`consensus.raft.reach`). Then it stops accepting proposals, and asks its successor to
request votes immediately. If no later term begins within an election timeout, the leader accepts proposals again. Only elections
decide who leads, so a lost or late message does no harm.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes
from consensus.raft.health import Health
from consensus.raft.messages import Ping, TimeoutNow
from consensus.raft.persistent import PersistentState
from consensus.raft.progress import Progress
from consensus.raft.timeouts import Timeouts

LONGEST_PAUSE: Final = 20
"""The pause between attempts grows to this many times `Timing.stall`, or to `Timing.settle` if that is longer. A failed attempt
can cost several election timeouts, and each server that is elected makes its own."""
CHOICE_TIMEOUTS: Final = 6
"""A leader tries for this many election timeouts to hand over to a chosen peer. That is enough for a survey and a request."""
IGNORED_SURVEYS: Final = 2
"""A peer that has been sent this many surveys, and has never answered one, is taken to run a release that knows none."""


class Backoff:
    """Spaces a server's attempts to hand over, because each stops writes for a moment. It outlasts a term: a successor that fails
    has usually ended the leader's term, and the leader is elected again."""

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
        return self._paused_until + self._timeouts.ballot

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


class Handover:
    """A leader's search for a better leader. `successor` is the member that it has asked to take over, else None."""

    __slots__ = (
        "_able", "_answered", "_asked_at", "_backoff", "_better_since", "_by_operator", "_chosen", "_chosen_until", "_due",
        "_health", "_state", "_surveyed_at", "_surveys", "_timeouts", "_timing", "pinned", "successor",
    )  # fmt: skip

    def __init__(self, state: PersistentState, timeouts: Timeouts, backoff: Backoff, health: Health) -> None:
        self._health = health
        self._state = state
        self._timeouts = timeouts
        self._timing = timeouts.timing
        self._backoff = backoff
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

    def tick(self, peers: Mapping[NodeId, Progress], lacks_domains: bool, now: int, out: Out) -> None:
        """Ask the best peer that is able to take over, if it is better than this leader. Called at regular intervals.
        `lacks_domains`: this leader cannot commit, so every able peer is better."""
        state = self._state
        if self.successor is not None:
            if now < self._asked_at + self._timeouts.ballot:
                # The first message may have been lost, or may have arrived before the last entries.
                out.now.append((self.successor, self._request(self.successor)))
                return
            sometimes("a leader goes on: its successor was not elected in time")
            self.successor = None
        # A leader on battery power does not wait: its power may fail at any moment. Nor does one that must go.
        stays = state.node in state.log.membership.successors and not lacks_domains
        better = self.ready_peers(peers, state.priority if stays else 0, now)
        settle = self._timing.settle if state.priority and stays else 0
        if state.priority and stays:
            better = [peer for peer in better if not (self.pinned or self._health.is_shunned(peer))]
        if now >= self._chosen_until:
            self._chosen = None
        if self._chosen is not None and self._chosen in self.ready_peers(peers, 0, now):
            better, settle = [self._chosen], 0
        self._better_since = {peer: self._better_since.get(peer, now) for peer in better}
        self._due = [peer for peer in better if now - self._better_since[peer] >= settle]
        if now < self._backoff.until or not (self._due or lacks_domains):
            self._due, self._surveys = [], {}
            return
        for peer in self._due:
            # A node of a release without surveys never answers one. It is asked all the same, unless the reason is a lack of
            # domains: if one is dark, a successor could not even answer reads.
            ignores_surveys = self._surveys.get(peer, 0) >= IGNORED_SURVEYS and peer not in self._answered
            cannot_say = ignores_surveys and not lacks_domains
            if cannot_say or self._is_able(peer, now):
                self._ask(peer, now, out)
                return
        if now >= self._surveyed_at + self._timeouts.election:
            self._surveyed_at = now
            surveyed = list(peers) if lacks_domains else self._due
            self._surveys = {peer: min(self._surveys.get(peer, 0) + 1, IGNORED_SURVEYS) for peer in surveyed}
            ping = Ping(state.term, True)
            out.now += [(peer, ping) for peer in surveyed]

    def answered(self, peer: NodeId) -> None:
        """Note that a peer has answered a survey."""
        self._answered.add(peer)

    def able(self, node: NodeId, now: int, out: Out) -> None:
        """Note that a server could lead. If it is the best choice, it is asked at once; others wait for the next `tick`."""
        self._able[node] = now
        if self._due and self._due[0] == node:
            self._ask(node, now, out)

    def makes_way(self, now: int) -> bool:
        """Return whether a leader that lacks domains must step down, because a server that it cannot ask could commit. Call it
        after `tick`. If the result is True, this counts as an attempt."""
        if self.successor is None and now >= self._backoff.until:
            for node in self._state.log.membership.voters:
                if node != self._state.node and self._is_able(node, now):
                    self._backoff.attempt(node, now)
                    return True
        return False

    def is_expected(self, peers: Mapping[NodeId, Progress], now: int) -> bool:
        """Return whether a leader that will be removed should wait for a handover: a peer is ready, and no attempt has just
        failed. So it also waits while no peer is able to lead; without this leader, nothing could be written."""
        return self.successor is not None or (now >= self._backoff.until and bool(self.ready_peers(peers, 0, now)))

    def ask_last(self, peers: Mapping[NodeId, Progress], now: int, out: Out) -> None:
        """Ask the best peer to take over without a survey, because this server stops leading in any case."""
        for peer in self.ready_peers(peers, 0, now)[:1]:
            out.now.append((peer, TimeoutNow(self._state.term, self._state.log.last_index)))

    def ready_peers(self, peers: Mapping[NodeId, Progress], above: int, now: int) -> Sequence[NodeId]:
        """Return the voters with a priority above `above` that could take over immediately: they answer, have disk space, and
        lack only a few entries. Healthy ones come first, then the highest priority, then the longest log."""
        log = self._state.log
        found: list[tuple[bool, bool, int, int, int, NodeId]] = []
        for peer in log.membership.successors:
            progress = peers.get(peer)
            if (
                progress is not None
                and progress.priority > above
                and progress.is_near(log, log.last_index, now - self._timeouts.election)
            ):
                is_shunned = self._health.is_shunned(peer)
                is_slow = is_shunned and peer in self._health.slow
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
