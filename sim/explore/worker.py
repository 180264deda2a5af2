"""The workers of a campaign: how they are started, and how they run a batch of seeds or plans."""

import gc
import itertools
import os
import signal
import socket
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from node.io import fork
from sim import engine
from sim.engine import Engine
from sim.engine.sources import OtherSources, fingerprint
from sim.explore import machines
from sim.explore.request import Request, check, play, prepare
from sim.explore.time_limit import HANGS, Hung, limited
from sim.explore.walks.search import walk_seed
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, LIVENESS, OK, RunResult
from sim.virtual.records.trace import Trace
from sim.virtual.world import World

LIMIT_S: Final = 30
"""A run is abandoned if it needs this many seconds of CPU time for `ADVANCE_US`. Nothing else ends a loop in which virtual time
stands still. The limit works only in the main thread of a process, which is where both engines run their batches."""
ADVANCE_US: Final = 1_000_000
"""A run whose virtual time advances by this much within the limit is only slow, as one of the BFT log with the ranking model can
be. It ends all the same, because its plan bounds its virtual time."""
WALKED_AFTER: Final = (OK, LIVENESS)
"""The outcomes of a full run after which its seed goes on with walks."""
COLLECT_EVERY: Final = 2
"""A worker process collects garbage after this many runs. With higher numbers, less of the memory in use is in the processor's
cache: at ten, runs of the BFT log took 7 % longer."""


@dataclass(slots=True)
class Batch:
    """The results of some seeds, in their order. `core_s`: the CPU time that they took, in seconds."""

    results: list[RunResult] = field(default_factory=list)
    core_s: float = 0.0


_own_process = False
"""Whether `begin` has prepared this process. If not, it is the main process."""
_runs: Final = itertools.count(1)
"""Counts the runs of this process, across its batches."""
_one_at_a_time: Final = fork.ProcessLocks()


def processes(jobs: int, request: Request, method: str = "") -> AbstractContextManager[Engine]:
    """Start local worker processes. At the end of the `with` block, they finish their current seed and end. `method`: see
    `sim.engine.processes`."""
    machines.preload(request.options.machine)  # here, so that only one process compiles and says so
    return engine.processes(jobs, partial(begin, request), method, graceful=True, modules=request.modules())


def cluster(address: str, request: Request) -> AbstractContextManager[Engine]:
    """Connect to the dask.distributed cluster whose scheduler is at `address`. The workers get the request's own modules. Raises
    EngineError."""
    return engine.connected(address, modules=request.modules(), begin=partial(begin_remote, request))


def start(request: Request, seeds: int, jobs: int | None, address: str | None) -> AbstractContextManager[Engine]:
    """Returns the `cluster` at `address`, or else `jobs` local `processes` (default: one per core), at most one per seed."""
    return cluster(address, request) if address else processes(min(jobs or engine.cores(), seeds), request)


def begin(request: Request) -> None:
    """Prepare a worker process for batches with the options `request`."""
    global _own_process
    _own_process = True
    prepare(request)
    machines.preload(request.options.machine)
    # A run creates few reference cycles, and all of its objects are freed together. Automatic collection would cost a tenth of
    # the time without any benefit.
    gc.collect()
    gc.freeze()
    gc.disable()


def begin_remote(request: Request) -> None:
    """Like `begin`, on another machine. Raises PluginError or FaultError if this machine lacks something that the request needs;
    in a run, that would look like a failure of the seed."""
    check(request)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C in the worker's terminal is meant for Dask
    begin(request)


def run_batch(request: Request, runs: Sequence[int | Plan], code: str = "") -> Batch:
    """Run seeds, or plans, in their order. `code`: the expected `fingerprint` of the sources, or empty to skip this check. Raises
    OtherSources if the fingerprint differs, and PluginError or FaultError if the request is invalid."""
    if code and fingerprint(request.modules()) != code:
        raise OtherSources(
            f"the worker on {socket.gethostname()} runs other code than the main process; bring it to the same commit (with the "
            f"same Python version and the same plugins) and start it again"
        )
    prepare(request)
    parent = os.getppid()
    batch = Batch()
    # Coverage marks belong to the process. Two runs in parallel threads would mix their counts.
    with _one_at_a_time.own():
        began = time.thread_time()
        for run in runs:
            if engine.stopping():
                break
            if _own_process and os.getppid() != parent:
                os._exit(1)  # the parent process is gone, so nobody reads the results
            batch.results.append(run_plan(request, run)[0] if isinstance(run, Plan) else run_seed(request, run))
            if _own_process and next(_runs) % COLLECT_EVERY == 0:
                gc.collect()
        batch.core_s = time.thread_time() - began
    return batch


def run_seed(request: Request, seed: int) -> RunResult:
    """Run the plan of a seed, and then its walks. If one of those fails, the result has its plan and its failure, but still the
    counts of the full run."""
    result = run_plan(request, request.plan(seed))[0]
    if result.outcome not in WALKED_AFTER:
        return result
    walked = walk_seed(request, seed)
    result.notes.update(walked.notes)
    for name, count in walked.marks.items():
        result.marks[name] = result.marks.get(name, 0) + count
    if walked.failure is not None:
        for name in ("plan", "outcome", "oracle", "text", "nodes", "at", "exception", "trace_hash", "steps"):
            setattr(result, name, getattr(walked.failure, name))
    return result


def plan_of_seed(request: Request, seed: int) -> Plan:
    """Returns the plan in the result of `run_seed`. Unless a walk fails, this saves the full run."""
    plan, failure = request.plan(seed), walk_seed(request, seed).failure
    if failure is not None and run_plan(request, plan)[0].outcome in WALKED_AFTER:
        return failure.plan
    return plan


def limited_run(plan: Plan, timeline: Timeline) -> AbstractContextManager[None]:
    """Returns the time limit for a run of `plan` on `timeline`. It raises Hung (see `LIMIT_S`)."""
    checked_at = 0

    def has_advanced() -> bool:
        nonlocal checked_at
        before, checked_at = checked_at, timeline.now
        return checked_at - before >= ADVANCE_US

    return limited(LIMIT_S * max(1, plan.nodes**2 // 100), has_advanced)  # messages grow with the square of the nodes


def run_plan(request: Request, plan: Plan, trace: Trace | None = None) -> tuple[RunResult, World | None]:
    """Run a plan, within a time limit. Returns the result and the simulated cluster, which is None if the run was abandoned or
    the cluster could not be created. `trace`: records every step of the run. Raises PluginError or FaultError if the plan cannot
    be run."""
    machines.preload(machines.family(plan.machine))  # compiling may take longer than the limit
    timeline, began = Timeline(), time.perf_counter()
    try:
        with limited_run(plan, timeline):
            return play(request, plan, trace, timeline)
    except Hung as limit:
        text = f"the run was stopped after {limit}"
        if limit.cause:
            text += f". {limit.cause}"
        return RunResult(plan, CRASH, HANGS, text, at=timeline.now, real_s=time.perf_counter() - began), None
