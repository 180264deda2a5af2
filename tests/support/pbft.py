"""PBFT's change of view (Castro and Liskov, OSDI 1999), and subclasses with one bug each. Only one height is open at a time.

Blocks, votes, reads and catching up are those of `tendermint/protocol.py`, so a prepare is called a prevote, and a view a round.
But there are no locks, and a leader stays until members give it up. They then report their certificates, and the next leader
must carry the newest prepared block into its view.
"""

from dataclasses import dataclass
from functools import lru_cache

import msgpack

from consensus.sendable import Unsendable, as_received
from ridethrough import NEVER, register
from tests.support.tendermint import protocol as base
from tests.support.tendermint.protocol import PRECOMMIT, PREVOTE, Certificate, Proposal, Tendermint, fields_of, id_of

VIEW_CHANGE, NEW_VIEW = 7, 8  # further kinds of records


@register(207)
@dataclass(slots=True)
class ViewChange:
    """`certificates`: the sender's last decision, and what it has prepared since."""

    round: int
    signer: str
    certificates: list[bytes]
    signature: bytes


@register(208)
@dataclass(slots=True)
class NewView:
    """`carried`: the ids of the prepared blocks that must be proposed again."""

    round: int
    changes: list[bytes]
    carried: list[bytes]
    signature: bytes


def packed(message):
    return msgpack.packb(fields_of(message))


@lru_cache
def _unpacked(cls, item):
    return as_received(cls(*msgpack.unpackb(item)), untrusted=True)


def unpacked(cls, items):
    return [_unpacked(cls, item) for item in items]


class Pbft(Tendermint):
    round = failed_views = 0
    new_view = None
    decided_before = 0  # the highest decision that `new_view` reports

    def __init__(self, seat, rng):
        super().__init__(seat, rng)
        self.changes = {}  # member -> its latest view change

    def _reset_height(self):
        round = self.round
        super()._reset_height()
        self.round, self.failed_views = round, 0

    def proposer(self, round):
        return self.members[round % len(self.members)]

    def observe(self):
        return self.seat.view(round=self.round, leader=self.proposer(self.round), commit_index=self.last_index)

    def recover(self, records, snapshot):
        super().recover(records, snapshot)
        for kind, data in self.journal:
            if kind == VIEW_CHANGE:
                [self.changes[self.seat.node]] = unpacked(ViewChange, [data])
            elif kind == NEW_VIEW:
                self._keep_new_view(*unpacked(NewView, [data]))

    def receive(self, sender, message, now, out):
        if isinstance(message, ViewChange) and self._passes(self.is_valid_change, message):
            known = self.changes.get(sender)
            if message.signer == sender and (known is None or known.round < message.round):
                self.changes[sender] = message
            elif self._is_in_view() and self.new_view is not None:
                out.wait.append((sender, self.new_view))
        elif isinstance(message, NewView) and self._awaits(message.round) and self._passes(self.is_valid_new_view, message):
            self._enter(message, now, out)
        super().receive(sender, message, now, out)

    # ---------------------------------------------------------------------------------------------------------------- checks

    def _passes(self, check, message):
        try:
            return check(message)
        except Unsendable, ValueError, TypeError:  # malformed bytes
            return False

    def statement(self, message):
        return msgpack.packb([type(message).__name__, *fields_of(message)[:-1]])

    def is_proven(self, claim):
        statement = base.vote_statement(claim.step, claim.height, claim.round, id_of(claim))
        return self._quorum_signed(statement, claim.signers, claim.signatures)

    def is_valid_change(self, change):
        claims = unpacked(Certificate, change.certificates)
        if any(claim.step == PREVOTE and claim.round >= change.round for claim in claims):
            return False
        return all(map(self.is_proven, claims)) and self.seat.verify(change.signer, self.statement(change), change.signature)

    def has_quorum(self, changes):
        return len({change.signer for change in changes}) >= self.quorum

    def is_complete(self, carried, expected):
        return carried == expected

    def is_valid_new_view(self, view):
        changes = unpacked(ViewChange, view.changes)
        if not self.has_quorum(changes) or not all(one.round == view.round and self.is_valid_change(one) for one in changes):
            return False
        if not self.is_complete(view.carried, [id_of(one) for one in self._reported(changes)[1]]):
            return False
        return self.seat.verify(self.proposer(view.round), self.statement(view), view.signature)

    def _reported(self, changes):
        """Return the highest decided height, and a list with the newest block that was prepared after it, if there is one."""
        claims = [claim for change in changes for claim in unpacked(Certificate, change.certificates)]
        decided = max((claim.height for claim in claims if claim.step == PRECOMMIT), default=0)
        prepared = [claim for claim in claims if claim.height == decided + 1]
        return decided, sorted(prepared, key=lambda claim: claim.round)[-1:]

    # ----------------------------------------------------------------------------------------------------------------- views

    def _is_in_view(self):
        return self.round == (self.new_view.round if self.new_view else 0)

    def _awaits(self, round):
        return round > self.round or (round == self.round and not self._is_in_view())

    def _keep_new_view(self, view):
        self.new_view = view
        self.decided_before, self.prepared_before = self._reported(unpacked(ViewChange, view.changes))

    def _enter(self, view, now, out):
        self.round = view.round
        self._write(base.ROUND, view.round, out)
        self._write(NEW_VIEW, fields_of(view), out)
        self._keep_new_view(view)
        self._start_round(view.round, now, out)

    def _start_round(self, round, now, out):
        """Begin a later round, or only set the timers for a new height."""
        if round > self.round:
            self.round = round
            self.failed_views += 1
            claims = self.decisions[-1:] + ([self.valid] if self.valid else [])
            change = self.changes[self.seat.node] = ViewChange(round, self.seat.node, list(map(packed, claims)), b"")
            change.signature = self.seat.sign((round, "view change"), self.statement(change))
            self._write(base.ROUND, round, out)
            self._write(VIEW_CHANGE, fields_of(change), out)
            self._broadcast(change, out)
        self.leave_by, self.propose_at = NEVER, now + self.idle
        self.repeat_at = min(self.repeat_at, now + self.patience // 2)

    def _try_to_leave_round(self, now, out):
        ahead = sorted(change.round for change in self.changes.values() if change.round > self.round)
        if len(ahead) >= self.seat.committee.honest:
            self._start_round(ahead[-self.seat.committee.honest], now, out)
            return
        changes = [change for change in self.changes.values() if change.round == self.round]
        if not self._is_in_view() and len(changes) >= self.quorum and self.proposer(self.round) == self.seat.node:
            view = NewView(self.round, list(map(packed, changes)), [id_of(one) for one in self._reported(changes)[1]], b"")
            view.signature = self.seat.sign((self.round, "new view"), self.statement(view))
            self._enter(view, now, out)
            self._broadcast(view, out)
        if self.leave_by == NEVER and (self._is_in_view() or ahead or len(changes) >= self.quorum):
            self.leave_by = now + self.patience + self.failed_views * self.patience // 4

    def _repeat(self, now, out):
        super()._repeat(now, out)
        if not self._is_in_view():
            self._broadcast(self.changes[self.seat.node], out)

    # ---------------------------------------------------------------------------------------------------------------- blocks

    def _may_vote(self):
        return self._is_in_view() and self.height > self.decided_before

    def _carried(self):
        return self.new_view.carried if self.new_view and self.height == self.decided_before + 1 else []

    def _keep_polka(self, polka, out):
        if polka.round == self.round:
            super()._keep_polka(polka, out)

    def _try_to_propose(self, now, out):
        if now >= self.propose_at:
            self.propose_at = NEVER
        is_due = self.pool or self.propose_at == NEVER
        if is_due and self._may_vote() and self.proposer(self.round) == self.seat.node and self.round not in self.proposals:
            proposal = Proposal(self.height, self.round, *self._from_pool(), None, [], [], b"")
            if self._carried():
                proposal.kinds, proposal.payloads = self.prepared_before[0].kinds, self.prepared_before[0].payloads
            proposal.signature = self.seat.sign((self.height, self.round, "proposal"), base.proposal_statement(proposal))
            self._keep_proposal(proposal)
            self._write(base.PROPOSED, fields_of(proposal), out)
            self._broadcast(proposal, out)

    def _try_to_prevote(self, out):
        if self._may_vote() and self.round in self.proposals:
            block_id = self.proposals[self.round][1]
            if self._carried() in ([], [block_id]):
                self._vote(PREVOTE, self.round, block_id, out)

    def _try_to_precommit(self, now, out):
        super()._try_to_precommit(now, out)
        self.precommit_by = NEVER  # PBFT has no votes for nil


class IncompleteNewView(Pbft):
    def is_complete(self, carried, expected):
        return set(carried) <= set(expected)


class UncountedViewChanges(Pbft):
    def has_quorum(self, changes):
        return True


class RepeatedViewChanges(Pbft):
    def has_quorum(self, changes):
        return len(changes) >= self.quorum


class UnsignedClaims(Pbft):
    def statement(self, message):
        return b"view change %d" % message.round if isinstance(message, ViewChange) else super().statement(message)


class UnprovenClaim(Pbft):
    def is_proven(self, claim):
        return claim.step == PREVOTE or super().is_proven(claim)


class UnprovenClaimInNewView(Pbft):
    """A leader checks the proofs, and the other members rely on that."""

    trusts = False

    def receive(self, sender, message, now, out):
        self.trusts = isinstance(message, NewView)
        super().receive(sender, message, now, out)

    def is_proven(self, claim):
        return (self.trusts and claim.step == PREVOTE) or super().is_proven(claim)


class SmallQuorum(Pbft):
    """2f + 1 is a quorum only among 3f + 1 members."""

    def __init__(self, seat, rng):
        super().__init__(seat, rng)
        self.quorum = 2 * seat.committee.lie + 1
