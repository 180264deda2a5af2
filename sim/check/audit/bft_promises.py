"""Checks, after a run, that no honest BFT node signed two contradicting messages.

In each round, a leader signs a proposal for a block, and the nodes sign votes for it. To give a round up, a node signs a timeout
message. A certificate contains the votes, or the timeouts, of a quorum.

A node writes each of its votes, timeouts and proposals to its journal before it sends them. The journal also contains the blocks
and certificates that the node received, with the votes and timeouts of other nodes. So the messages of each node are read from
two sources: its own journal and those of the others.

A member that has lost its disk has the older messages only in the files that it has set aside, or not at all. After it has
rejoined, it may sign only in rounds above all of them. A member that has deleted old segments has only its latest messages.

Rounds begin again when the committee changes, so a round here includes its epoch (`bft_handovers.Round`). A node signs only in
epochs in which it is a member, and never in one whose handover it has recorded.

To be independent of the code under test, this module decodes the records and rebuilds the signed bytes itself.
"""

import struct
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import chain
from pathlib import Path
from typing import Any, Final

import msgpack

from sim.check.audit.bft_handovers import FIRST_EPOCH, HANDOVER_RECORD, Round, block_fields, read_handover
from sim.check.audit.folders import Deleted, Item, Source, read_folder, read_set_aside
from sim.check.verdict import Check

Verify = Callable[[str, bytes, bytes], bool]
"""(node, data, signature) -> True if `signature` is the node's signature of `data`."""


@dataclass(slots=True, frozen=True)
class Signatures:
    """The function that verifies a signature, and two values that are part of every signed message: the cluster's name and the
    epoch, which is the number of a committee. `epoch`, `members` (in the committee's order) and `stop` (how many of them may
    fail) are those of the first committee. `verify` must also know the members of later ones."""

    cluster: str
    epoch: int
    verify: Verify
    members: tuple[str, ...] = ()
    stop: int = 0


_TAG: Final = b"ridethrough/bft/1"
"""Signed data begins with this text."""
_PROPOSAL, _VOTE, _TIMEOUT, _CHECKPOINT = 1, 2, 3, 4
"""Types of signed messages."""
_SIGNATURE_SIZE: Final = 64
_BLOCK_RECORD, _SAFETY_RECORD = 2, 3
"""Kinds of journal records. A safety record contains the last messages that the node signed."""
_FORGOT_RECORD, _REJOINED_RECORD = 8, 9
"""Between these two records, a member must sign nothing. The second one has the round above which it signs again."""
_VOTED, _TIMED_OUT = 0, 2
"""A safety record contains a list of rounds. At these indexes are the highest rounds in which the node voted and timed out."""
_NO_ROUND: Final = Round(0, 0)
"""Below all rounds."""
_EXAMPLES: Final = 3
"""Maximum number of problems that a check describes."""


@dataclass(slots=True)
class SignedMessages:
    """Messages that one node has signed, by round."""

    votes: dict[Round, dict[bytes, bytes]] = field(default_factory=dict)
    """Round -> block -> signature."""
    timeouts: dict[Round, dict[int, bytes]] = field(default_factory=dict)
    """Round -> round of the highest certificate named in the timeout -> signature."""
    proposals: dict[Round, dict[bytes, bytes]] = field(default_factory=dict)
    """Round -> block -> signature."""

    def above(self, last: Round) -> SignedMessages:
        """Returns the messages of rounds above `last`."""
        return SignedMessages(
            votes={round: found for round, found in self.votes.items() if round > last},
            timeouts={round: found for round, found in self.timeouts.items() if round > last},
            proposals={round: found for round, found in self.proposals.items() if round > last},
        )

    def counts(self) -> tuple[int, int, int]:
        """Returns the numbers of votes, timeouts and proposals."""
        return (sum(map(len, self.votes.values())), sum(map(len, self.timeouts.values())), sum(map(len, self.proposals.values())))


@dataclass(slots=True)
class CollectedMessages:
    """Signed messages of all nodes.

    `own`: from each node's own journal. `received`: from the journals of the other nodes. `problems`: contradictions within one
    journal, and records that cannot be decoded.
    """

    own: dict[str, SignedMessages] = field(default_factory=dict)
    received: dict[str, SignedMessages] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    rejoined: dict[str, Round | None] = field(default_factory=dict)
    """Node that has lost a journal -> the round above which it signs again. None if it has not rejoined since."""
    members: dict[int, tuple[str, ...]] = field(default_factory=dict)
    """Epoch -> its committee, for the epochs that have begun with a handover."""
    deleted: dict[str, Round] = field(default_factory=dict)
    """Node that has deleted segments on purpose -> the highest round in which it may have signed something in them."""


class _Journal:
    """Reads one node's journal, record by record."""

    def __init__(self, node: str, collected: CollectedMessages) -> None:
        self._node = node
        self._collected = collected
        self._own = collected.own.setdefault(node, SignedMessages())
        self._last_vote: tuple[Round, bytes] = (_NO_ROUND, b"")
        self._timed_out = _NO_ROUND
        self._seen: dict[bytes, None] = {}
        self._epoch = FIRST_EPOCH  # that of the latest block or safety record
        self._ended_epoch = 0  # the highest one whose handover was recorded
        self._follows_deletion = False  # whether segments were deleted since the latest safety record

    def skip_deleted(self) -> None:
        """Note that segments were deleted here."""
        self._follows_deletion = True
        # The node may have rejoined in them. If it has not, the next segment repeats that it has forgotten.
        if self._collected.rejoined.get(self._node, _NO_ROUND) is None:
            del self._collected.rejoined[self._node]

    def add(self, kind: int, data: bytes) -> None:
        """Add one record. Raises ValueError, TypeError or IndexError if it is malformed."""
        if kind == _BLOCK_RECORD:
            fields = block_fields(data)
            self._epoch = fields[1]
            self._add_votes(fields[5])
        elif kind == HANDOVER_RECORD:
            handover = read_handover(data)
            self._ended_epoch = max(self._ended_epoch, handover.epoch)
            self._collected.members[handover.epoch + 1] = handover.members
        elif kind == _FORGOT_RECORD:
            self._collected.rejoined[self._node] = None
        elif kind == _REJOINED_RECORD:
            self._collected.rejoined[self._node] = self._round(int.from_bytes(data, "big"))
        elif kind == _SAFETY_RECORD:
            self._epoch, rounds, vote, timeout, proposal, high_qc, high_tc = msgpack.unpackb(data, raw=False)
            if self._follows_deletion:
                # A segment begins with a copy of the last safety record before it.
                self._follows_deletion = False
                self._collected.deleted[self._node] = self._round(max(rounds[_VOTED], rounds[_TIMED_OUT]))
            if vote:
                _, epoch, number, block, signature = msgpack.unpackb(vote, raw=False)
                round = Round(epoch, number)
                self._check_allowed("votes", round)
                self._add_own_vote(round, block, signature)
            if timeout:
                _, epoch, number, certificate, _, signature = msgpack.unpackb(timeout, raw=False)
                round = Round(epoch, number)
                self._check_allowed("times out", round)
                high = msgpack.unpackb(certificate, raw=False)[0]
                self._own.timeouts.setdefault(round, {})[high] = signature
                self._timed_out = max(self._timed_out, round)
            self._timed_out = max(self._timed_out, self._round(rounds[_TIMED_OUT]))
            if proposal:
                number, block, _, signature = proposal
                round = self._round(number)
                self._check_allowed("proposes", round)
                self._own.proposals.setdefault(round, {})[block] = signature
            self._add_votes(high_qc)
            self._add_timeouts(high_tc)

    def _round(self, number: int) -> Round:
        return Round(self._epoch, number)

    def _check_allowed(self, action: str, round: Round) -> None:
        """Check a message against what the journal has said so far about handovers and about rejoining."""
        if round.epoch <= self._ended_epoch:
            self._collected.problems.append(f"{self._node} {action} in round {round} after the handover of that epoch")
        above = self._collected.rejoined.get(self._node, _NO_ROUND)
        if above is None:
            self._collected.problems.append(f"{self._node} {action} in round {round} before it has rejoined")
        elif round <= above:
            self._collected.problems.append(f"{self._node} {action} in round {round}, but has rejoined only above round {above}")

    def _add_own_vote(self, round: Round, block: bytes, signature: bytes) -> None:
        if (round, block) != self._last_vote:
            # This is a new vote. (Later records repeat the last vote.) All timeouts in earlier records were on disk before it.
            if round <= self._last_vote[0]:
                self._collected.problems.append(
                    f"{self._node} votes in round {round} for {block.hex()[:12]} after its vote in round {self._last_vote[0]}"
                )
            if round <= self._timed_out:
                self._collected.problems.append(
                    f"{self._node} votes in round {round} after it timed out in round {self._timed_out}"
                )
            self._last_vote = (round, block)
        self._own.votes.setdefault(round, {})[block] = signature

    def _add_votes(self, data: bytes) -> None:
        """Add the votes in an encoded quorum certificate."""
        if not data or data in self._seen:
            return
        self._seen[data] = None
        round, block, votes = msgpack.unpackb(data, raw=False)
        for who, signature in votes:
            if who != self._node:
                self._received(who).votes.setdefault(self._round(round), {})[block] = signature

    def _add_timeouts(self, data: bytes) -> None:
        """Add the timeouts in an encoded timeout certificate."""
        if not data or data in self._seen:
            return
        self._seen[data] = None
        round, rows, high_qc = msgpack.unpackb(data, raw=False)
        for who, high, signature in rows:
            if who != self._node:
                self._received(who).timeouts.setdefault(self._round(round), {})[high] = signature
        self._add_votes(high_qc)

    def _received(self, who: str) -> SignedMessages:
        return self._collected.received.setdefault(who, SignedMessages())


def collect(journals: Mapping[str, Iterable[Item]]) -> CollectedMessages:
    """Read journals. `journals`: node -> its records. Skips damaged records, which `sim.check.audit` reports."""
    collected = CollectedMessages()
    for node, items in journals.items():
        journal = _Journal(node, collected)
        for item in items:
            if isinstance(item, Deleted):
                journal.skip_deleted()
            if not isinstance(item, tuple):
                continue
            segment, (kind, data) = item
            try:
                journal.add(kind, data)
            except (ValueError, TypeError, IndexError) as error:
                collected.problems.append(f"{node}: {segment}: invalid record of kind {kind}: {error}")
    return collected


def collect_folders(folders: Mapping[str, Path], read_journal: Source = read_folder) -> CollectedMessages:
    """Read the journals in the nodes' data folders, including those that were set aside. Raises OSError."""
    return collect({node: chain(read_set_aside(folder), read_journal(folder)) for node, folder in folders.items()})


def judge(
    collected: CollectedMessages, signatures: Signatures, byzantine: Collection[str] = (), damaged: Collection[str] = ()
) -> list[Check]:
    """Check the signed messages that `collect` has read. Those of the nodes in `byzantine` are not checked. `damaged`: the nodes
    whose disks a fault has damaged or erased. No other one may lack a message, even if it has noticed that and has rejoined."""
    honest = {
        node: (own, collected.received.get(node, SignedMessages()))
        for node, own in collected.own.items()
        if node not in byzantine
    }
    return [
        _check_contradictions(honest, collected.problems),
        _check_signatures(honest, signatures, {signatures.epoch: signatures.members, **collected.members}),
        _check_recorded(
            honest, {node: above for node, above in collected.rejoined.items() if node in damaged}, collected.deleted
        ),
    ]


def check_rejoined(collected: CollectedMessages, nodes: Collection[str]) -> Check:
    """Check that each of `nodes`, whose disks were lost or damaged, has rejoined, and that its votes count again. Counts its
    votes since then that are part of a certificate in another node's journal."""
    problems, details = [], []
    counted = 0
    for node in nodes:
        if node not in collected.rejoined and node in collected.deleted:
            details.append(f"{node} has deleted the segments that would show it")
            continue
        if node not in collected.rejoined:
            problems.append(f"the journal of {node} does not say that it has lost its disk")
            continue
        above = collected.rejoined[node]
        if above is None:
            problems.append(f"{node} has not rejoined")
            continue
        rounds = collected.received.get(node, SignedMessages()).votes
        later = sum(round > above for round in rounds)
        counted += later
        if not later:
            problems.append(f"{node} has rejoined above round {above}, but no certificate has a later vote of it")
        details.append(
            f"{node} has rejoined above round {above}; certificates have {len(rounds) - later:,} earlier and {later:,} later "
            "votes of it"
        )
    return Check("members_rejoined", not problems, "; ".join(problems or details), counted)


type _Honest = Mapping[str, tuple[SignedMessages, SignedMessages]]
"""Honest node -> its messages in its own journal, and those in the journals of the other nodes."""


def _check_contradictions(honest: _Honest, found: Sequence[str]) -> Check:
    """Check that each node signed at most one vote, timeout and proposal a round. `found`: contradictions already found."""
    problems = list(found)
    for node, (own, received) in honest.items():
        for round in sorted({*own.votes, *received.votes}):
            blocks = {**received.votes.get(round, {}), **own.votes.get(round, {})}
            if len(blocks) > 1:
                named = ", ".join(sorted(block.hex()[:12] for block in blocks))
                problems.append(f"{node} votes twice in round {round}: {named}")
        for round in sorted({*own.timeouts, *received.timeouts}):
            highs = {**received.timeouts.get(round, {}), **own.timeouts.get(round, {})}
            if len(highs) > 1:
                problems.append(f"{node} sent two timeouts in round {round}, with certificates of rounds {sorted(highs)}")
        for round, made in sorted(own.proposals.items()):
            if len(made) > 1:
                problems.append(f"{node} proposes {len(made)} blocks in round {round}")
    counts = [own.counts() for own, _ in honest.values()]
    votes, timeouts, proposals = (sum(count[kind] for count in counts) for kind in range(3))
    detail = (
        f"{votes:,} votes, {timeouts:,} timeouts and {proposals:,} proposals of {len(honest)} honest nodes: at most one "
        "of each per round, and no vote in or below a round that the node had given up"
    )
    return Check("one_word_a_round", not problems, _examples(problems) or detail, votes)


def _check_signatures(honest: _Honest, signatures: Signatures, members: Mapping[int, Sequence[str]]) -> Check:
    """Check that each message carries a valid signature of its node, and that this node is a member in that epoch. `members`:
    epoch -> its committee, or nothing if that was not given. A message must not be of any other epoch."""
    problems = []
    verified = 0
    known: dict[tuple[int, str, int, bytes, bytes], bool] = {}
    for node, (own, received) in honest.items():
        for epoch, what, body, signature, description in _messages(own, received):
            verified += 1
            key = (epoch, node, what, body, signature)
            if key not in known:  # the same message is usually in several journals
                known[key] = _signed(signatures, *key)
            if not known[key]:
                problems.append(f"{node} has not signed {description}")
            elif epoch not in members:
                problems.append(f"{node} has signed {description}, but no committee of epoch {epoch} is known")
            elif members[epoch] and node not in members[epoch]:
                problems.append(f"{node} has signed {description}, but is not in that committee")
    detail = f"{verified:,} votes, timeouts and proposals of honest nodes have valid signatures"
    return Check("words_signed", not problems, _examples(problems) or detail, verified)


def _check_recorded(honest: _Honest, rejoined: Mapping[str, Round | None], deleted: Mapping[str, Round]) -> Check:
    """Check that every message that others received is in its signer's own journal. A node that has lost a journal may lack
    those up to the round above which it has rejoined, but no later one. `rejoined`, `deleted`: see `CollectedMessages`."""
    problems = []
    count = 0
    for node, (own, heard) in honest.items():
        above = rejoined.get(node, _NO_ROUND)
        if above is None:
            continue  # it has signed nothing since the loss
        received = heard.above(max(above, deleted.get(node, _NO_ROUND)))
        count += sum(received.counts())
        for round, blocks in sorted(received.votes.items()):
            problems += [
                f"others received a vote of {node} in round {round} for {block.hex()[:12]} that is not in its own journal"
                for block in blocks
                if block not in own.votes.get(round, {})
            ]
        for round, highs in sorted(received.timeouts.items()):
            if not highs.keys() <= own.timeouts.get(round, {}).keys():
                problems.append(f"others received a timeout of {node} in round {round} that is not in its own journal")
    detail = f"{count:,} votes and timeouts that others received are in the journals of their senders"
    if left_out := [f"{node} up to round {deleted[node]}" for node in honest if node in deleted]:
        detail += f"; not checked, because their segments are deleted: those of {', '.join(left_out)}"
    return Check("words_on_disk", not problems, _examples(problems) or detail, count)


def _messages(*collections: SignedMessages) -> Iterable[tuple[int, int, bytes, bytes, str]]:
    """Yield (epoch, type, body, signature, description) of each message."""
    for messages in collections:
        for round, blocks in messages.votes.items():
            for block, signature in blocks.items():
                yield round.epoch, _VOTE, _u64(round.number) + block, signature, f"the vote of round {round}"
        for round, highs in messages.timeouts.items():
            for high, signature in highs.items():
                yield round.epoch, _TIMEOUT, _u64(round.number) + _u64(high), signature, f"the timeout of round {round}"
        for round, blocks in messages.proposals.items():
            for block, signature in blocks.items():
                yield round.epoch, _PROPOSAL, _u64(round.number) + block, signature, f"the proposal of round {round}"


def check_evidence(
    held: Mapping[str, Sequence[Mapping[str, Any]]],
    signatures: Signatures,
    byzantine: Mapping[str, str],
    later_epochs: Collection[int] = (),
) -> Check:
    """Check the evidence that nodes have collected. Each piece is a pair of contradicting messages that the same node has signed.

    Evidence may accuse only Byzantine nodes, and both messages must carry valid signatures. `held`: node -> its evidence, as
    in its status (`CoreView.facts`). `byzantine`: Byzantine node -> strategy. If one of them has the strategy `equivocate`, there
    must be at least one piece of evidence. A piece does not name its epoch, so it may be of the first one or of `later_epochs`.
    """
    problems: list[str] = []
    pieces: dict[str, int] = {}
    for holder, evidence in held.items():
        if holder in byzantine:
            continue
        for piece in evidence:
            node = piece["node"]
            pieces[node] = pieces.get(node, 0) + 1
            claim = f"{holder} holds two {piece['kind']}s of {node} in round {piece['round']}"
            if node not in byzantine:
                problems.append(f"{claim}, but {node} is honest")
            try:
                halves = [_half(piece, name) for name in ("first", "second")]
            except (ValueError, TypeError, LookupError, struct.error) as error:
                problems.append(f"{claim}, which cannot be read: {error}")
                continue
            if halves[0][1] == halves[1][1]:
                problems.append(f"{claim} that do not contradict each other")
            epochs = (signatures.epoch, *later_epochs)
            if not any(all(_signed(signatures, epoch, node, *half) for half in halves) for epoch in epochs):
                problems.append(f"{claim}, one of which it has not signed")
    found = ", ".join(f"{count:,} against {node}" for node, count in sorted(pieces.items()))
    return Check(
        "blame_on_liars",
        not problems,
        _examples(problems)
        or (f"pairs of contradicting signed messages: {found}" if found else "there is no evidence against any node"),
        sum(pieces.values()),
        needs_count="equivocate" in byzantine.values(),
    )


def _half(piece: Mapping[str, Any], name: str) -> tuple[int, bytes, bytes]:
    """Return (type, body, signature) of one of the two contradicting messages. Raises ValueError if it is malformed."""
    kind, round, data = piece["kind"], int(piece["round"]), bytes.fromhex(piece[name])
    if kind == "timeout":
        high, slash, signature = data.partition(b"/")
        if not slash:
            raise ValueError("the round of its highest certificate is missing")
        return _TIMEOUT, _u64(round) + _u64(int(high)), signature
    if kind == "checkpoint":
        state, signature = data[:-_SIGNATURE_SIZE], data[-_SIGNATURE_SIZE:]
        if msgpack.unpackb(state, raw=False)[1] != round:
            raise ValueError("it is of another round")
        return _CHECKPOINT, sha256(state).digest(), signature
    if kind not in ("vote", "proposal"):
        raise ValueError(f"it is of unknown kind {kind!r}")
    return (_VOTE if kind == "vote" else _PROPOSAL), _u64(round) + data[:32], data[32:]


def _signed(signatures: Signatures, epoch: int, node: str, what: int, body: bytes, signature: bytes) -> bool:
    """Return whether `signature` is the node's signature of a message of type `what`."""
    name = signatures.cluster.encode()
    data = _TAG + struct.pack(">BQ", len(name), epoch) + name + bytes([what]) + body
    return signatures.verify(node, data, signature)


def _u64(number: int) -> bytes:
    return struct.pack(">Q", number)


def _examples(problems: Sequence[str]) -> str:
    """Return the first problems as text. Empty if there are none."""
    more = f"; and {len(problems) - _EXAMPLES:,} more" if len(problems) > _EXAMPLES else ""
    return "; ".join(problems[:_EXAMPLES]) + more
