"""ByzzFuzz (Winter et al., "Randomized Testing of Byzantine Fault Tolerant Algorithms", OOPSLA 2023).

One node is Byzantine: in a few rounds, it changes its messages to some of the others and signs them again. In a few rounds the
network is partitioned, or some nodes receive no votes. Then all links are healed, and new requests must be committed on every
honest node.

With the scope `small`, a changed message is close to what an honest node could send: the round is one higher or lower, a value is
replaced by another valid one, or the message is dropped. With the scope `any`, a field may have any value. Valid signatures of
other nodes cannot be forged.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from consensus.bft.block import Block, Rotation, decode_block
from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.messages import Batch, Blocks, Certificates, Proposal, ReadReply, Timeout, Vote
from consensus.bft.signing import timeout_statement, vote_statement
from consensus.core import NodeId
from sim.explore.lockstep.forced import Build, Schedule, build
from sim.explore.lockstep.lockstep import PACE, Instance, Lockstep, LockstepResult, partitioned, run_script
from sim.explore.lockstep.scenarios import ScenarioError
from sim.explore.lockstep.twins import node_names, settle_rounds
from sim.faults.byzantine import forging
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.keys import Notary
from sim.faults.byzantine.strategy import Strategy

# ----------------------------------------------------------------------------------------------------------- the Byzantine node

SMALL, ANY = "small", "any"
SCOPES: Final = (SMALL, ANY)


@dataclass(slots=True, frozen=True)
class Lie:
    """In `round`, messages to these receivers are changed. `seed` determines how."""

    round: int
    receivers: tuple[NodeId, ...]
    seed: int


class Fuzz(Strategy):
    """Changes the messages that the core of the Byzantine node sends. `round`: the highest round in the core's messages so
    far."""

    name = "byzzfuzz"

    def __init__(self, own: ByzantineContext, scope: str, lies: Sequence[Lie]) -> None:
        super().__init__(own)
        self._scope = scope
        self._lies = [(lie, random.Random(lie.seed)) for lie in lies]
        self._changed: dict[int, tuple[Any, Any]] = {}
        """Position in `lies` -> (the last message that was changed, the message sent instead of it or None)."""
        self._proposed: dict[int, bytes] = {}
        """Round -> digest of the block that this node proposed instead of its core's block."""
        self.round = 1

    def outgoing(self, dest: str, message: Any, now: int) -> list[Send]:
        """Change or drop the message if a lie applies to this round and receiver. All receivers of one lie get the same
        changed message."""
        kind = type(message)
        if kind is Vote or kind is Timeout:
            self.round = max(self.round, message.round)
        elif kind is Proposal:
            self.round = max(self.round, decode_block(message.block).round)
        for place, (lie, rng) in enumerate(self._lies):
            if lie.round == self.round and dest in lie.receivers:
                original, changed = self._changed.get(place, (None, None))
                if original is not message:
                    changed = self._change(message, rng)
                    self._changed[place] = (message, changed)
                return [] if changed is None else [(dest, changed)]
        return [(dest, message)]

    def _change(self, message: Any, rng: random.Random) -> Any:
        """Returns a changed message, or None to send nothing."""
        if type(message) is Vote and message.round in self._proposed and rng.random() < 0.6:
            # A false proposal rarely gets a quorum without this node's own vote.
            return forging.vote(self.own, message.round, self._proposed[message.round])
        if self._scope == ANY and rng.random() < 0.7:
            return self._anything(message, rng)
        changes = _SMALL.get(type(message))
        if changes is None or rng.random() < 0.2:
            return None
        return rng.choice(changes)(self, message, rng)

    # --------------------------------------------------------------------------------------------------- small scope

    def _sign(self, block: Block, tc: bytes) -> Proposal:
        self._proposed[self.round] = block.digest
        return forging.proposal(self.own, block, tc)

    def other_round(self, message: Any, rng: random.Random) -> Any:
        """Change the round by one. Everything else stays the same."""
        step = rng.choice((-1, 1))
        if type(message) is Vote:
            return forging.vote(self.own, max(0, message.round + step), message.block)
        if type(message) is Timeout:
            return forging.timeout(self.own, max(0, message.round + step), message.high_qc, message.tc)
        block = decode_block(message.block)
        return self._sign(forging.with_fields(block, round=max(0, block.round + step)), message.tc)

    def other_payload(self, message: Proposal, rng: random.Random) -> Any:
        """Propose another batch, the same batches in reverse order, or none. Usually also updates the block's other fields, so
        that they are consistent with this payload."""
        block = decode_block(message.block)
        digests = [digest for digest in self.known.batches if digest not in block.payload]
        chosen = rng.choice(((), block.payload[::-1], tuple(rng.sample(digests, min(1, len(digests))))))
        parent = self.known.parent(block)
        known = all(digest in self.known.batches for digest in chosen)
        if parent is None or not known or rng.random() < 0.2:
            return self._sign(forging.with_fields(block, payload=chosen), message.tc)
        return self._sign(self._child(parent, block.justify, block.round, chosen), message.tc)

    def other_parent(self, message: Proposal, rng: random.Random) -> Any:
        """Propose a block that extends an older certified block."""
        block = decode_block(message.block)
        choices = [
            (qc, self.known.blocks[read.block])
            for qc, read in self.known.qcs.items()
            if read.block in self.known.blocks and read.round < block.round and qc != block.justify
        ]
        if not choices:
            return None
        justify, parent = rng.choice(choices)
        payload = tuple(digest for digest in block.payload if digest in self.known.batches)
        return self._sign(self._child(parent, justify, block.round, payload), message.tc)

    def _child(self, parent: Block, justify: bytes, round: int, payload: tuple[bytes, ...]) -> Block:
        sizes = [(digest, len(self.known.batches[digest].payload)) for digest in payload]
        own = self.own
        return extend(parent, justify, round, own.node, sizes, own.committee, own.timing)

    def no_reason(self, message: Any, rng: random.Random) -> Any:
        """Remove the timeout certificate. Others may then refuse the message."""
        if type(message) is Certificates:
            return replace(message, high_tc=b"")
        return replace(message, tc=b"")

    def other_block(self, message: Vote, rng: random.Random) -> Any:
        """Vote for another block."""
        blocks = [digest for digest in self.known.blocks if digest != message.block]
        return forging.vote(self.own, message.round, rng.choice(blocks)) if blocks else None

    def other_qc(self, message: Any, rng: random.Random) -> Any:
        """Replace the certificate by another one that this node has seen."""
        known = [qc for qc in self.known.qcs if qc != message.high_qc]
        if not known:
            return None
        chosen = rng.choice(known)
        if type(message) is Timeout:
            claimed = None if rng.random() < 0.5 else self.known.qcs[message.high_qc].round
            return forging.timeout(self.own, message.round, chosen, message.tc, claimed)
        return replace(message, high_qc=chosen)

    def other_batch(self, message: Batch, rng: random.Random) -> Any:
        """Change the author of a batch or its payload."""
        if rng.random() < 0.5:
            return replace(message, author=rng.choice(self.own.committee.members))
        return replace(message, payload=message.payload + b"!")

    def other_blocks(self, message: Blocks, rng: random.Random) -> Any:
        """Omit a block, or reverse the order."""
        blocks = list(message.blocks)
        return Blocks(rng.choice((blocks[1:], blocks[:-1], blocks[::-1])))

    # ----------------------------------------------------------------------------------------------------- any scope

    def _anything(self, message: Any, rng: random.Random) -> Any:
        kind = type(message)
        if kind is Proposal:
            if rng.random() < 0.25:
                return replace(message, tc=_junk(message.tc, rng))
            return self._sign(self._any_block(decode_block(message.block), rng), message.tc)
        name = rng.choice([entry.name for entry in fields(message) if entry.name != "signature"])
        old = getattr(message, name)
        if name == "high_qc" and rng.random() < 0.5:
            changed = replace(message, high_qc=self._false_qc(rng))
        else:
            changed = replace(message, **{name: _any_value(old, rng)})
        return self._signed(changed)

    def _false_qc(self, rng: random.Random) -> bytes:
        blocks = list(self.known.blocks)
        block = rng.choice(blocks) if blocks else rng.randbytes(32)
        return forging.bad_qc(self.own, self.known, self.round + rng.randint(0, 2), block)

    def _any_block(self, block: Block, rng: random.Random) -> Block:
        # The committee of these runs cannot change, and their chain never works on demand. In campaigns, the faults `usurper` and
        # `schemer` forge these fields.
        names = [entry.name for entry in fields(block) if entry.name not in ("encoded", "digest", "ending", "on_demand")]
        name = rng.choice(names)
        old = getattr(block, name)
        new: Any
        if name == "justify":
            new = self._false_qc(rng)
        elif name in ("marked", "schedule"):
            new = tuple(rng.randrange(1 << rng.choice((1, 3, 40))) for _ in range(rng.randint(0, 5)))
            new = (*new, 0, 0)[:2] if name == "marked" else new
        elif name == "standing":
            new = tuple((rng.randrange(9), rng.randrange(9)) for _ in range(rng.randint(0, 6)))
        elif name == "payload":
            new = tuple(rng.randbytes(32) for _ in range(rng.randint(0, 3)))
        elif name == "author":
            new = rng.choice((*self.own.committee.members, "nobody"))
        elif name == "rotation":
            new = _any_rotation(len(block.standing), rng)
        else:
            new = _any_value(old, rng)
        return forging.with_fields(block, **{name: new})

    def _signed(self, message: Any) -> Any:
        """Sign a changed vote or timeout again. Other messages stay as they are."""
        own = self.own
        kind = type(message)
        if kind is Vote:
            return replace(message, signature=own.sign(vote_statement(own.committee, message.round, message.block)))
        if kind is Timeout:
            qc = self.known.qcs.get(message.high_qc)
            high = qc.round if qc is not None else max(0, message.round - 1)
            return replace(message, signature=own.sign(timeout_statement(own.committee, message.round, high)))
        return message


_SMALL: Final[Mapping[type, tuple[Callable[[Fuzz, Any, random.Random], Any], ...]]] = {
    Proposal: (Fuzz.other_round, Fuzz.other_payload, Fuzz.other_parent, Fuzz.other_parent, Fuzz.no_reason),
    Vote: (Fuzz.other_round, Fuzz.other_block),
    Timeout: (Fuzz.other_round, Fuzz.other_qc, Fuzz.no_reason),
    Batch: (Fuzz.other_batch,),
    Blocks: (Fuzz.other_blocks,),
    Certificates: (Fuzz.other_qc, Fuzz.no_reason),
    ReadReply: (Fuzz.other_qc,),
}
"""Type of message -> the changes to choose from with the scope `small`."""


def _any_rotation(members: int, rng: random.Random) -> Rotation:
    """Returns a schedule by power domains to which nobody has agreed."""
    return Rotation(
        domains=tuple(rng.randrange(members) for _ in range(members)),
        exile=rng.randrange(9),
        failures=tuple(rng.choice((0, 0, 0, 1)) for _ in range(members)),
        consents=tuple(rng.randbytes(64) for _ in range(rng.choice((0, members)))),
    )


def _any_value(old: Any, rng: random.Random) -> Any:
    """Returns another value of the same type."""
    if isinstance(old, int):
        return rng.choice((0, rng.getrandbits(3), old + rng.randint(1, 5), rng.getrandbits(62)))
    if type(old) is bytes:
        return _junk(old, rng)
    if type(old) is str:
        return rng.choice(("", "nobody", old + "'"))
    if type(old) is list:
        return [_junk(item, rng) if type(item) is bytes else item for item in old] * rng.randint(0, 3)
    raise TypeError(f"a field of a message is a {type(old).__name__}")


def _junk(old: bytes, rng: random.Random) -> bytes:
    """Returns other bytes: random ones of the same length, a prefix, or the same with one bit flipped."""
    how = rng.randrange(3)
    if how == 0 or not old:
        return rng.randbytes(len(old) or 32)
    if how == 1:
        return old[: rng.randrange(len(old))]
    place = rng.randrange(len(old))
    return old[:place] + bytes((old[place] ^ 1 << rng.randrange(8),)) + old[place + 1 :]


# ------------------------------------------------------------------------------------------------------------------------ tests

MAX_LIES: Final = 3
"""The maximum number of rounds with changed messages."""
MAX_CUTS: Final = 3
"""The maximum number of rounds with faulty links."""

Cut = tuple[tuple[int, ...], tuple[bool, ...]]
"""Faulty links in a round: (the side of the partition that each node is on, whether each node receives the votes of its side)."""


@dataclass(slots=True, frozen=True)
class Case:
    """The test that a seed determines. `byzantine`: the Byzantine node. `lies`: which of its messages are changed. `cuts`: round
    -> the faulty links in it."""

    seed: int
    byzantine: NodeId
    lies: tuple[Lie, ...]
    cuts: dict[int, Cut]

    def describe(self, members: tuple[NodeId, ...], only_round: int | None = None) -> list[str]:
        """Returns a description, one line per fault."""
        descriptions = [
            f"round {lie.round}: {self.byzantine} sends changed messages to {' '.join(lie.receivers)}"
            for lie in sorted(self.lies, key=lambda lie: lie.round)
            if only_round in (None, lie.round)
        ]
        for round, (sides, hears) in sorted(self.cuts.items()):
            if only_round not in (None, round):
                continue
            groups = (" ".join(n for n, at in zip(members, sides, strict=True) if at == side) for side in (0, 1))
            deaf = " ".join(node for node, hears_votes in zip(members, hears, strict=True) if not hears_votes)
            descriptions.append(
                f"round {round}: {{{' | '.join(groups)}}}; " + (f"no votes reach {deaf}" if deaf else "all receive votes")
            )
        return descriptions


@dataclass(slots=True, frozen=True)
class Shape:
    """The parameters of a test. `nodes`: the size of the cluster. `stop`: how many nodes may fail. `lie`: how many of those may
    be Byzantine; in the test, exactly one is. `rounds`: faults happen only in rounds 1 to `rounds`. `scope`: how far a changed
    message may differ from an honest one."""

    nodes: int = 4
    rounds: int = 8
    stop: int = 1
    lie: int = 1
    scope: str = SMALL

    def committee(self) -> Committee:
        """Returns the nodes as a committee, which defines the size of a quorum. Raises CommitteeError if there are too few nodes
        for `stop` and `lie`."""
        return Committee("byzzfuzz", 1, node_names(self.nodes), self.stop, self.lie)

    def case(self, seed: int) -> Case:
        """Returns the test for a seed. Raises ScenarioError if the parameters allow none."""
        if self.nodes < 2 or self.rounds < 1 or self.scope not in SCOPES:
            raise ScenarioError(
                f"{self.nodes} nodes, {self.rounds} rounds, scope {self.scope!r}: at least two nodes and one round are needed, "
                f"and a scope out of {', '.join(SCOPES)}"
            )
        rng = random.Random(f"byzzfuzz/{self.scope}/{self.nodes}/{self.rounds}/{seed}")
        members = node_names(self.nodes)
        byzantine = rng.choice(members)
        others = [node for node in members if node != byzantine]
        rounds = range(1, self.rounds + 1)
        schedule = Schedule.forced(self.committee(), [])
        led = [round for round in rounds if schedule.leader(round) == byzantine]
        lies = tuple(
            Lie(
                # A Byzantine node has most influence in the rounds that it leads.
                rng.choice(led if led and rng.random() < 0.5 else rounds),
                tuple(sorted(rng.sample(others, rng.randint(1, len(others))))),
                rng.getrandbits(32),
            )
            for _ in range(rng.randint(1, MAX_LIES))
        )
        # A Byzantine leader has even more influence after a round that timed out. So links often fail in the round before one
        # with changed messages.
        before = [lie.round - 1 for lie in lies if lie.round > 1]
        cuts = {}
        for _ in range(rng.randint(0, MAX_CUTS)):
            sides, hears = (0,) * self.nodes, (True,) * self.nodes
            how = rng.randrange(4)
            if how < 2:
                # Only one node receives the votes of this round, which together are a certificate. The others must not contradict
                # what that node commits with this certificate.
                alone = rng.choice(members)
                hears = tuple(member == alone for member in members)
            else:
                sides = tuple(rng.randrange(2) for _ in members)
                hears = tuple(how == 2 or rng.random() < 0.5 for _ in members)
            cuts[rng.choice(before if before and rng.random() < 0.5 else rounds)] = sides, hears
        return Case(seed, byzantine, lies, cuts)


class Player:
    """Runs seeds with the same parameters. `make`: creates the cores; some tests pass a function that creates faulty ones."""

    def __init__(self, shape: Shape, make: Build = build) -> None:
        self.shape = shape
        self.committee = shape.committee()
        self._make = make
        self._notary = Notary(self.committee.members)
        self._settle = settle_rounds(self.committee)
        self._schedule = Schedule.forced(self.committee, [])

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run the test of a seed and return its result. `log_line` is called with each line of its log. Raises ScenarioError."""
        case = self.shape.case(number)
        fuzz = self._fuzz(case)
        hears = {round: heard for round, (_, heard) in case.cuts.items()}
        whole: Cut = ((0,) * self.shape.nodes, ())

        def script(run: Lockstep) -> None:
            for round in range(1, self.shape.rounds + 1):
                if log_line is not None:
                    log_line("; ".join(case.describe(self.committee.members, round)) or f"round {round}")
                sides, _ = case.cuts.get(round, whole)
                run.step(partitioned(sides, round, hears), [(round % self.shape.nodes, b"round %d" % round)])

        def instances() -> list[Instance]:
            return [self._instance(case, place, fuzz) for place in range(self.shape.nodes)]

        played, _ = run_script(number, instances, script, self._settle, log_line)
        played.lied = fuzz.lies > 0
        return played

    def _fuzz(self, case: Case) -> Fuzz:
        rng = random.Random(f"liar/{case.seed}")
        own = ByzantineContext(case.byzantine, self.committee, self._notary.keyring(case.byzantine), rng, PACE)
        return Fuzz(own, self.shape.scope, case.lies)

    def _instance(self, case: Case, place: int, fuzz: Fuzz) -> Instance:
        node = self.committee.members[place]
        rng = random.Random(f"{case.seed}/{place}")
        core = self._make(node, self.committee, self._notary.keyring(node), rng, PACE, self._schedule)
        lies = node == case.byzantine
        return Instance(number=place, node=node, core=core, is_byzantine=lies, strategy=fuzz if lies else None)
