"""Tests that short OBSERVE commands, which a machine admits together, have the effect that they have one by one."""

import random

import pytest
from ranking_calls import model, stats

from node.ranking import RankingMachine, RankingSettings, commands
from node.ranking.commands import Status, decode_result
from node.ranking.learning.admission import Admission
from node.ranking.model.state import State
from node.ranking.settings import ModelSettings


def some_command(rng):
    def some_id():
        return rng.choice((int, "id {}".format))(rng.randrange(50))

    if rng.random() < 0.93:
        value = rng.choice(((), (), (3,)))
        return commands.observe([(some_id(), some_id(), *value) for _ in range(rng.choice((1, 1, 2, 9)))])
    expire = ModelSettings(factors=2, max_users=60, max_items=60, expire=int(rng.random() < 0.3))
    return rng.choice((
        commands.delete_items([some_id() for _ in range(20)]), commands.forget_users([some_id() for _ in range(20)]),
        commands.freeze(), commands.unfreeze(), commands.observe([(1, 2, -1)]), commands.observe([(1, 2)])[:-1],
        commands.configure(expire, rules=3),
    ))  # fmt: skip


@pytest.mark.parametrize("seed", range(4))
def test_commands_in_one_call_give_the_results_and_the_state_of_single_calls(seed):
    rng = random.Random(seed)
    log = [some_command(rng) for _ in range(500)]
    # There are 100 ids, so the model is often full. It begins as model 1.
    together, singly = (RankingMachine(RankingSettings(factors=2, max_users=60, max_items=60)) for _ in range(2))

    results = together.apply(log)

    assert results == [singly.apply([command])[0] for command in log]
    assert together.digest() == singly.digest()
    assert {Status.OK, Status.FULL, Status.MALFORMED} <= {decode_result(result).status for result in results}


def test_the_new_items_of_many_commands_get_their_rows_in_few_steps(monkeypatch):
    machine, steps, add_items = model(), [], State.add_items
    monkeypatch.setattr(State, "add_items", lambda state, items, free: steps.append(len(items)) or add_items(state, items, free))

    machine.apply([commands.observe([(1, item)]) for item in range(300)])

    assert steps == [commands.MAX_ROWS, 300 - commands.MAX_ROWS]


def test_a_bug_in_one_command_of_a_run_fails_only_that_command(monkeypatch):
    machine, collect = model(), Admission.collect
    monkeypatch.setattr(Admission, "collect", lambda self, users, *rest: 1 // 0 if 2 in users else collect(self, users, *rest))

    results = machine.apply([commands.observe([(user, 7)]) for user in (1, 2, 3)])

    assert [decode_result(result).status for result in results] == [Status.OK, Status.FAILED, Status.OK]
    assert stats(machine)["users"] == 2


@pytest.mark.parametrize(("portion", "statuses"), [(2, [Status.OK, Status.OK]), (1, [Status.FAILED, Status.OK])])
def test_a_bug_after_the_first_portion_of_a_run_records_nothing_twice(monkeypatch, portion, statuses):
    machine, add_items = model(), State.add_items
    # As if a step of the sweep were due after the first portion. The bug strikes once, in the second.
    portions = iter([portion] * 3)
    monkeypatch.setattr(Admission, "_complete_steps", lambda self: next(portions, commands.MAX_ROWS))
    divisors = iter([1, 0])
    monkeypatch.setattr(State, "add_items", lambda *arguments: 1 // next(divisors, 1) and add_items(*arguments))

    results = machine.apply([commands.observe([(1, 10), (1, 11)]), commands.observe([(2, 12), (2, 13)])])

    assert [decode_result(result).status for result in results] == statuses
    assert stats(machine)["recorded"] == portion + 2
