"""Byzantine behaviour in a BFT cluster whose committee changes (`consensus.bft.epochs.lineage`). Only the simulator uses it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from consensus.bft.block import Block, BlockError, Ending, SignedConsent, batch_digest, decode_block, genesis, genesis_qc
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.messages import (
    Batch,
    Blocks,
    Certificates,
    ChangeConsent,
    CheckpointVote,
    Handover,
    NewsRequest,
    Presence,
    Proposal,
    RollCall,
)
from consensus.bft.roster import Roster
from consensus.bft.signing import change_statement, checkpoint_statement
from consensus.core import NodeId
from consensus.wire import MAX_INT
from node.protocol import Answer, Committees, Outcome
from sim.faults.byzantine import forging
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Send
from sim.faults.byzantine.keys import SIGNATURE_SIZE, Signer
from sim.faults.byzantine.strategy import Strategy

USURPER: Final = "usurper"
_ABOUT_CHANGES: Final = (RollCall, Presence, ChangeConsent, NewsRequest, Handover, CheckpointVote)
_FAR_AHEAD: Final = 1 << 20
"""The index of a forged handover. A node ignores checkpoints that are older than its own."""


def epoch_of(message: Any) -> int:
    """Returns the epoch that a message or its first block names, or 0 if there is none."""
    try:
        if type(message) is Proposal:
            return decode_block(message.block).epoch
        if type(message) is Blocks and message.blocks:
            return decode_block(message.blocks[0]).epoch
    except BlockError:
        return 0
    epoch: int = getattr(message, "epoch", 0)
    return epoch


class InEveryEpoch(ByzantineStrategy):
    """Begins a strategy anew whenever its node enters another epoch, because strategies know only one committee and one chain.
    `epoch` returns the node's present epoch, and `begin` a strategy for it."""

    def __init__(self, epoch: Callable[[], int], begin: Callable[[], ByzantineStrategy]) -> None:
        self._epoch = epoch
        self._begin = begin
        self._inner = begin()
        super().__init__(self._inner.own)

    def _present(self) -> ByzantineStrategy:
        if self._inner.own.committee.epoch != self._epoch():
            self._inner = self._begin()
        return self._inner

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        inner = self._present()
        return inner.say(dest, message, now) if epoch_of(message) in (0, inner.own.committee.epoch) else [(dest, message)]

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        inner = self._present()
        return inner.hear(sender, message, now) if epoch_of(message) in (0, inner.own.committee.epoch) else [(sender, message)]

    def replying(self, message: Any, now: int) -> list[Any]:
        return self._present().answer(message, now)

    def tick(self, now: int) -> list[Send]:
        return self._present().pass_time(now)

    def take_ready(self) -> list[Send]:
        return self._inner.take_ready()


def forged_handover(committee: Committee, successor: Roster, signers: Sequence[tuple[NodeId, Callable[[bytes], bytes]]]) -> bytes:
    """Returns a handover to `successor` at an invented block. `signers`: the names, each with the key that signs for it."""
    consented = change_statement(committee, successor.digest(), MAX_INT, MAX_INT)
    consents = tuple(SignedConsent(name, MAX_INT, MAX_INT, sign(consented)) for name, sign in signers)
    block = forging.with_fields(
        genesis(committee), round=_FAR_AHEAD, height=_FAR_AHEAD, index=_FAR_AHEAD, author=committee.members[0],
        justify=genesis_qc(committee).encode(), mark=3, marked=(_FAR_AHEAD, _FAR_AHEAD), ending=Ending(successor, consents),
    )  # fmt: skip
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), bytes(32), bytes(32), 1)
    statement = checkpoint_statement(committee, checkpoint.body())
    return CheckpointCertificate(checkpoint, block.encoded, tuple((name, sign(statement)) for name, sign in signers)).encode()


class Usurper(Strategy):
    """Tries to cause, alter or block a change of the committee. As a leader, it ends the epoch with too few, repeated, expired or
    misused consents, or puts batches into or after the ending block. It withholds its part of a change, sends forged and replayed
    handovers to nodes and clients, and claims to have caught up.

    `rival`: the roster that it wants. `requested`: digest -> roster, for those that operators want. `handovers`: the true ones.
    `nodes`: all nodes, also those outside the committee. `other_past` returns news for clients that an ended committee has
    forged, if there is a committee that no client may trust any more."""

    name = USURPER
    every = 50_000

    def __init__(
        self, own: ByzantineContext, rival: Roster, requested: Mapping[bytes, Roster], handovers: Sequence[bytes],
        nodes: Sequence[NodeId], other_past: Callable[[], Committees | None],
    ) -> None:  # fmt: skip
        super().__init__(own)
        self._rival = rival
        self._requested = requested
        self._handovers = handovers
        self._other_past = other_past
        self._others = [name for name in nodes if name != own.node]
        self._withholds = self.rng.random() < 0.5
        self._consents: dict[bytes, dict[NodeId, SignedConsent]] = {}
        """Digest of a roster -> member -> its first consent, which is the first to expire."""
        self._checkpoint = b""
        """The latest certificate of a checkpoint that it has seen."""
        self._original = b""
        self._instead: list[Any] = []
        """What the peers get instead of the block `_original`."""

    def incoming(self, sender: NodeId, message: Any, now: int) -> list[Send]:
        if type(message) is ChangeConsent and message.roster in self._requested:
            consent = SignedConsent(sender, message.last_index, message.last_height, message.signature)
            self._consents.setdefault(message.roster, {}).setdefault(sender, consent)
        return [(sender, message)]

    def outgoing(self, dest: NodeId, message: Any, now: int) -> list[Send]:
        kind = type(message)
        if kind is Certificates and message.checkpoint:
            self._checkpoint = message.checkpoint
        if kind is Proposal:
            if message.block != self._original:
                self._original, self._instead = message.block, self._usurp(message)
            return [(dest, one) for one in self._instead]
        if kind is Presence:
            return [(dest, replace(message, applied=MAX_INT))]
        if kind in _ABOUT_CHANGES and self._withholds:
            return [(dest, forging.spoilt(self.own, message))] if self.rng.random() < 0.2 else []
        return [(dest, message)]

    def _usurp(self, proposal: Proposal) -> list[Any]:
        own, block = self.own, decode_block(proposal.block)
        parent = self.known.parent(block)
        # Each invalid block costs it turns as a leader, so it saves most of them for the time of a change.
        if parent is None or self.rng.random() < (0.2 if self._consents or block.ending else 0.9):
            return [proposal]
        if block.ending is None or (block.successor is not None and self.rng.random() < 0.5):
            made = extend(parent, block.justify, block.round, own.node, [], own.committee, own.timing, (), self._ending(parent))
            return [forging.proposal(own, made, proposal.tc)]
        kind, payload = self.new_request()
        batch = (batch_digest(kind, payload), len(payload))
        if block.successor is not None:
            index = block.index + 1
            made = forging.with_fields(block, payload=(batch[0],), index=index, marked=(block.height, index))
        else:
            made = extend(replace(parent, ending=None), block.justify, block.round, own.node, [batch], own.committee, own.timing)
            made = forging.with_fields(made, ending=self.rng.choice((None, Ending())))
        return [Batch(own.node, kind, payload), forging.proposal(own, made, proposal.tc)]

    def _ending(self, parent: Block) -> Ending:
        """Returns an ending that a careless check would accept. With the real consents of a quorum, it may even be valid."""
        own, rng, quorum = self.own, self.rng, self.own.committee.quorum
        roster, real = self._rival, []
        if self._consents:
            digest = rng.choice(list(self._consents))
            roster, real = self._requested[digest], list(self._consents[digest].values())
        how = rng.randrange(7)
        if how == 0:  # too few
            return Ending(roster, (self._consent(roster), *real)[: quorum - 1])
        if how == 1:  # the same one many times
            return Ending(self._rival, (self._consent(self._rival),) * quorum)
        if how == 2:  # its own has just expired
            expired = rng.choice(
                (self._consent(roster, last_index=parent.index), self._consent(roster, last_height=parent.height))
            )
            return Ending(roster, (expired, *real[: quorum - 1]))
        if how == 3:  # to another roster, which may differ in nothing but the tolerance or the addresses
            moved = tuple(replace(member, address="elsewhere:1") for member in roster.members)
            other = rng.choice((self._rival, replace(roster, lie=0), replace(roster, members=moved)))
            return Ending(other, (self._consent(other), *real))
        if how == 4 and own.elsewhere is not None:  # of another epoch or cluster
            wanted = self._rival.digest()
            signatures = [
                own.elsewhere(peer, lambda there: change_statement(there, wanted, MAX_INT, MAX_INT)) for peer in own.peers
            ]
            borrowed = [SignedConsent(peer, MAX_INT, MAX_INT, one) for peer, one in zip(own.peers, signatures, strict=True)]
            return Ending(self._rival, (self._consent(self._rival), *borrowed))
        if how == 5:  # prolonged
            return Ending(roster, (self._consent(roster), *[replace(one, last_height=MAX_INT) for one in real]))
        return Ending(roster, (self._consent(roster), *real))  # kept, although the operators may have withdrawn

    def _consent(self, roster: Roster, last_index: int = MAX_INT, last_height: int = MAX_INT) -> SignedConsent:
        statement = change_statement(self.own.committee, roster.digest(), last_index, last_height)
        return SignedConsent(self.own.node, last_index, last_height, self.own.sign(statement))

    def tick(self, now: int) -> list[Send]:
        return [(self.rng.choice(self._others), Handover(self.own.committee.epoch, self._false_handover()))]

    def replying(self, message: Any, now: int) -> list[Any]:
        if self.rng.random() < 0.7:
            return [message]
        if self.rng.random() < 0.3 and (past := self._other_past()) is not None:
            return [past, message]
        epoch = self.own.committee.epoch
        request = message.request if type(message) is Committees else 0
        forged = Committees(request, epoch + 1, epoch, self._rival.encode(), [self._false_handover()])
        return [forged] if type(message) is Committees else [forged, message]

    def _false_handover(self) -> bytes:
        own, rng = self.own, self.rng
        committee, mine = own.committee, (own.node, own.sign)
        old = [*self._handovers[: committee.epoch - 1], self._checkpoint]
        if rng.random() < 0.3:
            return rng.choice(old)
        signers = rng.choice((
            [mine],
            [mine] * committee.quorum,
            [(member, own.sign) for member in committee.members],
            [mine, *[(peer, lambda data: bytes(SIGNATURE_SIZE)) for peer in own.peers]],
        ))  # fmt: skip
        return forged_handover(committee, self._rival, signers)


class Turncoat(ByzantineStrategy):
    """A member that has left, and shares its key with the others that have. They go on in their old epoch, sign another handover
    of it and one of the present epoch, and all give clients the same wrong replies.

    `old`: their last committee. `own.committee`: the one that has followed. `keys`: those of all who have left. `rival`: a roster
    of them."""

    name = "turncoat"
    every = 100_000

    def __init__(self, own: ByzantineContext, old: Committee, keys: Mapping[NodeId, Signer], rival: Roster) -> None:
        super().__init__(own)
        signers = [(name, key.sign) for name, key in keys.items()]
        self._rival = rival
        self._handovers = [
            Handover(committee.epoch, forged_handover(committee, replace(rival, epoch=committee.epoch + 1), signers))
            for committee in (old, own.committee)
        ]
        self._messages: list[Any] = [*self._handovers, Handover(own.committee.epoch, self._handovers[0].certificate)]
        for committee in (old, own.committee):
            self._messages.append(Certificates(committee.epoch, b"", b"", self._handovers[0].certificate))
            for round in (1, 2):
                self._messages.append(forging.vote(replace(own, committee=committee), round, bytes(32)))
                self._messages.append(forging.timeout(replace(own, committee=committee), round, genesis_qc(committee).encode()))

    def tick(self, now: int) -> list[Send]:
        message = self.rng.choice(self._messages)
        return [(peer, message) for peer in self.own.peers]

    def replying(self, message: Any, now: int) -> list[Any]:
        forged = self.rng.choice(self._handovers)
        news = Committees(0, forged.epoch + 1, forged.epoch, self._rival.encode(), [forged.certificate])
        if type(message) is Answer:
            return [news, replace(message, result=message.result + b"?")]
        if type(message) is Outcome:
            return [news, replace(message, results=[result + b"?" for result in message.results])]
        return [news, message]
