"""Tests of the commands INHERIT and COUNTS, with which a model takes over the counts of an export."""

import pytest
from ranking_calls import do, ids, listing, model, observe, page, ranking, restored, result_of, stats

from node.ranking import commands
from node.ranking.commands import Status


def with_users(users, **settings):
    return do(model(**settings), commands.set_factors("user", users, [[1]] * len(users)), *listing(["a", "b", "c"]))


@pytest.mark.parametrize("inherited", [3, 1000])  # less and more than a history holds
def test_a_user_goes_on_counting_and_has_seen_only_later_items(inherited):
    machine = do(with_users(["ann"]), commands.user_counts(["ann"], [inherited]))

    observe(machine, [("ann", "b")])

    assert page(machine, "users").counts.tolist() == [inherited + 1]
    assert set(ranking(machine, "ann", exclude_seen=True).items) == {"a", "c"}


def test_a_user_keeps_a_history_of_this_model():
    machine = with_users(["ann", "bob"])
    observe(machine, [("ann", "b")])

    do(machine, commands.user_counts(["ann", "bob"], [50, 60]))

    assert page(machine, "users").counts.tolist() == [1, 60]
    assert "b" not in ranking(machine, "ann", exclude_seen=True).items


def test_counts_bring_back_no_id_that_was_removed():
    machine = do(with_users(["ann"]), commands.forget_users(["ann"]), commands.delete_items(["a"]))

    do(machine, commands.user_counts(["ann"], [5]), commands.item_counts(["a"], [5], [5]))

    assert (stats(machine)["users"], stats(machine)["items"]) == (0, 2)


def test_an_inherited_regular_outlasts_visitors():
    users = ["regular", *range(9)]  # the regular has been idle longest
    machine = do(with_users(users, max_users=10, expire=1), commands.user_counts(users, [100] + [1] * 9))

    observe(machine, [(f"visitor {number}", "a") for number in range(30)])

    assert "regular" in ids(machine, "users")


def test_a_snapshot_has_the_counts_and_needs_the_new_format():
    machine = with_users(["ann"])
    machine.digest()  # later digests hash only the rows that were announced as changed
    do(machine, commands.inherit(9, 123), commands.user_counts(["ann"], [9]), commands.item_counts(["c"], [9], [1 << 19]))

    copy = restored(machine)

    assert copy.digest() == machine.digest()
    assert copy.format_in_use == 9
    assert ranking(copy, None, 1).items == ["c"]


@pytest.mark.parametrize("command", [commands.inherit(1), commands.user_counts([1], [1])])
def test_earlier_rules_refuse_the_commands_and_stay_as_they_are(command):
    machine = model(rules=2)
    before = machine.digest()

    assert result_of(machine, command).status == Status.CONFLICT
    assert machine.digest() == before


@pytest.mark.parametrize(
    "command",
    [
        commands.inherit(-1),
        commands.inherit(1, commands.PHASES),
        commands.user_counts([], []),
        commands.user_counts([1], [-1]),
        commands.user_counts([1, "1"], [1, 2]),
        commands.item_counts([1], [1], []),
        commands.item_counts([1], [1], [-1]),
    ],
)
def test_a_malformed_command_is_kept_out_of_the_log(command):
    assert model().check(command) is not None
