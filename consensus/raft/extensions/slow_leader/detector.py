"""Finds slow voters, and offers to take over from a slow leader.

There is one rule, whatever the cause. With each probe, a voter compares every other one with itself. The other is *late* if it
would take twice as long to commit a write (`commit_times`), and at least `Timing.slow` longer. So if everybody is slow, nobody is
late. To be fair, the voter imagines itself in the other's place: as far from a quorum, because distance is no fault, and with the
other's work, because a leader is busier than its followers.

A peer is judged by the time that it costs. It runs up a *debt* while it is late, and pays it off far more slowly while it is not.
It is *slow* from when the debt reaches its limit until half of it is paid. So it makes no difference whether a node is late for
two seconds on end, or for one second in every four. A follower calls its leader slow only after a test of its own links
(`bandwidth_probe`).

A follower that calls its leader slow *offers* to take over, and the leader transfers the leadership. But behind a narrow link,
the leader's request may wait for seconds, while its old messages keep the followers from an election. So a follower whose offer
stays unanswered requests votes as if it had been asked.

Only elections decide who leads, so a wrong verdict costs time, and cannot harm the log.
"""

import random
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from consensus import quorum
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes
from consensus.patience import LONGEST_US
from consensus.raft.election import Election
from consensus.raft.extensions.commit_domains import CommitDomains
from consensus.raft.extensions.disk_speed import DiskSpeed
from consensus.raft.extensions.eligibility import Eligibility
from consensus.raft.extensions.probes import SILENT_PROBES, WINDOW, Echo, Link, Pulse
from consensus.raft.extensions.slow_leader.bandwidth_probe import BandwidthProbe
from consensus.raft.extensions.slow_leader.commit_times import CommitTimes
from consensus.raft.extensions.slow_leader.replacements import Replacements
from consensus.raft.persistent import PersistentState
from consensus.raft.records import Stamp
from consensus.raft.timing import SLOW_US

LATE_COST: Final = 6
"""What a late probe adds to a debt. Any other pays off 1, so the debt grows if a peer is late for over a seventh of the time."""
DEBT_LIMIT: Final = 14 * LATE_COST
"""With a node's default settings, this is run up in two seconds, and half of it is paid off in seven."""
SECOND_CHOICE_PROBES: Final = 4
"""A follower that is slow itself, or in a domain that is or was sick, offers this much later than the others."""
UNANSWERED_OFFERS: Final = 3
"""After this many offers, a follower no longer waits to be asked."""
NARROW_PROBES: Final = 40
"""A failed test of this server's links counts for this long, which spans the time to the next test."""
PEERS_AT_FULL_RATE: Final = 8
"""With more peers, probes become rarer, so that a server sends no more of them."""


def _work_within(commit_time: int, probe: Pulse) -> int:
    """Return how much of a voter's commit time its own work can explain. A round trip can meet that work twice: when its message
    is sent, and when the answer arrives."""
    return min(2 * probe.busy, commit_time)


class Peer:
    """What a voter knows of another one."""

    __slots__ = ("debt", "is_slow", "least_debt", "link", "probe", "probes", "silent_for")

    def __init__(self) -> None:
        self.link = Link()
        self.probe: Pulse | None = None
        """Its latest probe. None if it is silent, or has sent none yet."""
        self.probes = 0  # how many have arrived
        self.silent_for = 0
        self.debt = 0
        self.least_debt = 0
        """While it is slow: what would be left of its debt if it had not been late since the debt was last at its limit."""
        self.is_slow = False


class SlownessDetector:
    """Sends a server's probes, and compares the voters. It does nothing if `Timing.pulse` is 0."""

    def __init__(
        self,
        state: PersistentState,
        election: Election,
        eligibility: Eligibility,
        disk_speed: DiskSpeed,
        commit_domains: CommitDomains,
        rng: random.Random,
    ) -> None:
        self._state = state
        self._election = election
        self._timing = election.timeouts.timing
        self._eligibility = eligibility
        self._disk_speed = disk_speed
        self._commit_domains = commit_domains
        self._rng = rng

        self._started_at = 0
        self._peers: dict[NodeId, Peer] = {}
        self._domains = commit_domains.current()  # of the voters in `_peers`
        self._replacements = Replacements()
        self._last_leader: NodeId | None = None  # it may still lead, even if its heartbeats are overdue
        self._ready_for = 0  # for how many probes this server could have offered to take over
        self._offers = 0
        self.bandwidth = BandwidthProbe()
        self.narrow_until = 0
        """Until then, this server's links are known to be too narrow for the load, like those of its late leader."""
        self.busy, self.pace = 0, 1
        """See `consensus.core.WeighsLoad`."""
        self.slow: set[NodeId] = set()
        """The voters that somebody calls slow. This server may be among them."""
        self.deadline = NEVER
        """When `tick` must be called."""

    def start(self, now: int) -> None:
        self._started_at = now
        if self._timing.pulse:
            self.deadline = now

    def on_probe(self, sender: NodeId, probe: Pulse, stamp: Stamp | None, now: int, out: Out) -> None:
        out.now.append((sender, Echo(probe.sent_at, self.sync_time(now), stamp)))
        peer = self._peers.get(sender)
        if peer is not None:
            peer.probe, peer.silent_for = probe, 0
            peer.probes += 1
            peer.link.probed(probe.sent_at, now)
            if probe.replaces in self._domains.of:
                self._replacements.offered(probe.term, self._domains.of[probe.replaces])

    def on_echo(self, sender: NodeId, echo: Echo, now: int, out: Out) -> None:
        peer = self._peers.get(sender)
        if peer is None or not self._started_at <= echo.sent_at <= now:
            return  # the probe may be from before a restart, and so from another clock
        if echo.sent_at != self.bandwidth.sent_at or sender == self.bandwidth.leader:
            peer.link.echoed(echo, now)
        elif peer.link.answers:
            self.bandwidth.echoed(sender, max(now - echo.sent_at - peer.link.shortest(), 0))

    def sync_time(self, now: int) -> int:
        """Return how long this server's latest write has taken, or the one in progress so far. A pause between writes does not
        show that a disk has recovered, and on a narrow link the next entry may take many seconds to arrive."""
        return self._disk_speed.sync_time(now - LONGEST_US, now)

    def has_written_lately(self, now: int) -> bool:
        return self._disk_speed.sync_time(now - WINDOW * self._timing.pulse, now) > 0

    def is_shunned(self, node: NodeId) -> bool:
        """Return whether this voter should lead only if no other can: it is slow, or a leader in its domain lately was."""
        if not self._timing.slow:
            return False
        return node in self.slow or self._replacements.is_banned(self._domains.of.get(node, node))

    def links(self) -> dict[NodeId, Link]:
        return {name: peer.link for name, peer in self._peers.items()}

    def lateness(self, node: NodeId) -> int:
        """Return `Link.lateness`, or 0 if the node is no voter."""
        peer = self._peers.get(node)
        return 0 if peer is None else peer.link.lateness

    def round_trips(self) -> dict[NodeId, int]:
        """Return peer -> the shortest of the latest round trips to it."""
        return {name: peer.link.shortest() for name, peer in self._peers.items() if peer.link.answers}

    def tick(self, now: int, out: Out) -> bool:
        """Compare the voters, and send each a probe. Returns True if this server must take over without being asked."""
        state, leader = self._state, self._election.leader
        self._last_leader = leader or self._last_leader
        interval = self._timing.pulse * max(len(self._peers), PEERS_AT_FULL_RATE) // PEERS_AT_FULL_RATE
        # At fixed intervals, the probes could always miss a disturbance that repeats, such as a container's CPU quota.
        self.deadline = now + 2 * interval // 3 + self._rng.randrange(2 * interval // 3 + 1)
        stuck = self._stuck_leader(interval, now)
        self._update_peers(stuck, now)

        own = self._measure(interval, now)
        probes = {name: peer.probe for name, peer in self._peers.items() if peer.probe is not None}
        probes[state.node] = own
        estimates = CommitTimes(probes, state.log.membership, self._domains)
        times = {name: NEVER if name == stuck else estimates.commit_time(name) for name in probes}
        for name, peer in self._peers.items():
            self._judge(name, peer, own, times, estimates, now)
        padding = self._probe_bandwidth(probes, times, estimates, interval, now)

        own.slow = [name for name, peer in self._peers.items() if peer.is_slow and peer.probe is not None]
        self.slow = {name for probe in probes.values() for name in probe.slow}
        self._replacements.tick()
        self._election.goes_last = state.node in self.slow and self._timing.slow > 0
        self._offer(own, now)

        padded = replace(own, padding=padding) if padding else own
        for name, peer in self._peers.items():
            peer.link.sent()
            out.now.append((name, own if name == self._last_leader else padded))
        return self._offers > UNANSWERED_OFFERS

    def _stuck_leader(self, interval: int, now: int) -> NodeId | None:
        """Return the leader if its entries still arrive, but its probes are stuck behind them. It has not failed then."""
        leader = self._election.leader
        peer = self._peers.get(leader or "")
        if peer is None or peer.probe is None or peer.probe.term != self._state.term:
            return None
        is_heard = now - self._election.heard_leader_at <= 2 * interval
        return leader if is_heard and peer.silent_for > 2 else None

    def _update_peers(self, stuck: NodeId | None, now: int) -> None:
        """Follow a change of the voters, and forget the probes of those that have fallen silent."""
        state = self._state
        voters = state.log.membership.voters
        # A learner gets no probes, so it judges nobody. But it sends some, because its time-outs follow their echoes.
        takes_part = state.node in state.log.membership.names and not state.conflict_index
        self._peers = {name: self._peers.get(name) or Peer() for name in voters if takes_part and name != state.node}
        self._domains = self._commit_domains.current()

        ways = {name: peer.link.distance for name, peer in self._peers.items()} | {state.node: 0}
        for name, peer in self._peers.items():
            peer.silent_for += 1
            if peer.silent_for > SILENT_PROBES and name != stuck:
                peer.probe = None
            # Only at first, or the two ends would remind each other for ever of a distance that has changed.
            if peer.probe is not None and peer.probes <= SILENT_PROBES:
                peer.link.inherit_distance(peer.probe, ways, now)

    def _measure(self, interval: int, now: int) -> Pulse:
        """Return this server's next probe, still without its verdicts."""
        links = {name: peer.link for name, peer in self._peers.items() if peer.link.answers}
        return Pulse(
            term=self._state.term,
            sent_at=now,
            peers=list(links),
            round_trips=[link.latest() for link in links.values()],
            # A single slow write must be forgotten long before the debt reaches its limit, even if no other write follows.
            sync=self._disk_speed.sync_time(now - WINDOW * interval // 2, now),
            busy=self.busy,
            pace=self.pace,
            slow=[],
            replaces="",
            padding=b"",
            distances=[link.distance for link in links.values()],
            received_bytes=self.bandwidth.peak_bytes(),
            stamps=self._election.stamps,
        )

    def _judge(self, name: NodeId, peer: Peer, own: Pulse, times: Mapping[NodeId, int], estimates: CommitTimes, now: int) -> None:
        """Compare a peer with this server, and update its debt. `times`: voter that is heard -> its commit time."""
        own_time, its_time = times[self._state.node], times.get(name, NEVER)
        is_cut_off = its_time == NEVER and name != self._election.leader
        if not peer.is_slow:
            peer.least_debt = 0
        else:
            peer.least_debt = DEBT_LIMIT if peer.debt == DEBT_LIMIT else peer.least_debt - 1

        is_late = False
        if peer.probe is not None and not is_cut_off and own_time != NEVER:
            if self._is_later(own_time, its_time):
                # This server has its bad moments too. Where everybody has them, nobody must run up a debt by chance.
                # But they do not clear a slow peer, whose sickness may only pause.
                peer.debt = max(peer.debt - 2 * LATE_COST, peer.least_debt)
            elif self._is_later(its_time, own_time):
                its_work = _work_within(its_time, peer.probe) * own.pace // max(peer.probe.pace, 1)
                more_work = max(its_work - _work_within(own_time, own), 0)
                distance = 0 if its_time == NEVER else estimates.distance(name)
                # The last write counts however old it is, because a disk that is idle need not be quick.
                in_its_place = max(own_time, distance + self._disk_speed.sync_time(0, now)) + more_work
                is_late = self._is_later(its_time, in_its_place)
        peer.debt = min(peer.debt + LATE_COST, DEBT_LIMIT) if is_late else max(peer.debt - 1, 0)

        # On links with jitter, a healthy peer is late now and then, so it could take very long to pay all of its debt.
        if peer.debt <= DEBT_LIMIT // 2:
            peer.is_slow = False
        elif peer.debt == DEBT_LIMIT and name != self._last_leader:
            peer.is_slow = True

    def _is_later(self, time: int, other: int) -> bool:
        return time // 2 > other and time - other > (self._timing.slow or SLOW_US)

    def _probe_bandwidth(
        self, probes: Mapping[NodeId, Pulse], times: Mapping[NodeId, int], estimates: CommitTimes, interval: int, now: int
    ) -> bytes:
        """Test this server's links if its leader's debt is at the limit, and call the leader slow when a quorum has answered in
        time. Returns the padding for the next probe."""
        bandwidth, leader = self.bandwidth, self._last_leader or ""
        if bandwidth.leader in self._peers and estimates.quorum_time(self._state.node, bandwidth.quick) != NEVER:
            peer = self._peers[bandwidth.leader]
            peer.debt, peer.is_slow, bandwidth.leader = DEBT_LIMIT, True, ""

        if leader not in self._peers or self._peers[leader].is_slow or self._peers[leader].debt < DEBT_LIMIT:
            return b""
        if bandwidth.leader == leader:  # the test before this one has failed
            self.narrow_until = now + NARROW_PROBES * interval
        self._peers[leader].debt = 0  # so that a test which fails is not repeated at once
        return bandwidth.begin(leader, times[leader], probes.values(), interval, now)

    def _hears_quorum(self) -> bool:
        """Return whether a quorum still answers. The probes behind a verdict may be older than a partition."""
        answering = [name for name, peer in self._peers.items() if peer.link.is_fresh]
        return quorum.is_quorum(self._state.log.membership.quorums, [self._state.node, *answering])

    def _offer(self, own: Pulse, now: int) -> None:
        """Offer in this probe to take over, if the leader is slow and this server may."""
        node, leader = self._state.node, self._election.leader
        is_allowed = self._timing.slow > 0 and self._replacements.allows_offer(own.term) and self._eligibility.can_take_over(now)
        if leader is None or leader not in own.slow or not is_allowed or not self._hears_quorum():
            self._ready_for = self._offers = 0
            return

        self._ready_for += 1
        sick_domain = self._domains.of[leader]
        is_second_choice = self._domains.of[node] == sick_domain or self.is_shunned(node)
        if is_second_choice and self._ready_for <= SECOND_CHOICE_PROBES:
            return

        if self._peers[leader].debt > DEBT_LIMIT - LATE_COST:  # or else it may have recovered
            sometimes("a follower offers to take over from a slow leader")
            self._offers += 1
            own.replaces = leader
            self._replacements.offered(own.term, sick_domain)
