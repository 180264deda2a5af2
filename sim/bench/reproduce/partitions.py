"""Measures for how long a partly connected Raft cluster commits nothing, although one server can still reach a majority.

The authors of Omni-Paxos published this experiment (EuroSys 2023): https://omnipaxos.com/blog, haraldng/omnipaxos-artifacts.
In each case one server, the hub, stays connected to a majority:

quorum loss           every server reaches only the hub. The leader is alive, but has no majority.
constrained election  the leader is cut off, the others reach only the hub, and the hub lacks the latest entries.
chain                 of three servers, the leader and one follower lose their link. The hub reaches both.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from consensus.core import EntryKind, NodeId, entry_position
from consensus.raft import RaftCore
from consensus.raft.extensions.log_lending import LentEntries
from sim.bench.reproduce.comparison import Reproduction, Tolerance
from sim.bench.reproduce.plain_raft import intercept
from sim.virtual.cores import FaultlessDriver

NAME: Final = "partitions"
MESSAGE_US: Final = 500
SYNC_US: Final = 1_000
PROPOSE_EVERY_US: Final = 10_000
LAG_US: Final = 50_000
"""In a constrained election, the link between the leader and the hub is cut this much earlier than the others, so that the hub
lacks the latest entries. Shorter than any timeout."""
SETTLE_US: Final = 2_000_000
"""Time for the first election, and for the recovery after the partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """A partition that lasts `seconds`, and the published behaviour of Raft in it. `downtime_s`: how long Raft may commit
    nothing, if it behaves as published."""

    name: str
    servers: int
    seconds: int
    published: str
    downtime_s: Tolerance
    pre_votes: bool = True
    lending: bool = False
    """Whether a server that lacks entries can get them from a follower, to win an election. Standard Raft has no such
    thing (see `consensus.raft.extensions.log_lending`)."""


def constrained(seconds: int, pre_votes: bool = True) -> Case:
    """Returns the case in which Raft commits nothing until the partition ends, and soon afterwards recovers. `pre_votes`: whether
    Raft uses them."""
    tolerance = Tolerance(seconds, seconds + 2)
    return Case(
        name="constrained election",
        servers=5,
        seconds=seconds,
        published=f"{seconds} (all of it)",
        downtime_s=tolerance,
        pre_votes=pre_votes,
    )


PUBLISHED: Final = (
    Case(name="quorum loss", servers=5, seconds=60, published="recovers", downtime_s=Tolerance(0, 2)),
    constrained(60),
    constrained(60, pre_votes=False),
    constrained(120),
    constrained(240),
    Case(
        name="constrained election",
        servers=5,
        seconds=60,
        published="recovers (Omni-Paxos)",
        downtime_s=Tolerance(0, 2),
        lending=True,
    ),
    Case(name="chain", servers=3, seconds=60, published="recovers", downtime_s=Tolerance(0, 2)),
)
"""The published cases. "recovers" means: in the authors' runs, Raft has a new leader after a few election timeouts, if it uses
pre-votes and if a leader without a majority steps down (check-quorum)."""


class Experiment:
    """A Raft cluster with a client. Every 10 ms, the client proposes an entry to each server that considers itself the leader."""

    def __init__(self, case: Case, seed: int) -> None:
        rng = random.Random(seed)
        self.case = case
        self.names = tuple(f"n{number}" for number in range(1, case.servers + 1))
        self.cores = {name: RaftCore(name, self.names, random.Random(rng.getrandbits(60))) for name in self.names}
        self.cut: set[frozenset[NodeId]] = set()
        """The links on which all messages are lost."""
        self.commits: list[int] = []
        """When each client entry was committed."""
        self._committed = 0
        self.cluster = FaultlessDriver(self.cores, self._route, SYNC_US, self._on_commit)

    def _route(self, sender: NodeId, receiver: NodeId, message: Any) -> int | None:
        if type(message) is LentEntries and not self.case.lending:
            return None  # an addition of this project
        if not self.case.pre_votes and intercept(self.cluster, self.cores, sender, receiver, message):
            return None
        return None if frozenset((sender, receiver)) in self.cut else MESSAGE_US

    def _on_commit(self, node: NodeId, entry: bytes) -> None:
        index, _, kind = entry_position(entry)
        if index > self._committed and kind == EntryKind.BLOCK:
            self._committed = index
            self.commits.append(self.cluster.now)

    def run(self, duration: int) -> None:
        """Let the cluster and its client work for some microseconds."""
        end = self.cluster.now + duration
        while self.cluster.now < end:
            for name, core in self.cores.items():
                if core.leading is not None:
                    self.cluster.propose(name, (EntryKind.BLOCK, b"entry"))
            self.cluster.timeline.run(min(self.cluster.now + PROPOSE_EVERY_US, end))

    def partition(self) -> None:
        """Cut the links of this case. The hub is the first server that does not lead."""
        leader = next(name for name, core in self.cores.items() if core.leading is not None)
        hub, *others = (name for name in self.names if name != leader)
        if self.case.name == "chain":
            self.cut = {frozenset((leader, others[0]))}
            return
        kept = {frozenset((hub, other)) for other in others}
        if self.case.name == "constrained election":
            self.cut = {frozenset((leader, hub))}
            self.run(LAG_US)
        else:
            kept.add(frozenset((hub, leader)))
        self.cut = {frozenset((a, b)) for a in self.names for b in self.names if a < b} - kept

    def downtime_s(self) -> float:
        """Carry out the experiment. Returns the longest time without a commit since the partition began, in seconds."""
        self.run(SETTLE_US)
        self.partition()
        began = self.cluster.now
        self.run(self.case.seconds * 1_000_000)
        self.cut = set()
        self.run(SETTLE_US)
        times = [began, *(at for at in self.commits if at > began), self.cluster.now]
        return max(later - earlier for earlier, later in pairwise(times)) / 1e6


def _variant(case: Case) -> str:
    if case.lending:
        return "with lent entries"
    return "with pre-votes" if case.pre_votes else "without pre-votes"


def reproduce(seed: int, cases: Sequence[Case] = PUBLISHED) -> list[Reproduction]:
    """Returns the downtime in each case, in seconds, beside what is published."""
    return [
        Reproduction(
            experiment=NAME,
            setting=f"{case.name}, {case.seconds} s",
            variant=_variant(case),
            published=case.published,
            ours=Experiment(case, seed).downtime_s(),
            tolerance=case.downtime_s,
        )
        for case in cases
    ]
