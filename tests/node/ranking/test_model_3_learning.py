"""Tests of how model 3 learns and ranks: floods, learning after a reset, untrained items, withheld candidates and dislikes."""

from random import Random
from typing import Any

import pytest

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering.rows import decode_rows
from node.ranking.batches import observe_batches
from node.ranking.commands import decode_result
from node.ranking.ids import Id
from node.ranking.settings import ONE

NO_DECAY = 1 << 20
"""A half-life with which recent popularity is nearly the plain sum of the votes."""


def new(model: int = 3, rules: int | None = None, **settings: int) -> RankingMachine:
    machine = RankingMachine()
    do(machine, commands.configure(ModelSettings(**settings), model=model, rules=rules))
    return machine


def do(machine: RankingMachine, *entries: bytes) -> None:
    assert all(decode_result(result).ok for result in machine.apply(list(entries)))


def feed(machine: RankingMachine, interactions: list[Any]) -> None:
    do(machine, *observe_batches(interactions))


def ask(machine: RankingMachine, user: Id | None, candidates: list[Id] | None, **options: Any) -> queries.Ranking:
    return queries.decode_ranking(machine.query(queries.rank(user, 1000, candidates, **options)))


def similar(machine: RankingMachine, item: Id, candidates: list[Id], **options: Any) -> list[Id]:
    return queries.decode_ranking(machine.query(queries.similar(item, 1000, candidates, **options))).items


def votes(machine: RankingMachine, items: list[Id]) -> float:
    """Return the sum of the recent popularity of these items in the live tables."""
    batches = (items[start : start + 1000] for start in range(0, len(items), 1000))
    return sum(sum(ask(machine, None, batch, version="live").scores) for batch in batches) / ONE


def reset(version: str) -> bytes:
    return commands.rollback(version, reset=True)


def shop() -> RankingMachine:
    """Return a model that has learned from 100 users with the items 0 to 299, and has published that as `good`."""
    rng, machine = Random(1), new()
    feed(machine, [(rng.randrange(100), item) for item in [*range(300), *(int(rng.random() ** 3 * 300) for _ in range(3000))]])
    do(machine, commands.publish("good"))
    return machine


# ------------------------------------------------------------------------------------------------------------ floods


def votes_of_a_flood(machine: RankingMachine, accounts: int, honest: int = 0, run: int = 1) -> float:
    """Let each account take 10,000 items, `run` at a time, and return the votes of one. `honest` interactions of other users
    follow each round. Fails unless these count fully."""
    rows = []
    for start in range(0, 10_000, run):
        for account in range(accounts):
            rows += [(account, item if account == 0 else 10_000 + item) for item in range(start, start + run)]
        rows += [(100 + start * honest + visitor, "honest") for visitor in range(honest)]
    do(machine, commands.freeze())  # quicker, and popularity is still recorded
    feed(machine, rows)
    if honest:
        assert votes(machine, ["honest"]) == pytest.approx(10_000 * honest, rel=0.07)
    return votes(machine, list(range(10_000)))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("accounts", "honest", "run", "most"),
    [(1, 0, 1, 520), (7, 0, 1, 1600), (2, 0, 1, 650), (2, 0, 50, 650), (5, 0, 1, 1100), (1, 5, 1, 1200), (2, 1, 1, 700)],
)
def test_floods_fade_also_in_turn_and_among_honest_traffic(accounts: int, honest: int, run: int, most: int) -> None:
    assert 450 < votes_of_a_flood(new(half_life=NO_DECAY), accounts, honest, run) < most


@pytest.mark.medium
@pytest.mark.parametrize(("model", "allowance"), [(2, 256), (3, 65_536)])
def test_two_accounts_count_fully_in_model_2_and_with_the_rule_turned_off(model: int, allowance: int) -> None:
    assert votes_of_a_flood(new(model, half_life=NO_DECAY, allowance=allowance), accounts=2) > 9500


@pytest.mark.medium
def test_by_the_rules_1_twenty_busy_accounts_are_a_flood_on_a_site_with_many_other_users() -> None:
    small, large = new(rules=1, half_life=NO_DECAY), new(rules=1, half_life=NO_DECAY)
    feed(large, [(f"visitor{number}", "honest") for number in range(800)])
    assert votes_of_a_flood(small, accounts=20) > 9000
    assert votes_of_a_flood(large, accounts=20) < 900


def test_the_growing_number_of_users_fades_a_flood_alike_in_any_grouping() -> None:
    rows = [row for step in range(300) for row in ((0, step), (1 + step, "honest"))]
    whole, single = new(allowance=10), new(allowance=10)
    feed(whole, rows)
    for row in rows:
        feed(single, [row])
    assert single.digest() == whole.digest()


def test_a_load_falls_again_with_the_interactions_of_others() -> None:
    machine = new(half_life=NO_DECAY, allowance=10)
    feed(machine, [(0, item) for item in range(200)])
    assert votes(machine, [199]) < 0.01
    feed(machine, [*((user, "other") for user in range(1, 200)), (0, "later")])
    assert votes(machine, ["later"]) == pytest.approx(1, abs=0.01)


# ----------------------------------------------------------------------------------------------------- after a reset


@pytest.mark.parametrize("length", [3, 150, 600])  # within the ring, in the list of seen items, and beyond the allowance
def test_what_a_reset_has_undone_teaches_the_same_when_it_is_sent_again(length: int) -> None:
    # Without random negatives, the same interactions take the same steps.
    machine = new(negatives=0)
    do(machine, commands.upsert_items([(item, None, None) for item in range(200)]), commands.publish("empty"))
    rows = [(user, (7 * step + user) % 200) for user in range(3) for step in range(length)]
    learned = []
    for _ in range(3):
        feed(machine, rows)
        items = decode_rows(machine.query(queries.rows("items", "live", details=True)))
        learned.append((items.vectors.tolist(), items.recent.tolist(), similar(machine, 0, list(range(200)), version="live")))
        do(machine, reset("empty"))
    assert learned[0] == learned[1] == learned[2]


@pytest.mark.parametrize(("before", "after"), [(1, 1), (100, 1), (1, 100), (100, 100)])
def test_a_reset_undoes_only_the_repeats_since_its_version(before: int, after: int) -> None:
    machine = new(half_life=NO_DECAY)
    feed(machine, [*((0, item) for item in range(before)), (0, "kept")])
    do(machine, commands.publish("v"))
    feed(machine, [(0, "undone"), *((0, 1000 + item) for item in range(after))])
    do(machine, reset("v"))
    feed(machine, [(0, "kept"), (0, "undone"), (0, "undone")])
    assert [votes(machine, [item]) for item in ("kept", "undone")] == pytest.approx([1.25, 1.25], abs=0.01)
    assert ask(machine, 0, [1000], exclude_seen=True).items == []
    restored = RankingMachine()
    restored.restore(machine.snapshot())
    assert restored.digest() == machine.digest()


def test_the_switch_keeps_repeats_and_the_order_of_items() -> None:
    machine = new(model=2, half_life=NO_DECAY)
    feed(machine, [(0, 1), (0, 2), (1, 2), (1, 3)])
    before = ask(machine, 0, None)
    do(machine, commands.configure(ModelSettings(half_life=NO_DECAY), model=3))
    assert ask(machine, 0, None) == before
    feed(machine, [(0, 1)])
    assert votes(machine, [1]) == pytest.approx(1.25, abs=0.01)


# --------------------------------------------------------------------------------------------------- untrained items


@pytest.mark.medium
@pytest.mark.parametrize("cause", ["reset", "title", "frozen", "dislike"])
def test_an_untrained_item_comes_after_the_trained_ones_and_before_unknown_ones(cause: str) -> None:
    machine, bots = shop(), [(f"bot{number}", "new") for number in range(50)]
    entries = {
        "reset": [*observe_batches(bots), reset("good")],
        "title": [commands.upsert_item("new", title="New")],
        "frozen": [commands.freeze(), *observe_batches(bots)],
        "dislike": [commands.observe([("critic", "new", -1)])],
    }
    do(machine, *entries[cause], commands.publish("next"))
    candidates: list[Id] = ["unknown", "new", *range(1, 300)]
    for version in ("live", "next"):
        for user in range(10):
            assert ask(machine, user, candidates, version=version).items[-2:] == ["new", "unknown"]
            assert ask(machine, user, None, version=version).items[-1] == "new"
        assert ask(machine, None, candidates, session=[0], version=version).items[-2:] == ["new", "unknown"]
        assert similar(machine, 0, candidates, version=version)[-2:] == ["new", "unknown"]


def test_an_untrained_item_without_votes_is_less_popular_than_one_whose_votes_have_faded() -> None:
    machine = new(half_life=100)
    do(machine, commands.upsert_item(1, title="New"))
    feed(machine, [(0, 2), *((user, 3) for user in range(1, 4000))])
    assert ask(machine, None, None).items == [3, 2, 1]


@pytest.mark.parametrize(
    "training",
    [
        commands.observe([(5, "new")]),
        commands.upsert_item("new", bias=ONE),
        commands.set_factors("bias", ["new"], [[ONE]]),
        commands.set_factors("item", ["new"], [[1]]),
    ],
    ids=["like", "upsert", "bias", "factors"],
)
def test_a_like_or_given_parameters_train_an_item_in_the_live_tables_only(training: bytes) -> None:
    machine = shop()
    do(machine, commands.upsert_item("new", title="New"), commands.publish("before"), training)
    assert ask(machine, 0, None, version="live").items[-1] != "new"
    assert ask(machine, 0, None, version="before").items[-1] == "new"


# ----------------------------------------------------------------------------------------------- withheld candidates


@pytest.mark.parametrize("source", ["static", "popularity", "model", "similar"])
@pytest.mark.parametrize("version", ["live", "v"])
def test_deleted_hidden_and_excluded_candidates_are_left_out_and_other_unknown_ones_are_not(source: str, version: str) -> None:
    machine = new()
    do(machine, commands.upsert_items([(item, None, None) for item in (1, 2, "deleted", 3)]))
    if source != "static":
        feed(machine, [(0, 1), (0, 2), (0, "deleted"), (0, 3)])
    do(machine, commands.publish("v"), commands.delete_items(["deleted", 3]), commands.hide(["hidden", 4]))
    candidates: list[Id] = [2, "deleted", "3", "hidden", 4, "excluded", 5, "unknown", 6]
    options = {"exclude": ["excluded", "5"], "version": version}
    if source == "similar":
        items = similar(machine, 1, candidates, **options)
    else:
        ranking = ask(machine, 0 if source == "model" else None, candidates, **options)
        assert ranking.source == source
        items = ranking.items
    assert items == [2, 6, "unknown"]


def test_exclude_seen_covers_the_unknown_items_of_a_session() -> None:
    assert ask(new(), None, [1, 2], session=[1], exclude_seen=True).items == [2]
    assert ask(new(), None, [1, 2], session=[1]).items == [1, 2]


def test_model_2_still_returns_every_unknown_candidate() -> None:
    machine = new(model=2)
    feed(machine, [(0, 1)])
    do(machine, commands.delete_items([1]))
    assert ask(machine, 0, [1, 2], exclude=[2]).items == [1, 2]


# ---------------------------------------------------------------------------------------------------------- dislikes


@pytest.mark.parametrize(("model", "left"), [(2, 10.75), (3, 10)])
def test_a_dislike_takes_back_the_whole_vote_of_a_like(model: int, left: float) -> None:
    machine = new(model, half_life=NO_DECAY)
    feed(machine, [*((user, "x", 1) for user in range(11)), (0, "x", -1)])
    assert votes(machine, ["x"]) == pytest.approx(left, abs=0.02)


def test_repeated_dislikes_fade_like_repeated_likes() -> None:
    machine = new(half_life=NO_DECAY)
    feed(machine, [*((user, "x", 1) for user in range(1, 11)), *[(0, "x", -1)] * 100])
    assert votes(machine, ["x"]) == pytest.approx(8.5, abs=0.02)


def test_the_latest_opinion_decides_whether_the_neighbours_of_an_item_gain_or_lose() -> None:
    machine = new(rate=0, history_rate=0, bias_rate=0, spread=0, recent_weight=0)  # only neighbours count
    feed(machine, [(user, item) for user in range(10) for item in ("x", "next")])
    feed(machine, [("fan", "x", -1)] * 3 + [("fan", "x", 1)] + [("critic", "x", 1)] * 3 + [("critic", "x", -1)])
    assert ask(machine, "critic", ["next"]).scores[0] < 0 < ask(machine, "fan", ["next"]).scores[0]
