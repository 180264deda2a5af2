"""With the setting `expire`, a full model drops its idlest users and items."""

from random import Random

import pytest
from ranking_calls import do, ids, in_commands, listing, model, observe, ranking, restored, result_of, stats

from node.ranking import ModelSettings, commands, switching
from node.ranking.commands import Status
from sim.virtual.oracles.ranking_expiry import ExpiryOrder


@pytest.mark.parametrize("rules", [2, 3])
@pytest.mark.parametrize("limit", ["max_users", "max_items", "max_state_bytes"])
def test_by_default_a_full_model_refuses_and_names_the_ways_out(rules, limit):
    machine = model(rules) if limit == "max_state_bytes" else model(rules, **{limit: 1})
    machine.limit(1500 if limit == "max_state_bytes" else 1 << 30)

    result = result_of(machine, commands.observe([(1, 1), (2, 2)]))

    assert result.status == Status.FULL
    assert limit in result.text
    assert "expire=1" in result.text


def test_the_setting_needs_the_rules_3():
    machine = model(rules=2)

    assert result_of(machine, commands.configure(ModelSettings(expire=1))).status == Status.CONFLICT
    with pytest.raises(ValueError, match="rules=3"):
        switching.change_command(stats(machine), {"expire": 1})


def test_the_users_and_items_that_have_been_idle_longest_go():
    machine = model(max_users=4, max_items=4, expire=1)

    observe(machine, [(number, number) for number in (1, 2, 3, 4, 1, 5, 6)])

    assert (sorted(ids(machine, "users")), sorted(ids(machine, "items"))) == ([1, 4, 5, 6], [1, 4, 5, 6])
    assert (stats(machine)["expired_users"], machine.usage_of_limits()["items"].expired) == (2, 2)


@pytest.mark.parametrize(("regulars", "clicks"), [(20, 1), (150, 1), (150, 5)])
@pytest.mark.parametrize("limit", ["max_users", "max_state_bytes"])
def test_a_burst_of_visitors_does_not_push_out_the_regulars(regulars, clicks, limit):
    machine = model(expire=1, **({limit: 200} if limit == "max_users" else {}))
    machine.limit(180_000 if limit == "max_state_bytes" else 1 << 30)  # about 200 users with their ten items
    observe(machine, [(user, item) for user in range(regulars) for item in range(clicks + 1)])

    observe(machine, [(visitor, item) for visitor in range(1000, 2500) for item in range(clicks)])

    assert set(ids(machine, "users")) >= {*range(regulars), 2499}
    assert stats(machine)["users"] < 260


def test_a_regular_who_has_left_goes_at_last():
    machine = model(max_users=10, expire=1)
    observe(machine, [("left", 1)] * 20)

    observe(machine, [(user, 1) for _ in range(500) for user in range(3)])
    observe(machine, [(visitor, 1) for visitor in range(10, 17)])

    assert "left" not in ids(machine, "users")


def test_hidden_items_do_not_expire_and_are_fresh_when_they_return():
    machine = do(model(max_items=4, expire=1), commands.hide(["embargo"]), commands.observe([(1, "embargo"), (1, "seasonal")]))
    do(machine, commands.hide(["seasonal"]))

    observe(machine, [(1, item) for item in range(50)])
    do(machine, commands.unhide(["seasonal"]))
    observe(machine, [(1, 50)])

    assert set(ids(machine, "items")) == {"embargo", "seasonal", 49, 50}


def test_a_model_that_is_full_of_hidden_items_refuses_without_dropping_anything_and_raises_the_alarm():
    machine = model(max_users=1, max_items=2, expire=1)
    observe(machine, [("ida", 1), ("ida", 2)])
    do(machine, commands.hide([1, 2]))
    before = machine.digest()

    result = result_of(machine, commands.observe([("bob", 3)]))

    assert (result.status, machine.digest()) == (Status.FULL, before)
    assert not machine.usage_of_limits()["items"].makes_room


def test_a_command_does_not_push_out_the_ids_that_it_writes():
    machine = do(model(max_items=3, expire=1), *listing([1, 2, 3]))

    do(machine, commands.upsert_items([(4, None, "new"), (1, None, "idlest")]))
    too_many = result_of(machine, listing([1, 5, 6, 7])[0])

    assert (sorted(ids(machine, "items")), machine.title(1), too_many.status) == ([1, 3, 4], "idlest", Status.FULL)


def test_an_expired_id_leaves_the_published_versions_and_is_an_unknown_candidate():
    machine = model(max_users=2, max_items=2, expire=1)
    observe(machine, [("old", "old"), ("kept", "kept")])
    do(machine, commands.publish("v"))
    revision = machine.fallback.revision

    observe(machine, [("new", "new")])

    assert (ids(machine, "users", "v"), ids(machine, "items", "v")) == (["kept"], ["kept"])
    assert ranking(machine, "kept", 5, ["old", "kept"]).items == ["kept", "old"]
    assert machine.fallback.revision is not revision


def test_a_model_that_is_full_by_bytes_goes_on_learning_importing_and_publishing():
    machine, limit = model(expire=1), 1 << 20
    machine.limit(limit)

    for day in range(30):
        numbers = range(100 * day, 100 * day + 100)
        do(machine, commands.import_rows(f"day {day}", 0, [f"user {n}" for n in numbers], [f"video {n}" for n in numbers]))
        do(
            machine,
            commands.upsert_items([(f"video {n}", None, "A long title. " * 9) for n in numbers]),
            commands.publish(f"v{day}"),
        )

        assert stats(machine)["bytes"] <= limit
    assert min(stats(machine)["users"], stats(machine)["items"]) > 150


def test_users_get_room_in_a_model_whose_bytes_are_taken_by_items():
    machine = model(expire=1)
    machine.limit(1 << 20)
    do(machine, *in_commands(commands.upsert_items, [(item, None, None) for item in range(1000)]))

    observe(machine, [(user, 999) for user in range(3000)])

    assert stats(machine)["users"] > 300
    assert stats(machine)["items"] > 200


def test_a_lowered_limit_is_reached_in_steps():
    machine = model()
    observe(machine, [(user, 1) for user in range(2000)])
    do(machine, commands.configure(ModelSettings(max_users=100, expire=1)))

    counts = [stats(do(machine, commands.observe([(user, 1)])))["users"] for user in range(5000, 5010)]

    assert (counts[0] > 1700, counts[-1]) == (True, 100)


def test_a_command_with_many_visitors_drops_a_bounded_number_of_users_from_a_model_far_above_its_limit():
    machine = model()
    observe(machine, [(user, 1) for user in range(5000)])
    do(machine, commands.configure(ModelSettings(max_users=100, expire=1)))

    observe(machine, [(user, 1) for user in range(10_000, 10_256)])

    assert stats(machine)["expired_users"] < 1000


def test_a_switched_model_knows_who_was_active_lately():
    machine = model(rules=2)
    observe(machine, [(user, 1) for user in (*range(100), *reversed(range(100)))])

    do(machine, commands.configure(ModelSettings(max_users=100, expire=1), rules=3))
    observe(machine, [(user, 1) for user in range(100, 110) for _ in range(2)])

    gone = set(range(100)) - set(ids(machine, "users"))
    assert (len(gone), min(gone) >= 80) == (10, True)  # the earlier rules have kept only about when a user was active


@pytest.mark.medium
def test_the_index_of_a_large_model_finds_the_same_users_as_a_plain_search():
    # More than 64 * 64 rows, so that the index has several nodes on two levels.
    rng, machine, order = Random(1), model(expire=1), ExpiryOrder()
    users = [int(5000 * rng.random() ** 2) for _ in range(20_000)] + rng.sample(range(5000), 5000)
    for user in users:
        order.use(user, is_interaction=True)
    observe(machine, [(user, 1) for user in users])

    found = []
    for one in (machine, restored(machine)):
        slots = one._turnover.idleness["users"].take_idlest(40, [])
        found.append(one._state.user_ids[slots].tolist())

    assert found == [order.next_to_go(40, (), ())] * 2
