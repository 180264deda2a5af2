"""Runs the walk of a plan, and returns its result in the form of any other run."""

from dataclasses import replace
from hashlib import sha256

from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, LIVENESS, OK, VIOLATION, RunResult, describe_exception
from sim.virtual.records.trace import Trace
from sim.virtual.step import Step
from sim.virtual.walks.ending import steps_of
from sim.virtual.walks.rules import Broken, Stalled
from sim.virtual.walks.traced import TracedWalk
from sim.virtual.walks.walk import Walk


def run_walk(plan: Plan, trace: Trace | None = None) -> RunResult:
    """Take the steps of `plan.walk`. The plan of the result has only those that were possible, up to the failure."""
    walk = Walk(plan) if trace is None else TracedWalk(plan, trace)
    result = result_of(walk, follow(walk))
    if trace is not None and isinstance(walk, TracedWalk):
        walk.tell_losses()
        result.walk = walk.lines
        if result.outcome != OK:
            trace.tell(result.at, "violation", oracle=result.oracle, text=result.text, nodes=result.nodes)
    return result


def follow(walk: Walk) -> Exception | None:
    """Take the steps of a new walk's plan. Returns the exception with which it fails, if any."""
    try:
        walk.begin()
        for step in steps_of(walk):
            walk.repeat(step)
    except Exception as error:
        return error
    return None


def result_of(walk: Walk, error: Exception | None) -> RunResult:
    steps = _steps_to_keep(walk, error)
    result = RunResult(replace(walk.plan, walk=tuple(steps)), OK, at=walk.now, turns=len(steps))
    result.trace_hash = sha256(repr((walk.steps, walk.chronicle.commits)).encode()).hexdigest()[:32]
    if isinstance(error, Broken):
        result.outcome = LIVENESS if isinstance(error, Stalled) else VIOLATION
        result.oracle = error.rule
        result.text, result.nodes = str(error), error.nodes
    elif error is not None:
        result.outcome = result.oracle = CRASH
        result.text, result.exception = describe_exception(walk.steps[-1].node if walk.steps else "a starting node", error)
    return result


def _steps_to_keep(walk: Walk, error: Exception | None) -> list[Step]:
    """Returns the steps for the plan of a result. If an ending has broken another rule than that of progress, its steps become
    ordinary ones, so that they can be shrunk."""
    if walk.calm_from is None:
        return walk.steps
    if error is None or isinstance(error, Stalled):
        return walk.steps[: walk.calm_from]
    return [*walk.steps[: walk.calm_from - 1], *walk.steps[walk.calm_from :]]
