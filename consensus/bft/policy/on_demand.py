"""The rules for `Block.on_demand` (see the package `demand`). Like all of `chain`, they need only the block and its parent.

D1  The first block of an epoch that has this field, the *switch*, contains an unexpired consent of every member.
D2  All its descendants have the field, up to the block that ends the epoch. That block is part of the handover, which clients
    of older releases must be able to read. The next committee switches again, because it may have members of such a release.
D3  A later block may contain requests for a checkpoint, and then ends with one. It needs so many requests that one of them is
    honest, and no checkpoint in the chain may have fulfilled any of them.

So each honest request causes at most one checkpoint, and Byzantine members alone cause none. They cannot prevent one either,
because the requests stay valid until some leader has used them.
"""

from consensus.bft.block import Block, OnDemand, SignedNumber
from consensus.bft.committee import Committee
from consensus.bft.signing import Keyring, checkpoint_request_statement, demand_consent_statement


def is_checkpoint_requested(parent: Block, signatures: tuple[SignedNumber, ...]) -> bool:
    """Whether a child of `parent` with these signatures ends with a checkpoint (D3)."""
    return parent.on_demand is not None and bool(signatures)


def of_child(parent: Block, signatures: tuple[SignedNumber, ...], checkpoint_index: int, committee: Committee) -> OnDemand | None:
    """Return the field of a child of `parent` that does not end the epoch. `checkpoint_index`: that of the child's own
    checkpoint, or 0 if it has none."""
    if parent.on_demand is not None:
        return OnDemand(checkpoint_index or parent.on_demand.checkpoint_index, signatures)
    if signatures:
        return OnDemand(checkpoint_index or committee.start_index, signatures)
    return None


def is_signed(block: Block, parent: Block, committee: Committee, keyring: Keyring) -> bool:
    """Whether the consents or requests in a block, if it has any, are valid and sufficient (D1, D3)."""
    if block.on_demand is None or not block.on_demand.signatures:
        return True
    signatures = block.on_demand.signatures

    if parent.on_demand is None:
        needed, lowest = len(committee.members), block.height
    else:
        needed, lowest = committee.honest, parent.on_demand.checkpoint_index
    # Count first, so that a block cannot cost more verifications than there are members.
    if len(signatures) != needed or committee.count([one.member for one in signatures]) != needed:
        return False

    for one in signatures:
        if parent.on_demand is None:
            statement = demand_consent_statement(committee, one.number)
        else:
            statement = checkpoint_request_statement(committee, one.number)
        if one.number < lowest or not keyring.verify(one.member, statement, one.signature):
            return False
    return True
