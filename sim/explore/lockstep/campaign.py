"""Runs many lockstep tests, in one or several processes, and collects the results. A lockstep test runs only the cores of BFT
nodes, in numbered steps: first with faulty links, then with healed ones (see `lockstep.py`)."""

import gc
import itertools
import time
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from concurrent.futures import FIRST_COMPLETED, Executor, Future, wait
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field
from functools import cache, lru_cache
from typing import Any, Final, Protocol

from node.io.config.plugins import is_plugin
from sim.engine import processes, why_died
from sim.explore.failure_kinds import Signature, by_kind, examples
from sim.explore.lockstep import byzzfuzz, twins
from sim.explore.lockstep.lockstep import CRASH, TERMINATION, LockstepResult
from sim.explore.lockstep.scenarios import Order, Space
from sim.explore.lockstep.simulated_twins import AIMED_SCENARIOS, SimulatedPlayer, aimed_numbers, sized
from sim.explore.summary import EXIT_CRASH, EXIT_INTERRUPTED, EXIT_LIVENESS, EXIT_OK, EXIT_VIOLATION, EXIT_VOID
from sim.virtual.records.result import LIVENESS, VIOLATION

BATCH: Final = 50
"""Tests per batch. A worker process returns its results after each batch."""
SIMULATED_BATCH: Final = 4
"""The same for runs of the whole simulator, which take much longer."""
KEPT: Final = 50
"""How many failures are kept in full. The kinds of failure share this number."""
FOR_EVER: Final = 1 << 200
"""The number of tests if only the time is limited."""


class Player(Protocol):
    """Runs a test by its number."""

    def play(self, number: int, log_line: Callable[[str], None] | None = None) -> LockstepResult:
        """Run one test and return its result. `log_line` is called with each line of its log."""


class Task(Hashable, Protocol):
    """A set of numbered tests and the order in which they are run. It must be picklable, so that it can be sent to another
    process."""

    def player(self) -> Player:
        """Returns an object that runs these tests. Called once per process."""

    def number(self, place: int) -> int:
        """Returns the number of the test at this position in the order, starting with 0."""


@lru_cache(maxsize=4)
def space_of(shape: twins.Shape) -> Space:
    return shape.space()


@lru_cache(maxsize=4)
def _order(shape: twins.Shape, seed: int) -> Order:
    return Order(AIMED_SCENARIOS if shape.aimed else space_of(shape).total, seed)


@dataclass(slots=True, frozen=True)
class TwinsTask:
    """All Twins scenarios with the parameters `shape`, in an order that depends on `seed`."""

    shape: twins.Shape
    seed: int
    sizes: tuple[int, ...] = ()
    """If there are any, each aimed scenario has one of these sizes in place of `shape.nodes`."""

    def player(self) -> Player:
        return SimulatedPlayer(self.shape, self.sizes) if self._is_simulated else twins.Player(self.shape)

    def number(self, place: int) -> int:
        drawn = _order(self.shape, self.seed)[place]
        if not self.shape.aimed:
            return drawn
        return aimed_numbers(sized(self.shape, self.sizes, drawn))[AIMED_SCENARIOS + drawn]

    @property
    def _is_simulated(self) -> bool:
        return self.shape.aimed or is_plugin(self.shape.protocol)


@dataclass(slots=True, frozen=True)
class FuzzTask:
    """Consecutive tests of ByzzFuzz, each determined by a seed."""

    shape: byzzfuzz.Shape

    def player(self) -> byzzfuzz.Player:
        return byzzfuzz.Player(self.shape)

    def number(self, place: int) -> int:
        return place


@dataclass(slots=True, kw_only=True)
class Tally:
    """The results of many tests. `lied`: tests in which a Byzantine node really misbehaved. `blamed`: tests after which honest
    nodes hold evidence of contradictory signed messages. `cut`: messages lost on faulty links. `early`: tests with a commit
    before the links were healed. `rounds`: rounds needed -> number of tests; counts protocol rounds (one proposal and the votes
    on it) from the healing of the links to the last commit. `found`: failed check -> number of tests. `core_s`: CPU time in
    seconds."""

    played: int = 0
    lied: int = 0
    blamed: int = 0
    early: int = 0
    messages: int = 0
    cut: int = 0
    rounds: Counter[int] = field(default_factory=Counter)
    found: Counter[str] = field(default_factory=Counter)
    dangers: Counter[str] = field(default_factory=Counter)
    findings: list[LockstepResult] = field(default_factory=list)
    core_s: float = 0.0
    wall_s: float = 0.0
    interrupted: bool = False
    died: str = ""
    """Why a worker process died, or an empty string."""

    def add(self, run: LockstepResult) -> None:
        self.played += 1
        self.lied += run.lied
        self.blamed += run.evidence > 0
        self.early += run.counts.early > 0
        self.messages += run.counts.messages
        self.cut += run.counts.cut
        self.dangers.update(run.dangers)
        if run.oracle:
            self.found[run.oracle] += 1
            self._keep([run])
        else:
            self.rounds[run.counts.rounds] += 1

    def take(self, other: Tally) -> None:
        """Add the counts of another tally, and its failures up to a total of `KEPT`."""
        for name in ("played", "lied", "blamed", "early", "messages", "cut", "core_s"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.rounds += other.rounds
        self.dangers += other.dangers
        self.found += other.found
        self._keep(other.findings)

    def _keep(self, failures: list[LockstepResult]) -> None:
        self.findings += failures
        self.findings = self.examples(KEPT)

    def examples(self, limit: int) -> list[LockstepResult]:
        """Returns `limit` of the findings, and at least one of each kind, safety first."""
        return examples(by_kind(self.findings, _kind_of), limit)

    def void(self, byzantine: bool) -> list[str]:
        """Returns the reasons why these runs prove nothing, if there are any. `byzantine`: whether some node should be
        Byzantine."""
        if not self.played:
            return ["no run was made"]
        reasons = []
        if byzantine and not self.lied:
            reasons.append("no node ever sent a Byzantine message")
        if not self.early:
            reasons.append("nothing was ever committed before the links were healed")
        return reasons

    def exit_code(self, byzantine: bool) -> int:
        """Returns the exit code, as for `ridethrough partition explore`."""
        if set(self.found) - {CRASH, TERMINATION}:
            return EXIT_VIOLATION
        if self.found:
            return EXIT_CRASH if self.found[CRASH] else EXIT_LIVENESS
        if self.died:
            return EXIT_CRASH
        if self.interrupted:
            return EXIT_INTERRUPTED
        return EXIT_VOID if self.void(byzantine) else EXIT_OK

    def as_json(self) -> dict[str, Any]:
        return {
            "played": self.played,
            "dealt_doubly": self.lied,
            "with_evidence": self.blamed,
            "committed_before_healing": self.early,
            "messages": self.messages,
            "messages_cut": self.cut,
            "rounds_to_commit": {str(rounds): self.rounds[rounds] for rounds in sorted(self.rounds)},
            "found": dict(sorted(self.found.items())),
            "seconds": round(self.wall_s, 3),
            "core_seconds": round(self.core_s, 3),
            "per_second": round(self.played / max(self.wall_s, 1e-9), 1),
            "per_core_second": round(self.played / max(self.core_s, 1e-9), 1),
            "interrupted": self.interrupted,
            "died": self.died,
        }


def _kind_of(run: LockstepResult) -> Signature:
    outcomes = {CRASH: CRASH, TERMINATION: LIVENESS}
    return outcomes.get(run.oracle, VIOLATION), run.oracle


@cache
def player_of(task: Task) -> Player:
    """Returns the player of a task, which is created once in each process."""
    return task.player()


def play_batch(task: Task, places: range) -> Tally:
    """Run the tests at these positions of the order, and return their results."""
    player = player_of(task)
    tally = Tally()
    began = time.process_time()
    # Garbage is collected once, after the batch. Automatic collection would cost a tenth of the time without any benefit.
    collecting = gc.isenabled()
    gc.disable()
    try:
        for place in places:
            tally.add(player.play(task.number(place)))
    finally:
        if collecting:
            gc.enable()
        gc.collect()
    tally.core_s = time.process_time() - began
    return tally


def run(
    task: Task,
    most: int,
    seconds: float,
    jobs: int,
    stop_after: int = 0,
    first: int = 0,
    watch: Callable[[Tally], None] = lambda _: None,
    batch_size: int = 0,
) -> Tally:
    """Run up to `most` tests, starting at position `first`. `jobs`: number of processes. `seconds`: end after this time (0: no
    limit). `stop_after`: end after this many failures (0: never). Batches that were already given to a process are still
    finished. `watch` is called with the results so far after each batch. After Ctrl-C, returns the results so far."""
    tally = Tally()
    began = time.perf_counter()
    size = batch_size or BATCH
    jobs = max(1, min(jobs, -(-most // size)))  # more processes would have nothing to do
    starts = itertools.takewhile(lambda at: at < first + most, itertools.count(first, size))
    batches = (range(at, min(at + size, first + most)) for at in starts)

    def over() -> bool:
        late = bool(seconds) and time.perf_counter() - began >= seconds
        return late or bool(stop_after and sum(tally.found.values()) >= stop_after)

    def take(batch: Tally) -> None:
        tally.take(batch)
        tally.wall_s = time.perf_counter() - began
        watch(tally)

    try:
        if jobs == 1:
            gc.freeze()
            for places in batches:
                take(play_batch(task, places))
                if over():
                    break
        else:
            with processes(jobs, gc.freeze, graceful=True) as engine:
                _run_parallel(engine.executor, task, batches, 2 * jobs, take, over)
    except KeyboardInterrupt:
        tally.interrupted = True
    except BrokenProcessPool as error:
        tally.died = why_died(error)
    finally:
        gc.unfreeze()
    tally.wall_s = time.perf_counter() - began
    return tally


def _run_parallel(
    executor: Executor, task: Task, batches: Iterator[range], ahead: int, take: Callable[[Tally], None], over: Callable[[], bool]
) -> None:
    """Run batches on `executor`. `ahead`: how many are submitted at the same time. `take` gets each result. When `over()` is
    true, no more batches are submitted."""
    waiting: list[Future[Tally]] = [executor.submit(play_batch, task, places) for places in itertools.islice(batches, ahead)]
    while waiting:
        done, _ = wait(waiting, return_when=FIRST_COMPLETED)
        for future in [future for future in waiting if future in done]:
            waiting.remove(future)
            take(future.result())
            more = None if over() else next(batches, None)
            if more is not None:
                waiting.append(executor.submit(play_batch, task, more))
        if over():
            for future in waiting:
                future.cancel()
            waiting = [future for future in waiting if not future.cancelled()]
