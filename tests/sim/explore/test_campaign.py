"""Tests of campaigns: the summary does not depend on how the batches are run, and the verdict and the exit code follow from the
seeds' results."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sim.cli.partition.output import ending, window
from sim.engine import Engine
from sim.explore import campaign as campaigns
from sim.explore import run_campaign, worker
from sim.explore import summary as summaries
from sim.explore.campaign import Campaign, Progress
from sim.explore.request import Request
from sim.explore.summary import EXIT_CRASH, Summary
from sim.explore.swarm import Options
from sim.explore.worker import Batch
from sim.faults.fault import Fault, FaultError
from sim.virtual.plan import Plan
from sim.virtual.records.result import CRASH, LIVENESS, OK, VIOLATION, RunResult


def result_of(seed: int, outcome: str = OK, **fields: Any) -> RunResult:
    plan = Plan(seed, schedule=(Fault(0, "kill", 0, 1), Fault(1, "partition", 0, 1, {"shape": "bridge:out"})))
    made = RunResult(plan, outcome, trace_hash=f"{seed:032x}", operations=seed, acknowledged=1, messages=2)
    made.bites = {"kill": 1, "partition bridge:out": 2, "partition bridge": 3}
    made.marks, made.notes, made.recovery_us = {"a conflicting tail is cut off": 1}, {"leaders": 1}, seed + 1
    for name, value in fields.items():
        setattr(made, name, value)
    return made


class OutOfOrder(Executor):
    """Executes batches in this process. With `newest_first`, a batch waits until the next one is submitted; then the newest is
    executed first. Otherwise each batch is executed at once."""

    def __init__(self, newest_first: bool) -> None:
        self._newest_first = newest_first
        self._waiting: list[tuple[Future[Any], Callable[[], Any]]] = []

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self._waiting.append((future, lambda: fn(*args, **kwargs)))
        if len(self._waiting) > 1 or not self._newest_first:
            self.work()
        return future

    def work(self) -> None:
        while self._waiting:
            future, call = self._waiting.pop(-1 if self._newest_first else 0)
            if future.set_running_or_notify_cancel():
                future.set_result(call())


def run(
    campaign: Campaign, slots: int, newest_first: bool = False, record: Callable[[RunResult], None] = lambda result: None
) -> Summary:
    executor = OutOfOrder(newest_first)
    engine = Engine(executor, slots, "", lambda: None, "by hand")
    if not newest_first:
        return campaigns.run(campaign, engine, lambda now: None, record)
    # A single remaining batch is executed only when the campaign waits for it.
    wait = campaigns.wait

    def waiting(*args: Any, **kwargs: Any) -> Any:
        executor.work()
        return wait(*args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(campaigns, "wait", waiting)
        return campaigns.run(campaign, engine, lambda now: None, record)


def told(summary: Summary) -> str:
    """Returns everything in the summary except durations."""
    found = summary.as_json({r.plan.seed: "" for r in summary.failures}, {})
    return json.dumps({key: value for key, value in found.items() if "second" not in key and "real" not in key})


@pytest.mark.medium
@pytest.mark.simulation
@given(
    seeds=st.integers(1, 200), first=st.integers(0, 50), slots=st.integers(1, 7), failing=st.sets(st.integers(0, 250)),
    stop_after=st.integers(0, 4), newest_first=st.booleans(),
)  # fmt: skip
@settings(max_examples=60, derandomize=True, deadline=None)
def test_the_summary_depends_neither_on_the_number_of_jobs_nor_on_which_batch_ends_first(
    seeds: int, first: int, slots: int, failing: set[int], stop_after: int, newest_first: bool
) -> None:
    def batch(request: Request, asked: range, code: str) -> Batch:
        return Batch([result_of(seed, VIOLATION if seed in failing else OK) for seed in asked], 0.5)

    campaign = Campaign(request=Request(), seeds=seeds, first=first, stop_after=stop_after)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(campaigns, "run_batch", batch)
        recorded: list[int] = []
        found = run(campaign, slots, newest_first, lambda result: recorded.append(result.plan.seed))
        alone = run(campaign, 1)
    assert told(found) == told(alone)
    expected = list(range(first, first + seeds))
    bad = [seed for seed in expected if seed in failing]
    if stop_after and len(bad) >= stop_after:
        expected = expected[: expected.index(bad[stop_after - 1]) + 1]
    assert [seed for seed, _ in found.hashes] == recorded == expected
    assert [result.plan.seed for result in found.failures] == [seed for seed in expected if seed in failing]


def test_a_campaign_that_is_limited_only_by_time_runs_consecutive_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = iter(range(10_000))
    monkeypatch.setattr(campaigns.time, "perf_counter", lambda: float(next(clock)))
    monkeypatch.setattr(campaigns, "run_batch", lambda request, asked, code: Batch([result_of(seed) for seed in asked]))
    found = run(Campaign(request=Request(), seeds=campaigns.FOR_EVER, first=7, minutes=0.5), slots=3)
    ran = [seed for seed, _ in found.hashes]
    assert len(ran) >= campaigns.BATCH
    assert ran == list(range(7, 7 + len(ran)))


def seeds_that_take(seconds, monkeypatch, failing=None):
    """Returns a list that will have the seeds of each batch."""
    batches = []

    def batch(request, asked, code):
        batches.append(asked)
        return Batch([result_of(seed, VIOLATION if seed == failing else OK) for seed in asked], seconds * len(asked))

    monkeypatch.setattr(campaigns, "run_batch", batch)
    monkeypatch.setattr(campaigns.time, "perf_counter", lambda: seconds * sum(map(len, batches)))
    return batches


def test_a_campaign_with_a_short_time_limit_ends_soon_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    seeds_that_take(1.0, monkeypatch)

    found = run(Campaign(request=Request(), seeds=campaigns.FOR_EVER, minutes=0.25), slots=1)

    assert 15 <= found.wall_s < 20


@pytest.mark.parametrize("failing", [0, 100])
def test_a_large_campaign_ends_soon_after_the_failure_that_stops_it(failing, monkeypatch):
    batches = seeds_that_take(1.0, monkeypatch, failing)

    run(Campaign(request=Request(), seeds=1000, stop_after=1), slots=1)

    assert failing <= batches[-1][-1] < failing + 5


def test_quick_seeds_go_in_large_batches(monkeypatch):
    batches = seeds_that_take(0.01, monkeypatch)

    run(Campaign(request=Request(), seeds=1000), slots=1)

    assert max(map(len, batches)) == campaigns.BATCH


def summary_of(*results: RunResult, options: Options | None = None, complete: bool = False) -> Summary:
    summary = Summary(request=Request(options or Options()), complete=complete)
    summary.take(Batch(list(results), 1.0))
    return summary


@pytest.mark.process
def test_a_campaign_whose_worker_dies_exits_as_a_crash_and_reports_what_was_run() -> None:
    request = Request(Options(nodes=3, clients=2))
    with worker.processes(2, request) as engine:

        def watch(now: Progress) -> None:
            if now.seeds >= 2:
                for pid in list(engine.executor._processes):  # type: ignore[attr-defined]
                    os.kill(pid, signal.SIGKILL)

        summary = campaigns.run(Campaign(request=request, seeds=300), engine, watch)
    assert "a worker process died" in summary.died
    assert 2 <= summary.seeds < 300
    assert summary.exit_code() == EXIT_CRASH
    assert any("FAILED: a worker process died" in line for line in ending(summary, {}))


def test_both_directions_of_a_partition_are_counted_together() -> None:
    summary = summary_of(result_of(1))
    assert summary.faults()["partition bridge"] == 5
    assert summary.drawn["partition bridge"] == 1
    assert not [name for name in summary.faults() if ":" in name]
    assert "partition one" in summary.without_effect()
    assert "partition bridge" not in summary.without_effect()


@pytest.mark.parametrize(
    ("outcomes", "code"), [([OK], 0), ([OK, VIOLATION, CRASH, LIVENESS], 1), ([LIVENESS], 3), ([LIVENESS, CRASH], 5)]
)
def test_the_gravest_failure_decides_the_exit_code(outcomes: list[str], code: int) -> None:
    summary = summary_of(*[result_of(seed, outcome) for seed, outcome in enumerate(outcomes)])
    assert summary.exit_code() == code
    summary.interrupted = True
    assert summary.exit_code() == (code or 130)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"notes": {}}, "no leader was ever elected"),
        ({"acknowledged": 0}, "no operation was ever acknowledged"),
        ({"bites": {"kill": 0}}, "no fault ever had an effect"),
        ({"plan": Plan(1)}, "no fault was ever scheduled"),
    ],
)
def test_a_campaign_in_which_nothing_happened_is_void(fields: dict[str, Any], words: str) -> None:
    assert summary_of(result_of(1)).void() == []
    summary = summary_of(result_of(1, **fields))
    assert words in summary.void()
    assert summary.exit_code() == summaries.EXIT_VOID


def test_a_requested_fault_that_never_had_an_effect_makes_a_campaign_void() -> None:
    summary = summary_of(result_of(1), options=Options(kinds=("kill", "partition")))
    assert summary.exit_code() == 0
    summary = summary_of(result_of(1), options=Options(kinds=("kill", "trap")))
    assert summary.void() == ["fault 'trap' was requested and never had an effect"]


def test_a_complete_campaign_is_void_unless_every_fault_had_an_effect_and_every_mark_was_reached() -> None:
    partial = summary_of(result_of(1), complete=True)
    assert partial.exit_code() == summaries.EXIT_VOID
    bites, marks = dict.fromkeys(partial.faults(), 1), dict.fromkeys(partial.places(), 1)
    whole = summary_of(result_of(1, bites=bites, marks=marks), complete=True)
    assert whole.exit_code() == 0
    missing = marks.popitem()[0]
    nearly = summary_of(result_of(1, bites=bites, marks=marks), complete=True)
    assert nearly.void() == [f"mark {missing!r} was never reached"]


def test_recovery_times_are_given_as_percentiles() -> None:
    summary = summary_of(*[result_of(seed) for seed in range(100)])
    assert summary.recovery() == {"p50": 51, "p90": 91, "p99": 100, "max": 100}


def test_the_failovers_of_all_seeds_are_given_as_percentiles() -> None:
    summary = summary_of(*[result_of(seed, failovers_us=[seed + 1, seed + 51]) for seed in range(50)])
    assert summary.failover() == {"p50": 51, "p90": 91, "p99": 100, "max": 100}


def test_states_damaged_by_an_injected_fault_are_reported_with_this_cause() -> None:
    summary = summary_of(result_of(1, notes={"leaders": 1, "diverged": 4_894, "repaired": 7}))
    lines = ending(summary, {})
    (line,) = [line for line in lines if "4,894" in line]
    assert line.startswith("The fault `memory` damaged states on purpose")
    assert "damaged states" not in "".join(ending(summary_of(result_of(1)), {}))


def test_the_output_names_missing_marks_only_if_they_are_few_and_always_says_what_limits_a_pass() -> None:
    missing, *others = summary_of().places()
    nearly = summary_of(result_of(1, marks=dict.fromkeys(others, 1), notes={"runs that reported their loss": 2}))
    assert any(line.startswith(f"  Never reached: {missing}  [") for line in ending(nearly, {}))
    assert "  In 2 runs, too many nodes were lost, and the cluster stopped acknowledging writes." in ending(nearly, {})
    assert missing not in "".join(ending(summary_of(result_of(1)), {}))


def test_the_output_says_which_part_of_a_run_is_shown_and_why() -> None:
    green, red = result_of(1, at=11_320_000), result_of(1, VIOLATION, at=2_000_000)
    assert window(green, 50, None).startswith("These are the last 50 ms of 11.320 s, because this run did not fail")
    assert window(red, 50, None).startswith("These are the 50 ms before and after the failure at 2.000 s")
    assert window(green, 50, 60.0).endswith("after 60 s. The run lasted 11.320 s.")


# ----------------------------------------------------------------------------------------------------------------- run_campaign


def command(line: str) -> dict:
    words = [sys.executable, "-m", "ridethrough", *shlex.split(line)[1:], "--json"]
    return json.loads(subprocess.run(words, capture_output=True, timeout=120).stdout)


@pytest.mark.process
def test_one_call_runs_the_same_campaign_as_the_command() -> None:
    result = run_campaign(3, first=5, nodes=3, clients=2, faults="partition", jobs=1)
    assert (result.passed, result.seeds, result.failures, result.void_reasons) == (True, 3, (), ())
    assert sum(result.faults.values()) > 0
    printed = command("ridethrough partition explore --seeds 3 --first 5 --nodes 3 --clients 2 --fault partition --jobs 1")
    assert result.digest in printed.values()


@pytest.mark.process
def test_a_failing_seed_is_a_result_with_a_command_that_repeats_it(monkeypatch: pytest.MonkeyPatch, request) -> None:
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath / "tests" / "support"))
    result = run_campaign(20, nodes=3, clients=2, oracles=["picky_oracle:NobodyDies"], stop_after=1, jobs=1)
    assert not result
    (failure,) = result.failures
    again = command(failure.replay)
    assert (again["seed"], again["outcome"], again["text"]) == (failure.seed, "violation", failure.text)


@pytest.mark.parametrize(
    ("arguments", "words"), [({"seeds": 0}, "seeds must"), ({"jobs": 0}, "jobs must"), ({"faults": ["partiton"]}, "partition")]
)
def test_bad_arguments_are_refused(arguments: dict, words: str) -> None:
    with pytest.raises(FaultError, match=words):
        run_campaign(**arguments)
