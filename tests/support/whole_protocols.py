"""Protocols with leases, changes of the members or no leader, as users write them. Each comes with and without a mistake."""

from dataclasses import dataclass, replace

from consensus.raft import RaftCore
from ridethrough import EntryKind, Role, reached_by_majority, register
from sim.examples.paxos import Paxos, Prepare

# ------------------------------------------------------------------------------------------------------------------ leases


class Leased(Paxos):
    """A follower promises nobody else anything for one election time-out after a heartbeat, and the leader reads alone for 80 %
    of that time. That is correct if no clock is off by more than a ninth."""

    def start(self, now, out):
        self.loyal_until, self.heartbeats = now + self.election_timeout, {}
        super().start(now, out)

    def receive(self, sender, message, now, out):
        if not (isinstance(message, Prepare) and now < self.loyal_until):
            super().receive(sender, message, now, out)

    def _on_accept(self, leader, message, now, out):
        self.loyal_until = now + self.election_timeout
        super()._on_accept(leader, message, now, out)

    def _follow(self, leader, now, out):
        self.heartbeats = {}
        super()._follow(leader, now, out)

    def _send_heartbeats(self, now, out):
        self.read_round += 1
        self.heartbeats = {number: at for number, at in self.heartbeats.items() if self._is_recent(at, now)}
        self.heartbeats[self.read_round] = now
        super()._send_heartbeats(now, out)

    def _is_recent(self, at, now):
        return now < at + 0.8 * self.election_timeout

    def read(self, token, now, out, lazy=False):
        confirmed = reached_by_majority([self.read_round, *(follower.read_round for follower in self.followers.values())])
        has_lease = any(number <= confirmed and self._is_recent(at, now) for number, at in self.heartbeats.items())
        if has_lease and self.chosen >= self.inherited:
            out.reads.append((token, self.chosen))
        else:
            super().read(token, now, out, lazy)


class LeasedWithinItsDrift(Leased):
    ridethrough_max_drift = 0.1


class LeasedBeyondItsDrift(Leased):
    ridethrough_max_drift = 0.2


class ForgetsItsLoyalty(Leased):
    def start(self, now, out):
        super().start(now, out)
        self.loyal_until = 0


class DriftInPercent(Leased):
    ridethrough_max_drift = 5


# ------------------------------------------------------------------------------------------------------ members and progress


class OwnRaft(RaftCore):
    """To the simulator this is somebody's protocol, whose cores happen to have `change_members` and `move_leadership`."""


class ChangesAtOnce(RaftCore):
    """It has no joint membership, and lets changes overlap."""

    def change_members(self, wanted, now, out):
        return self.propose([(EntryKind.MEMBERS, wanted.encode())], now, out)


class CommitsBeforeAMajority(RaftCore):
    """Once the members have changed, a leader commits whatever is on its own disk."""

    def persisted(self, ticket, now, out):
        super().persisted(ticket, now, out)
        if self.leading is not None and self.state.log.membership_index > 0:
            self.state.commit_to(self.observe().durable_index, out)


class OffersNoSnapshot(Paxos):
    def _offer_snapshot(self, peer, out):
        pass

    def snapshot_taken(self, meta, now, out):
        self.snapshot = meta
        self._drop_slots(meta.index)


class HasAnAttributeReceiving(Paxos):
    receiving = frozenset()


# --------------------------------------------------------------------------------------------------------------- no leader


@register(180)
@dataclass(slots=True)
class Forward:
    kinds: list[int]
    payloads: list[bytes]


class EverybodyTakesWrites(Paxos):
    """Seen from outside, it has no leader."""

    def observe(self):
        return replace(super().observe(), role="replica", leader=self.node)

    def propose(self, payloads, now, out):
        if self.role is Role.LEADER or self.leader is None:
            return super().propose(payloads, now, out)
        out.now.append((self.leader, Forward([int(kind) for kind, _ in payloads], [payload for _, payload in payloads])))
        return None

    def receive(self, sender, message, now, out):
        if not isinstance(message, Forward):
            super().receive(sender, message, now, out)
        elif self.role is Role.LEADER:
            self.propose(list(zip(message.kinds, message.payloads, strict=True)), now, out)
