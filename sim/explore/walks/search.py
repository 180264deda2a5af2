"""The walks that belong to a seed. Their number follows from a budget of steps, so the seed determines what they find."""

from collections import Counter
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from consensus import marks
from node.io.config.plugins import is_plugin
from sim.explore.failure_kinds import GRAVEST_FIRST
from sim.explore.request import Request
from sim.explore.swarm import usual_nodes
from sim.explore.time_limit import HANGS, Hung, limited
from sim.explore.walks.coup import Leases
from sim.explore.walks.odds import Odds, draw_odds
from sim.explore.walks.shrinking import WalkShrinker
from sim.explore.walks.walker import COUP, LOSSES, SECESSION, STRAGGLER, Walker
from sim.virtual import subjects
from sim.virtual.determinism.streams import Streams
from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, LIVENESS, VIOLATION, RunResult
from sim.virtual.walks.run import result_of, run_walk
from sim.virtual.walks.walk import Walk

STEPS_OF_A_PLUGIN: Final = 30_000
"""The steps of one seed. They take a second or two, which is longer than most full runs, because they find more."""
STEPS_OF_OURS: Final = {"raft": 3_000, "bft": 400}
"""Our own protocols get fewer, because their full runs have oracles that know them, and test the rest of the node, too."""
STEPS_PER_NODE: Final = 150
"""The length of a walk. It holds about eight changes of the leader."""
SHARE_OF_AN_OPENING: Final = 0.025
"""The last steps of a seed go to short walks, which aim at snapshots, leases or members from their start. They get this share for
each element of `_openings`, so a protocol with fewer parts keeps more steps for its elections."""
STEPS_AFTER_OPENINGS: Final = (0, 15, 30, 30)
"""How many random steps such a walk has, for each node."""
SHORT: Final = 80
"""It does not pay to look for a failure in walks of fewer steps."""
SIZES: Final = (3, 3, 3, 5)
"""Nearly every mistake shows sooner with three nodes, but some need five. Many papers assume an odd number."""
SIZES_WITH_CHANGES: Final = (3, 4, 4, 5)
"""For walks that change the members. Two changes of one voter can leave quorums without a common node only from four on."""
SHRINKING_STEPS: Final = 60_000
"""How many steps may be repeated to shrink a finding. `partition shrink` can go on from there."""
LIMIT_S: Final = 30
"""The CPU time after which a walk counts as an endless loop."""

WALKS: Final = "walks"
STEPS: Final = "steps of walks"
LEADERS: Final = "leaders in walks"
COMMITS: Final = "commits in walks"
BLACKOUTS: Final = "blackouts in walks"
ENDINGS: Final = "calm endings of walks"
"""The counts that walks add to `RunResult.notes`."""


@dataclass(slots=True)
class Walked:
    """What the walks of a seed have done, and the gravest failure among them."""

    notes: Counter[str] = field(default_factory=Counter)
    marks: dict[str, int] = field(default_factory=dict)
    failure: RunResult | None = None


def why_no_walks(request: Request) -> str:
    """Returns why the seeds of a campaign have no walks, or an empty text if they have."""
    options = request.options
    if options.kinds or options.without or options.themes:
        return "you have chosen the faults"
    if is_plugin(options.protocol):
        return "they have no Byzantine nodes" if subjects.protocol(options.protocol).byzantine else ""
    if is_plugin(options.machine) or options.oracles or request.faults:
        return "they would not run your code"
    return ""


def walk_seed(request: Request, seed: int) -> Walked:
    """Take the walks of a seed, until one has shown a violation in few steps."""
    walked = Walked()
    if why_no_walks(request):
        return walked
    protocol, rng, leases = request.options.protocol, Streams(seed).fresh("walks"), Leases()
    subject, abilities, sizes = subjects.protocol(protocol), subjects.abilities(protocol), _sizes(request)
    length = STEPS_PER_NODE * max(sizes)
    failures: list[RunResult] = []
    budget = STEPS_OF_OURS.get(protocol, STEPS_OF_A_PLUGIN)
    is_short = False
    marks.clear()
    while walked.notes[STEPS] < budget and length > SHORT:
        openings = [] if subject.byzantine else _openings(abilities, leases)
        if not any(failure.outcome == VIOLATION for failure in failures):  # or else go on with the kind that has found it
            is_short = walked.notes[STEPS] > budget * (1 - SHARE_OF_AN_OPENING * len(openings))
        opening, odds = _draw_walk(abilities, openings if is_short else [], rng)
        nodes = rng.choice(SIZES_WITH_CHANGES if odds.members and sizes == list(SIZES) else sizes)
        plan = Plan(seed, protocol, nodes=nodes, timing=_timing(protocol, rng), drift=subject.max_drift_ppm or 0)
        random_steps = nodes * (rng.choice(STEPS_AFTER_OPENINGS) if is_short else STEPS_PER_NODE)

        # A stall takes long to show, so after the first one, the walks look only for graver failures.
        walker = Walker(Walk(plan), odds, leases, rng)
        failure = _walk(walker, opening, min(length, random_steps), walked.notes, ends_calmly=not failures)
        if failure is None:
            continue
        failures.append(failure)
        if failure.oracle == HANGS:
            break
        if failure.outcome == VIOLATION:
            # Each term builds on the one before, so a late failure shrinks badly. It is easier to find an earlier one.
            length = min(length, failure.turns) * 2 // 3

    walked.marks = marks.reached()
    if failures:
        best = min(failures, key=lambda failure: (GRAVEST_FIRST.index(failure.outcome), failure.turns))
        walked.failure = best if best.oracle == HANGS else _shrunk(best)
    return walked


def _openings(abilities: subjects.Abilities, leases: Leases) -> list[str]:
    """Returns the openings that short walks draw from. An empty text stands for a walk with hasty changes of the members."""
    openings = [STRAGGLER] * 5
    if abilities.has_leader:
        openings += [LOSSES] + [COUP] * (4 if leases.longest_us else 1)
    if abilities.changes_members:
        openings += [SECESSION, ""] * 3
    return openings


def _draw_walk(abilities: subjects.Abilities, openings: list[str], rng: Random) -> tuple[str, Odds]:
    """Returns the opening of a walk, if it has one, and its odds."""
    odds = draw_odds(rng)
    if not abilities.changes_members:
        odds = replace(odds, members=0.0)
    if not openings:
        return "", odds

    opening = rng.choice(openings)
    if opening in (STRAGGLER, COUP, LOSSES):
        return opening, replace(odds, members=0.0)
    return opening, replace(odds, members=0.3, change_after_election=0.9, hasty_change=0.3 if opening else 0.9)


def _sizes(request: Request) -> list[int]:
    options = request.options
    subject = subjects.protocol(options.protocol)
    if request.exact_nodes or options.nodes != usual_nodes(options.protocol) or subject.byzantine:
        return [options.nodes or 4]
    smallest = Plan(0, options.protocol, nodes=min(SIZES))
    try:
        subject.core(smallest.node_names[0], smallest.node_names, Random(0), smallest)
    except Exception:  # the protocol needs more nodes
        return [options.nodes]
    return [size for size in SIZES if size >= subject.least]


def _timing(protocol: str, rng: Random) -> dict[str, int]:
    if protocol != "raft":
        return {}
    # A walk has only a few entries, and no follower would ever need a snapshot if its leader kept them.
    return {"retain_bytes": rng.choice((0, 100))}


def _walk(walker: Walker, opening: str, length: int, notes: Counter[str], *, ends_calmly: bool) -> RunResult | None:
    """Take one walk, and count what it has done. Returns its result if it has failed."""
    trunk, failure = walker.walk, None
    try:
        with limited(LIMIT_S):
            walker.run(length, opening)
            if ends_calmly and walker.end_calmly():
                notes[ENDINGS] += 1
    except Hung as limit:
        failure = result_of(walker.walk, None)
        failure.outcome, failure.oracle, failure.text = CRASH, HANGS, f"the walk was stopped after {limit}"
    except Exception as error:
        failure = result_of(walker.walk, error)
    chronicle = walker.walk.chronicle
    notes.update(trunk.counts)
    notes[WALKS] += 1
    notes[STEPS] += max(len(walker.walk.steps), 1) + walker.branch_steps
    notes[LEADERS] += len(chronicle.leaders)
    notes[COMMITS] += len(chronicle.commits)
    notes[BLACKOUTS] += walker.blackouts
    return failure


def _shrunk(failure: RunResult) -> RunResult:
    shrinker = WalkShrinker(failure)
    most_steps = SHRINKING_STEPS // 2 if failure.outcome == LIVENESS else SHRINKING_STEPS  # other seeds may find worse
    try:
        with limited(LIMIT_S):
            # A branch knows less of the past than its replay, which may therefore find a breach earlier.
            replayed = run_walk(failure.plan)
            if replayed.passed:
                failure.text += "\nThe same steps pass when they are repeated, so the core is not deterministic."
                return failure
            shrinker.best = replayed
            for _ in shrinker.shrink(lambda: shrinker.work >= most_steps):
                pass
    except Hung:
        pass  # a candidate has met an endless loop, which takes nothing from the finding
    return shrinker.best
