"""Computes the fields of a block, and who leads a round, that is, who may propose a block in it.

Each block contains the *certificate* of its parent: signed votes of a quorum for it. A block may end with a *mark*, a log entry
at which all replicas compare their states. At a CHECKPOINT mark they also take a snapshot.

The proposer chooses only the batches (payloads of log entries), and which votes the parent's certificate contains. These choices,
the parent, the round and the author determine all other fields. Each voter computes the block again and compares the bytes.

The leaders are chosen by reputation, as in DiemBFT v4 and Carousel (arXiv 2110.00960), but by other rules. The members in the
schedule lead rounds in turn. If a quorum gives up a member's round, because no block came in time, the member's turn is
*skipped*. The schedule is computed from the chain of blocks, never from what a single replica has observed.

A chain that knows the power domains follows the rules in `rotation`. Until it has switched to them (`switch`), members lead in
the order of the committee. A skipped member then gets no turn for the next `Timing.exile` blocks, and a member whose votes have
been missing in the last `Timing.exile` blocks gets no turn until it votes again.
"""

from collections.abc import Callable, Sequence
from typing import Final

from consensus.bft.block import MAX_BATCHES, Block, Ending, Rotation, SignedNumber, make_block
from consensus.bft.certificates import QuorumCertificate, decode_qc
from consensus.bft.committee import Committee
from consensus.bft.policy import on_demand
from consensus.bft.policy import rotation as rotating
from consensus.bft.signing import Keyring, change_statement
from consensus.bft.timing import Timing
from consensus.core import EntryKind, NodeId
from consensus.marks import sometimes

BLOCK_OVERHEAD_BYTES: Final = 1024
"""Approximate bytes of a block without its batches, as counted in `Block.weight`."""
_DIGEST: Final = int(EntryKind.DIGEST)
_CHECKPOINT: Final = int(EntryKind.CHECKPOINT)
_FIELDS: Final = (
    "epoch", "round", "height", "author", "justify", "payload", "index", "weight", "mark", "marked", "standing", "rotation",
    "schedule", "ending", "on_demand",
)  # fmt: skip

type Leader = Callable[[Block, int], NodeId]
"""Takes a block and a round. Returns the leader: the only member that may propose a child of that block in that round."""


def leader_of(parent: Block, round: int, committee: Committee) -> NodeId:
    """Return the member that may propose a child of `parent` in `round`."""
    return committee.members[_leader_number(parent, round)]


def _leader_number(parent: Block, round: int) -> int:
    if parent.rotation is not None:
        reserved = rotating.reserved_leader(parent.rotation, round)
        if reserved is not None:
            sometimes("a round is reserved for a member")
            return reserved
    schedule = parent.schedule
    return schedule[round % len(schedule)]


def skipped_leaders(parent: Block, round: int) -> tuple[int, ...]:
    """Return the members whose turns are skipped by a child of `parent` in `round`, as positions in `Committee.members`. These
    are the leaders of the rounds between the parent's round and `round`, each once, in the order of their first such round. Even
    for a long gap this takes at most one pass through the schedule."""
    turns = len(parent.schedule)
    first = parent.round + 1
    skipped = range(first, min(round, first + turns))
    return tuple(dict.fromkeys(_leader_number(parent, skip) for skip in skipped))


def founding_domains(committee: Committee, timing: Timing) -> tuple[int, ...]:
    """Return the power domains that the first block of a chain carries. Empty if it carries none."""
    return committee.domain_numbers() if timing.switch_height <= 1 else ()


def extend(
    parent: Block,
    justify: bytes,
    round: int,
    author: NodeId,
    batches: Sequence[tuple[bytes, int]],
    committee: Committee,
    timing: Timing,
    consents: tuple[bytes, ...] = (),
    ending: Ending | None = None,
    signatures: tuple[SignedNumber, ...] = (),
) -> Block:
    """Return the block that `author` proposes in `round` as a child of `parent`. `justify` is the encoded certificate of
    `parent`; `batches` are (digest, payload size in bytes) in order. With the `consents` of all members, the block switches to
    the schedule that follows the committee's power domains, or to probation if the chain has that schedule already. With
    `ending`, it ends the epoch. With `signatures`, it switches to blocks on demand, or has a requested checkpoint (`demand`).

    Raises ValueError if the round is not above the parent's, the author is not a member, or there are more batches than the
    block may have. Raises CertificateError, a subclass, if `justify` is malformed.
    """
    domains: tuple[int, ...] = ()
    if parent.height == 0:
        domains = founding_domains(committee, timing)
    elif consents:
        domains = committee.domain_numbers()
    inherited = _inherited_rotation(parent, domains, consents, bool(timing.probation_from_start), timing)
    return _child(parent, justify, round, author, batches, committee, timing, inherited, ending, signatures)


def _inherited_rotation(
    parent: Block, domains: tuple[int, ...], consents: tuple[bytes, ...], probation: bool, timing: Timing
) -> Rotation | None:
    """Return the rotation of a child of `parent`, before its skipped turns are counted. `domains`: those to which the child
    switches if the chain has not switched yet; empty if it does not. `probation`: whether the child has probation if it is the
    first block. Raises ValueError if consents are missing."""
    before = parent.rotation
    if before is not None:
        if before.probation or not consents:
            return Rotation(before.domains, before.exile, before.failures, (), before.probation)
        _require_all(consents, parent)
        sometimes("a cluster switches to probation")
        return Rotation(before.domains, before.exile, before.failures, consents, True)
    if not domains:
        return None
    if parent.height > 0:
        _require_all(consents, parent)
        sometimes("a running cluster switches to the schedule that follows the domains")
    if len(domains) != len(parent.standing):
        raise ValueError(f"it has {len(domains)} power domains for {len(parent.standing)} members")
    return Rotation(domains, max(timing.exile, 1), (0,) * len(domains), consents, probation and parent.height == 0)


def _require_all(consents: tuple[bytes, ...], parent: Block) -> None:
    if len(consents) != len(parent.standing):
        raise ValueError(f"it switches the schedule with the consent of {len(consents)} of {len(parent.standing)} members")


def _child(
    parent: Block,
    justify: bytes,
    round: int,
    author: NodeId,
    batches: Sequence[tuple[bytes, int]],
    committee: Committee,
    timing: Timing,
    inherited: Rotation | None,
    ending: Ending | None,
    signatures: tuple[SignedNumber, ...],
) -> Block:
    """See `extend`. `inherited`: see `_inherited_rotation`."""
    if round <= parent.round:
        raise ValueError(f"round {round} is not above its parent's, {parent.round}")
    if author not in committee.members:
        raise ValueError(f"its author {author!r} is not a member")
    if len(batches) > MAX_BATCHES:
        raise ValueError(f"{len(batches)} batches; a block has at most {MAX_BATCHES}")
    if parent.ending is not None:
        ending = Ending()
    elif ending is not None and ending.successor is None:
        raise ValueError("it ends the epoch, but names no next committee")
    if ending is not None and batches:
        raise ValueError("it has batches, although the epoch ends")
    height = parent.height + 1
    index = parent.index + len(batches)
    weight = parent.weight + sum(size for _, size in batches)
    marked = parent.marked
    mark = 0
    since = height - marked[0]
    if ending is not None:
        mark = _CHECKPOINT if parent.ending is None else 0
    elif weight >= timing.snapshot_bytes or since >= timing.idle_heights:
        mark = _CHECKPOINT
    elif on_demand.is_checkpoint_requested(parent, signatures):
        sometimes("a block has a checkpoint that the members have requested")
        mark = _CHECKPOINT
    elif index > marked[1] and since >= timing.mark_heights:
        # The blocks themselves use journal space, too. Their size is added only here, when a mark is due anyway. If it were added
        # with every block, empty blocks alone would lead to marks.
        weight += since * BLOCK_OVERHEAD_BYTES
        mark = _CHECKPOINT if weight >= timing.snapshot_bytes else _DIGEST
    if mark == _CHECKPOINT:
        weight = 0
    if mark:
        index += 1
        marked = (height, index)
    standing = _standing(parent, decode_qc(justify), round, author, committee)
    rotation = None
    if inherited is not None:
        number = committee.members.index(author)
        failures = rotating.count_failures(inherited, skipped_leaders(parent, round), number, height - standing[number][1])
        rotation = Rotation(inherited.domains, inherited.exile, failures, inherited.consents, inherited.probation)
        if parent.rotation is not None and not any(failures) and not any(inherited.failures):
            schedule = parent.schedule  # nobody was passed over, and nobody is
        else:
            schedule = rotating.schedule(rotation, standing, height, number, committee.stop)
    elif height % timing.turns == 0 or round > parent.round + 1:
        # A skipped turn makes all members wait until the round times out. So change the schedule at once, before the same member
        # gets another turn.
        schedule = _schedule(height, standing, committee, timing)
    else:
        schedule = parent.schedule
    demand = None
    if ending is None:
        demand = on_demand.of_child(parent, signatures, index if mark == _CHECKPOINT else 0, committee)
    return make_block(
        committee.epoch, round, height, author, justify, tuple(digest for digest, _ in batches),
        index, weight, mark, marked, standing, schedule, rotation, ending, demand,
    )  # fmt: skip


def why_invalid(block: Block, parent: Block, sizes: Sequence[int], committee: Committee, timing: Timing) -> str:
    """Return the reason why `block` is not exactly the child of `parent` that `extend` computes, or an empty string if it
    is. `sizes` are the payload bytes of its batches, in order; raises ValueError if their number is wrong. Does not check whether
    the author leads the round, nor whether the certificate and the other signatures are valid."""
    if len(sizes) != len(block.payload):
        raise ValueError(f"{len(sizes)} sizes of {len(block.payload)} batches")
    if len(sizes) > 1 and sum(sizes) > timing.block_bytes:
        return f"its batches have {sum(sizes)} bytes; a block has at most {timing.block_bytes}"
    if any(size > timing.batch_bytes for size in sizes):
        return f"a batch of {max(sizes)} bytes; at most {timing.batch_bytes} are allowed"
    if len(set(block.payload)) != len(sizes):
        return "it contains the same batch twice"
    try:
        justify = decode_qc(block.justify)
        if (justify.round, justify.block) != (parent.round, parent.digest):
            return f"its certificate, of round {justify.round}, is not its parent's, of round {parent.round}"
        batches = list(zip(block.payload, sizes, strict=True))
        # The block says what it switches to, not this node's settings: every member must accept a certified chain.
        claimed = block.rotation or Rotation((), 0, ())
        inherited = _inherited_rotation(parent, claimed.domains, claimed.consents, claimed.probation, timing)
        signatures = () if block.on_demand is None else block.on_demand.signatures
        expected = _child(
            parent, block.justify, block.round, block.author, batches, committee, timing, inherited, block.ending, signatures
        )
    except ValueError as error:
        return str(error)
    if expected.encoded == block.encoded:
        return ""
    name = next((name for name in _FIELDS if getattr(block, name) != getattr(expected, name)), "encoded")
    return f"its {name} is {getattr(block, name)!r:.200}, not {getattr(expected, name)!r:.200}"


def may_end_epoch(block: Block, committee: Committee, keyring: Keyring) -> bool:
    """Whether a block names the next committee, and has valid, unexpired consents of a quorum for it."""
    ending = block.ending
    if ending is None or ending.successor is None:
        return False
    signers = [consent.member for consent in ending.consents]
    # Count first, so that a block cannot cost more verifications than there are members.
    if committee.count(signers) != len(signers) or not committee.is_quorum(signers):
        return False
    roster = ending.successor.digest()
    for consent in ending.consents:
        statement = change_statement(committee, roster, consent.last_index, consent.last_height)
        if not consent.covers(block.index, block.height) or not keyring.verify(consent.member, statement, consent.signature):
            return False
    return True


def _standing(
    parent: Block, justify: QuorumCertificate, round: int, author: NodeId, committee: Committee
) -> tuple[tuple[int, int], ...]:
    """Return `Block.standing` of a child of `parent`: for each member, the heights of the blocks in which it was last active and
    last skipped. `justify` is the certificate of `parent`."""
    height = parent.height + 1
    signed = {signer for signer, _ in justify.votes}
    signed.add(author)
    skipped = skipped_leaders(parent, round)
    standing = []
    for number, (member, row) in enumerate(zip(committee.members, parent.standing, strict=True)):
        last_active = height if member in signed else row[0]
        last_skipped = height if number in skipped else row[1]
        standing.append((last_active, last_skipped))
    return tuple(standing)


def _schedule(height: int, standing: tuple[tuple[int, int], ...], committee: Committee, timing: Timing) -> tuple[int, ...]:
    """Return `Block.schedule` of a chain without power domains: the members that have signed recently and whose turns were not
    skipped recently. If these are too few, return all members."""
    earliest = height - timing.exile
    turns = [
        number for number, (signed, skipped) in enumerate(standing) if signed >= earliest and (skipped == 0 or skipped < earliest)
    ]
    # The few members that are left could all have crashed or be Byzantine. Then no block would ever be certified again,
    # because the schedule changes only with a certified block.
    if len(turns) <= committee.stop:
        sometimes("so few leaders are left that every member gets a turn again")
        return tuple(range(len(standing)))
    if len(turns) < len(standing):
        sometimes("a member is left out of the schedule of leaders")
    return tuple(turns)
