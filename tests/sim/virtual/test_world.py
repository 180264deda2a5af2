"""Tests of whole simulated runs: each depends only on its plan, is checked, and explains why it failed."""

import random
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from consensus.core import NEVER, Out
from consensus.raft import RaftCore
from node.io.config.plugins import PluginError
from node.kv import KvMachine
from node.protocol import Code, Refused
from sim.explore.swarm import Options, draw
from sim.faults.fault import Fault, FaultError
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle, Violation
from sim.virtual.phases import final_checks
from sim.virtual.plan import Load, Plan, dumps, loads
from sim.virtual.records.result import CRASH, LIVENESS, OK, VIOLATION, RunResult
from sim.virtual.records.trace import Trace
from sim.virtual.subjects import KvWorkload
from sim.virtual.world import observed

pytestmark = pytest.mark.simulation

HERE = __name__
SHORT = Plan(5, nodes=3, clients=2, duration=1_500_000, quorum=300_000, operations=20)


def run(plan: Plan, **more: Any) -> RunResult:
    return observed(plan, **more).run()


def wiped(*nodes: str) -> tuple[Fault, ...]:
    """Returns faults that erase the disks of these nodes, one after the other."""
    return tuple(Fault(number, "wipe", 400_000 + 50_000 * number, 900_000, {"node": node}) for number, node in enumerate(nodes))


@pytest.fixture(autouse=True)
def _this_module_can_be_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets plans refer to the classes in this file as `brought:...`."""
    monkeypatch.setitem(sys.modules, "brought", sys.modules[HERE])


# ------------------------------------------------------------------------------------------- a function of the plan


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
def test_a_run_goes_well_and_the_same_plan_gives_the_same_hash_traced_or_not(seed: int) -> None:
    plan = replace(draw(seed), duration=4_000_000)
    one, other, traced = run(plan), run(loads(dumps(plan))), run(plan, trace=Trace())
    assert one.outcome == OK, one.text
    assert one.operations >= plan.operations
    assert one.trace_hash == other.trace_hash == traced.trace_hash
    assert (one.messages, one.turns, one.bites) == (traced.messages, traced.turns, traced.bites)


@pytest.mark.process
def test_the_hash_is_the_same_in_a_fresh_process_whatever_its_hash_seed() -> None:
    plan = replace(draw(3), duration=2_000_000, operations=40)
    program = (
        "import sys; from sim.virtual.plan import loads; from sim.virtual.world import observed;"
        "print(observed(loads(sys.stdin.read())).run().trace_hash)"
    )
    here = run(plan).trace_hash
    for hash_seed in ("0", "4242"):
        said = subprocess.run(
            [sys.executable, "-c", program],
            env={"PYTHONHASHSEED": hash_seed},
            input=dumps(plan),
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        assert said.strip() == here


def test_another_seed_is_another_run() -> None:
    assert len({run(replace(SHORT, seed=seed)).trace_hash for seed in range(4)}) == 4


def test_removing_a_fault_does_not_change_the_random_choices_of_the_others() -> None:
    both = replace(
        SHORT,
        nodes=5,
        schedule=(
            Fault(0, "partition", 600_000, 900_000, {"shape": "random-halves"}),
            Fault(7, "partition", 700_000, 1_000_000, {"shape": "grudge"}),
        ),
    )
    cut: list[list[str]] = []
    for plan in (both, both.without({0})):
        world = observed(plan)
        world.begin()
        world.timeline.run(800_000)
        cut.append([f"{a}>{b}" for (a, b), link in world.network.links.items() if any(by.fault.number == 7 for by in link.cuts)])
    assert cut[0] == cut[1] != []


def test_until_the_first_fault_that_differs_two_runs_are_the_same() -> None:
    late = Fault(3, "kill", 900_000, 1_200_000, {"node": 1, "times": 1, "rest": 50_000})
    ledgers = []
    for plan in (SHORT, replace(SHORT, schedule=(late,))):
        world = observed(plan)
        world.begin()
        world.timeline.run(899_999)
        ledgers.append(world.ledger.tobytes())
    assert ledgers[0] == ledgers[1] != b""


# ------------------------------------------------------------------------------------------------- loss and budgets


def test_a_wiped_node_refuses_to_start_and_counts_as_lost() -> None:
    result = run(replace(SHORT, schedule=wiped("n2")))
    assert result.outcome == OK, result.text
    assert list(result.lost) == ["n2"]
    assert "its disk was wiped" in result.lost["n2"]
    assert result.details["wipe: refused to start"] == 1


@pytest.mark.medium
@pytest.mark.parametrize("until", [1_100_000, 401_000])
def test_a_node_that_was_shut_down_is_started_once_even_if_the_fault_ends_during_the_shutdown(until: int) -> None:
    leave = Fault(0, "leave", 400_000, until, {"node": 1, "linger": 2_000, "rest": 5_000})
    world = observed(replace(SHORT, schedule=(leave,)))
    assert world.run().outcome == OK
    assert world.hosts["n2"].life == world.hosts["n1"].life + 2  # it counts the end of a process, and the next start


def test_if_more_disks_are_lost_than_the_cluster_tolerates_the_run_fails() -> None:
    result = run(replace(SHORT, schedule=wiped("n2", "n3")))
    assert (result.outcome, result.oracle) == (VIOLATION, "budget")
    assert "only 1 of 3 nodes can still start" in result.text


def test_with_over_budget_more_disks_may_be_lost_if_the_nodes_report_it() -> None:
    result = run(replace(SHORT, schedule=wiped("n2", "n3"), over_budget=True))
    assert result.outcome == OK, result.text
    assert sorted(result.lost) == ["n2", "n3"]
    assert result.notes["runs that reported their loss"] == 1


def test_too_few_operations_are_only_noted_when_the_quorum_is_lost() -> None:
    plan = replace(SHORT, schedule=wiped("n2", "n3"), over_budget=True, operations=10**6, patience=100_000)

    result = run(plan)

    assert result.outcome == OK, result.text
    assert result.notes["runs with fewer operations than the plan demands"] == 1


def test_with_over_budget_the_members_may_go_on_if_the_lost_nodes_are_not_among_them() -> None:
    result = run(replace(SHORT, schedule=wiped("n2", "n3"), over_budget=True, founders=1))
    assert result.outcome == OK, result.text
    assert sorted(result.lost) == ["n2", "n3"]
    assert "runs that reported their loss" not in result.notes


def test_a_node_that_does_not_notice_its_loss_is_always_a_violation() -> None:
    """A disk that comes back with an empty journal has lost everything without reporting it."""
    world = observed(replace(SHORT, over_budget=True))
    world.begin()
    world.timeline.run(1_000_000)
    host = world.hosts["n1"]
    host.cut_power()
    host.disk = Host(world, "n1", host.clock).disk
    with pytest.raises(Violation, match="n1 had term 1 on its disk and comes back in term 0"):
        host.boot()


# -------------------------------------------------------------------------------------------------------- liveness


class Mute(RaftCore):
    """A Raft core that never asks for votes."""

    def start(self, now: int, out: Out) -> None:
        super().start(now, out)
        self.deadline = NEVER

    def timeout(self, now: int, out: Out) -> None:
        self.deadline = NEVER

    def _set_deadline(self, now: int) -> None:
        self.deadline = NEVER


def test_too_few_operations_count_as_missing_progress() -> None:
    plan = replace(SHORT, quorum=0, patience=200_000, operations=10**6)
    result = run(plan)
    assert (result.outcome, result.oracle) == (LIVENESS, "liveness")
    assert f"clients have started only {result.operations} of 1000000 operations 4 s after" in result.text
    assert result.operations > 20


def test_the_error_of_a_run_without_progress_describes_every_node_and_client() -> None:
    result = run(replace(SHORT, protocol="brought:Mute", operations=1, patience=2_000_000))
    assert (result.outcome, result.oracle) == (LIVENESS, "liveness")
    first, cause, *lines = result.text.splitlines()
    assert "no progress within 2 s" in first
    assert cause.startswith("It did not help to switch off the other nodes.")
    assert [line.split(":")[0] for line in lines] == ["n1", "n2", "n3", "c1", "c2"]
    assert any("follower, term 0" in line for line in lines)
    assert "waits for a session" in lines[-1]


def test_explain_names_the_faults_that_affect_each_node() -> None:
    world = observed(SHORT)
    world.begin()
    world.timeline.run(500_000)
    world.hosts["n1"].pause(2_000_000)
    partition = world.inject(Fault(9, "partition", 0, 0, {"shape": "everyone"}))
    world.inject(Fault(10, "disk stall", 0, 0, {"node": 1}))
    world.inject(Fault(11, "outage", 0, 0, {"place": "n3"}))
    words = world.explain().splitlines()
    assert "paused for another 1500000 us" in words[0]
    assert "receives nothing from n2, n3" in words[0]
    assert "its disk is stalled" in words[1]
    assert words[2] == "n3: without power"
    world.end_fault(partition)
    assert "receives nothing" not in world.explain()
    world.settle()


# --------------------------------------------------------------------------------------------------- plugin code


class Brittle(KvMachine):
    """A machine that fails at its eighth command."""

    def __init__(self) -> None:
        super().__init__()
        self.left = 8

    @staticmethod
    def workload(client: str, rng: random.Random) -> KvWorkload:
        return KvWorkload(client, rng)

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        self.left -= len(commands)
        if self.left <= 0:
            raise ZeroDivisionError("out of luck")
        return super().apply(commands)


def test_an_exception_in_the_tested_code_is_reported_as_a_crash_with_its_place() -> None:
    result = run(replace(SHORT, machine="brought:Brittle"))
    assert (result.outcome, result.oracle) == (CRASH, "crash")
    assert "ZeroDivisionError: out of luck" in result.text
    assert "(test_world.py:" in result.text


@pytest.mark.parametrize("on_crash", ["stop", "go_on"])
def test_a_crash_names_the_class_and_the_file_of_its_exception(on_crash: str) -> None:
    world = observed(SHORT, on_crash=on_crash)

    def fail(node: str) -> None:
        try:
            raise OverflowError("after a KeyError")
        except OverflowError as error:
            world.hosts[node].core_failed(error)

    world.timeline.after(100_000, fail, "n1")

    assert world.run().exception == "OverflowError test_world.py"


class NoSecondLeader(Oracle):
    """Reports a violation when the leader changes."""

    name = "no second leader"

    def changed(self, host: Any, view: Any) -> None:
        if view.role == "leader" and view.term > 1:
            self.violated(f"{host.name} leads term {view.term}", host.name)


def test_a_violation_reported_by_a_plugin_oracle_stops_the_run_at_once() -> None:
    outage = Fault(0, "outage", 600_000, 1_400_000, {"place": "leader"})
    plan = replace(SHORT, schedule=(outage,), oracles=("brought:NoSecondLeader",))
    result = run(plan)
    assert (result.outcome, result.oracle) == (VIOLATION, "no second leader")
    assert 600_000 < result.at < 1_500_000
    assert len(result.nodes) == 1


def test_a_protocol_without_its_own_oracles_is_checked_by_the_entries_that_its_nodes_commit() -> None:
    plan = replace(SHORT, protocol="sim.examples.fixed_leader:FixedLeader")
    world = observed(plan)
    assert world.run().outcome == OK
    (log,) = [oracle for oracle in world.observers.oracles if oracle.name == "committed log"]
    assert len(log.log()) > 8  # type: ignore[attr-defined]
    assert not [oracle for oracle in observed(SHORT).observers.oracles if oracle.name == "committed log"]


@pytest.mark.parametrize(
    ("plan", "error", "words"),
    [
        (Plan(1, protocol="paxos"), PluginError, "give 'raft' or module:Class"),
        (Plan(1, protocol="no.such.module:X"), PluginError, "cannot import no.such.module"),
        (Plan(1, machine="brought:Nobody"), PluginError, "brought has no 'Nobody'"),
        (Plan(1, machine="brought:Mute"), PluginError, "a machine needs `workload"),
        (Plan(1, oracles=("brought",)), PluginError, "no oracle 'brought'"),
        (Plan(1, schedule=(Fault(0, "kil", 1, 2),)), FaultError, "did you mean 'kill'"),
    ],
)
def test_a_plan_that_cannot_be_run_is_refused_with_the_reason(plan: Plan, error: type[Exception], words: str) -> None:
    with pytest.raises(error, match=words):
        observed(plan)


def test_a_timing_that_raft_does_not_know_is_refused() -> None:
    with pytest.raises(PluginError, match="timing: unknown 'patience'; Raft knows"):
        observed(replace(SHORT, timing={"patience": 3}))
    with pytest.raises(PluginError, match=r"settings: .*unexpected keyword argument 'patience'"):
        observed(replace(SHORT, settings={"patience": 3}))


def test_random_plans_exist_for_any_number_of_nodes() -> None:
    for nodes in (1, 2, 4):
        result = run(replace(draw(nodes, Options(nodes=nodes, clients=2)), duration=2_000_000, operations=20))
        assert result.outcome == OK, result.text


@pytest.mark.slow
def test_the_claimed_age_of_an_answer_is_judged_by_the_slowest_rate_of_its_nodes_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    slow = Fault(0, "drift", 200_000, 1_900_000, {"ppm": [0, -300_000, -300_000]})
    plan = replace(SHORT, schedule=(slow,), duration=2_000_000, clients=3, load=Load(pause=(5_000, 20_000)))
    plans = [replace(plan, seed=seed) for seed in range(4, 8)]  # about three seeds in four need the rule
    for each in plans:
        assert run(each).outcome == OK
    monkeypatch.setattr(final_checks, "_in_world_time", lambda world: world.history)
    assert {run(each).oracle for each in plans} >= {"history: ages true"}


def test_a_client_whose_session_has_expired_opens_another_and_uses_it_at_once() -> None:
    """The client acts once a minute. If it waited for its next turn, a new session with a short lifetime would have expired
    again."""
    load = Load(pause=(60_000_000, 60_000_000), queries=0.0, hang_ups=0.0, wander=0.0)
    world = observed(replace(SHORT, clients=1, load=load))
    world.begin()
    (client,) = world.clients
    world.timeline.run(2_000_000)
    first = client.session
    assert first is not None
    client.write_once()
    (seq,) = client.open
    gone = Refused(0, first, [seq], int(Code.UNKNOWN_SESSION), "it has expired", None)
    client.hear((client.connections[client.leader], gone))
    assert client.opening is not None
    assert client.done == 0
    world.timeline.run(3_000_000)
    assert client.session not in (None, first)
    assert client.done > 0
