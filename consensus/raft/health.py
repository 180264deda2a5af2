"""Finds slow voters, and replaces a slow leader (an addition to Raft).

There is one rule, whatever the cause. Each voter compares every other one with itself, and calls it *slow* if that one would
take twice as long to commit a write (`consensus.raft.pulses`), and at least `Timing.slow` longer, for most of `PATIENCE` pulses.
If everybody is slow, nobody is slower. To be fair, the voter imagines itself in the other's place:

- with the other's work, done at its own pace, because a leader is busier than its followers;
- as far from a quorum as the other has always been, because distance is no fault;
- with a leader's load on its links (`consensus.raft.rehearsal`).

A follower that calls its leader slow *offers* to take over, and the leader hands over (`consensus.raft.handover`). But behind a
narrow link, the leader's request may wait for seconds, while its old messages keep the followers from an election. So a follower
whose offer stays unanswered requests votes as if it had been asked.

Only elections decide who leads, so a wrong verdict costs time, and cannot harm the log.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes
from consensus.raft.election import Election
from consensus.raft.messages import Echo, Pulse
from consensus.raft.persistent import PersistentState
from consensus.raft.pulses import SILENT_PULSES, WINDOW, Estimates, Link, remember, typical
from consensus.raft.reach import Domains
from consensus.raft.rehearsal import Rehearsal
from consensus.raft.replacements import Replacements
from consensus.raft.timing import SLOW_US, Timing

PATIENCE: Final = 14
"""A peer is called slow when it has been slower at this many more pulses than not, and until it has made up for them."""
SECOND_CHOICE_PULSES: Final = 4
"""A follower that is slow itself, or in a domain that is or was sick, offers this much later than the others."""
UNANSWERED_OFFERS: Final = 3
"""After this many offers, a follower no longer waits to be asked."""
PEERS_AT_FULL_RATE: Final = 8
"""With more peers, pulses become rarer, so that a server sends no more of them."""
DISTANCE_US: Final = 24 * 3600 * 1_000_000
"""A longer round trip that has lasted for this long counts as distance. The network may have been rebuilt."""


def _work_within(commit_time: int, pulse: Pulse) -> int:
    """Return how much of a voter's commit time its own work can explain. A round trip can meet that work twice: when its message
    is sent, and when the answer arrives."""
    return min(2 * pulse.busy, commit_time)


class Peer:
    """What a voter knows of another one."""

    __slots__ = ("distance", "distance_at", "is_slow", "is_slower", "link", "pulse", "silent_for", "suspicion")

    def __init__(self) -> None:
        self.link = Link()
        self.pulse: Pulse | None = None
        """Its latest pulse. None if it is silent, or runs a release that sends none."""
        self.silent_for = 0
        self.distance = NEVER
        """The shortest round trip to a quorum that it has had."""
        self.distance_at = 0
        self.is_slower = False
        """The result of the latest comparison."""
        self.suspicion = 0
        self.is_slow = False

    def compared(self, is_slower: bool) -> None:
        self.is_slower = is_slower
        self.suspicion = min(self.suspicion + 1, PATIENCE) if is_slower else max(self.suspicion - 1, 0)
        if self.suspicion in (0, PATIENCE):
            self.is_slow = self.suspicion == PATIENCE

    def acquit(self) -> None:
        self.is_slower, self.suspicion, self.is_slow = False, 0, False


class Health:
    """A server's part in the comparison. It does nothing if `Timing.pulse` is 0."""

    def __init__(
        self, state: PersistentState, election: Election, timing: Timing, placement: Mapping[NodeId, str], rng: random.Random
    ) -> None:
        self._state = state
        self._election = election
        self._timing = timing
        self._placement = placement
        self._rng = rng
        self._peers: dict[NodeId, Peer] = {}
        self._domains = Domains(state.log.membership, placement, timing.commit_domains)
        self._syncs: list[int] = []
        self._replacements = Replacements()
        self._term = 0
        self._last_leader: NodeId | None = None  # it may still lead, even if its heartbeats are overdue
        self._ready_for = 0  # for how many pulses this server could have offered to take over
        self._offers = 0
        self.rehearsal = Rehearsal()
        self.busy, self.pace = 0, 1
        """See `consensus.core.WeighsLoad`."""
        self.slow: set[NodeId] = set()
        """The voters that somebody calls slow. This server may be among them."""
        self.deadline = NEVER
        """When `tick` must be called."""

    def start(self, now: int) -> None:
        if self._timing.pulse:
            self.deadline = now

    def on_pulse(self, sender: NodeId, pulse: Pulse, out: Out) -> None:
        out.now.append((sender, Echo(pulse.sent_at)))
        peer = self._peers.get(sender)
        if peer is not None:
            peer.pulse, peer.silent_for = pulse, 0
            if pulse.replaces in self._domains.of:
                self._replacements.offered(pulse.term, self._domains.of[pulse.replaces])

    def on_echo(self, sender: NodeId, echo: Echo, now: int) -> None:
        peer = self._peers.get(sender)
        if peer is not None:
            peer.link.echoed(echo.sent_at, now)

    def is_shunned(self, node: NodeId) -> bool:
        """Return whether this voter should lead only if no other can: it is slow, or a leader in its domain lately was."""
        if not self._timing.slow:
            return False
        return node in self.slow or self._replacements.is_banned(self._domains.of.get(node, node))

    def round_trips(self) -> dict[NodeId, int]:
        """Return peer -> the shortest of the latest round trips to it."""
        return {name: peer.link.shortest() for name, peer in self._peers.items() if peer.link.shortest() != NEVER}

    def tick(self, now: int, out: Out) -> bool:
        """Compare the voters, and send each a pulse. Returns True if this server must take over without being asked."""
        state, leader = self._state, self._election.leader
        self._update_peers()
        interval = self._timing.pulse * max(len(self._peers), PEERS_AT_FULL_RATE) // PEERS_AT_FULL_RATE
        # At fixed intervals, the pulses could always miss a disturbance that repeats, such as a container's CPU quota.
        self.deadline = now + 2 * interval // 3 + self._rng.randrange(2 * interval // 3 + 1)

        own = self._measure(interval, now)
        pulses = {name: peer.pulse for name, peer in self._peers.items() if peer.pulse is not None}
        pulses[state.node] = own
        estimates = Estimates(pulses, state.log.membership, self._domains)
        self._compare(own, estimates, now)
        padding = self._rehearse(estimates, interval, now)

        self._last_leader = leader or self._last_leader
        unproven = None if self.rehearsal.passed else self._last_leader
        own.slow = [name for name, peer in self._peers.items() if peer.is_slow and name != unproven]
        self.slow = {name for pulse in pulses.values() for name in pulse.slow}
        self._replacements.tick(leader_is_well=leader is not None and leader not in self.slow)
        self._election.is_slow = state.node in self.slow and self._timing.slow > 0
        round_trip = estimates.quorum_time(state.node, self.round_trips())
        self._election.round_trip = 0 if round_trip == NEVER else round_trip
        self._offer(own, now)

        padded = replace(own, padding=padding) if padding else own
        for name, peer in self._peers.items():
            peer.link.sent(now)
            out.now.append((name, own if name == leader else padded))
        return self._offers > UNANSWERED_OFFERS

    def _update_peers(self) -> None:
        """Follow a change of the voters, and forget the pulses of those that have fallen silent."""
        state = self._state
        voters = state.log.membership.voters
        takes_part = state.node in voters and not state.conflict_index
        names = [name for name in voters if name != state.node] if takes_part else []
        if names != list(self._peers):
            self._peers = {name: Peer() for name in names}  # other voters make other quorums, at other distances
        self._domains = Domains(state.log.membership, self._placement, self._timing.commit_domains)
        for name, peer in self._peers.items():
            peer.silent_for += 1
            # A leader whose entries still arrive has not failed, even if its pulses are stuck behind them.
            leads = name == self._election.leader and peer.pulse is not None and peer.pulse.term == state.term
            if peer.silent_for > SILENT_PULSES and not leads:
                peer.pulse = None

    def _measure(self, interval: int, now: int) -> Pulse:
        """Return this server's next pulse, still without its verdicts."""
        # A single slow write must leave the window before it has used up the patience, even if no other write follows.
        remember(self._syncs, self._state.sync_time(now - WINDOW * interval, now))
        answering = [name for name, peer in self._peers.items() if peer.link.answers]
        return Pulse(
            term=self._state.term,
            sent_at=now,
            peers=answering,
            round_trips=[self._peers[name].link.typical(now) for name in answering],
            sync=typical(self._syncs),
            busy=self.busy,
            pace=self.pace,
            slow=[],
            replaces="",
            padding=b"",
            latest_sync=self._state.sync_time(now - WINDOW * interval, now),
        )

    def _compare(self, own: Pulse, estimates: Estimates, now: int) -> None:
        own_time = estimates.commit_time(self._state.node)
        margin = self._timing.slow or SLOW_US
        for name, peer in self._peers.items():
            pulse = peer.pulse
            its_time = NEVER if pulse is None else estimates.commit_time(name)
            is_cut_off = its_time == NEVER and name != self._election.leader
            if pulse is None or is_cut_off or own_time == NEVER:
                peer.acquit()
                continue
            distance = estimates.distance(name)
            if distance <= peer.distance or now - peer.distance_at > DISTANCE_US:
                peer.distance, peer.distance_at = distance, now
            its_work = _work_within(its_time, pulse) * own.pace // max(pulse.pace, 1)
            more_work = max(its_work - _work_within(own_time, own), 0)
            in_its_place = max(own_time, peer.distance + own.sync) + more_work
            peer.compared(its_time > max(2 * in_its_place, in_its_place + margin))

    def _rehearse(self, estimates: Estimates, interval: int, now: int) -> bytes:
        """Test this server's links while its leader seems slow. Returns the padding for the next pulse."""
        node, leader = self._state.node, self._election.leader
        seems_slow = leader is not None and leader in self._peers and self._peers[leader].is_slow
        if not seems_slow or self._term != self._state.term:
            self._term = self._state.term
            self.rehearsal.reset()
        self.rehearsal.tick(node, {name: peer.link for name, peer in self._peers.items() if name != leader}, estimates)
        return self.rehearsal.padding(interval, estimates.distance(node), now) if seems_slow else b""

    def _offer(self, own: Pulse, now: int) -> None:
        """Offer in this pulse to take over, if the leader is slow and this server may."""
        node, leader = self._state.node, self._election.leader
        is_allowed = self._timing.slow > 0 and self._replacements.allows_offer(own.term) and self._election.can_succeed(now)
        if leader is None or leader not in own.slow or not is_allowed:
            self._ready_for = self._offers = 0
            return
        self._ready_for += 1
        sick_domain = self._domains.of[leader]
        is_second_choice = self._domains.of[node] == sick_domain or self.is_shunned(node)
        if is_second_choice and self._ready_for <= SECOND_CHOICE_PULSES:
            return
        if self._peers[leader].is_slower:
            sometimes("a follower offers to take over from a slow leader")
            self._offers += 1
            own.replaces = leader
            self._replacements.offered(own.term, sick_domain)
