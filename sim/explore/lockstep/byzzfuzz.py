"""ByzzFuzz (Winter et al., "Randomized Testing of Byzantine Fault Tolerant Algorithms", OOPSLA 2023).

In each *round* of the protocol, one node proposes a block and all nodes vote on it. One node is Byzantine: in a few rounds, it
changes its messages to some of the others and signs them again (`fuzz.py`). In a few rounds the network is partitioned, or some
nodes receive no votes. Then all links are healed, and new requests must be committed on every honest node.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from consensus.bft.committee import Committee
from consensus.core import NodeId
from sim.explore.lockstep.forced import Build, Schedule, build
from sim.explore.lockstep.fuzz import SCOPES, SMALL, Fuzz, Lie
from sim.explore.lockstep.lockstep import PACE, Instance, Lockstep, Played, partitioned, run_script
from sim.explore.lockstep.scenarios import ScenarioError
from sim.explore.lockstep.twins import node_names, settle_rounds
from sim.faults.byzantine.keys import Notary
from sim.faults.byzantine.strategy import Own

MOST_LIES: Final = 3
"""The maximum number of rounds with changed messages."""
MOST_CUTS: Final = 3
"""The maximum number of rounds with faulty links."""

Cut = tuple[tuple[int, ...], tuple[bool, ...]]
"""Faulty links in a round: (the side of the partition that each node is on, whether each node receives the votes of its side)."""


@dataclass(slots=True, frozen=True)
class Case:
    """The test that a seed determines. `liar`: the Byzantine node. `lies`: which of its messages are changed. `cuts`: round ->
    the faulty links in it."""

    seed: int
    liar: NodeId
    lies: tuple[Lie, ...]
    cuts: dict[int, Cut]

    def words(self, members: tuple[NodeId, ...]) -> list[str]:
        """Returns a description, one line per fault."""
        descriptions = [
            f"round {lie.round}: {self.liar} sends changed messages to {' '.join(lie.receivers)}"
            for lie in sorted(self.lies, key=lambda lie: lie.round)
        ]
        for round, (sides, hears) in sorted(self.cuts.items()):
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
    message may differ from an honest one (`fuzz.py`)."""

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
        liar = rng.choice(members)
        others = [node for node in members if node != liar]
        rounds = range(1, self.rounds + 1)
        schedule = Schedule.forced(self.committee(), [])
        led = [round for round in rounds if schedule.leader(round) == liar]
        lies = tuple(
            Lie(
                # A Byzantine node has most influence in the rounds that it leads.
                rng.choice(led if led and rng.random() < 0.5 else rounds),
                tuple(sorted(rng.sample(others, rng.randint(1, len(others))))),
                rng.getrandbits(32),
            )
            for _ in range(rng.randint(1, MOST_LIES))
        )
        # A Byzantine leader has even more influence after a round that timed out. So links often fail in the round before one
        # with changed messages.
        before = [lie.round - 1 for lie in lies if lie.round > 1]
        cuts = {}
        for _ in range(rng.randint(0, MOST_CUTS)):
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
        return Case(seed, liar, lies, cuts)


class Player:
    """Runs seeds with the same parameters. `make`: creates the cores (protocol state machines); some tests pass a function that
    creates faulty ones."""

    def __init__(self, shape: Shape, make: Build = build) -> None:
        self.shape = shape
        self.committee = shape.committee()
        self._make = make
        self._notary = Notary(self.committee.members)
        self._settle = settle_rounds(self.committee)
        self._schedule = Schedule.forced(self.committee, [])

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> Played:
        """Run the test of a seed and return its result. `log_line` is called with each line of its log. Raises ScenarioError."""
        case = self.shape.case(number)
        liar = self._fuzz(case)
        hears = {round: heard for round, (_, heard) in case.cuts.items()}
        whole: Cut = ((0,) * self.shape.nodes, ())

        def script(run: Lockstep) -> None:
            descriptions = case.words(self.committee.members)
            for round in range(1, self.shape.rounds + 1):
                if log_line is not None:
                    log_line(
                        "; ".join([line for line in descriptions if line.startswith(f"round {round}:")] or [f"round {round}"])
                    )
                sides, _ = case.cuts.get(round, whole)
                run.step(partitioned(sides, round, hears), [(round % self.shape.nodes, b"round %d" % round)])

        def instances() -> list[Instance]:
            return [self._instance(case, place, liar) for place in range(self.shape.nodes)]

        played, _ = run_script(number, instances, script, self._settle, log_line)
        played.lied = liar.lies > 0
        return played

    def _fuzz(self, case: Case) -> Fuzz:
        rng = random.Random(f"liar/{case.seed}")
        own = Own(case.liar, self.committee, self._notary.keyring(case.liar), rng, PACE)
        return Fuzz(own, self.shape.scope, case.lies)

    def _instance(self, case: Case, place: int, liar: Fuzz) -> Instance:
        node = self.committee.members[place]
        rng = random.Random(f"{case.seed}/{place}")
        core = self._make(node, self.committee, self._notary.keyring(node), rng, PACE, self._schedule)
        lies = node == case.liar
        return Instance(place, node, core, lies, liar if lies else None)
