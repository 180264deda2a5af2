"""Tendermint (Buchman, Kwon and Milosevic, "The latest gossip on BFT consensus", 2018). Line numbers are those of Algorithm 1.

Each height decides one block, in as many rounds as it takes. The round's proposer sends a block, and members prevote for it or
for nil. A quorum of prevotes for a block is a *polka*. A member that sees it in time *locks* the block and precommits it, and a
quorum of precommits decides. A locked member prevotes for another block only if that has a polka no older than the lock. So
after a decision, no later round has a polka for another block.

The paper assumes reliable gossip and no restarts. Instead, members here store what they sign and repeat it, a proposal carries
the polka that it refers to, and polkas and decisions travel as certificates. Left out: snapshots, voting power and evidence.
"""

from collections import deque
from dataclasses import dataclass
from hashlib import sha256

import msgpack

from ridethrough import NEVER, Core, Refusal, RefusalCode, encode_entry, register

BLOCK_BYTES = 1 << 20  # a block takes no further payload once it has this many bytes
MOST_PENDING = 4096
BLOCKS_A_REPLY = 48
ROUNDS_AHEAD = 8  # messages of later rounds are not kept

PREVOTE, PRECOMMIT = "prevote", "precommit"
NIL = b""
ROUND, PROPOSED, VOTED, LOCKED, VALID, DECIDED = range(1, 7)  # the kinds of records


@register(200)
@dataclass(slots=True)
class Proposal:
    """A new block, whose `valid_round` is None, or an earlier one with its polka of that round."""

    height: int
    round: int
    kinds: list[int]
    payloads: list[bytes]
    valid_round: int | None
    polka_signers: list[str]
    polka_signatures: list[bytes]
    signature: bytes


@register(201)
@dataclass(slots=True)
class Vote:
    step: str
    height: int
    round: int
    block_id: bytes
    signature: bytes


@register(202)
@dataclass(slots=True)
class Certificate:
    """A block with the prevotes of a quorum (a polka), or with its precommits (a decision)."""

    step: str
    height: int
    round: int
    kinds: list[int]
    payloads: list[bytes]
    signers: list[str]
    signatures: list[bytes]


@register(203)
@dataclass(slots=True)
class Status:
    """The sender wants the decisions from this height on."""

    height: int


@register(204)
@dataclass(slots=True)
class Transaction:
    """A payload from clients, for the pool of every member."""

    kind: int
    payload: bytes


@register(205)
@dataclass(slots=True)
class ReadQuery:
    token: int


@register(206)
@dataclass(slots=True)
class ReadAnswer:
    """No vote of the sender has helped to make a block above this height final."""

    token: int
    height: int


def fields_of(message):
    return [getattr(message, name) for name in message.__slots__]


def id_of(block):
    return sha256(msgpack.packb([block.height, block.kinds, block.payloads])).digest()


def proposal_statement(proposal):
    return msgpack.packb(["proposal", proposal.height, proposal.round, proposal.valid_round, id_of(proposal)])


def vote_statement(step, height, round, block_id):
    return msgpack.packb(["vote", step, height, round, block_id])


class Tendermint(Core):
    byzantine = True

    def __init__(self, seat, rng):
        self.seat, self.rng = seat, rng
        self.members, self.quorum = seat.committee.members, seat.committee.quorum
        self.idle, self.patience = 100_000, 200_000  # microseconds
        self.deadline = NEVER
        self.journal = []
        self.durable_ticket = self.last_index = 0
        self.undelivered = deque()  # (the ticket that it waits for, final entry)
        self.pool = {}  # its keys are (kind, payload), oldest first
        self.reads = {}  # token -> (when it expires, member -> height)
        self.decisions = []  # a certificate for each height
        self.fetched = {}  # height -> a decision from a peer, which waits for its turn
        self.early = {}  # peer -> its latest messages of the next height
        self.propose_at = self.prevote_by = self.precommit_by = self.leave_by = self.repeat_at = NEVER
        self.may_ask_at = self.asked_from = 0
        self._reset_height()

    def _reset_height(self):
        self.height, self.round = len(self.decisions) + 1, 0
        self.locked_round, self.locked_id = -1, None
        self.valid = None  # the newest polka: the paper's validValue and validRound
        self.proposals = {}  # round -> (proposal, the id of its block)
        self.votes = {}  # (step, round) -> member -> its first vote
        self.peer_rounds = {}  # peer -> the highest round in which it has voted

    def proposer(self, round):
        return self.members[(self.height - 1 + round) % len(self.members)]

    def observe(self):
        # Rounds begin anew at every height, so the height is the number that only grows.
        return self.seat.view(round=self.height, leader=self.proposer(self.round), commit_index=self.last_index)

    # -------------------------------------------------------------------------------------------------------------------- inputs

    def recover(self, records, snapshot):
        self.journal = list(records)
        for kind, data in self.journal:
            content = msgpack.unpackb(data)
            if kind == ROUND:
                self.round = content
            elif kind == PROPOSED:
                self._keep_proposal(Proposal(*content))
            elif kind == VOTED:
                self._keep_vote(self.seat.node, Vote(*content))
            elif kind == LOCKED:
                self.locked_round, self.locked_id = content
            elif kind == VALID:
                self.valid = Certificate(*content)
            elif kind == DECIDED:
                self._keep_decision(Certificate(*content), ticket=0)

    def start(self, now, out):
        self._start_round(self.round, now, out)
        self._repeat(now, out)
        self._advance(now, out)

    def timeout(self, now, out):
        if now < self.deadline:
            return
        if now >= self.prevote_by:  # line 57
            self._vote(PREVOTE, self.round, NIL, out)
        if now >= self.precommit_by:  # line 61
            self._vote(PRECOMMIT, self.round, NIL, out)
        if now >= self.leave_by:  # line 65
            self._start_round(self.round + 1, now, out)
        if now >= self.repeat_at:
            self._repeat(now, out)
        self._advance(now, out)

    def receive(self, sender, message, now, out):
        if sender not in self.seat.peers:
            return
        match message:
            case Certificate():
                self._on_certificate(sender, message, now, out)
            case Proposal() | Vote():
                self._on_round_message(sender, message, now, out)
            case Status() if message.height >= 1:
                first = message.height - 1
                out.wait += [(sender, decision) for decision in self.decisions[first : first + BLOCKS_A_REPLY]]
            case Transaction() if len(self.pool) < MOST_PENDING and self.seat.check(message.kind, message.payload) is None:
                self.pool[message.kind, message.payload] = None
            case ReadQuery():
                out.now.append((sender, ReadAnswer(message.token, self._read_height())))
            case ReadAnswer() if message.token in self.reads:
                self.reads[message.token][1][sender] = message.height
        self._advance(now, out)

    def propose(self, payloads, now, out):
        if len(self.pool) >= MOST_PENDING:
            return Refusal(RefusalCode.BUSY, "the pool is full")
        for kind, payload in payloads:
            self.pool[int(kind), payload] = None
            out.now += [(peer, Transaction(int(kind), payload)) for peer in self.seat.peers]
        self._advance(now, out)
        return None

    def read(self, token, now, out, lazy=False):
        self.reads[token] = now + 3 * self.patience, {self.seat.node: self._read_height()}
        out.now += [(peer, ReadQuery(token)) for peer in self.seat.peers]
        self._advance(now, out)

    def persisted(self, ticket, now, out):
        self.durable_ticket = ticket
        self._advance(now, out)

    def set_timeouts(self, heartbeat, election):
        self.idle, self.patience = min(heartbeat, election // 2), election

    def state_records(self):
        return list(self.journal)

    # ------------------------------------------------------------------------------------------------------------------- outputs

    def _write(self, kind, content, out):
        self.journal.append((kind, msgpack.packb(content)))
        out.records.append(self.journal[-1])
        out.ticket += 1

    def _broadcast(self, message, out):
        out.wait += [(peer, message) for peer in self.seat.peers]

    def _append_entries(self, block, term, ticket):
        for kind, payload in zip(block.kinds, block.payloads, strict=False):
            self.last_index += 1
            self.undelivered.append((ticket, encode_entry(self.last_index, term, kind, payload)))
            self.pool.pop((kind, payload), None)

    def _hand_out(self, now, out):
        """Deliver the durable entries, and answer each read for which this member is as far as a quorum has said."""
        while self.undelivered and self.undelivered[0][0] <= self.durable_ticket:
            out.committed.append(self.undelivered.popleft()[1])
        for token, (expires, heights) in list(self.reads.items()):
            if sum(height <= len(self.decisions) for height in heights.values()) >= self.quorum:
                out.reads.append((token, self.last_index))
                del self.reads[token]
            elif now >= expires:
                out.refused_reads.append((token, Refusal(RefusalCode.NO_QUORUM, "no quorum has confirmed the read")))
                del self.reads[token]

    # ----------------------------------------------------------------------------------------------------- blocks and signatures

    def _from_pool(self):
        kinds, payloads, size = [], [], 0
        for kind, payload in self.pool:
            if size < BLOCK_BYTES:
                kinds.append(kind)
                payloads.append(payload)
                size += len(payload)
        return kinds, payloads

    def _has_valid_payloads(self, block):
        if len(block.kinds) != len(block.payloads) or sum(map(len, block.payloads)) > 3 * BLOCK_BYTES:
            return False
        return all(self.seat.check(kind, payload) is None for kind, payload in zip(block.kinds, block.payloads, strict=False))

    def _quorum_signed(self, statement, signers, signatures):
        if len(signers) < self.quorum or len(signers) != len(signatures):
            return False
        if len(set(signers)) != len(signers):
            return False
        return all(self.seat.verify(signer, statement, signature) for signer, signature in zip(signers, signatures, strict=False))

    # ------------------------------------------------------------------------------------------------------------------ messages

    def _on_round_message(self, sender, message, now, out):
        if message.height == self.height + 1:
            self.early.setdefault(sender, deque(maxlen=6)).append(message)
        elif message.height > self.height:
            if now >= self.may_ask_at:
                self._ask(sender, now, out)
        elif message.height == self.height:
            if isinstance(message, Vote):
                self._on_vote(sender, message)
            elif sender == self.proposer(message.round):
                self._on_proposal(sender, message)

    def _on_proposal(self, proposer, proposal):
        if proposal.round in self.proposals or proposal.round > self.round + ROUNDS_AHEAD:
            return
        if not self.seat.verify(proposer, proposal_statement(proposal), proposal.signature):
            return
        if proposal.valid_round is not None:  # line 28
            if proposal.valid_round >= proposal.round:
                return
            prevote = vote_statement(PREVOTE, self.height, proposal.valid_round, id_of(proposal))
            if not self._quorum_signed(prevote, proposal.polka_signers, proposal.polka_signatures):
                return
        if self._has_valid_payloads(proposal):
            self._keep_proposal(proposal)

    def _on_vote(self, voter, vote):
        statement = vote_statement(vote.step, vote.height, vote.round, vote.block_id)
        if vote.step in (PREVOTE, PRECOMMIT) and self.seat.verify(voter, statement, vote.signature):
            self.peer_rounds[voter] = max(vote.round, self.peer_rounds.get(voter, 0))
            if vote.round <= self.round + ROUNDS_AHEAD:
                self._keep_vote(voter, vote)

    def _on_certificate(self, sender, certificate, now, out):
        statement = vote_statement(certificate.step, certificate.height, certificate.round, id_of(certificate))
        if certificate.height < self.height or not self._quorum_signed(statement, certificate.signers, certificate.signatures):
            return
        if certificate.step == PRECOMMIT:
            self.fetched[certificate.height] = certificate
            if certificate.height == self.asked_from + BLOCKS_A_REPLY - 1:  # a full reply, so there may be more
                self.asked_from = certificate.height + 1
                out.now.append((sender, Status(self.asked_from)))
        elif certificate.step == PREVOTE and certificate.height == self.height:
            self._keep_polka(certificate, out)

    def _keep_proposal(self, proposal):
        self.proposals[proposal.round] = proposal, id_of(proposal)

    def _keep_vote(self, voter, vote):
        self.votes.setdefault((vote.step, vote.round), {}).setdefault(voter, vote)

    def _keep_polka(self, polka, out):
        if self.valid is None or polka.round > self.valid.round:
            self.valid = polka
            self._write(VALID, fields_of(polka), out)

    def _keep_decision(self, decision, ticket):
        self.decisions.append(decision)
        self._append_entries(decision, decision.height, ticket)  # members may decide the block in different rounds
        self._reset_height()

    def _ask(self, peer, now, out):
        self.may_ask_at, self.asked_from = now + self.patience // 4, self.height
        out.now.append((peer, Status(self.height)))

    def _repeat(self, now, out):
        self.repeat_at = now + self.patience * 3 // 4
        if self.valid is not None:
            self._broadcast(self.valid, out)
        if self.proposer(self.round) == self.seat.node and self.round in self.proposals:
            self._broadcast(self.proposals[self.round][0], out)
        for round in (self.round - 1, self.round):
            for step in (PREVOTE, PRECOMMIT):
                if self.has_voted(step, round):
                    self._broadcast(self.votes[step, round][self.seat.node], out)
        for peer in self.seat.peers:
            self._ask(peer, now, out)

    # ------------------------------------------------------------------------------------------------------------- the algorithm

    def _advance(self, now, out):
        """Apply the rules until none applies, and set the deadline."""
        position = None
        while position != (self.height, self.round):
            position = self.height, self.round
            if self.height not in self.fetched:
                self._try_to_propose(now, out)
                self._try_to_prevote(out)
                self._try_to_precommit(now, out)
            self._try_to_decide(now, out)
            self._try_to_leave_round(now, out)
        self._hand_out(now, out)
        timers = [self.propose_at, self.prevote_by, self.precommit_by, self.leave_by, self.repeat_at]
        self.deadline = min(timers + [expires for expires, _ in self.reads.values()])

    def _round_timeout(self):
        return self.patience + min(self.round, 12) * self.patience // 4

    def _start_round(self, round, now, out):
        if round > self.round:
            self.round = round
            self._write(ROUND, round, out)
        if round > 0:  # without gossip, peers may need this member's votes to get out of the round before
            self._vote(PREVOTE, round - 1, NIL, out)
            self._vote(PRECOMMIT, round - 1, NIL, out)
        must_propose = self.proposer(round) == self.seat.node and round not in self.proposals
        self.propose_at = now + (0 if round else self.idle) if must_propose else NEVER
        self.prevote_by = NEVER if self.has_voted(PREVOTE, round) else now + self._round_timeout()
        self.precommit_by = self.leave_by = NEVER
        self.repeat_at = now + self.patience * 3 // 4

    def _try_to_propose(self, now, out):  # lines 14 to 19
        if self.propose_at == NEVER or (now < self.propose_at and not self.pool):
            return
        self.propose_at = NEVER
        proposal = Proposal(self.height, self.round, *self._from_pool(), None, [], [], b"")
        if self.valid is not None and self.valid.round < self.round:
            old = self.valid
            proposal = Proposal(self.height, self.round, old.kinds, old.payloads, old.round, old.signers, old.signatures, b"")
        proposal.signature = self.seat.sign((self.height, self.round, "proposal"), proposal_statement(proposal))
        self._keep_proposal(proposal)
        self._write(PROPOSED, fields_of(proposal), out)
        self._broadcast(proposal, out)

    def _try_to_prevote(self, out):  # lines 22 to 33
        if self.round in self.proposals:
            proposal, block_id = self.proposals[self.round]
            overrides_lock = proposal.valid_round is not None and proposal.valid_round >= self.locked_round
            self._vote(PREVOTE, self.round, block_id if overrides_lock or self.locked_id in (None, block_id) else NIL, out)

    def _try_to_precommit(self, now, out):  # lines 34 to 46
        if polka := self._certificate(PREVOTE, self.round):
            self._keep_polka(polka, out)
        if not self.has_voted(PREVOTE, self.round) or self.has_voted(PRECOMMIT, self.round):
            return
        if self.valid is not None and self.valid.round == self.round:
            block_id = id_of(self.valid)
            self.locked_round, self.locked_id = self.round, block_id
            self._write(LOCKED, [self.locked_round, self.locked_id], out)
            self._vote(PRECOMMIT, self.round, block_id, out)
        elif len(self._signatures(PREVOTE, self.round, NIL)) >= self.quorum:
            self._vote(PRECOMMIT, self.round, NIL, out)
        elif self.precommit_by == NEVER and len(self.votes[PREVOTE, self.round]) >= self.quorum:
            self.precommit_by = now + self._round_timeout() // 4

    def _try_to_decide(self, now, out):  # lines 49 to 54
        decision = self.fetched.pop(self.height, None)
        for round in self.proposals:
            decision = decision or self._certificate(PRECOMMIT, round)
        if decision is None:
            return
        self._write(DECIDED, fields_of(decision), out)
        self._keep_decision(decision, out.ticket)
        self._start_round(0, now, out)
        early, self.early = self.early, {}
        for sender, messages in early.items():
            for message in messages:
                self._on_round_message(sender, message, now, out)

    def _try_to_leave_round(self, now, out):  # lines 47 and 55
        ahead = sorted(round for round in self.peer_rounds.values() if round > self.round)
        if len(ahead) >= self.seat.committee.honest:
            self._start_round(ahead[-self.seat.committee.honest], now, out)
        elif self.leave_by == NEVER and len(self.votes.get((PRECOMMIT, self.round), ())) >= self.quorum:
            self.leave_by = now + self._round_timeout() // 4
            if self.valid is not None:  # the next proposer must know it
                self._broadcast(self.valid, out)

    def has_voted(self, step, round):
        return self.seat.node in self.votes.get((step, round), ())

    def _vote(self, step, round, block_id, out):
        """Vote, unless this member has done so in that step already."""
        if self.has_voted(step, round):
            return
        signature = self.seat.sign((self.height, round, step), vote_statement(step, self.height, round, block_id))
        vote = Vote(step, self.height, round, block_id, signature)
        self.prevote_by = self.precommit_by = NEVER
        self._keep_vote(self.seat.node, vote)
        self._write(VOTED, fields_of(vote), out)
        self._broadcast(vote, out)

    def _signatures(self, step, round, block_id):
        return {voter: vote.signature for voter, vote in self.votes.get((step, round), {}).items() if vote.block_id == block_id}

    def _certificate(self, step, round):
        """Return a certificate for the round's proposal, or None if it has too few votes."""
        proposal, block_id = self.proposals.get(round, (None, None))
        signed = self._signatures(step, round, block_id)
        if len(signed) < self.quorum:
            return None
        return Certificate(step, self.height, round, proposal.kinds, proposal.payloads, list(signed), list(signed.values()))

    def _read_height(self):
        """A quorum has locked each decided block, and every other quorum has a correct one of these members."""
        return self.height if self.locked_id is not None else self.height - 1
