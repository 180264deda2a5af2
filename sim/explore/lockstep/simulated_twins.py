"""Runs numbered scenarios of Twins in the simulator, with disks, clients and all oracles. Each scenario is a plan, which can be
shrunk and debugged like any other.

A lockstep run must know which round a message belongs to, and chooses the leaders. Neither is possible with an unknown protocol.
So an *aimed* scenario changes its partitions when members sign or commit (the fault `aimed`). In the other scenarios, which have
the lower numbers, each partition lasts a fixed time (the fault `twins`).
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from typing import Final

from sim.explore import dangers
from sim.explore.lockstep.lockstep import CRASH, TERMINATION, Counts, LockstepResult
from sim.explore.lockstep.scenarios import ScenarioError, Space, count_partitions
from sim.explore.lockstep.twins import Shape, node_names
from sim.explore.replay import last_attack
from sim.explore.request import Request
from sim.explore.worker import run_plan
from sim.faults import twins
from sim.faults.aimed import attacks
from sim.faults.aimed.drawing import PATIENCE_US, draw_attacks
from sim.faults.fault import Fault
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import MAX_SEED, Load, Plan
from sim.virtual.records import result as outcomes

CALM_US: Final = 100_000
"""Time in which the clients open their sessions, before the first partition."""
PARTITION_US: Final = 300_000
"""How long each partition lasts. That is enough for some rounds, or for one time-out of the usual length."""
LOAD: Final = Load(pause=(50_000, 250_000), batch=2, queries=0.3)

ROUNDS: Final = 6
ATTACKS: Final = 3
"""How many partitions a timed scenario usually has, and how many attacks an aimed one."""
AIMED_SCENARIOS: Final = 10**9
"""There are this many aimed scenarios without lies in a change of view, and then as many with them. Campaigns draw the latter.
The former remain so that a number that was once printed always names the same scenario."""
SIZES: Final = (4, 5, 4, 6)
"""The sizes of aimed scenarios, unless the user chooses one. Each tolerates one twin, but only among 4 is 2f + 1 a quorum."""
ATTACK_US: Final = 60_000_000
"""The limit for each attack. Most take about a second, and the run goes on as soon as the last has ended."""
AIMED_LOAD: Final = Load(
    pause=(400_000, 1_200_000), batch=1, queries=1.0, wander=0.0, patience=(400_000, 600_000), patience_most=600_000
)
"""The attacks send writes when they need them, and further requests would mostly cost time."""
AIMED_BARRIER_US: Final = 600_000
"""For the same reason, nodes check the age of their state less often than usual."""


def aimed_numbers(shape: Shape) -> range:
    """Returns the numbers of the aimed scenarios. They begin at a power of ten above those of the timed scenarios."""
    timed = count_partitions(shape.nodes + 1, shape.sides) ** max(shape.rounds, ROUNDS)
    first = max(AIMED_SCENARIOS, 10 ** len(str(timed)))
    return range(first, first + 2 * AIMED_SCENARIOS)


def sized(shape: Shape, sizes: tuple[int, ...], number: int) -> Shape:
    """Returns the shape with the size that an aimed scenario has in a campaign of several `sizes`."""
    return replace(shape, nodes=sizes[number % AIMED_SCENARIOS % len(sizes)]) if sizes else shape


def aimed_plan(shape: Shape, seed: int) -> Plan:
    rng, names = Streams(seed).fresh("plan"), node_names(shape.nodes)
    doubled = sorted(rng.sample(names, shape.twins))
    quorum, view_changes = shape.committee().quorum, seed >= AIMED_SCENARIOS
    drawn = draw_attacks(rng, names, doubled, quorum, count=shape.rounds, view_changes=view_changes, sides=shape.sides)
    fault = Fault(0, attacks.KIND, 0, len(drawn) * ATTACK_US, {"twins": doubled, "attacks": drawn})
    return replace(
        _plan_with(fault, shape, seed, AIMED_LOAD),
        patience=PATIENCE_US,
        settings={"barrier": AIMED_BARRIER_US},
        over_budget=shape.twins > shape.lie,
    )


def _plan_with(fault: Fault, shape: Shape, seed: int, load: Load) -> Plan:
    return Plan(
        seed, shape.protocol, nodes=shape.nodes, clients=2, schedule=(fault,), duration=fault.until, quorum=0, operations=0,
        load=load, committee=(shape.stop, shape.lie),
    )  # fmt: skip


class SimulatedPlayer:
    """Runs scenarios with the same parameters. With `sizes`, the number of an aimed scenario also chooses its size."""

    def __init__(self, shape: Shape, sizes: tuple[int, ...] = ()) -> None:
        self.shape, self._sizes = shape, sizes

    @cached_property
    def space(self) -> Space:
        """The timed scenarios, in which the first node runs twice."""
        return self.shape.space()

    def plan(self, number: int) -> Plan:
        """Returns the plan of a scenario. Raises ScenarioError if the number does not exist."""
        if not self.shape.aimed:
            return self._timed_plan(number)
        shape = sized(self.shape, self._sizes, number)
        numbers = aimed_numbers(shape)
        if number not in numbers:
            raise ScenarioError(f"there is no aimed scenario {number}; their numbers are {numbers[0]} to {numbers[-1]}")
        return aimed_plan(shape, number - numbers[0])

    def _timed_plan(self, number: int) -> Plan:
        names = node_names(self.shape.nodes)
        partitions = [twins.write((*names, names[0] + twins.PRIME), one.sides) for one in self.space.scenario(number)]
        end = CALM_US + len(partitions) * PARTITION_US
        fault = Fault(0, twins.KIND, CALM_US, end, {"node": names[0], "partitions": partitions, "pace": PARTITION_US})
        return _plan_with(fault, self.shape, number & MAX_SEED, LOAD)

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run a scenario by number and return its result. `log_line` is called with each line of its log."""
        plan = self.plan(number)
        result, world = run_plan(Request(), plan)
        if log_line is not None:
            for line in _log(result):
                log_line(line)
        history = world.history if world is not None else []
        writes = [one for one in history if one.op != "query" and one.outcome == "ok" and one.invoke > CALM_US]
        healed_at = min(plan.duration, world.phase_began or result.at) if world is not None else 0
        early = sum(one.returned is not None and one.returned < healed_at for one in writes)
        oracle = {outcomes.OK: "", outcomes.LIVENESS: TERMINATION, outcomes.CRASH: CRASH}.get(result.outcome, result.oracle)
        counts = Counts(messages=result.messages, cut=result.dropped, early=early)
        lied = outcomes.CONFLICTS in result.notes or outcomes.FORGERIES in result.notes
        return LockstepResult(number, oracle, result.text, lied=lied, counts=counts, dangers=dangers.met_in(result))


def _log(result: outcomes.RunResult) -> Iterator[str]:
    for place, partition in enumerate(result.plan.schedule[0].params.get("partitions", ())):
        begins_us = CALM_US + place * PARTITION_US
        if begins_us <= result.at:
            yield f"from {begins_us / 1e6:.1f} s: {{{partition}}}"
    yield from last_attack(result)
