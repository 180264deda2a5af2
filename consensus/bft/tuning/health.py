"""Lets an honest member find out that it is slow, so that it can give up its turns as a leader (an addition to Jolteon).

Every member sends every other one a `Probe` several times a second. The reply goes through both links and the peer's main loop,
and says how long the peer's disk takes for a write. The sum is the *response time*, which grows with whatever would delay a vote.
The time-outs follow that of the quickest quorum (`waits`).

H1  A member *suspects* a peer whose response time stays above twice the time in which a quorum responds, and at least
    `Timing.slow` above it. If everybody is slow, so is the quorum, and nobody is suspected. Probes name the suspects.
    A delay that long batches would cause on anybody's links is excused (`trials`).
H2  A member is *slow* when a quorum suspects it, and until those that still do so could all be faulty.

Byzantine members cannot make a healthy member slow. Most members of a quorum are honest, and each of these has measured on its
own link. Nor can they set the standard with quick replies, because the quorum that responds includes an honest peer.

Nobody can prove that a member is slow, so nobody takes its turns away. It stops proposing, and the schedule then passes it over
like a dead one (`rotation`). It still votes. The probes go on meanwhile, so it need not lead to find out that it is well again.
"""

from collections import Counter, deque
from typing import Final

from consensus.bft.messages import Probe, ProbeReply, Rejected
from consensus.bft.policy.trials import Trials
from consensus.bft.policy.waits import RESPONSES_A_ROUND
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes

WINDOW: Final = 16
"""A peer is judged by this many response times. What has not been renewed for this many probes is forgotten."""
OUTLIERS: Final = 1
"""This many of the longest response times cannot make a peer a suspect, because a healthy machine also stalls now and then."""
RECENT: Final = 4
"""Suspicion grows only if one of this many latest responses was late. A short disturbance stays in the window for longer."""
PATIENCE: Final = 8
"""A peer becomes a suspect when it has been slower at this many more probes than not."""
MAX_SUSPICION: Final = 24
"""A suspect is cleared when it has made up for the probes at which it was slower, but for at most this many."""
CONFIRMATIONS: Final = 2
"""Time-outs follow the shortest of this many latest responses, so that the end of a pause or a partition stretches nothing."""
PADDED_TURNS: Final = 3
"""Replies are as long as a block if each member has this many turns between two probes."""
PEERS_AT_FULL_RATE: Final = 8
"""With more peers, probes become rarer, so that a member sends no more of them."""
_INTERVAL_PERCENTS: Final = (100, 71, 127, 89, 113, 79, 121)
"""At equal intervals, the probes could always miss a disturbance that repeats, such as a container's CPU quota."""


class Peer:
    """What a member knows of another one. Times in microseconds."""

    def __init__(self) -> None:
        self.response_times: deque[int] = deque(maxlen=WINDOW)
        self.round_trips: deque[int] = deque(maxlen=WINDOW)
        """The response times without the time of a disk write."""
        self.latest_responses: deque[int] = deque(maxlen=CONFIRMATIONS)
        self.latest_writes: deque[int] = deque(maxlen=CONFIRMATIONS)
        """These two outlast a silence, because a narrow link is silent during each long message."""
        self.replied_at = 0
        """When the latest reply that counted arrived."""
        self.heard_at = 0
        """When any reply last arrived."""
        self.suspicion = 0
        self.is_suspect = False
        self.suspects = b""
        """The numbers of the members that it suspects."""
        self.probed_at = 0
        self.padding = b""
        """For the next reply to it."""

    def mean_time(self, outliers: int = 0) -> int:
        """Return the mean response time. A median would miss a lossy link, which is very late only now and then."""
        counted = sorted(self.response_times)[: len(self.response_times) - outliers]
        return sum(counted) // len(counted)

    def compare(self, quorum_time: int, margin: int) -> None:
        """Apply H1. A suspect must get well below the bound, so that the verdict does not flap for a peer that is near it."""
        allowed = max(quorum_time, margin)
        if self.is_suspect:
            is_slower = self.mean_time() - quorum_time > allowed // 2
        else:
            is_slower = self.mean_time(OUTLIERS) - quorum_time > allowed
        if not is_slower:
            self.suspicion = max(self.suspicion - 1, 0)
        elif max(list(self.response_times)[-RECENT:]) - quorum_time > allowed // 2:
            self.suspicion = min(self.suspicion + 1, MAX_SUSPICION)
        self.is_suspect = self.suspicion >= (1 if self.is_suspect else PATIENCE)

    def forget_before(self, oldest: int) -> None:
        """Forget a peer that has been silent since then. It has failed, and is not slow."""
        if self.probed_at < oldest:
            self.suspects = b""
        if self.heard_at < oldest:
            self.response_times.clear()
            self.round_trips.clear()
            self.suspicion, self.is_suspect = 0, False


class Health:
    """A member's part in the comparison. It sends no probes if `Timing.probe` is 0."""

    def __init__(self, ledger: Ledger, trials: Trials) -> None:
        self._node = ledger.node
        self._committee = ledger.committee
        self._timing = ledger.timing
        self._waits = ledger.waits
        self._trials = trials
        self._journal = ledger.journal
        self._peers = {name: Peer() for name in ledger.peers}
        self._interval = ledger.timing.probe * max(len(self._peers), PEERS_AT_FULL_RATE) // PEERS_AT_FULL_RATE
        self._probes = 0
        self._tree = ledger.tree
        self._height = 0
        """The committed height at the latest probe."""
        self.slow: list[NodeId] = []
        """The slow members (H2). This node may be among them."""
        self.sync_time = 0
        """How long the disks of the quickest quorum take for a write; 0 if no quorum answers."""
        self.response_time = 0
        """How long the quickest quorum takes to respond, or to receive a long batch; 0 if no quorum answers."""
        self.idle_write_time = 0
        """What this node reports about its disk if that has written nothing lately (`demand.disk_trials`)."""
        self.deadline = NEVER
        """When to call `tick`."""

    @property
    def stands_aside(self) -> bool:
        """Whether this member should leave the work of a leader to the others."""
        return self._timing.slow > 0 and self._node in self.slow

    def start(self, now: int) -> None:
        if self._interval and self._peers:
            self.deadline = now + self._interval
            self._waits.start(self._peers, now)

    def on_probe(self, sender: NodeId, message: Probe, now: int, out: Out) -> None:
        """Note whom the sender suspects, and reply. Raises Rejected."""
        if len(message.suspects) > len(self._peers):
            raise Rejected("a probe with more suspects than its sender has peers")
        peer = self._peers[sender]
        peer.suspects, peer.probed_at = message.suspects, now
        if self._journal.stalled(now, self._waits.stall):
            return  # this node cannot vote, so it must not count among the quickest quorum
        out.now.append((sender, ProbeReply(message.sent_at, self._write_time(now), peer.padding)))
        peer.padding = b""  # or a flood of short probes would cause one of long replies

    def _write_time(self, now: int) -> int:
        # In an idle cluster, one slow write must not be reported again and again.
        return self._journal.latest_write_time(since=now - self._waits.stretched(2 * self._interval)) or self.idle_write_time

    def on_reply(self, sender: NodeId, message: ProbeReply, now: int, out: Out) -> None:
        """Note a response time. Of probes that were under way together, only one counts, so that one stall is one outlier."""
        peer = self._peers[sender]
        if message.sent_at > now:
            return
        peer.heard_at = now
        self._waits.echoed(sender, message.sent_at, now)
        self._trials.echoed(sender, message.sent_at, now)
        if peer.replied_at < message.sent_at:
            peer.replied_at = now
            peer.round_trips.append(now - message.sent_at)
            peer.response_times.append(now - message.sent_at + message.write_time)
            peer.latest_responses.append(peer.response_times[-1])
            peer.latest_writes.append(message.write_time)

    def round_trips(self) -> dict[NodeId, int]:
        """Return peer -> the shortest of the latest round trips to it."""
        return {name: min(peer.round_trips) for name, peer in self._peers.items() if peer.round_trips}

    def tick(self, now: int, out: Out) -> None:
        """Judge the members, adapt the time-outs, and send each peer a probe."""
        self._probes += 1
        self.deadline = now + max(self._interval * _INTERVAL_PERCENTS[self._probes % len(_INTERVAL_PERCENTS)] // 100, 1)
        padding = self._padding()
        for peer in self._peers.values():
            peer.padding = padding
            peer.forget_before(now - WINDOW * self._interval)
        self._compare(now)
        response_time = self._measure_quorum(now)
        suspects = bytes([self._committee.members.index(name) for name, peer in self._peers.items() if peer.is_suspect])

        stood_aside = self.stands_aside
        self.slow = self._find_slow(suspects)
        if stood_aside != self.stands_aside:
            out.changed = True  # the node tells its clients
        if stood_aside and not self.stands_aside:
            sometimes("a member that was slow is well again")

        if self._trials.is_due(now):
            self._try_links(response_time, now, out)
        probe = Probe(now, suspects)
        out.now += [(name, probe) for name in self._peers]

    def _try_links(self, response_time: int, now: int, out: Out) -> None:
        """Begin a trial if it could lengthen the rounds, or if a peer is under suspicion. `response_time`: that of a quorum."""
        measured = [peer.round_trips for peer in self._peers.values() if peer.round_trips]
        lateness = max([self._trials.transfer_time(now)] + [max(times) - min(times) for times in measured])
        could_lengthen = lateness > response_time and RESPONSES_A_ROUND * lateness > self._timing.round
        if could_lengthen or any(peer.suspicion for peer in self._peers.values()):
            self._trials.begin(lateness, self.round_trips(), now, out)

    def _padding(self) -> bytes:
        """Return as many bytes as a block has, or fewer while blocks are rare, so that probes never crowd them out."""
        block = self._tree.committed.block
        blocks, self._height = block.height - self._height, block.height
        enough = PADDED_TURNS * len(self._committee.members)
        return bytes(len(block.encoded) * min(blocks, enough) // enough)

    def _compare(self, now: int) -> None:
        measured = [peer for peer in self._peers.values() if len(peer.response_times) > OUTLIERS]
        # This node is part of the quorum. Outliers count here, so that nobody is suspected when everybody stalls at random.
        times = sorted([0] + [peer.mean_time() for peer in measured])
        quorum = self._committee.quorum
        quorum_time = times[quorum - 1] if len(times) >= quorum else NEVER
        # On average, its own batches delay the replies of a healthy peer by half the time of one.
        margin = max(self._timing.margin, self._trials.transfer_time(now) // 2)
        for peer in measured:
            peer.compare(quorum_time, margin)

    def _measure_quorum(self, now: int) -> int:
        """Tell `waits` what the quickest quorum needs, and return its response time. This node counts with its own disk, because
        a quorum may need it."""
        measured = [peer for peer in self._peers.values() if peer.response_times and len(peer.latest_responses) == CONFIRMATIONS]
        own = self._write_time(now)
        responses = [min(peer.latest_responses) for peer in measured]
        response_time = self._of_quickest_quorum([own, *responses])
        self.response_time = max(response_time, self._trials.transfer_time(now)) if response_time else 0
        self._waits.measured(self.response_time, now)
        self.sync_time = self._of_quickest_quorum([own] + [min(peer.latest_writes) for peer in measured])
        return response_time

    def _of_quickest_quorum(self, times: list[int]) -> int:
        """Return the longest of the times of the quickest quorum; 0 if they are too few, because silence stretches nothing."""
        needed = self._committee.quorum
        return sorted(times)[needed - 1] if len(times) >= needed else 0

    def _find_slow(self, own_suspects: bytes) -> list[NodeId]:
        """Apply H2."""
        committee = self._committee
        accusers = Counter(own_suspects)
        for peer in self._peers.values():
            accusers.update(set(peer.suspects))
        slow = []
        for number, member in enumerate(committee.members):
            needed = committee.stop + 1 if member in self.slow else committee.quorum
            if accusers[number] >= needed:
                slow.append(member)
        return slow
