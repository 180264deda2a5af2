"""Tests of a ranking machine with commands that trigger a bug, and at its memory limit."""

from typing import Any

from node.ranking import RankingMachine, RankingSettings, commands
from node.ranking.commands import Kind, Status, decode_result

SMALL = RankingSettings(factors=4, negatives=2, history=4, window=4, max_users=50, max_items=50)


def filled() -> RankingMachine:
    machine = RankingMachine(SMALL)
    machine.apply([commands.observe([(user, 3 * user % 7) for user in range(20)])])
    return machine


def test_a_command_that_triggers_a_bug_has_the_result_failed_and_changes_nothing() -> None:
    machine = filled()

    def fail(fields: list[Any]) -> bytes:
        raise KeyError("a bug")

    machine._handlers[Kind.FREEZE] = fail
    before = machine.digest()
    assert decode_result(machine.apply([commands.freeze()])[0]).status == Status.FAILED
    assert machine.digest() == before
    first, second, third = machine.apply([commands.observe([(1, 2)]), commands.freeze(), commands.observe([(1, 3)])])
    assert [decode_result(result).status for result in (first, second, third)] == [Status.OK, Status.FAILED, Status.OK]


def test_at_the_memory_limit_new_users_are_refused_and_the_model_still_learns_from_known_ones() -> None:
    machine = filled()
    machine.limit(machine._state.size())
    new, known = machine.apply([commands.observe([(45, 2)]), commands.observe([(1, 2)])])
    assert decode_result(new).status == Status.FULL
    assert decode_result(known).status == Status.OK


def test_at_the_memory_limit_a_title_can_be_replaced_by_one_of_the_same_length_or_shorter() -> None:
    machine = filled()
    machine.apply([commands.upsert_item(1, title="a long title")])
    machine.limit(machine._state.size())
    titles = ("one too long.", "another one.", "short", "a long title", "a long title.")
    results = machine.apply([commands.upsert_item(1, title=title) for title in titles])
    full = [decode_result(result).status == Status.FULL for result in results]
    assert full == [True, False, False, False, True]
    assert machine.title(1) == "a long title"
