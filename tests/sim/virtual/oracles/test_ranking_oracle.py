"""Tests of the seeds that run the ranking machine: which they are, what they send, and what their oracle finds."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from node.ranking import RankingMachine
from node.ranking.answering import newcomers, ranker
from node.ranking.answering.fallback import Fallback
from node.ranking.commands import Kind, decode_result
from node.ranking.model import forgetting, regulars
from node.ranking.model.state import State
from node.ranking.queries import QueryKind
from node.ranking.tables import store
from node.ranking.tables.slots import Titles
from node.ranking.tables.store import FrozenColumn
from sim.explore import machines, worker
from sim.explore.machines import MIXED, RANKING_WEIGHTS, family
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw
from sim.virtual import plan as plans
from sim.virtual import subjects
from sim.virtual.oracles import ranking_reference as promises
from sim.virtual.oracles import ranking_trials as trials
from sim.virtual.oracles.ranking_reference import BrokenPromise, Reference
from sim.virtual.oracles.ranking_replay import JudgedMachine
from sim.virtual.records.result import ANSWERS_JUDGED
from sim.virtual.world import observed


def judged(variant: str) -> Counter[str]:
    """Apply the commands of one client to a judged machine. Returns the numbers of comparisons."""
    subject, rng = subjects.machine(variant), Random(1)
    workload = subject.workload("c1", rng)
    checked: Counter[str] = Counter()
    machine = JudgedMachine(Reference(checked), rng, workload.query)
    machine.apply([subject.first_command] if subject.first_command else [])
    for seq in range(1, 400):
        machine.apply([workload.command(1, seq)])
        machine.verify()
    machine.finish()
    return checked


@pytest.mark.medium
def test_a_third_of_the_seeds_run_the_ranking_machine_and_the_others_keep_their_plans() -> None:
    mixed = [draw(seed, Options(machine=MIXED)) for seed in range(150)]
    assert {plan.machine for plan in mixed} == {"kv", *RANKING_WEIGHTS}
    assert 35 < sum(family(plan.machine) == "ranking" for plan in mixed) < 65
    for plan in mixed:
        assert plan == draw(plan.seed, Options(machine=family(plan.machine)))
        assert plans.loads(plans.dumps(plan)).machine == plan.machine


def test_code_of_the_users_own_keeps_the_key_value_store_and_a_replay_names_an_unusual_machine() -> None:
    assert Request().with_machine(None).options.machine == MIXED
    for request in (Request(Options(protocol="a:B")), Request(Options(oracles=("a:B",))), Request(plugins=("a",))):
        assert request.with_machine(None).options.machine == "kv"
    assert Request().with_machine("kv").plan_options() == ["--machine", "kv"]


@pytest.mark.parametrize("answers", [0, 1])
def test_a_campaign_is_void_if_its_ranking_seeds_had_no_answer_judged(answers: int) -> None:
    summary = Summary(request=Request(), seeds=5, machines=Counter(ranking=5), notes=Counter({ANSWERS_JUDGED: answers}))
    assert ("no answer of the ranking machine was ever judged" in summary.void()) == (answers == 0)


def test_the_model_is_compiled_before_the_time_limit_of_a_run_begins(monkeypatch: pytest.MonkeyPatch) -> None:
    loaded: list[str] = []
    monkeypatch.setattr(machines, "preload", loaded.append)
    monkeypatch.setattr(worker, "limited", lambda *limit: pytest.fail(f"loaded: {loaded}"))
    with pytest.raises(pytest.fail.Exception, match=r"loaded: \['ranking'\]"):
        worker.run_plan(Request(), draw(0, Options(machine="ranking")))


@pytest.mark.medium
def test_the_workload_succeeds_with_every_kind_of_command_and_sends_every_kind_of_query() -> None:
    workload = subjects.machine("ranking/from-model-1").workload("c1", Random(1))
    commands = [workload.command(1, seq) for seq in range(1, 1500)]
    results = map(decode_result, RankingMachine().apply(commands))
    assert {command[1] for command, result in zip(commands, results, strict=True) if result.ok} == set(Kind)
    assert {workload.query()[1] for _ in range(200)} == set(QueryKind)


@pytest.mark.medium
@pytest.mark.parametrize("variant", RANKING_WEIGHTS)
def test_the_machine_keeps_every_promise(monkeypatch: pytest.MonkeyPatch, variant: str) -> None:
    monkeypatch.setattr(trials, "LONG_SHARE", float(variant == "ranking/narrow"))
    assert len(+judged(variant)) == {"ranking/narrow": 24, "ranking/churn": 18}.get(variant, 17)


def _nothing(*arguments: Any) -> None:
    pass


def _present_rows(column: FrozenColumn, rows: Any) -> Any:
    """Read a frozen column without its undo log."""
    column._lease = None
    return _TAKE(column, rows)


_TAKE = FrozenColumn.take


@pytest.mark.medium
@pytest.mark.parametrize(
    ("owner", "name", "replacement", "broken"),
    [
        (ranker, "_leave_out", _nothing, {promises.LEFT_OUT}),
        (ranker.Ranker, "_leave_out_hidden", lambda *arguments: arguments[-1], {promises.LEFT_OUT}),
        (State, "count_import", _nothing, {promises.IMPORTS}),
        (State, "remove_users", _nothing, {promises.USERS, promises.VERSIONS}),
        (State, "reset", _nothing, {trials.RELEARNING}),
        (State, "keep_settings", _nothing, {trials.KEPT_SETTINGS}),
        (forgetting, "reset", _nothing, {trials.FORGETTING}),
        (newcomers.NewestItems, "_merge", _nothing, {promises.RESERVED}),
        (Titles, "having_one", lambda titles, rows: rows, {promises.RESERVED}),
        (regulars, "note", _nothing, {trials.REGULARS}),
        (Fallback, "disliked", lambda *arguments: set(), {promises.LEFT_OUT}),
        (store, "MAX_DEPTH", 1 << 20, {trials.MANY_RESETS}),
        (FrozenColumn, "take", _present_rows, {promises.VERSIONS, promises.SNAPSHOTS}),
    ],
)
def test_a_broken_promise_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str, replacement: object, broken: set[str]
) -> None:
    monkeypatch.setattr(owner, name, replacement)
    monkeypatch.setattr(trials, "LONG_SHARE", 1.0)
    with pytest.raises(BrokenPromise) as caught:
        judged("ranking/narrow")
    assert caught.value.promise in broken


@pytest.mark.simulation
def test_a_run_fails_if_all_nodes_break_a_promise_alike(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(State, "count_import", _nothing)
    assert observed(draw(0, Options(machine="ranking", nodes=3))).run().oracle == "ranking: imports"


@pytest.mark.medium
def test_linearizable_queries_that_wait_for_a_slow_model_may_fill_its_line() -> None:
    """In this run two of them have their quorum, and a third query is refused as busy."""
    plan = draw(1664, Options(machine="ranking"))
    assert (plan.settings["model"] > 0, plan.settings["queries_in_queue"]) == (True, 2)
    result = observed(plan).run()
    assert result.outcome == "ok", result.text


@pytest.mark.medium
def test_no_id_expires_for_the_small_limit_on_bytes_that_a_seed_has_for_the_key_value_store() -> None:
    assert draw(105, Options(machine="kv")).settings["max_state_bytes"] == 6000

    result = observed(draw(105, Options(machine="ranking/churn"))).run()

    assert result.outcome == "ok", result.text


@pytest.mark.medium
def test_a_repeated_import_whose_negative_samples_cancel_its_steps_is_no_violation() -> None:
    # In this seed, each of the three imported items is also drawn once as a negative sample, and ends with its old bias.
    request = Request(Options(nodes=3, kinds=("partition", "trap"))).with_machine(None)

    result, _ = worker.run_plan(request, request.plan(40))

    assert result.outcome == "ok"
