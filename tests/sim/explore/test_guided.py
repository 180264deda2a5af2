"""Tests of guided exploration: plans (descriptions of simulated runs) are made from earlier plans that reached new marks, which
are rarely taken branches of the code."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from sim.engine import Engine
from sim.explore import campaign as campaigns
from sim.explore.campaign import Campaign
from sim.explore.guided import changes, corpus, starters
from sim.explore.guided.changes import LENGTHS, BusyPlans, traits
from sim.explore.guided.search import Guide
from sim.explore.request import Request, play
from sim.explore.swarm import Options, budget
from sim.explore.worker import Batch
from sim.faults.catalogue import COMMITTEE
from sim.faults.fault import Fault, ScheduleError, Topology
from sim.faults.slowdown import SLOWDOWN
from sim.selfcheck.mutants.comparison import compare, save_plans, summary
from sim.selfcheck.mutants.findings import Terms
from sim.virtual.faults import catalogue
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.plan import LinkProperties, Plan, dumps
from sim.virtual.power import PowerTree
from sim.virtual.records.result import OK, RunResult

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]


def result_of(plan: Plan) -> RunResult:
    """Returns the result of an imaginary run that reaches a mark for each kind of fault in its plan."""
    return RunResult(plan, OK, marks={fault.kind: 1 for fault in plan.schedule}, turns=100, trace_hash=f"{plan.seed:032x}")


class Reordered(Executor):
    """Executes batches in this process, when `waiting` of them wait or their results are needed, the newest first."""

    def __init__(self, waiting: int) -> None:
        self._most = waiting
        self._calls: list[tuple[Future[Any], Callable[[], Any]]] = []

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self._calls.append((future, lambda: fn(*args, **kwargs)))
        if len(self._calls) >= self._most:
            while self._calls:
                done, call = self._calls.pop()
                done.set_result(call())
        return future


def plans_of(campaign: Campaign, slots: int, waiting: int, monkeypatch: pytest.MonkeyPatch) -> list[Plan]:
    def batch(request: Request, runs: Sequence[Plan], code: str) -> Batch:
        return Batch([result_of(plan) for plan in runs])

    monkeypatch.setattr(campaigns, "run_batch", batch)
    found: list[Plan] = []
    engine = Engine(Reordered(waiting), slots, "", lambda: None, "")
    campaigns.run(campaign, engine, lambda progress: None, lambda result: found.append(result.plan))
    return found


def test_a_guided_campaign_runs_the_same_plans_with_any_number_of_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    campaign = Campaign(request=Request(), seeds=80, guided=True)
    one = plans_of(campaign, 1, 1, monkeypatch)
    assert len(one) == 80
    assert plans_of(campaign, 4, 4, monkeypatch) == one
    assert plans_of(replace(campaign, first=1000), 1, 1, monkeypatch) != one


def test_only_plans_that_reached_a_new_mark_are_kept() -> None:
    guide = Guide(Request())
    first, second, third = guide.plans(range(3))
    for plan, marks in ((first, {"a": 1}), (second, {"a": 5}), (third, {"a": 1, "b": 1})):
        guide.add(RunResult(plan, OK, marks=marks))
    assert guide.finish() == [first, third]


def test_a_campaign_begins_with_the_plans_of_its_corpus() -> None:
    known = [Request().plan(seed) for seed in range(3)]
    found = Guide(Request(), 10, known).plans(range(10, 14))
    assert sorted(plan.seed for plan in found[:3]) == [0, 1, 2]
    assert found[3] not in known


def test_plans_are_made_from_kept_ones() -> None:
    guide = Guide(Request())
    kept = guide.plans(range(1))[0]
    guide.add(result_of(kept))
    copies = 0
    # About one plan in ten keeps two faults unchanged, and an independent plan never does.
    for number in range(1, 240):
        (plan,) = guide.plans(range(number, number + 1))
        copies += len({str(fault) for fault in plan.schedule} & {str(fault) for fault in kept.schedule}) > 1
        guide.add(RunResult(plan, OK))
    assert copies > 10


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_a_changed_plan_is_valid_and_damages_no_more_nodes_than_the_protocol_tolerates(protocol: str) -> None:
    guide = Guide(Request(Options(protocol=protocol, nodes=5 if protocol == "raft" else 4)))
    for number in range(150):
        (plan,) = guide.plans(range(number, number + 1))
        guide.add(result_of(plan))
        names = [f"n{place}" for place in range(1, plan.nodes + 1)]
        places = PowerTree({name: plan.domains[place % len(plan.domains)] for place, name in enumerate(names)}).places()
        catalogue.check(plan.schedule, Topology(names, places, names))
        # A fault with `rejoin` waits until the cluster can spare the member.
        lasting = [fault for fault in plan.schedule if not fault.params.get("rejoin")]
        damaged = {fault.params["node"] for fault in lasting if KINDS[fault.kind].damages or KINDS[fault.kind].lies}
        assert len(damaged) <= (budget(5) if protocol == "raft" else 1)
        assert all(fault.until <= plan.duration for fault in plan.schedule)


def test_a_corpus_is_a_folder_of_plans_that_can_be_merged_by_copying_files(tmp_path: Path) -> None:
    one, other = Request().plan(1), Request().plan(2)
    assert corpus.save(tmp_path / "one", [one, one]) == 1
    assert corpus.save(tmp_path / "other", [one, other]) == 2
    for path in (tmp_path / "other").iterdir():
        (tmp_path / "one" / path.name).write_bytes(path.read_bytes())
    assert sorted(plan.seed for plan in corpus.load(tmp_path / "one", Request())) == [1, 2]
    assert corpus.load(tmp_path / "one", Request(Options(protocol="bft"))) == [], "plans of other protocols are left out"
    assert corpus.load(tmp_path / "missing", Request()) == []


def test_a_plan_with_a_fault_of_a_plugin_that_is_not_loaded_is_left_out(tmp_path: Path) -> None:
    corpus.save(tmp_path, [Plan(1, schedule=(Fault(0, "of a plugin", 1_000_000, 2_000_000),))])
    assert corpus.load(tmp_path, Request()) == []


def test_only_plans_of_raft_without_themes_may_have_fewer_nodes_than_asked_for() -> None:
    assert changes.sizes(Options()) == (5, 3)
    for options in (
        Options(nodes=7),
        Options(protocol="bft", nodes=5),
        Options(protocol="module:name"),
        Options(themes=("module:name",)),
    ):
        assert changes.sizes(options) == (options.nodes,)


def test_changes_of_a_plan_leave_the_time_of_lasting_damage_and_of_changed_members_as_it_is() -> None:
    def lasting(plan: Plan) -> set[tuple[str, int, int]]:
        return {(fault.kind, fault.at, fault.until) for fault in plan.schedule if changes.stays(fault)}

    request = Request(Options(members=True))
    for seed in range(100):
        plan, other = request.plan(seed), request.plan(seed + 1)
        for change in changes.CHANGES:
            assert lasting(change(Random(seed), plan, other)) <= lasting(plan) | lasting(other)


@pytest.mark.parametrize(
    ("text", "words"),
    [("{", "the JSON cannot be read"), (dumps(Plan(1, nodes=5)).replace('"nodes": 5', '"nodes": 99'), "nodes: is 99")],
)
def test_an_invalid_file_in_a_corpus_is_named(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "odd.json").write_text(text)
    with pytest.raises(ScheduleError, match=f"odd.json: {words}"):
        corpus.load(tmp_path, Request())


def test_a_corpus_file_cannot_make_the_campaign_load_code(tmp_path: Path) -> None:
    corpus.save(tmp_path, [Plan(1, oracles=("no.such.module:Oracle",))])
    assert corpus.load(tmp_path, Request())[0].oracles == ()


def test_a_failure_of_a_guided_campaign_can_be_replayed_without_its_corpus(tmp_path: Path) -> None:
    (tmp_path / "never_leads.py").write_text(
        "from sim.virtual.oracles.oracle import Oracle\n"
        "class NeverLeads(Oracle):\n"
        "    name = 'never leads'\n"
        "    def changed(self, host, view):\n"
        "        if view.role == 'leader':\n"
        "            self.violated('somebody leads')\n"
    )
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(tmp_path)])}

    def partition(*words: str) -> dict[str, Any]:
        command = [sys.executable, str(ROOT / "scripts" / "partition.py"), *words, "--json"]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 1, done.stderr
        found: dict[str, Any] = json.loads(done.stdout)
        return found

    oracle = ["--oracle", "never_leads:NeverLeads"]
    found = partition("explore", "--corpus", "corpus", "--seeds", "1", "--jobs", "1", *oracle)["violations"][0]
    for path in (tmp_path / "corpus").iterdir():
        path.unlink()
    _python, _script, *words = shlex.split(found["replay"])
    again = partition(*words)
    assert [again[name] for name in ("seed", "oracle", "at", "text")] == [
        found[name] for name in ("seed", "oracle", "at", "text")
    ]


def test_plans_of_a_corpus_have_only_the_faults_that_the_options_allow(tmp_path: Path) -> None:
    def plan(seed: int, kind: str) -> Plan:
        return replace(Request(Options(kinds=(kind,))).plan(seed), weather=LinkProperties(loss=0.01, ordered=False))

    def found(request: Request) -> list[int]:
        return sorted(plan.seed for plan in corpus.load(tmp_path, request))

    corpus.save(tmp_path, [plan(1, "loss"), plan(2, "clog")])
    assert found(Request()) == [1, 2]
    assert found(Request(Options(without=("clog",)))) == [1]
    assert found(Request(Options(kinds=("clog", "kill")))) == [2]
    (left,) = corpus.load(tmp_path, Request(project_client=True))
    assert (left.seed, left.weather.loss, left.weather.ordered) == (2, 0.0, True)


def test_both_kinds_of_exploration_are_compared_until_they_catch_a_mutant(tmp_path: Path) -> None:
    told: list[object] = []
    (found,) = compare(["votes-twice"], "raft", Terms(stop=1, budget=20), 1, None, told.append)
    assert found.random.catches == found.guided.catches == 1
    assert found.guided.cpu_s > 0
    assert len(told) == 1
    assert summary([found]).count("1 of 1 mutants caught") == 2
    (line,) = save_plans(tmp_path, [found])
    assert line.endswith("votes-twice.json --on-crash go-on --mutant votes-twice")
    assert (tmp_path / "votes-twice.json").is_file()


def test_every_change_keeps_the_plan_in_order() -> None:
    rng = Random(1)
    plan, other = (BusyPlans().make(rng, [Request().plan(seed) for seed in seeds]) for seeds in ((1, 2), (3, 4)))
    for change in changes.CHANGES:
        changed = change(rng, plan, other)
        assert [fault.at for fault in changed.schedule] == sorted(fault.at for fault in changed.schedule)
        assert len({fault.number for fault in changed.schedule}) == len(changed.schedule)


def test_a_busy_plan_repeats_a_few_kinds_of_faults_and_damages_nothing_twice() -> None:
    rng, busy = Random(2), BusyPlans()
    repeats = 0
    for first in range(0, 200, 4):
        sources = [Request().plan(seed) for seed in range(first, first + 4)]
        plan = busy.make(rng, sources)
        once = [fault for fault in plan.schedule if changes.stays(fault)]
        repeated = [fault.kind for fault in plan.schedule if not changes.stays(fault)]
        repeats += len(repeated) > len(set(repeated))
        assert any({str(fault.params) for fault in once} <= {str(fault.params) for fault in one.schedule} for one in sources)
        assert plan.duration <= max(LENGTHS) < sources[0].duration
    assert repeats > 40


def test_thirty_busy_plans_have_every_kind_of_fault_and_of_cluster() -> None:
    rng, busy = Random(3), BusyPlans()
    found = [busy.make(rng, [Request().uniform_plan(seed) for seed in range(first, first + 16)]) for first in range(0, 480, 16)]
    usual = {name for name, kind in KINDS.items() if not kind.lies and name not in (SLOWDOWN, COMMITTEE)}  # not in these plans
    assert {fault.kind for plan in found for fault in plan.schedule} >= usual
    assert {trait for plan in found for trait in traits(plan)} >= {"plain", "witnesses", "votes", "domains", "members"}


def test_a_campaign_with_the_usual_options_begins_with_the_stored_plans_and_runs_each_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stored, other = starters.load(Request()), Request().plan(1)
    assert len(stored) == starters.COUNT
    campaign = Campaign(request=Request(), seeds=starters.COUNT + 1, guided=True, corpus=(*stored[:5], other))
    assert plans_of(campaign, 1, 1, monkeypatch) == [*stored, other]
    for options in (Options(protocol="bft"), Options(nodes=7), Options(without=("kill",)), Options(machine="ranking")):
        assert starters.load(Request(options)) == []


def test_the_stored_plans_still_reach_more_marks_than_random_ones_in_fewer_turns() -> None:
    """If this fails, choose them again: `python -m sim.explore.guided.starters`."""
    request = Request()
    stored = [play(request, plan)[0] for plan in starters.load(request)[:12]]
    drawn = [play(request, request.plan(seed))[0] for seed in range(5)]
    assert sum(result.turns for result in stored) < sum(result.turns for result in drawn)
    assert len({mark for result in stored for mark in result.marks}) > len({mark for result in drawn for mark in result.marks})


def test_runs_are_chosen_by_what_they_add_to_the_marks_for_their_time() -> None:
    runs = [({"a": 1, "b": 1}, 1.0), ({"a": 1, "b": 1}, 1.1), ({"c": 1}, 1.0), ({"a": 1, "b": 1, "c": 1, "d": 1}, 9.0)]
    results = [RunResult(Plan(seed), OK, marks=marks, real_s=seconds) for seed, (marks, seconds) in enumerate(runs)]
    assert [plan.seed for plan in starters.best_first(results, 3)] == [0, 2, 1]


def test_most_busy_plans_have_few_nodes_unless_the_user_asks_for_a_certain_number(tmp_path: Path) -> None:
    sizes = {}
    for nodes in (5, 7):
        request = Request(Options(nodes=nodes))
        found = [plan for number in range(60) for plan in Guide(request, number).plans(range(number, number + 1))]
        sizes[nodes] = {plan.nodes for plan in found}
        corpus.save(tmp_path / str(nodes), found)
        assert len(corpus.load(tmp_path / str(nodes), request)) == len(found)
    assert sizes == {5: {3, 5}, 7: {7}}
