"""The commands `ridethrough partition twins` and `ridethrough partition byzzfuzz`, which test Byzantine protocols with two
published methods."""

import json
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from consensus.bft.committee import Committee, CommitteeError
from node.io.config.config import BFT
from node.io.config.plugins import PluginError, is_plugin
from node.io.terminal import echo
from node.wording import counted
from sim import invocation
from sim.cli.command_line import Finite
from sim.cli.partition.mutants import add_mutant_option
from sim.cli.partition.output import fail, say
from sim.engine import cores
from sim.explore import dangers
from sim.explore.lockstep import byzzfuzz as fuzzing
from sim.explore.lockstep import campaign as campaigns
from sim.explore.lockstep import twins as twinning
from sim.explore.lockstep.byzzfuzz import SCOPES
from sim.explore.lockstep.campaign import FOR_EVER, FuzzTask, Player, Tally, TwinsTask, space_of
from sim.explore.lockstep.lockstep import LockstepResult
from sim.explore.lockstep.scenarios import ScenarioError
from sim.explore.lockstep.simulated_twins import (
    AIMED_SCENARIOS,
    ATTACKS,
    PARTITION_US,
    ROUNDS,
    SIZES,
    SimulatedPlayer,
    aimed_numbers,
    sized,
)
from sim.explore.request import Request, check_plan, options_of_mutants
from sim.virtual import plan as plans
from sim.virtual import subjects

USUAL: Final = 1_000
"""The number of runs if neither a number nor a time limit is given."""
EVERY_S: Final = 5.0
"""Seconds between two lines of progress."""
SHOWN: Final = 10
"""How many failures are printed."""

Command = Callable[..., Any]


@dataclass(slots=True, frozen=True)
class LockstepRequest:
    """What a command was asked to run. `beginning`: lines to print first. `facts`: test parameters, for the JSON output. `words`:
    the command that replays a run, without --nodes and the run's number. `one`: what a single run is called. `byzantine`: whether
    some node should be Byzantine. `simulated`: whether the simulator runs it, which knows nothing of rounds or evidence."""

    task: TwinsTask | FuzzTask
    beginning: Sequence[str]
    facts: dict[str, Any]
    words: Sequence[Any]
    one: str
    byzantine: bool
    simulated: bool = False

    def nodes(self, number: int) -> int:
        if isinstance(self.task, TwinsTask):
            return sized(self.task.shape, self.task.sizes, number).nodes
        return self.task.shape.nodes

    def replay(self, number: int) -> str:
        command, *options = self.words
        return invocation.line("partition", command, "--nodes", self.nodes(number), *options, number)


def campaign_options(command: Command) -> Command:
    """Add the options that both commands share: how many tests to run, and how to print the results."""
    for option in reversed(
        (
            click.option("--minutes", type=Finite(min=0, min_open=True), help="Start no more runs after this time."),
            click.option("--jobs", type=click.IntRange(1, 1024), help="Worker processes.  [default: one per core]"),
            click.option(
                "--stop-after", type=click.IntRange(min=0), default=0, help="Stop after this many failures (0: never)."
            ),
            click.option("--stop", type=click.IntRange(min=0), help="Nodes that may fail in total.  [default: (nodes - 1) / 3]"),
            click.option(
                "--lie",
                type=click.IntRange(min=0),
                help="How many of those may be Byzantine.  [default: --stop, up to (nodes - 1) / 3]",
            ),
            click.option("--json", "as_json", is_flag=True, help="Print only one JSON object on standard output."),
        )
    ):  # fmt: skip
        command = option(command)
    return command


@click.command("twins")
@click.option("--protocol", default=BFT, show_default=True, metavar="bft|MODULE:CLASS", help="What to test.")
@click.option("--nodes", type=click.IntRange(2, 31), help="Number of nodes.  [default: 4, or 4 to 6 with aimed attacks]")
@click.option(
    "--aimed/--no-aimed", default=None,
    help="Change partitions, cut the power and forge messages when members sign or commit.  [default: unless --protocol is bft]",
)  # fmt: skip
@click.option(
    "--rounds", type=click.IntRange(1, 64), help="Rounds with partitions, or aimed attacks.  [default: 6, or 3 attacks]"
)
@click.option(
    "--twins",
    "twins_",
    type=click.IntRange(min=0),
    help="Number of nodes that run twice.  [default: as many as may be Byzantine]",
)
@click.option("--sides", type=click.IntRange(1, 8), default=2, show_default=True, help="Maximum number of sides of a partition.")
@click.option("--plain", is_flag=True, help="Never drop votes within a side of the partition.")
@click.option(
    "--scenarios", "--seeds", "count", type=click.IntRange(min=1), metavar="N", help="Number of scenarios; none is run twice."
)
@click.option("--seed", type=int, default=0, show_default=True, help="Determines the order of the scenarios.")
@click.option("--first", type=click.IntRange(min=0), default=0, show_default=True, help="First position in that order.")
@click.option(
    "--scenario", "number", type=click.IntRange(min=0), metavar="NUMBER", help="Run only this one, and show it in detail."
)
@click.option(
    "--save", type=click.Path(path_type=Path), metavar="PLAN.json",
    help="Write the plan of --scenario to a file, for `shrink`, `replay` and `debug`. With bft, it needs --aimed.",
)  # fmt: skip
@click.option("--over-budget", is_flag=True, help="Allow more twins than nodes may be Byzantine.")
@campaign_options
def twins(
    protocol: str, nodes: int | None, aimed: bool | None, rounds: int | None, twins_: int | None, sides: int, plain: bool,
    count: int | None, seed: int, first: int,
    number: int | None, save: Path | None, over_budget: bool, minutes: float | None, jobs: int | None, stop_after: int,
    stop: int | None, lie: int | None, as_json: bool,
) -> None:  # fmt: skip
    """Test a Byzantine protocol with nodes that run twice under the same key, while partitions change.

    Every scenario has a number, with which it can be repeated. With the built-in protocol, a scenario also chooses the leader of
    each round, and who receives its votes. A protocol of your own runs in the simulator, under aimed attacks. The exit codes are
    those of `explore`."""
    is_size_open = nodes is None and stop is None and lie is None and twins_ is None  # the others are meant for one size
    nodes = nodes or min(SIZES)
    if aimed is None:
        # The number of a scenario says which kind it is, so the numbers of timed scenarios need no --no-aimed.
        first_aimed = aimed_numbers(twinning.Shape(nodes=nodes, rounds=rounds or ROUNDS, sides=sides))[0]
        aimed = is_plugin(protocol) and (number is None or number >= first_aimed)
    rounds = rounds or (ATTACKS if aimed else ROUNDS)
    simulated = aimed or is_plugin(protocol)
    timed = simulated and not aimed
    if save is not None and (number is None or not simulated):
        raise click.UsageError("--save needs --scenario NUMBER, and a protocol of your own or --aimed")
    try:
        if not subjects.protocol(protocol).byzantine:
            raise ScenarioError(f"{protocol} does not tolerate Byzantine nodes; a class declares that with `byzantine = True`")
        stop, lie = _budget(nodes, stop, lie)
        doubled = (min(lie, 1) if timed else lie) if twins_ is None else twins_
        if timed and (doubled != 1 or not lie):
            raise ScenarioError("without --aimed, a protocol of your own needs exactly one twin, and so at least 4 --nodes")
        if aimed and not lie and twins_ is None:
            raise ScenarioError("this cluster tolerates no twin; it takes 4 --nodes, and no --stop 0 or --lie 0")
        if doubled > lie and not over_budget:
            raise ScenarioError(
                f"{doubled} nodes run twice, but only {lie} of {nodes} may be Byzantine; add --over-budget to run it nevertheless"
            )
        if doubled >= nodes:
            raise ScenarioError(f"{doubled} of {nodes} nodes run twice: --twins must leave at least one honest node")
        deaf = not (plain or simulated)
        shape = twinning.Shape(
            nodes=nodes, rounds=rounds, twins=doubled, stop=stop, lie=lie, sides=sides, deaf=deaf, protocol=protocol, aimed=aimed
        )
        if aimed and is_size_open and number is not None:
            shape = _shape_of_scenario(shape, number)
        draws_sizes = aimed and is_size_open and number is None
        task = TwinsTask(shape, seed, SIZES if draws_sizes else ())
        committee = shape.committee()
        total, told_apart = (AIMED_SCENARIOS,) * 2 if aimed else (space_of(shape).total, space_of(shape).plain_total)
        if simulated:
            _prepare_plan(task, task.number(0) if number is None else number, save)
        elif number is not None:
            space_of(shape).scenario(number)
    except (ScenarioError, CommitteeError, PluginError) as error:
        fail(str(error), as_json)
    words = ["twins", *["--protocol", protocol] * simulated, "--rounds", rounds, "--twins", doubled, "--sides", sides]
    words += ["--stop", stop, "--lie", lie, *["--plain"] * plain, *["--over-budget"] * over_budget, *options_of_mutants()]
    words += ["--aimed", "--scenario"] if aimed else ["--scenario"]
    left = max(0, total - first)
    most = min(left, count or (FOR_EVER if minutes else USUAL))
    cluster = f"Twins runs {doubled} of {shape.nodes} nodes twice. {_members(committee)}"
    if draws_sizes:
        cluster = f"Twins runs {doubled} node twice, in clusters of {min(SIZES)} to {max(SIZES)} nodes."
    beginning = [
        cluster,
        _describe_scenarios(shape, total),
        f"Running {f'for {minutes:g} minutes' if minutes and not count else f'{most:,} scenarios'}, in the order of seed {seed}"
        + (f", from position {first:,}." if first else "."),
    ]
    totals = {"total": total, "total_told_apart": told_apart}
    facts = {**asdict(shape), "sizes": sorted({shape.nodes, *task.sizes}), "seed": seed, "first": first, **totals}
    asked = LockstepRequest(task, beginning, facts, words, "scenario", doubled > 0, simulated)
    if number is not None:
        run_one(asked, number, as_json)
    campaign(asked=asked, most=most, first=first, minutes=minutes, jobs=jobs, stop_after=stop_after, as_json=as_json)


def _shape_of_scenario(shape: twinning.Shape, number: int) -> twinning.Shape:
    """Returns the shape in which a default campaign runs this number, so that the number alone repeats the scenario."""
    drawn = sized(shape, SIZES, number)
    return drawn if number in aimed_numbers(drawn)[AIMED_SCENARIOS:] else shape


def _describe_scenarios(shape: twinning.Shape, total: int) -> str:
    if shape.aimed:
        return (
            f"Each scenario has {counted(shape.rounds, 'attack')}, in which the partition changes when a member signs or commits."
        )
    lasts = f" of {PARTITION_US / 1e6:g} s" if is_plugin(shape.protocol) else ""
    votes = " In each round, some nodes also receive no votes." if shape.deaf else ""
    return (
        f"Each of the {total:,} scenarios has {shape.rounds} rounds{lasts}, each with a partition of at most {shape.sides} sides."
        + votes
    )


def _prepare_plan(task: TwinsTask, number: int, save: Path | None) -> None:
    """Check that a plugin can run a scenario, and save its plan if that is wanted. Raises ScenarioError or PluginError."""
    plan = SimulatedPlayer(task.shape, task.sizes).plan(number)
    check_plan(Request(), plan)
    if save is not None:
        try:
            save.write_text(plans.dumps(plan) + "\n", encoding="utf-8")
        except OSError as error:
            raise ScenarioError(f"--save: cannot write {save}: {error.strerror}") from None


@click.command("byzzfuzz")
@click.option("--nodes", type=click.IntRange(2, 31), default=4, show_default=True, help="Number of nodes.")
@click.option("--rounds", type=click.IntRange(1, 64), default=8, show_default=True, help="Number of rounds with faults.")
@click.option(
    "--scope",
    type=click.Choice(SCOPES),
    default=SCOPES[0],
    show_default=True,
    help="How messages are changed: small, to values close to the original; any, to any value.",
)
@click.option("--seeds", "count", type=click.IntRange(min=1), metavar="N", help="Number of seeds.")
@click.option("--first", type=click.IntRange(min=0), default=0, show_default=True, help="The first seed.")
@click.option("--seed", "number", type=click.IntRange(min=0), metavar="SEED", help="Run only this one, and show it in detail.")
@campaign_options
def byzzfuzz(
    nodes: int, rounds: int, scope: str, count: int | None, first: int, number: int | None, minutes: float | None,
    jobs: int | None, stop_after: int, stop: int | None, lie: int | None, as_json: bool,
) -> None:  # fmt: skip
    """Test the built-in BFT protocol with a Byzantine node that changes some of its messages.

    The exit codes are those of `explore`."""
    try:
        stop, lie = _budget(nodes, stop, lie)
        if not lie:
            raise ScenarioError(
                "byzzfuzz needs a Byzantine node, and this cluster tolerates none; it takes 4 --nodes, and no --stop 0 or --lie 0"
            )
        shape = fuzzing.Shape(nodes, rounds, stop, lie, scope)
        committee = shape.committee()
        shape.case(0)
    except (ScenarioError, CommitteeError) as error:
        fail(str(error), as_json)
    most = count or (FOR_EVER if minutes else USUAL)
    beginning = [
        f"ByzzFuzz makes one of {nodes} nodes Byzantine. {_members(committee)}",
        f"In some of {rounds} rounds, that node changes its messages (scope: {scope}).",
        f"Running {f'for {minutes:g} minutes' if minutes and not count else f'{most:,} seeds'}, from seed {first:,} on.",
    ]
    words = ["byzzfuzz", "--rounds", rounds, "--scope", scope, "--stop", stop, "--lie", lie, *options_of_mutants(), "--seed"]
    asked = LockstepRequest(FuzzTask(shape), beginning, {**asdict(shape), "first": first}, words, "seed", True)
    if number is not None:
        run_one(asked, number, as_json)
    campaign(asked=asked, most=most, first=first, minutes=minutes, jobs=jobs, stop_after=stop_after, as_json=as_json)


def _budget(nodes: int, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Returns how many nodes may fail, and how many of those may be Byzantine. By default, both are the largest f with 3f + 1 <=
    `nodes`. If only `stop` is given, all of those may be Byzantine, but at most f. Raises CommitteeError."""
    usual = Committee.usual("usual", 1, twinning.node_names(nodes))
    chosen = usual.stop if stop is None else stop
    if chosen >= nodes:
        raise CommitteeError(f"--stop must be less than the {nodes} nodes, not {chosen}")
    return chosen, min(chosen, usual.lie) if lie is None else lie


def _members(committee: Committee) -> str:
    return f"A quorum is {committee.quorum}, so {committee.stop} may fail, and {committee.lie} of those may be Byzantine."


# ------------------------------------------------------------------------------------------------------------- output


def campaign(
    asked: LockstepRequest, most: int, first: int, minutes: float | None, jobs: int | None, stop_after: int, as_json: bool
) -> NoReturn:
    """Run up to `most` scenarios or seeds, print the results, and exit. `first`: position of the first one."""
    say(asked.beginning, as_json)
    last = time.perf_counter()

    def watch(tally: Tally) -> None:
        nonlocal last
        if time.perf_counter() - last >= EVERY_S:
            last = time.perf_counter()
            echo(f"{tally.wall_s:6.0f} s: {_figures(tally, asked.one)}", err=True)

    tally = campaigns.run(
        task=asked.task,
        most=most,
        seconds=(minutes or 0.0) * 60,
        jobs=jobs or cores(),
        stop_after=stop_after,
        first=first,
        watch=watch,
        batch_size=campaigns.SIMULATED_BATCH if asked.simulated else campaigns.BATCH,
    )
    code = tally.exit_code(asked.byzantine)
    say(_ending(tally, asked), as_json)
    if as_json:
        rows = [_row(asked, found) for found in tally.findings]
        facts = {**asked.facts, **tally.as_json(), "findings": rows, "void": tally.void(asked.byzantine)}
        if asked.simulated:
            facts["near_danger"] = dangers.as_json(tally.dangers)
        echo(json.dumps({**facts, "exit_code": code}))
    sys.exit(code)


def _row(asked: LockstepRequest, found: LockstepResult) -> dict[str, Any]:
    row = {asked.one: found.number, "oracle": found.oracle, "text": found.text}
    return {**row, "nodes": asked.nodes(found.number), "replay": asked.replay(found.number)}


def _figures(tally: Tally, one: str) -> str:
    return f"{tally.played:,} {one}s, {tally.played / max(tally.wall_s, 1e-9):,.0f} a second, {tally.found.total():,} failed"


def _ending(tally: Tally, asked: LockstepRequest) -> Iterable[str]:
    yield ""
    yield f"Ran {tally.played:,} {asked.one}s in {tally.wall_s:.1f} s. The network dropped {tally.cut:,} messages."
    misbehaved = "the twins sent conflicting messages" if asked.one == "scenario" else "the Byzantine node changed a message"
    if asked.simulated:
        yield from dangers.lines(tally.dangers)
    else:
        early = f"in {tally.early:,} something was committed before the links were healed"
        yield f"In {tally.lied:,} of them {misbehaved}, and {early}."
        yield f"In {tally.blamed:,} of them, a correct node held evidence against the Byzantine one."
    if tally.rounds and not asked.simulated:
        mean = sum(rounds * runs for rounds, runs in tally.rounds.items()) / tally.rounds.total()
        yield f"After the healing, it took {mean:.1f} rounds on average, and at most {max(tally.rounds)}, to commit everything."
    yield ""
    seen: dict[str, int] = {}
    for found in tally.examples(SHOWN):
        first = seen.setdefault(found.text, found.number)
        yield f'{asked.one.capitalize()} {found.number} failed the check "{found.oracle}".'
        said = found.text if first == found.number else f"The message is the same as for {asked.one} {first}."
        yield from (f"    {line}" for line in said.splitlines())
        yield f"    To replay it: {asked.replay(found.number)}"
    if tally.interrupted:
        yield "INTERRUPTED"
    if tally.died:
        yield tally.died
    if tally.found:
        counts = ", ".join(f"{name}: {count:,}" for name, count in sorted(tally.found.items()))
        yield f"FAILED: {tally.found.total():,} of {tally.played:,} {asked.one}s failed a check ({counts})"
    elif tally.died:
        yield f"FAILED: a worker process died; nothing else failed in {tally.played:,} {asked.one}s"
    elif tally.void(asked.byzantine):
        yield f"VOID: nothing failed, but the runs prove nothing, because {'; '.join(tally.void(asked.byzantine))}"
    elif not tally.interrupted:
        yield from dangers.warning(tally.dangers) if asked.simulated else ()
        yield f"PASSED: all {tally.played:,} {asked.one}s passed every check"


def run_one(asked: LockstepRequest, number: int, as_json: bool) -> NoReturn:
    """Run a single scenario or seed with full output, and exit."""
    player: Player = asked.task.player()
    say([*asked.beginning[:2], f"This is {asked.one} {number}."], as_json)
    played = player.play(number, lambda line: echo(line, err=as_json))
    tally = Tally()
    tally.add(played)
    # A single run need not contain a Byzantine message, or a commit before the links are healed.
    code = replace(tally, lied=1, early=1).exit_code(asked.byzantine)
    if as_json:
        counts = asdict(played.counts)
        row = {**_row(asked, played), "lied": played.lied, "evidence": played.evidence, **counts}
        echo(json.dumps({**asked.facts, **row, "exit_code": code}))
    elif played.oracle:
        echo(f"FAILED: {played.oracle}: {played.text}")
    elif asked.simulated:
        echo("PASSED: the scenario passed every check")
    else:
        echo(f"PASSED: every node had committed everything {played.counts.rounds} rounds after the links were healed")
    sys.exit(code)


add_mutant_option(twins)
add_mutant_option(byzzfuzz)
