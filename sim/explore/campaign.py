"""Runs a campaign: a range of seeds, in batches, on several processes. The results do not depend on the number of processes.

`run_campaign` does it with one call. `ridethrough partition explore` uses `run`, and also prints and writes reports.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from node.io.config import plugins
from sim.check.assertable import Assertable
from sim.engine import Engine, EngineError, why_died
from sim.engine.pool import MAX_JOBS
from sim.explore import worker
from sim.explore.guided import starters
from sim.explore.guided.search import Guide
from sim.explore.replay import replay_line
from sim.explore.request import Request, check
from sim.explore.summary import EXIT_OK, Summary
from sim.explore.swarm import Options, usual_nodes
from sim.explore.worker import Batch, run_batch
from sim.faults.fault import FaultError
from sim.values import listed_seeds, name_in_this_process, plain, plugin_name, whole_number
from sim.virtual.faults.kind import Kind
from sim.virtual.plan import MAX_CLIENTS, MAX_NODES, MAX_SEED, Plan
from sim.virtual.records.caveats import loss_clause
from sim.virtual.records.result import RunResult

BATCH: Final = 25
"""The most seeds in a batch."""
BATCH_S: Final = 2.0
"""The CPU time that a batch should take. A campaign sees progress and failures only when a batch ends, and the batches that are
under way at its time limit still finish."""
FOR_EVER: Final = 1 << 62
"""The number of seeds of a campaign that is limited only by time."""
MAX_LISTED: Final = 1_000_000
"""The most seeds that can be given one by one."""
COMPLETE_FROM: Final = 5000
"""By default, a Raft campaign with all kinds of faults and at least this many seeds must be complete (`Campaign.complete`)."""
GUIDED_BATCH: Final = 2
"""Number of runs in a batch of a guided campaign, which makes its plans from earlier ones."""
LAG: Final = 24
"""In a guided campaign, a plan depends on the results of all earlier runs except the latest `LAG`. So only about this many runs
are under way at once, however many processes there are."""
TICK_S: Final = 0.2
"""The longest time between two reports of the progress, in seconds."""

type Plugin = str | Callable[..., object]
"""A built-in name, `module:Name`, or the class or function itself."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Campaign:
    """What a campaign runs, and when it ends. `seeds`: the number of seeds. `first`: the first of them. `request`: the options
    from which plans are drawn. `minutes`: no batch begins after this time (0: no limit). `stop_after`: ends after this number of
    failures (0: never). `complete`: the result is void (it proves nothing) unless every kind of fault had an effect and every
    mark was reached. `guided`: plans are made from earlier ones that reached new marks
    (`sim.explore.guided`), and `seeds` is the number of runs. `corpus`: plans that a guided campaign runs first."""

    request: Request
    seeds: int
    first: int = 0
    minutes: float = 0.0
    stop_after: int = 0
    complete: bool = False
    guided: bool = False
    corpus: tuple[Plan, ...] = ()
    listed: tuple[int, ...] = ()
    """The seeds in ascending order, if the caller has listed them one by one. `first` is then 0, and the campaign counts
    positions in this list."""

    def seed_after(self, done: int) -> int:
        """Returns the next seed after `done` seeds have run."""
        return (*self.listed, self.listed[-1] + 1)[done] if self.listed else self.first + done


@dataclass(slots=True, frozen=True)
class Progress:
    """The progress of a campaign. `total` is None if only the time is limited."""

    seeds: int
    total: int | None
    failures: int
    seconds: float


def usually_complete(request: Request, seeds: int) -> bool:
    """Returns the default of `Campaign.complete`."""
    options = request.drawn_from
    # With `members`, the cluster may shrink to one node. No other node could then repair its memory, so faults of the memory are
    # left out.
    restricted = options.kinds or options.without or options.themes or request.faults or options.over_budget or options.members
    return not restricted and COMPLETE_FROM <= seeds < FOR_EVER and options.protocol == "raft"


def run(
    campaign: Campaign,
    engine: Engine,
    watch: Callable[[Progress], None],
    record: Callable[[RunResult], None] = lambda result: None,
) -> Summary:
    """Run a campaign on the workers of `engine` (local processes or a dask cluster), and return its summary. `watch` is called
    with the progress several times a second, `record` with the result of each seed in the summary, in the order of the seeds.
    After a KeyboardInterrupt, or if a worker process dies, the summary covers the seeds that have finished.

    Raises EngineError or OtherSources if a worker cannot run the code of this process, and PluginError or FaultError if the
    request is invalid."""
    running = _RunningCampaign(campaign, engine, watch, record)
    try:
        running.run()
    except KeyboardInterrupt:
        running.gather()
    except BrokenProcessPool as error:
        running.summary.died = f"{why_died(error)}; all seeds below {campaign.seed_after(running.summary.seeds)} were run"
        running.take_finished()
    if running.guide is not None:
        running.summary.kept = running.guide.finish()
    running.summary.wall_s = time.perf_counter() - running.began
    return running.summary


class _RunningCampaign:
    def __init__(
        self, campaign: Campaign, engine: Engine, watch: Callable[[Progress], None], record: Callable[[RunResult], None]
    ) -> None:
        self.campaign, self.engine, self.watch, self.record = campaign, engine, watch, record
        self.summary = Summary(request=campaign.request, complete=campaign.complete, guided=campaign.guided)
        self.guide: Guide | None = None
        if campaign.guided:
            self.guide = Guide(campaign.request, campaign.first, campaign.corpus, LAG, starters.load(campaign.request))
        self.began = time.perf_counter()
        self.end = campaign.first + campaign.seeds
        self.next = campaign.first
        """The first seed that was not submitted yet."""
        self.merged = campaign.first
        """The first seed that is not in the summary yet."""
        self.under_way: dict[Future[Batch], int] = {}
        """Submitted batch -> its first seed."""
        self.following: dict[int, int] = {}
        """First seed of a batch that is not in the summary yet -> that of the next batch."""
        self.done: dict[int, Batch] = {}
        """First seed -> finished batch that is not in the summary yet."""

    def run(self) -> None:
        limit = self.began + self.campaign.minutes * 60 if self.campaign.minutes else float("inf")
        while True:
            if time.perf_counter() >= limit:
                # Batches that are already running may finish. They have the lowest seeds, so the completed seeds form a range
                # without gaps.
                self._cancel_waiting()
            else:
                self._submit()
            if not self.under_way:
                self.take_finished()  # also batches after a cancelled one: some engines cancel batches that are already running
                return
            finished, _ = wait(self.under_way, timeout=TICK_S, return_when=FIRST_COMPLETED)
            for future in finished:
                self.done[self.under_way.pop(future)] = future.result()
            if self._merge():
                self.engine.stop()
                self._cancel_waiting()
                return
            self._report_progress()

    def _submit(self) -> None:
        """Submit batches until the engine has twice as many as it can run at once, or until none is ready."""
        while self.next < self.end and len(self.under_way) < 2 * self.engine.slots:
            seeds = range(self.next, min(self.next + self._batch_size(), self.end))
            chosen = self.campaign.listed[seeds.start : seeds.stop] or seeds
            runs = chosen if self.guide is None else self.guide.plans(seeds)
            if not runs:
                return  # the next plans depend on results that are still missing
            future = self.engine.executor.submit(run_batch, self.campaign.request, runs, self.engine.code)
            self.under_way[future] = seeds.start
            self.following[seeds.start] = seeds.stop
            self.next = seeds.stop

    def _batch_size(self) -> int:
        if self.campaign.guided:
            return GUIDED_BATCH
        measured = self.summary.seeds
        # Batches grow slowly, because the first few seeds may be untypically quick. In a small campaign they stay small, so that
        # every process has work.
        size = min(BATCH, measured, self.campaign.seeds // (8 * self.engine.slots))
        if self.summary.core_s:
            size = min(size, int(BATCH_S * measured / self.summary.core_s))
        return max(size, 1)

    def _cancel_waiting(self) -> None:
        """Begin no further batches. Those that run already are not affected."""
        self.end = self.next
        for future in [future for future in self.under_way if future.cancel()]:
            del self.under_way[future]

    def _merge(self) -> bool:
        """Add finished batches to the summary, in the order of their seeds. Returns whether so many seeds have failed that the
        campaign must end (`Campaign.stop_after`)."""
        while self.merged in self.done:
            batch = self.done.pop(self.merged)
            self.merged = self.following.pop(self.merged)
            if self._take(batch):
                return True
        return False

    def _take(self, batch: Batch) -> bool:
        """Add a batch to the summary, up to the failure that ends the campaign (`Campaign.stop_after`). Returns whether the
        campaign must end."""
        before = self.summary.seeds
        ended = self.summary.take(batch, self.campaign.stop_after)
        if ended and self.summary.seeds < self.campaign.seeds:
            self.summary.next_seed = self.campaign.seed_after(self.summary.seeds)
        for result in batch.results[: self.summary.seeds - before]:
            self.record(result)
            if self.guide is not None:
                self.guide.add(result)
        return ended

    def gather(self) -> None:
        """After an interruption: stop each batch after its current seed, and add all results to the summary."""
        self.summary.interrupted = True
        self.engine.stop()
        self._cancel_waiting()
        if self.under_way:
            wait(self.under_way, timeout=5 if self.engine.code else 30)
        self.take_finished()

    def take_finished(self) -> None:
        """Add all finished batches to the summary, in the order of their seeds. Seeds of unfinished batches are missing."""
        for future, first in self.under_way.items():
            if future.done() and not future.cancelled() and future.exception() is None:
                self.done[first] = future.result()
        for first in sorted(self.done):
            if self._take(self.done[first]):
                return

    def _report_progress(self) -> None:
        ready = sum(len(batch.results) for batch in self.done.values())
        failures = sum(result.outcome != "ok" for batch in self.done.values() for result in batch.results)
        total = None if self.campaign.seeds >= FOR_EVER else self.campaign.seeds
        self.watch(
            Progress(self.summary.seeds + ready, total, len(self.summary.failures) + failures, time.perf_counter() - self.began)
        )


# ----------------------------------------------------------------------------------------------------- a campaign with one call


@dataclass(slots=True, frozen=True)
class Failure:
    """A seed whose run failed."""

    seed: int
    outcome: str
    """`violation` (a wrong result), `liveness` (no progress) or `crash`."""
    oracle: str
    """The check that reported it."""
    text: str
    replay: str
    """The shell command that repeats the run."""
    plan: Plan = field(repr=False)


@dataclass(slots=True, frozen=True, repr=False)
class CampaignResult(Assertable):
    """A finished campaign."""

    passed: bool
    """No seed failed, and the campaign is not void."""
    seeds: int
    """How many were run."""
    failures: tuple[Failure, ...]
    """Kind by kind, in the order of `kinds`."""
    void_reasons: tuple[str, ...]
    """Why the campaign proves nothing, for example because no fault had an effect."""
    seconds: float
    digest: str
    """A hash of all runs. The same code and arguments give the same one, with any number of processes."""
    faults: Mapping[str, int] = field(repr=False)
    """Label of a fault -> how often it had an effect."""
    figures: Mapping[str, Any] = field(repr=False)
    """Everything, as `explore --json` prints it."""
    kinds: Mapping[str, tuple[Failure, ...]] = field(default_factory=dict, repr=False)
    """Name of a kind of failure -> its failures, by seed. Violations come first, then crashes, then stalls. The name is that of
    the oracle; for a crash, the exception and its source file follow."""

    def _explain(self) -> str:
        if self.failures:
            first = self.failures[0]
            return f"FAILED: {len(self.failures):,} of {self.seeds:,} seeds; seed {first.seed}: {first.oracle}: {first.text}"
        if not self.passed:
            return f"VOID: {'; '.join(self.void_reasons)}"
        return f"PASSED: none of {self.seeds:,} seeds failed{loss_clause(self.figures['notes'])}"


def run_campaign(
    seeds: int | Iterable[int] = 100,
    *,
    first: int = 0,
    protocol: Plugin = "raft",
    machine: Plugin | None = None,
    nodes: int | None = None,
    clients: int = Options().clients,
    faults: Sequence[str] = (),
    without: Sequence[str] = (),
    oracles: Plugin | Iterable[Plugin] = (),
    themes: Plugin | Iterable[Plugin] = (),
    plugin_faults: Kind | Iterable[str | Kind] = (),
    members: bool = False,
    over_budget: bool = False,
    minutes: float = 0.0,
    stop_after: int = 0,
    jobs: int | None = None,
    engine: str | None = None,
    progress: Callable[[Progress], None] = lambda progress: None,
) -> CampaignResult:
    """Simulate a run for each of `seeds` seeds, and check each. The arguments are the options of `ridethrough partition explore`.

    `seeds` may also be the seeds themselves, such as `range(100, 200)`. Give your own protocol, machine, oracle, theme or fault
    itself, or name it as `module:Name`. `progress` is called several times a second.

    A failed seed is a result, not an exception. Raises FaultError or PluginError for bad input, and EngineError if the workers
    cannot be reached or one dies."""
    first, seeds, listed = _seeds(first, seeds)
    nodes = None if nodes is None else whole_number(nodes, "nodes", 1, MAX_NODES, FaultError)
    jobs = None if jobs is None else whole_number(jobs, "jobs", 1, MAX_JOBS, FaultError)
    minutes = plain(minutes or 0.0)
    if not isinstance(minutes, int | float) or not minutes >= 0:
        raise FaultError(f"minutes must be a number from 0, not {minutes!r}")
    name_of = partial(_plugin_name, other_processes=bool(engine))
    protocol = name_of(protocol, "protocol")
    options = Options(
        protocol=protocol,
        nodes=nodes or usual_nodes(protocol),
        clients=whole_number(clients, "clients", 1, MAX_CLIENTS, FaultError),
        kinds=_several(faults),
        without=_several(without),
        over_budget=bool(over_budget),
        members=bool(members),
        oracles=tuple(name_of(one, "oracle") for one in _several(oracles)),
        themes=tuple(name_of(one, "theme") for one in _several(themes)),
    )
    own_faults = tuple(name_of(one, "fault") for one in _several(plugin_faults))
    request = Request(options, faults=own_faults, exact_nodes=nodes == usual_nodes(protocol))
    request = request.with_machine(None if machine is None else name_of(machine, "machine"))
    plugins.search_current_folder()
    check(request)
    campaign = Campaign(
        request=request,
        seeds=seeds,
        first=first,
        minutes=minutes,
        stop_after=whole_number(stop_after or 0, "stop_after", 0, MAX_SEED, FaultError),
        listed=listed,
        complete=usually_complete(request, seeds),
    )
    with worker.start(request, seeds, jobs, engine) as running:
        summary = run(campaign, running, progress)
    if summary.interrupted:
        raise KeyboardInterrupt
    if summary.died:
        raise EngineError(summary.died)
    replays = {run.plan.seed: replay_line(request, run.plan.seed) for run in summary.failures}
    kinds: dict[str, tuple[Failure, ...]] = {}
    for (_, name), runs in summary.kinds().items():
        failures = [Failure(run.plan.seed, run.outcome, run.oracle, run.text, replays[run.plan.seed], run.plan) for run in runs]
        kinds[name] = (*kinds.get(name, ()), *failures)  # a user's oracle may be called `liveness`, too
    return CampaignResult(
        passed=summary.exit_code() == EXIT_OK,
        seeds=summary.seeds,
        failures=tuple(failure for group in kinds.values() for failure in group),
        void_reasons=tuple(summary.void()),
        seconds=summary.wall_s,
        digest=summary.digest(),
        faults=summary.faults(),
        figures=summary.as_json(replays, {}),
        kinds=kinds,
    )


def _seeds(first: int, seeds: int | Iterable[int]) -> tuple[int, int, tuple[int, ...]]:
    """Returns `first`, `seeds` and `listed` of a `Campaign`."""
    if isinstance(seeds, Iterable):
        if first:
            raise FaultError("first goes with a count of seeds; leave it out if you give the seeds themselves")
        if not (isinstance(seeds, range) and seeds.step == 1):
            listed = listed_seeds(seeds, MAX_LISTED, MAX_SEED, FaultError)
            return 0, len(listed), listed
        first, seeds = seeds.start, seeds.stop - seeds.start
    first = whole_number(first, "first", 0, MAX_SEED, FaultError)
    return first, whole_number(seeds, "seeds", 1, MAX_SEED + 1 - first, FaultError), ()


def _several(given: object) -> tuple[Any, ...]:
    """A single name or class may stand without a list."""
    return tuple(map(plain, given)) if isinstance(given, Iterable) and not isinstance(given, str) else (given,)


def _plugin_name(value: object, what: str, *, other_processes: bool) -> str:
    if not isinstance(value, Kind):
        return plugin_name(value, what, other_processes=other_processes)
    if other_processes:
        raise FaultError(f"the workers of an engine must import the fault {value.name}; name it as 'module:NAME'")
    return name_in_this_process(value)
