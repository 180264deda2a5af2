"""Tests that a seed always gives the same trace: with or without tracing, alone or after other seeds, with any string hashing, in
local processes and on a dask.distributed cluster."""

import gc
import os
import subprocess
import sys
import time
import warnings
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from node.io.config.plugins import PluginError
from sim.engine import EngineError
from sim.engine.sources import OtherSources, fingerprint
from sim.explore import request as requests
from sim.explore import worker
from sim.explore.campaign import Campaign, run
from sim.explore.request import HARNESS, Request, check, play
from sim.explore.summary import Summary
from sim.explore.swarm import Options
from sim.explore.time_limit import Hung
from sim.faults.fault import FaultError
from sim.virtual import plan as plans
from sim.virtual.faults import catalogue
from sim.virtual.net.network import STORM_MESSAGES
from sim.virtual.records.result import CRASH
from sim.virtual.records.trace import Trace
from sim.virtual.world import World

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
FIRST, COUNT = 40, 8
PROGRAM = f"""
from sim.explore.request import Request
from sim.explore.worker import run_batch
for result in run_batch(Request(), range({FIRST}, {FIRST + COUNT})).results:
    print(result.trace_hash or result.text)
"""


def hashes_of_a_fresh_process(hash_seed: str) -> list[str]:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120, check=True
    )  # fmt: skip
    return done.stdout.splitlines()


def test_a_seed_has_one_trace_hash_in_any_process_alone_or_after_others_traced_or_not() -> None:
    here = hashes_of_a_fresh_process("1")
    assert len(set(here)) == COUNT
    assert hashes_of_a_fresh_process("4711") == here
    request, last = Request(), FIRST + COUNT - 1
    plan = request.plan(last)
    assert play(request, plan)[0].trace_hash == here[-1]
    trace = Trace()
    assert play(request, plan, trace)[0].trace_hash == here[-1]
    assert len(trace.moments) > 1000
    assert play(request, plans.loads(plans.dumps(plan)))[0].trace_hash == here[-1]


def test_another_seed_has_another_trace_hash() -> None:
    request = Request(Options(nodes=3, clients=1))
    plan = request.plan(3)
    assert play(request, plan)[0].trace_hash != play(request, replace(plan, seed=4))[0].trace_hash


def test_an_exception_of_the_harness_is_reported_as_a_crash_of_the_harness(monkeypatch: pytest.MonkeyPatch) -> None:
    def trip(self: World) -> None:
        raise ZeroDivisionError("tripped")

    monkeypatch.setattr(World, "run", trip)
    (result,) = worker.run_batch(Request(), range(5, 6)).results
    assert (result.outcome, result.oracle) == (CRASH, HARNESS)
    assert "ZeroDivisionError: tripped" in result.text
    assert result.plan.seed == 5


@pytest.fixture
def no_collections() -> Iterator[None]:
    """Disable garbage collection, as campaign processes do. The time limit raises an exception in whatever code runs at that
    time. In a callback of the garbage collector the exception would be lost, and Hypothesis installs such a callback."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collections")
def test_a_run_that_does_not_end_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    def hang(self: World) -> None:
        self.timeline.run(1234)
        end = time.monotonic() + 30
        while time.monotonic() < end:
            try:
                sum(range(1000))
            except Exception:
                continue

    monkeypatch.setattr(World, "run", hang)
    monkeypatch.setattr(worker, "LIMIT_S", 0.2)
    monkeypatch.setattr("sim.explore.time_limit.WAITING", 1000)  # on a busy machine, the limit on real time would come first
    (result,) = worker.run_batch(Request(), range(5, 6)).results
    assert (result.outcome, result.at) == (CRASH, 1234)
    assert result.text == "the run was stopped after 0.2 s of CPU time"


def test_a_slow_run_goes_on_for_as_long_as_its_virtual_time_advances(monkeypatch: pytest.MonkeyPatch) -> None:
    slow_seconds = 6

    def crawl_and_then_creep(world: Any) -> None:
        # Each virtual second takes less than half of the limit, but all together take more than twice as long as it.
        for step_us in [1_000_000] * slow_seconds + [1] * 100:
            world.timeline.run(world.timeline.now + step_us)
            end = time.process_time() + 0.08
            while time.process_time() < end:
                pass

    monkeypatch.setattr("sim.virtual.world.World.run", crawl_and_then_creep)
    monkeypatch.setattr(worker, "LIMIT_S", 0.2)
    monkeypatch.setattr("sim.explore.time_limit.WAITING", 1000)  # on a busy machine, the limit on real time would come first

    (result,) = worker.run_batch(Request(), range(5, 6)).results

    assert result.oracle == worker.HANGS
    assert result.at > slow_seconds * 1_000_000


@pytest.mark.parametrize(("gap_us", "is_storm"), [(10, True), (1_000, False)])
def test_a_run_that_hangs_in_a_storm_of_messages_names_the_link(gap_us, is_storm, monkeypatch):
    def send_until_the_time_is_over(world):
        link = world.network.links["n2", "n3"]
        link.host = None
        for _ in range(2 * STORM_MESSAGES):
            link.send("ping")
            world.timeline.run(world.timeline.now + gap_us)
        raise Hung("30 s")

    monkeypatch.setattr("sim.virtual.world.World.run", send_until_the_time_is_over)

    result, _ = worker.run_plan(Request(), plans.Plan(0))

    assert result.oracle == worker.HANGS
    assert ("n2" in result.text and "n3" in result.text) == is_storm


@pytest.mark.simulation
def test_a_core_that_asks_for_its_timer_after_each_of_many_requests_is_in_no_busy_loop():
    request = Request(Options(protocol="sim.examples.fixed_leader:FixedLeader")).with_machine(None)

    result, _ = worker.run_plan(request, request.plan(20039))

    assert result.bites["hostile client greedy"]
    assert result.passed, result.text


def test_a_worker_that_runs_other_code_refuses() -> None:
    code = fingerprint()
    assert len(worker.run_batch(Request(), range(0), code).results) == 0
    with pytest.raises(OtherSources, match="other code"):
        worker.run_batch(Request(), range(0), "0" * 16)


def test_the_fingerprint_covers_plugin_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(tmp_path))
    module = tmp_path / "brought_along_here.py"
    module.write_text("A = 1\n")
    before = fingerprint(["brought_along_here"])
    assert before == fingerprint(["brought_along_here"])
    module.write_text("A = 2\n")
    assert fingerprint(["brought_along_here"]) != before


@pytest.mark.parametrize(
    ("request_", "error", "words"),
    [
        (Request(Options(protocol="paxos")), PluginError, "paxos"),
        (Request(Options(machine="nowhere:Machine")), PluginError, "cannot import nowhere"),
        (Request(Options(kinds=("flood",))), FaultError, "no fault 'flood'"),
        (Request(Options(kinds=("kill",), without=("kill",))), FaultError, "--fault kill: this fault is impossible"),
        (Request(Options(oracles=("sim.virtual.oracles.standard:Nothing",))), PluginError, "Nothing"),
        (Request(plugins=("nowhere_at_all",)), PluginError, "--plugin nowhere_at_all"),
        (Request(faults=("picky_oracle:NobodyDies",)), PluginError, "expected a sim.virtual.faults.kind.Kind"),
        (Request(Options(protocol="bft", nodes=1)), PluginError, "bft needs at least 2 nodes, not 1"),
        (Request(Options(protocol="os:path")), PluginError, "but it is a module"),
        (Request(Options(protocol="json:JSONDecoder")), PluginError, r"cannot be made with \(node, members, rng\)"),
        (Request(Options(protocol="collections:namedtuple")), PluginError, "protocol 'collections:namedtuple'"),
        (Request(Options(protocol="..:x")), PluginError, "'..' is not the name of a module"),
        (Request(Options(oracles=("json:JSONDecoder",))), PluginError, "derived from sim.virtual.oracles.oracle.Oracle"),
        (Request(Options(oracles=("sim.virtual.plan:Plan",))), PluginError, "not a type Plan"),
        (Request(Options(machine="brought_badly:Machine")), PluginError, "it raised ZeroDivisionError"),
        (Request(plugins=("brought_badly",)), PluginError, "--plugin brought_badly: .*it raised ZeroDivisionError"),
        (Request(plugins=("..",)), PluginError, r"--plugin \.\.: '\.\.' is not the name of a module"),
        (Request(plugins=("",)), PluginError, "--plugin: '' is not the name of a module"),
        (
            Request(Options(oracles=("brought_badly_too:Unmade",))),
            PluginError,
            "the simulation cannot be created with the given plugins",
        ),
    ],
)
def test_what_cannot_be_run_is_refused_before_anything_runs(request_: Request, error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        check(request_)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (Options(), []),
        (Options(nodes=3), ["--nodes", "3"]),
        (Options(protocol="bft", nodes=0), ["--protocol", "bft"]),
        (Options(protocol="bft", nodes=5), ["--protocol", "bft", "--nodes", "5"]),
    ],
)
def test_the_replay_command_names_the_number_of_nodes_unless_it_is_the_protocols_default(
    options: Options, words: list[str]
) -> None:
    assert Request(options).with_machine(None).plan_options() == words


def test_a_plugin_fault_is_drawn_and_named_in_the_replay_command() -> None:
    request = Request(Options(kinds=("idle",)), faults=("picky_oracle:IDLE",))
    try:
        check(request)
        assert {fault.kind for fault in request.plan(1).schedule} == {"idle"}
        assert request.plan_options() == ["--fault", "idle", "--plugin-fault", "picky_oracle:IDLE"]
    finally:
        catalogue.KINDS.pop("idle", None)
        requests._prepared.clear()


# ---------------------------------------------------------------------------------------------------------------------- engines

CAMPAIGN = Campaign(request=Request(Options(nodes=3, clients=2)), seeds=6, first=200)
ENDLESS = """
import time
from sim.explore import time_limit, worker
from sim.virtual.oracles.oracle import Oracle

worker.LIMIT_S = 0.5
time_limit.WAITING = 1000  # on a busy machine, the limit on real time would come first

class Endless(Oracle):
    name = "endless"

    def applied(self, host, index, chain):
        end = time.monotonic() + 20
        while time.monotonic() < end:
            pass
        raise TimeoutError("nothing has stopped this run")
"""


def quiet(_now: Any) -> None:
    """Shows no progress."""


def outcome(summary: Summary) -> tuple[Any, ...]:
    return summary.hashes, summary.faults(), summary.marks, summary.operations


@pytest.fixture(scope="module")
def by_processes() -> tuple[Any, ...]:
    with worker.processes(2, CAMPAIGN.request) as engine:
        return outcome(run(CAMPAIGN, engine, quiet))


@pytest.fixture(scope="module")
def scheduler() -> Iterator[str]:
    distributed = pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # warnings of other projects
        with distributed.LocalCluster(
            n_workers=1, threads_per_worker=2, processes=True, dashboard_address=None, silence_logs=50
        ) as cluster:
            yield cluster.scheduler_address


def test_one_process_and_two_give_the_same_results(by_processes: tuple[Any, ...]) -> None:
    with worker.processes(1, CAMPAIGN.request) as engine:
        assert outcome(run(CAMPAIGN, engine, quiet)) == by_processes
    assert len(by_processes[0]) == CAMPAIGN.seeds


@pytest.mark.filterwarnings("default")
def test_a_cluster_gives_the_same_results_as_processes(by_processes: tuple[Any, ...], scheduler: str) -> None:
    with worker.cluster(scheduler, CAMPAIGN.request) as engine:
        assert engine.slots == 2
        assert outcome(run(CAMPAIGN, engine, quiet)) == by_processes


@pytest.mark.filterwarnings("default")
def test_a_cluster_whose_workers_run_other_code_is_refused(scheduler: str) -> None:
    with worker.cluster(scheduler, CAMPAIGN.request) as engine:
        engine.code = "0" * 16
        with pytest.raises(OtherSources, match="bring it to the same commit"):
            run(CAMPAIGN, engine, quiet)


@pytest.mark.filterwarnings("default")
def test_the_time_limit_works_on_a_cluster(scheduler: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "endless.py").write_text(ENDLESS)
    monkeypatch.syspath_prepend(tmp_path)
    campaign = Campaign(request=Request(Options(oracles=("endless:Endless",))), seeds=1)
    with worker.cluster(scheduler, campaign.request) as engine:
        [failure] = run(campaign, engine, quiet).failures
    assert (failure.oracle, failure.text) == ("hangs", "the run was stopped after 0.5 s of CPU time")


def test_the_error_without_the_optional_extra_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(EngineError, match="extra `cluster`"), worker.cluster("tcp://127.0.0.1:1", Request()):
        pass


@pytest.mark.parametrize("address", ["127.0.0.1:1", "nonsense://x"])
@pytest.mark.filterwarnings("default")
def test_an_address_where_no_scheduler_answers_is_refused(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("distributed", reason="the optional extra `cluster` is not installed")
    monkeypatch.setattr("sim.engine.client.TIMEOUT", "300ms")
    with pytest.raises(EngineError, match="no scheduler answers"), worker.cluster(address, Request()):
        pass
