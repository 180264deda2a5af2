"""Messages of the BFT core (wire kinds 20-39). In each round, one leader may propose a block.

A *quorum certificate* (qc) contains the signed votes of a quorum for a block. A *timeout certificate* (tc) contains the signed
timeouts of a quorum that has given up a round. Of two certificates, the one of the later round is the higher one. Fields for
blocks and certificates contain their encoded bytes, or are empty if there is no such block or certificate. `epoch` is the number
of the committee, the members that vote.

A node verifies signatures in the same loop in which it votes. These limits keep a flood of expensive messages from stopping it:

- A batch has at most 512 signed requests, and blocks above 64 KiB are not decoded.
- If a member sends an invalid batch, the batches that it sends unasked are ignored for ten seconds. Honest members never send
  one.
- A node checks up to 16 invalid messages of one member in a row, and after that 50 a second. In between, it ignores all messages
  from that member, whoever has signed their content.
- Before a node fetches the batches of a block, it checks that the author leads that round, and that the batches fit into a block.
- Each peer can fetch snapshots only at a limited rate.
- The check of a command must never raise an exception. Otherwise a single command, such as one with an id that is nested a
  thousand levels deep, could stop every node.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from consensus.core import NodeId, Out
from consensus.wire import register

type Handler = Callable[[NodeId, Any, int, Out], None]
"""Handles a message: sender, message, time, output."""


class Rejected(ValueError):
    """A received message is invalid and was not used. The text gives the reason. It contains no values from the message, because
    the core counts rejected messages by this text."""


@register(20)
@dataclass(slots=True)
class Proposal:
    """A leader proposes a block. `tc` is the timeout certificate of the previous round, if the block's parent is not of that
    round."""

    block: bytes
    tc: bytes
    signature: bytes


@register(21)
@dataclass(slots=True)
class Vote:
    """The sender votes for the block with digest `block`. Sent to all members, or only to the next leader."""

    epoch: int
    round: int
    block: bytes
    signature: bytes


@register(22)
@dataclass(slots=True)
class Timeout:
    """The sender gives up `round`, because its leader takes too long. `high_qc` is the highest quorum certificate that the sender
    knows; the signature covers the round of this certificate, too. `tc` is the timeout certificate of the previous round, if
    `high_qc` is not of that round."""

    epoch: int
    round: int
    high_qc: bytes
    tc: bytes
    signature: bytes


@register(23)
@dataclass(slots=True)
class Batch:
    """The payload of one log entry: client commands. Blocks contain only its digest. `author` is the member that accepted the
    commands."""

    author: str
    kind: int
    payload: bytes


@register(24)
@dataclass(slots=True)
class BatchRequest:
    """Requests the batches with these digests."""

    digests: list[bytes]


@register(25)
@dataclass(slots=True)
class BlockRequest:
    """Requests the block with digest `block` and up to `count - 1` of its ancestors. Only blocks above height `above` are
    sent."""

    block: bytes
    count: int
    above: int


@register(26)
@dataclass(slots=True)
class Blocks:
    """Encoded blocks. Each one is followed by its parent."""

    blocks: list[bytes]


@register(27)
@dataclass(slots=True)
class Certificates:
    """The sender's highest certificates, for a member that is behind. `checkpoint` is the newest checkpoint certificate: a
    quorum's signatures of a state. A member that needs blocks which the sender has deleted can continue from that state."""

    epoch: int
    high_qc: bytes
    high_tc: bytes
    checkpoint: bytes


@register(28)
@dataclass(slots=True)
class ReadRequest:
    """Asks for the highest quorum certificate that the receiver knows. From the replies of a quorum, the sender knows how far the
    log must be committed before it may answer a read. Each reply repeats `nonce`.

    `known_block` is the block of the sender's own highest certificate. A round would not do, because the two members may be in
    different epochs."""

    nonce: int
    known_block: bytes = b""


@register(29)
@dataclass(slots=True)
class ReadReply:
    """The answer to `ReadRequest`. `high_qc` is empty if it certifies `known_block`. A certificate grows with the members, and
    every member asks every other one, so the traffic would otherwise grow with the cube of their number."""

    nonce: int
    high_qc: bytes


@register(30)
@dataclass(slots=True)
class CheckpointVote:
    """The sender has applied the log up to a checkpoint (an entry of kind CHECKPOINT), and its snapshot there is durable.
    `checkpoint` is the encoded description of its state (`Checkpoint.body`)."""

    epoch: int
    checkpoint: bytes
    signature: bytes


@register(35)
@dataclass(slots=True)
class Consent:
    """The sender agrees that leaders follow the power domains from now on (`switch`). `domains` has one byte for each member:
    the number of its domain. The single byte 255 instead agrees to probation."""

    domains: bytes
    signature: bytes


@register(36)
@dataclass(slots=True)
class Probe:
    """Asks for a `ProbeReply` (`health`). `sent_at` is a time of the sender's clock. `suspects` has one byte for each member that
    the sender finds much slower than a quorum: its number."""

    sent_at: int
    suspects: bytes


@register(37)
@dataclass(slots=True)
class ProbeReply:
    """Repeats `sent_at` of a probe. `write_time`: how many microseconds the sender's latest disk write took. `padding` is
    ignored; it makes the reply take as long on a narrow link as a proposal would."""

    sent_at: int
    write_time: int
    padding: bytes = b""


@register(39, since=11)
@dataclass(slots=True)
class Needs:
    """Which blocks and checkpoints the sender needs (`demand`). `round` and `committed_index` say how far it is. `is_calm`,
    `rests` and `due_round` are those of `demand.rest.Rest`.

    `consent` and `request` are signatures, or empty. The first agrees that a block of at most `consent_height` switches the chain
    to blocks on demand. The second asks for a checkpoint after the log entry at `request_index`."""

    epoch: int
    round: int
    committed_index: int
    is_calm: bool
    rests: bool
    due_round: int
    consent_height: int = 0
    consent: bytes = b""
    request_index: int = 0
    request: bytes = b""


# ------------------------------------------------------------------------------------- changes of the committee


@register(31)
@dataclass(slots=True)
class RollCall:
    """Asks a member of this committee or the next for its `Presence` (`change`). `roster`: the digest of the next committee's
    roster. Unless `dry_run_height` is 0, a member of this committee is to have a `dry_run` at about that height, if it has had
    none at the height `dry_run_since` or later."""

    epoch: int
    roster: bytes
    dry_run_height: int = 0
    dry_run_since: int = 0


@register(32)
@dataclass(slots=True)
class Presence:
    """The sender could work as a member, and has applied the log up to index `applied`. The signature proves its key.
    `dry_runs`: its latest results (`dry_run.encode_results`)."""

    roster: bytes
    applied: int
    signature: bytes
    dry_runs: bytes


@register(33)
@dataclass(slots=True)
class ChangeConsent:
    """The sender agrees that the roster with this digest follows the committee of `epoch`, if a block ends the epoch at
    `last_index` and `last_height` at the latest."""

    epoch: int
    roster: bytes
    last_index: int
    last_height: int
    signature: bytes


@register(34)
@dataclass(slots=True)
class NewsRequest:
    """The sender is in `epoch`, and has committed the log up to `committed_index`. It asks for `Certificates`, or for the
    `Handover` if that epoch has ended (`news`)."""

    epoch: int
    committed_index: int


@register(38)
@dataclass(slots=True)
class Handover:
    """The encoded checkpoint certificate that ends `epoch`, and names the next committee (`lineage`). `high_qc`: the
    highest quorum certificate of that epoch, if the sender still has its blocks (`last_blocks`)."""

    epoch: int
    certificate: bytes
    high_qc: bytes = b""
