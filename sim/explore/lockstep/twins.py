"""Twins (Bano et al., OPODIS 2021): tests a BFT protocol by running some nodes twice, with the same name and key.

Neither copy knows of the other. Together they behave like a Byzantine node that can sign anything an honest node could sign, but
that sends no malformed messages. `scenarios.py` defines the scenarios. `Player` runs them for the built-in protocol, and checks
the results.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

from consensus.bft.committee import Committee
from consensus.core import NodeId
from node.io.config.config import BFT
from node.io.config.plugins import is_plugin
from sim.explore.lockstep.forced import Build, Schedule, build
from sim.explore.lockstep.lockstep import PACE, Instance, Lockstep, LockstepResult, partitioned, run_script
from sim.explore.lockstep.scenarios import RoundPlan, Space
from sim.faults.byzantine.keys import Notary


@dataclass(slots=True, frozen=True, kw_only=True)
class Shape:
    """The parameters of a set of scenarios. `nodes`: the size of the cluster. `rounds`: how many rounds (one proposal and the
    votes on it) have a partition. `twins`: how many nodes run twice. `stop`: how many nodes may fail. `lie`: how many of those
    may be Byzantine. `sides`: the largest number of sides of a partition. `deaf`: in addition, each round chooses which nodes
    receive no votes. `protocol`: the built-in one, or a plugin, whose leaders and votes a scenario cannot choose. `aimed`:
    the scenarios are those of `simulated_twins.aimed_plan`, and `rounds` is the number of their attacks."""

    nodes: int = 4
    rounds: int = 6
    twins: int = 1
    stop: int = 1
    lie: int = 1
    sides: int = 2
    deaf: bool = True
    protocol: str = BFT
    aimed: bool = False

    def space(self) -> Space:
        """Returns all scenarios with these parameters. Raises ScenarioError if the parameters are invalid, or allow too many
        scenarios."""
        return Space(self.nodes, self.twins, self.rounds, self.sides, self.deaf, led=not is_plugin(self.protocol))

    def committee(self) -> Committee:
        """Returns the nodes as a committee, which defines the size of a quorum. Raises CommitteeError if there are too few nodes
        for `stop` and `lie`."""
        return Committee("twins", 1, node_names(self.nodes), self.stop, self.lie)


def node_names(count: int) -> tuple[NodeId, ...]:
    """Returns the names n1, n2..."""
    return tuple(f"n{number}" for number in range(1, count + 1))


class Player:
    """Runs scenarios with the same parameters. `make`: creates the cores; some tests pass a function that creates faulty ones."""

    def __init__(self, shape: Shape, make: Build = build) -> None:
        self.shape = shape
        self.space = shape.space()
        self.committee = shape.committee()
        self._make = make
        self._notary = Notary(self.committee.members)
        self._settle = settle_rounds(self.committee)

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run a scenario by number and return its result. `log_line` is called with each line of its log. Raises ScenarioError if
        the number does not exist."""
        return self.run(number, self.space.scenario(number), log_line)

    def run(self, number: int, plans: tuple[RoundPlan, ...], log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run the given scenario, one `RoundPlan` per round, and return its result. `number` identifies it in the result and
        seeds the few random choices of the cores."""

        hears = {place: plan.hears for place, plan in enumerate(plans, 1)}

        def script(run: Lockstep) -> None:
            for place, plan in enumerate(plans, 1):
                if log_line is not None:
                    log_line(f"round {place}: {self.describe(plan)}")
                # Each copy gets its own payload, so that their blocks differ.
                payloads = [(copy, b"round %d at %d" % (place, copy)) for copy in self._copies(plan.leader)]
                run.step(partitioned(plan.sides, place, hears), payloads)

        played, run = run_script(number, lambda: self._instances(number, plans), script, self._settle, log_line)
        if run is not None:
            contradictions = self._contradictions(run)
            played.lied = bool(contradictions)
            invented = set() if played.oracle else run.blame() - contradictions
            if invented:
                played.oracle = "blame"
                played.text = f"a node holds evidence of equivocation that did not happen: {sorted(invented)}"
        return played

    def describe(self, plan: RoundPlan) -> str:
        """Returns a description of a round, such as `{n1 n2 | n3 n4 n1'}, led by n1; no votes reach n3`."""
        names = [self.name(instance) for instance in range(self.space.instances)]
        sides = " | ".join(
            " ".join(name for name, at in zip(names, plan.sides, strict=True) if at == side)
            for side in range(max(plan.sides) + 1)
        )
        deaf = [name for name, hears in zip(names, plan.hears, strict=True) if not hears]
        silent = f"; no votes reach {' '.join(deaf)}" if deaf else ""
        return f"{{{sides}}}, led by {names[plan.leader]}{silent}"

    def name(self, instance: int) -> str:
        """Returns the name of an instance. The second copy of a node has a prime."""
        node = self.space.node_of(instance)
        return self.committee.members[node] + ("'" if instance >= self.space.nodes else "")

    def _copies(self, node: int) -> list[int]:
        return [instance for instance in range(self.space.instances) if self.space.node_of(instance) == node]

    def _instances(self, number: int, plans: tuple[RoundPlan, ...]) -> list[Instance]:
        members = self.committee.members
        schedule = Schedule.forced(self.committee, [plan.leader for plan in plans])
        made = []
        for instance in range(self.space.instances):
            node = self.space.node_of(instance)
            rng = random.Random(f"{number}/{instance}")
            key = self._notary.keyring(members[node])
            core = self._make(members[node], self.committee, key, rng, PACE, schedule)
            made.append(Instance(number=instance, node=members[node], core=core, is_byzantine=node < self.shape.twins))
        return made

    def _contradictions(self, run: Lockstep) -> set[tuple[NodeId, int, str]]:
        """Returns (node, round, kind) for all messages in which the two copies of a node contradict each other."""
        found = set()
        for node in range(self.shape.twins):
            one, other = (run.instances[instance] for instance in self._copies(node))
            for kind, mine, yours in (
                ("proposal", one.proposed, other.proposed),
                ("vote", one.voted, other.voted),
                ("timeout", one.timeouts, other.timeouts),
            ):
                found |= {(one.node, round, kind) for round, sent in mine.items() if yours.get(round, sent) != sent}
        return found


def settle_rounds(committee: Committee) -> int:
    """Returns the number of rounds within which all honest nodes must commit new requests, after all links are healed at the end
    of a test. Each node leads at least two of these rounds. That is enough to fetch missing blocks and then to commit, which
    takes two honest leaders in a row."""
    return 2 * len(committee.members) + 4
