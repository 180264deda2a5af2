"""Tests of what model 2 does: the switch, its commands and queries, and the bounds on what one user can contribute."""

import re
from pathlib import Path
from random import Random
from typing import Any

import msgpack
import pytest

from node.machine import QueryError
from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking.answering.ranker import Ranker
from node.ranking.answering.rows import TableRows, decode_rows
from node.ranking.batches import observe_batches
from node.ranking.commands import MAX_VALUE, Result, Status, decode_result
from node.ranking.ids import Id
from node.ranking.settings import ONE

NEW_COMMANDS = [
    commands.observe([(1, 2, -1)]),
    commands.import_rows("file", 0, [1], [2], [-3]),
    commands.hide([1]),
    commands.unhide([1]),
    commands.delete_items([1]),
    commands.forget_users([1]),
    commands.set_factors("item", [1], [[1, 2]]),
    commands.rollback("v", reset=True),
]


def do(machine: RankingMachine, command: bytes) -> Result:
    return decode_result(machine.apply([command])[0])


def feed(machine: RankingMachine, interactions: list[Any]) -> None:
    assert all(decode_result(result).ok for result in machine.apply(observe_batches(interactions)))


def ask(machine: RankingMachine, user: Id | None, k: int = 10, **options: Any) -> queries.Ranking:
    return queries.decode_ranking(machine.query(queries.rank(user, k, **options)))


def stats(machine: RankingMachine) -> dict[str, Any]:
    return queries.decode_stats(machine.query(queries.stats()))


def rows(machine: RankingMachine, table: str, version: str = "live", details: bool = True) -> TableRows:
    return decode_rows(machine.query(queries.rows(table, version, details=details)))


def new(**settings: int) -> RankingMachine:
    machine = RankingMachine()
    assert do(machine, commands.configure(ModelSettings(**settings), model=2)).fields == (1, 1)
    return machine


def visits() -> list[tuple[int, int]]:
    """Return 600 visits to a shop with 10 shelves of 20 items. Visitor u stays at shelf u % 10, and prefers its first items."""
    rng = Random(1)
    return [
        (user, user % 10 * 20 + place)
        for user in range(600)
        for place in dict.fromkeys(rng.choices(range(20), range(20, 0, -1), k=6))
    ]


def shelves(items: list[Id]) -> set[int]:
    return {int(item) // 20 for item in items}


@pytest.fixture
def shop() -> RankingMachine:
    machine = new()
    do(machine, commands.upsert_items([(item, None, None) for item in range(200)]))
    feed(machine, visits())
    return machine


# -------------------------------------------------------------------------------------------------------- the switch


@pytest.mark.parametrize("command", [*NEW_COMMANDS, msgpack.packb([9, 2]), msgpack.packb([12, "x", 1])])
def test_model_1_answers_a_later_command_like_a_released_node_and_clients_read_how_to_switch(command: bytes) -> None:
    machine = RankingMachine()
    before = machine.digest()
    (result,) = machine.apply([command])
    assert msgpack.unpackb(result) == [1, "a ranking command is [kind, ...] with kind from 1 (OBSERVE) to 8 (IMPORT)"]
    assert decode_result(result).needs_switch
    assert "ridethrough model configure" in decode_result(result).text
    assert machine.digest() == before
    assert (machine.check(command) is None) == (command in NEW_COMMANDS)


def test_calls_without_new_options_are_encoded_as_released_nodes_expect() -> None:
    assert msgpack.unpackb(commands.observe([(1, 2, 3)])) == [1, [1], [2], [3]]
    assert msgpack.unpackb(commands.rollback("v")) == [4, "v", None]
    assert msgpack.unpackb(queries.rank(1, exclude=[], session=[])) == [1, 1, 10, None, False, "serving", False]
    assert msgpack.unpackb(queries.rows("items")) == [4, "items", "serving", 0]


def test_the_switch_keeps_factors_popularity_and_published_versions() -> None:
    machine = RankingMachine()
    feed(machine, visits())
    do(machine, commands.publish("old"))
    ranking, items = ask(machine, 3), rows(machine, "items")
    assert do(machine, commands.configure(expected=1, model=2)).status == Status.CONFLICT
    assert "factors is 16" in do(machine, commands.configure(ModelSettings(factors=8), model=2)).text
    assert stats(machine)["model"] == 1
    assert do(machine, commands.configure(expected=0, model=2)).ok
    assert (stats(machine)["model"], stats(machine)["settings"]) == (2, ModelSettings().to_table())
    assert ask(machine, 3) == ranking
    assert (rows(machine, "items").vectors == items.vectors).all()
    counts = dict(zip(items.ids, items.counts.tolist(), strict=True))
    assert [counts[item] for item in ask(machine, None).items] == sorted(counts.values(), reverse=True)[:10]


def test_a_switch_that_would_exceed_the_memory_is_refused() -> None:
    machine = RankingMachine()
    feed(machine, [(1, item) for item in range(100)])
    machine.limit(stats(machine)["bytes"])
    assert do(machine, commands.configure(model=2)).status == Status.FULL


def test_limits_can_be_changed_and_removed_rows_do_not_count() -> None:
    machine = new(max_users=2, max_items=2)
    feed(machine, [(1, 1), (2, 2)])
    assert do(machine, commands.observe([(3, 1)])).status == Status.FULL
    machine.apply([commands.forget_users([1]), commands.delete_items([1])])
    feed(machine, [(3, 3)])
    assert do(machine, commands.configure(ModelSettings(max_users=1, max_items=3), model=2)).fields == (2, 2)
    feed(machine, [(3, 4)])


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (commands.observe([(1, 1, -1), (1, 2, 0)]), "interaction 1: value must not be 0"),
        (commands.hide([]), "1 to 256 items"),
        (commands.forget_users([-1]), "user 0: id must be"),
        (commands.set_factors("item", [1], [[257 * ONE]]), "from -16777216 to 16777216"),
        (commands.set_factors("bias", [1], [[1, 2]]), "a bias is one integer"),
        (commands.rollback("live", reset=True), "reserved"),
        (msgpack.packb([9, 2, ["factors"], [16], None]), "a value for each of"),
        (msgpack.packb([9, 4, [], [], None]), "not of model 4"),
    ],
)
def test_a_malformed_command_is_explained_and_changes_nothing(command: bytes, words: str) -> None:
    machine = new()
    before = machine.digest()
    assert words in (machine.check(command) or "")
    assert do(machine, command).status == Status.MALFORMED
    assert machine.digest() == before


# ---------------------------------------------------------------------------------------------------------- rankings


def test_users_sessions_and_similar_items_stay_at_their_shelf(shop: RankingMachine) -> None:
    assert shelves(ask(shop, 13, exclude_seen=True).items) == {3}
    visitor = ask(shop, None, session=[41, "unknown", 45], exclude_seen=True)
    assert visitor.source == "model"
    assert shelves(visitor.items) == {2}
    assert not {41, 45} & set(visitor.items)
    assert shelves(ask(shop, 13, 3, session=[140, 141, 142, 143]).items) == {7}
    assert ask(shop, None, session=["unknown"]).source == "popularity"
    similar = queries.decode_ranking(shop.query(queries.similar(61, exclude=[60]))).items
    assert shelves(similar) == {3}
    assert not {60, 61} & set(similar)
    with pytest.raises(QueryError, match="item 999 is unknown"):
        shop.query(queries.similar(999))


def test_one_visit_is_enough_to_link_two_items(shop: RankingMachine) -> None:
    feed(shop, [(1000, "lamp"), (1000, "bulb"), (1001, "lamp")])
    assert ask(shop, 1001, 1).items == ["bulb"]


def test_an_item_that_users_return_to_is_recommended_again(shop: RankingMachine) -> None:
    feed(shop, [(user, item) for user in range(1000, 1020) for item in ("milk", user, "milk")] + [(2000, "milk")])
    assert ask(shop, 2000, 1).items == ["milk"]


def test_candidates_get_the_scores_that_they_have_among_all_items(shop: RankingMachine) -> None:
    feed(shop, [(13, 61, -1)])
    for user in (13, None):
        for exclude_seen in (False, True):
            every = ask(shop, user, 200, exclude_seen=exclude_seen, exclude=[62])
            some = ask(shop, user, 200, exclude_seen=exclude_seen, exclude=[62], candidates=range(50, 90))
            expected = [pair for pair in zip(every.items, every.scores, strict=True) if pair[0] in range(50, 90)]
            assert list(zip(some.items, some.scores, strict=True)) == expected
            assert 62 not in every.items


def test_sessions_exclusions_and_similar_items_work_on_model_1() -> None:
    machine = RankingMachine()
    feed(machine, visits() * 3)
    first = ask(machine, 3).items
    assert ask(machine, 3, 8, exclude=first[:2]).items == first[2:]
    assert shelves(ask(machine, None, 3, session=[40, 41, 42]).items) == {2}
    assert shelves(queries.decode_ranking(machine.query(queries.similar(61, 3))).items) == {3}


def test_unknown_users_and_overloaded_nodes_get_recent_popularity() -> None:
    machine = new(half_life=100)
    feed(machine, [(user, "old" if user < 1000 else "new") for user in range(1200)])
    cheap = machine.cheaper(queries.rank(5))
    assert cheap is not None
    assert machine.cheaper(queries.rank(5, exclude=["new"])) is None
    ranking, items = queries.decode_ranking(machine.query(cheap)), rows(machine, "items")
    assert ranking.items == ["new", "old"]
    assert items.counts.tolist() == [1000, 200]
    assert items.recent is not None
    assert items.recent.tolist() == ranking.scores[::-1]
    # The sum of all votes is half_life / ln 2, and the last two half-lives hold three quarters of it.
    assert [score / ONE for score in ranking.scores] == pytest.approx([108, 36], rel=0.08)


def test_exclude_seen_reaches_back_to_its_limit_and_short_histories_take_no_more_memory() -> None:
    machine = new(max_seen=300)
    feed(machine, [(user, 0) for user in range(2, 500)])
    assert not machine._state.pool[0]
    feed(machine, [(1, item) for item in range(500)])
    offered = ask(machine, 1, 1000, exclude_seen=True).items
    assert set(range(150)) <= set(offered) <= set(range(200))


def test_weights_and_dislikes_change_what_others_get() -> None:
    def order(value: int) -> list[list[Id]]:
        machine = new()
        pairs = [[(user, "start"), (user, "a", value), (user + 50, "start"), (user + 50, "b", 3)] for user in range(20)]
        feed(machine, [interaction for pair in pairs for interaction in pair])
        return [ask(machine, None, session=session, candidates=["a", "b"]).items for session in (None, ["start"])]

    assert order(10) == [["a", "b"]] * 2
    assert order(1) == order(-10) == [["b", "a"]] * 2


def test_dislikes_take_back_likes(shop: RankingMachine) -> None:
    def score(**options: Any) -> int:
        return ask(shop, None, candidates=[60], **options).scores[0]

    before = score(), score(session=[61])
    feed(shop, [interaction for user in range(1000, 1030) for interaction in ((user, 61), (user, 60, -1))])
    assert score() < before[0] / 2
    assert score(session=[61]) < before[1] / 2


def test_a_disliked_item_comes_last_until_the_user_likes_it(shop: RankingMachine) -> None:
    feed(shop, [(13, 60, -1), *((13, item) for item in range(100, 200))])
    assert ask(shop, 13, 200).items[-1] == 60
    feed(shop, [(13, 60)])
    assert ask(shop, 13, 200).scores[-1] > -(1 << 50)


# ---------------------------------------------------------------------------------------------- managing the content


@pytest.mark.parametrize("version", ["live", "v"])
def test_hidden_and_deleted_items_are_in_no_answer(shop: RankingMachine, version: str) -> None:
    def offered() -> list[set[Id]]:
        asked = [queries.rank(user, 1000, version=version) for user in (13, None)] + [queries.similar(62, 1000, version=version)]
        return [set(queries.decode_ranking(shop.query(query)).items) & {60, 61} for query in asked]

    shop.apply([commands.upsert_item(61, title="a secret title"), commands.publish("v")])
    assert do(shop, commands.hide([60, 60, 61, 999])).fields == (2, 1)
    assert offered() == [set()] * 3
    assert ask(shop, 13, candidates=[60, 62], version=version).items == [62]
    assert do(shop, commands.delete_items([61])).fields == (1, 0)
    table = rows(shop, "items", version)
    assert table.hidden is not None
    assert [item for item, hidden in zip(table.ids, table.hidden, strict=True) if hidden] == [60]
    assert (len(table.ids), table.next, rows(shop, "items", version, details=False).total) == (199, 200, 199)
    assert (stats(shop)["items"], stats(shop)["hidden"]) == (199, 1)
    assert do(shop, commands.unhide([60, 61])).fields == (1, 1)
    assert offered() == [{60}] * 3
    assert b"secret" not in b"".join(shop.snapshot())


def test_a_forgotten_user_is_in_no_version_and_no_snapshot(shop: RankingMachine) -> None:
    feed(shop, [("mallory", item) for item in range(150)])
    do(shop, commands.publish("v"))
    factors = rows(shop, "users").vectors[-1].tobytes()
    assert factors in b"".join(shop.snapshot())
    assert do(shop, commands.forget_users(["mallory", "nobody"])).fields == (1, 1)
    stored = b"".join(shop.snapshot())
    assert b"mallory" not in stored
    assert factors not in stored
    assert not shop._state.pages[:, 1:].any()
    assert ask(shop, "mallory").source == "popularity"
    assert stats(shop)["users"] == len(rows(shop, "users", "v").ids) == 600


def test_factors_from_elsewhere_rank_by_their_products() -> None:
    machine = new(factors=32)
    assert do(machine, commands.set_factors("item", ["a", "b"], [[ONE, 0], [0, ONE]])).fields == (2, 2)
    do(machine, commands.set_factors("user", [1], [[ONE, 3 * ONE]]))
    do(machine, commands.set_factors("user", [1], [[ONE]], add=True))
    assert ask(machine, 1) == queries.Ranking("model", "live", ["b", "a"], [3 << 32, 2 << 32])
    assert do(machine, commands.set_factors("item", ["c"], [[0] * 33])).status == Status.CONFLICT
    assert stats(machine)["items"] == 2


# ---------------------------------------------------------------------------------------------------------- bad data

ATTACKS = {
    "one event": [(999, "spam", MAX_VALUE)],
    "repeats": [(999, "spam", MAX_VALUE)] * 20_000,
    "after every item": [(999, item, MAX_VALUE) for other in range(10_000) for item in (other % 200, "spam")],
    "beyond the memory": [(999, item if item % 150 else "spam", MAX_VALUE) for item in list(range(200, 2000)) * 10],
}


@pytest.mark.medium
@pytest.mark.parametrize("attack", ATTACKS)
def test_one_user_cannot_put_an_item_first_for_others(attack: str) -> None:
    machine = new(max_seen=100)
    feed(machine, visits() + ATTACKS[attack])
    assert all("spam" not in ask(machine, user, 3, exclude_seen=True).items for user in (None, *range(100)))
    assert sum(shelves(ask(machine, user, 1, exclude_seen=True).items) == {user % 10} for user in range(100)) == 100


def test_the_factors_do_not_explode_at_the_highest_rates() -> None:
    machine = new(rate=ONE, history_rate=ONE)
    feed(machine, visits())
    assert abs(rows(machine, "items").vectors).max() < 16 * ONE


def test_a_reset_undoes_the_poison_of_many_users_and_the_next_publish_does_not_bring_it_back(shop: RankingMachine) -> None:
    def answers() -> list[tuple[list[Id], list[int]]]:
        return [(one.items, one.scores) for one in (ask(shop, user) for user in (None, *range(20)))]

    do(shop, commands.upsert_item("spam"))
    do(shop, commands.publish("good"))
    good, counts = answers(), rows(shop, "items").counts.tolist()
    feed(shop, [(user, item, 9) for user in range(1000, 1500) for item in (user % 200, "spam")])
    assert answers() == good
    do(shop, commands.publish("bad"))
    assert ask(shop, None, 1).items == ask(shop, 3, 1).items == ["spam"]
    assert do(shop, commands.rollback("good", "bad", reset=True)).fields == ("good",)
    do(shop, commands.publish("next"))
    assert answers() == good
    assert rows(shop, "items").counts.tolist() == counts


def test_the_manual_lists_every_setting_with_its_default() -> None:
    page = (Path(__file__).parents[3] / "docs/explanation/ranking.md").read_text(encoding="utf-8")
    listed = re.findall(r"^\| `(\w+)` \| ([\d,]+) \| [\d,]+ - ", page, re.MULTILINE)
    defaults = {"rules": 3, **ModelSettings(forgetting=2).to_table()}
    assert {name: int(value.replace(",", "")) for name, value in listed} == defaults


@pytest.mark.medium
@pytest.mark.parametrize("options", [{}, {"exclude_seen": True}, {"candidates": [3, 25, "new", 999]}, {"exclude": [0, 20]}])
def test_users_ranked_together_get_what_each_gets_alone(
    shop: RankingMachine, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    users = [1, "nobody", 2, None, 1, "late", 11, 3]
    wanted = queries.decode_query(queries.rank(None, 30, **options))
    changes = [
        commands.observe([(2, 41, -1)]), commands.observe([("late", 5)]), commands.hide([21]), commands.publish("v"),
        commands.observe([(1, "new"), *((user, 7) for user in range(1000, 1250))]), commands.forget_users([11]),
        commands.rollback("v", reset=True), commands.rollback("live"), commands.observe([(3, 61)]),
    ]  # fmt: skip
    for command in changes:
        assert do(shop, command).ok
        together = list(shop.rank_each(wanted, users))
        with monkeypatch.context() as patch:
            patch.setattr(Ranker, "_shared_arguments", lambda *_: None)
            assert together == [ask(shop, user, 30, **options) for user in users]


def test_a_turn_has_room_for_fewer_rankings_of_more_items_or_factors() -> None:
    narrow, wide = new(), new(factors=64)
    for machine in (narrow, wide):
        feed(machine, [(0, item) for item in range(1000)])
    assert (narrow.queries_a_turn(), wide.queries_a_turn()) == (1000, 250)
