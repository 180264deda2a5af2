"""Finality over regions: the time from a proposal until its block is committed, averaged over all members and leaders.

The published figures are runs of commonware's `estimator` with its model of HotStuff: one leader collects two rounds of votes and
then announces the result. That is five messages one after the other. In Jolteon, this project's BFT protocol, another member
leads each round. This project also sends every vote to all members. So three variants are compared on the same latencies, from
the published model to this project's protocol:

one leader           five messages as in the published model, calculated
next leader collects this project's Jolteon, but each vote reaches only the leader of the next round: still five messages
votes to all         this project's Jolteon as it is: members see a quorum of votes one message earlier
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any, Final

from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, Proposal, Vote
from consensus.bft.timing import Timing
from consensus.core import EntryKind, NodeId, entry_position
from node.wording import counted
from sim.bench.reproduce.comparison import Reproduction, near
from sim.bench.reproduce.geography import Latency
from sim.faults.byzantine.keys import Notary
from sim.virtual.cores import FaultlessDriver

NAME: Final = "regions"
STEP_US: Final = 1_000
"""Microseconds that a member needs to handle and record a message that it acts on, as in the published model."""
PROPOSE_EVERY_US: Final = 5_000
TIMING: Final = Timing(round=5_000_000, resend=5_000_000, idle=0, probe=0, longest=0)
"""So long that no round ends by a timeout."""


@dataclass(frozen=True, slots=True)
class Spread:
    """Members in regions, and the published time until finality in milliseconds."""

    regions: tuple[str, ...]
    published_ms: float

    @property
    def quorum(self) -> int:
        """67 % of the members, rounded up, as in the published model."""
        return -(-len(self.regions) * 67 // 100)


_THREE: Final = ("us-east-1", "eu-west-1", "ap-northeast-1")
_TEN: Final = (
    "us-west-1", "us-east-1", "eu-west-1", "ap-northeast-1", "eu-north-1", "ap-south-1", "sa-east-1", "eu-central-1",
    "ap-northeast-2", "ap-southeast-2",
)  # fmt: skip
PUBLISHED: Final = (
    Spread(("us-east-1",) * 5, 19),
    Spread(("us-east-1",) * 3 + ("eu-west-1",) * 2, 156),
    Spread(_THREE * 2, 412),
    Spread((*_THREE, "eu-central-1", "sa-east-1") * 3, 435),
    Spread(_TEN * 3, 483),
)
REGIONS: Final = {*spread.regions for spread in PUBLISHED}


def five_messages_ms(spread: Spread, latency: Latency, rotating: bool) -> float:
    """Calculate the mean time until finality: twice a proposal and a quorum of votes, then the announcement. `rotating`: the
    votes go to the next member, which then leads. Otherwise the leader does not change."""
    regions, count = spread.regions, len(spread.regions)
    total = 0
    for first in range(count):
        leader, now = first, 0
        for _ in range(2):
            collector = (leader + 1) % count if rotating else leader
            votes = sorted(
                _message_us(latency, regions, leader, voter) + STEP_US + _message_us(latency, regions, voter, collector)
                for voter in range(count)
            )
            now += votes[spread.quorum - 1] + STEP_US
            leader = collector
        total += sum(now + _message_us(latency, regions, leader, member) + STEP_US for member in range(count))
    return total / count**2 / 1000


def _message_us(latency: Latency, regions: Sequence[str], sender: int, receiver: int) -> int:
    return 0 if sender == receiver else latency(regions[sender], regions[receiver])


class Experiment:
    """Jolteon cores in regions. `votes_to_all`: all members receive each vote; otherwise only the next leader does."""

    def __init__(self, spread: Spread, latency: Latency, votes_to_all: bool, seed: int) -> None:
        self.names = tuple(f"n{number}" for number in range(1, len(spread.regions) + 1))
        self._region = dict(zip(self.names, spread.regions, strict=True))
        self._latency = latency
        self._votes_to_all = votes_to_all
        committee = Committee.usual("regions", 1, self.names)
        # For some sizes, the published model wants one vote more than needed. That is safe, but `Committee` has no such setting.
        object.__setattr__(committee, "quorum", spread.quorum)
        notary = Notary(self.names)
        self.cores = {
            name: BftCore(name, committee, notary.keyring(name), random.Random(f"{seed}/{name}"), TIMING) for name in self.names
        }
        self.proposed: dict[int, int] = {}
        """Round -> when its proposal was sent."""
        self.committed: dict[tuple[NodeId, int], int] = {}
        """(member, round) -> when the member committed the block of that round."""
        self.cluster = FaultlessDriver(self.cores, self._route, STEP_US, self._on_commit)

    def _route(self, sender: NodeId, receiver: NodeId, message: Any) -> int | None:
        core = self.cores[sender]
        if type(message) is Batch:
            return 0  # the published model has no payload, so nobody waits for one here
        if type(message) is Proposal:
            self.proposed.setdefault(core.round, self.cluster.now)
        elif type(message) is Vote and not self._votes_to_all:
            voted = core.tree.get(message.block)
            if voted is None or core.leader(voted.block, message.round + 1) != receiver:
                return None
        return self._latency(self._region[sender], self._region[receiver])

    def _on_commit(self, node: NodeId, entry: bytes) -> None:
        _, round, kind = entry_position(entry)
        if kind == EntryKind.BLOCK:
            self.committed.setdefault((node, round), self.cluster.now)

    def finality_ms(self, turns: int) -> float:
        """Let every member lead `turns` times. Returns the mean time from a proposal until a member has committed it."""
        rounds = turns * len(self.names)
        last, number = self.cores[self.names[-1]], 0
        while last.round < rounds + 4:
            self.cluster.propose(self.names[0], (EntryKind.BLOCK, b"%d" % number))
            self.cluster.timeline.run(self.cluster.now + PROPOSE_EVERY_US)
            number += 1
        times = [at - self.proposed[round] for (_, round), at in self.committed.items() if round <= rounds]
        return fmean(times) / 1000


def reproduce(seed: int, latency: Latency, published: Sequence[Spread] = PUBLISHED, turns: int = 3) -> list[Reproduction]:
    """Returns three comparisons for each spread; the module docstring describes them. `turns`: how often each member leads."""
    return [*compare(spread, latency, seed, turns) for spread in published]


def compare(spread: Spread, latency: Latency, seed: int, turns: int) -> list[Reproduction]:
    """Compare the calculation and the cores with the published time. The cores change the leader in each round, which the
    published model does not. If the calculation with changing leaders gives the same time as the cores, this explains why the
    cores differ from the published time."""
    count = len(set(spread.regions))
    setting = f"{counted(count, 'region')}, {len(spread.regions)} members"
    tolerance = near(spread.published_ms, 0.15, least=5)

    def row(variant: str, ours: float, reason: str) -> Reproduction:
        return Reproduction(
            experiment=NAME,
            setting=setting,
            variant=variant,
            published=f"{spread.published_ms:g}",
            ours=ours,
            tolerance=tolerance,
            reason=reason,
        )

    model = row("one leader, calculated", five_messages_ms(spread, latency, rotating=False), "")
    rotating = five_messages_ms(spread, latency, rotating=True)
    to_next = Experiment(spread, latency, False, seed).finality_ms(turns)
    alike = model.within and to_next in near(rotating, 0.05, least=2)
    reason = f"the leader changes each round; with this change, the calculation gives {rotating:,.0f}" if alike else ""
    next_row = row("next leader collects votes", to_next, reason)
    to_all = Experiment(spread, latency, True, seed).finality_ms(turns)
    sooner = next_row.accounted_for and to_all < to_next
    reason = "every member counts the votes itself, so it commits one message earlier" if sooner else ""
    return [model, next_row, row("votes to all members", to_all, reason)]
