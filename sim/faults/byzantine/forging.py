"""Builds forged votes, blocks and certificates for Byzantine strategies, which can sign only with their own key. In each round,
the leader proposes one block. In an epoch, the members stay the same. `own` is what the Byzantine node can use, such as its key,
and `known` what it has seen in messages."""

import dataclasses
from typing import Any

from consensus.bft.block import Block, make_block
from consensus.bft.certificates import QuorumCertificate, decode_qc
from consensus.bft.chain import extend
from consensus.bft.messages import Proposal, Timeout, Vote
from consensus.bft.signing import proposal_statement, timeout_statement, vote_statement
from sim.faults.byzantine.base import ByzantineContext
from sim.faults.byzantine.keys import SIGNATURE_SIZE
from sim.faults.byzantine.strategy import Knowledge


def proposal(own: ByzantineContext, block: Block, tc: bytes = b"") -> Proposal:
    """Returns a block as a proposal, signed by this node. `tc`: the encoded timeout certificate (the timeout messages of a
    quorum) that the proposal contains. It may be empty."""
    return Proposal(block.encoded, tc, own.sign(proposal_statement(own.committee, block.round, block.digest)))


def vote(own: ByzantineContext, round: int, block: bytes) -> Vote:
    """Returns a signed vote for any round and any block digest."""
    signature = own.sign(vote_statement(own.committee, round, block))
    return Vote(own.committee.epoch, round, block, signature)


def timeout(own: ByzantineContext, round: int, high_qc: bytes, tc: bytes = b"", claimed: int | None = None) -> Timeout:
    """Returns a signed timeout message, with which a node gives up a round. `high_qc`: the certificate that it names as the
    highest it knows. The signature covers the round of this certificate, or the round `claimed` instead if it is given."""
    high = decode_qc(high_qc).round if claimed is None else claimed
    return Timeout(own.committee.epoch, round, high_qc, tc, own.sign(timeout_statement(own.committee, round, high)))


def with_fields(block: Block, **changes: Any) -> Block:
    """Returns a block with some fields changed. It is encoded again, but its fields may be inconsistent."""
    values = {entry.name: getattr(block, entry.name) for entry in dataclasses.fields(block)} | changes
    del values["encoded"], values["digest"]
    return make_block(**values)


def sibling(own: ByzantineContext, known: Knowledge, block: Block) -> Block | None:
    """Returns another valid block with the same author, round and parent, or None if it cannot build one."""
    parent = known.parent(block)
    batches = None if parent is None else known.sizes(block, parent)
    if parent is None or batches is None:
        return None
    justify = block.justify
    certificate = block.parent
    if len(batches) > 1 and own.rng.random() < 0.5:
        batches = batches[::-1] if own.rng.random() < 0.5 else batches[1:]
        if any(size == 0 for _, size in batches):
            return None
    elif batches and own.rng.random() < 0.5:
        batches = []
    elif len(certificate.votes) > 1:
        justify = QuorumCertificate(certificate.round, certificate.block, certificate.votes[::-1]).encode()
    else:
        return None
    made = extend(parent, justify, block.round, own.node, batches, own.committee, own.timing)
    return made if made.digest != block.digest else None


def other_parent(own: ByzantineContext, known: Knowledge, block: Block) -> Block | None:
    """Returns a block of the same round that extends an older certified block, or None if no such block is known."""
    certificate = block.parent
    for encoded, older in reversed(known.qcs.items()):
        parent = known.blocks.get(older.block)
        if 0 < older.round < certificate.round and parent is not None:
            return extend(parent, encoded, block.round, own.node, [], own.committee, own.timing)
    return None


def bad_qc(own: ByzantineContext, known: Knowledge, round: int, block: bytes) -> bytes:
    """Returns a certificate that nodes must reject, but that a careless check would accept."""
    committee, rng = own.committee, own.rng
    mine = (own.node, own.sign(vote_statement(committee, round, block)))
    real = list(known.votes.get((round, block), {}).items())
    others = [pair for pair in real if pair[0] != own.node]
    how = rng.randrange(7)
    if how == 0:  # too few votes
        votes = [mine, *others][: committee.quorum - 1]
    elif how == 1:  # the same vote many times
        votes = [mine] * committee.quorum
    elif how == 2:  # no votes
        votes = []
    elif how == 3:  # invented signatures of all members
        votes = [mine, *((peer, rng.randbytes(SIGNATURE_SIZE)) for peer in own.peers)]
    elif how == 4:  # its own signature under every name
        votes = [(member, mine[1]) for member in committee.members]
    elif how == 5:  # votes of non-members
        votes = [mine, *((f"stranger-{k}", rng.randbytes(SIGNATURE_SIZE)) for k in range(committee.quorum - 1))]
    else:  # real signatures, but for another block, round, epoch or cluster
        votes = [mine, *_borrowed(own, known, round, block)]
    return QuorumCertificate(round, block, tuple(votes[:60])).encode()


def _borrowed(own: ByzantineContext, known: Knowledge, round: int, block: bytes) -> list[tuple[str, bytes]]:
    """Returns real signatures of other members, as (member, signature) pairs. They belong to votes for the same round and block
    in another cluster or epoch, or to votes for other blocks."""
    if own.elsewhere is not None and own.rng.random() < 0.6:
        elsewhere = own.elsewhere
        return [(peer, elsewhere(peer, lambda committee: vote_statement(committee, round, block))) for peer in own.peers]
    found: dict[str, bytes] = {}
    for subject, votes in known.votes.items():
        if subject != (round, block):
            found.update(votes)
    return [(peer, found[peer]) for peer in own.peers if peer in found]


def spoilt(own: ByzantineContext, message: Any) -> Any:
    """Returns a copy of a message in which one field has a wrong value of the right type."""
    rng = own.rng
    cls = type(message)
    names = list(cls.__dataclass_fields__)
    values = {name: getattr(message, name) for name in names}
    fields = [name for name in names if isinstance(values[name], bytes | int | str | list)]
    if not fields:
        return message
    name = rng.choice(fields)
    value = values[name]
    if isinstance(value, bool):
        values[name] = not value
    elif isinstance(value, int):
        values[name] = rng.choice((0, value + 1, max(0, value - 1), (1 << 63) - 1, rng.getrandbits(40)))
    elif isinstance(value, bytes):
        values[name] = _spoilt_bytes(own, value)
    elif isinstance(value, str):
        values[name] = rng.choice(("", "nobody", value + "x", "\x00"))
    else:
        values[name] = _spoilt_list(own, value)
    return cls(**values)


def _spoilt_bytes(own: ByzantineContext, value: bytes) -> bytes:
    rng = own.rng
    how = rng.randrange(5)
    if how == 0 or not value:
        return rng.randbytes(rng.choice((0, 1, 31, 32, 33, 64, 200)))
    if how == 1:
        return value[: rng.randrange(len(value))]
    if how == 2:
        return value + rng.randbytes(3)
    if how == 3:
        return b"\x9f" * rng.choice((10, 2_000)) + value  # deeply nested arrays
    spoilt = bytearray(value)
    spoilt[rng.randrange(len(spoilt))] ^= 1 << rng.randrange(8)
    return bytes(spoilt)


def _spoilt_list(own: ByzantineContext, value: list[Any]) -> list[Any]:
    rng = own.rng
    how = rng.randrange(4)
    if how == 0 or not value:
        return []
    if how == 1:
        return value * rng.choice((2, 40))
    if how == 2:
        return value[::-1]
    copy = list(value)
    place = rng.randrange(len(copy))
    if isinstance(copy[place], bytes):
        copy[place] = _spoilt_bytes(own, copy[place])
    return copy
