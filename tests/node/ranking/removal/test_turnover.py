"""With the rules 3, removed users and items count for nothing, and new ones get their rows without inheriting anything."""

from dataclasses import replace
from random import Random

import msgpack
import pytest
from ranking_calls import do, ids, in_commands, listing, model, observe, page, ranking, restored, result_of, stats

from node.machine import QueryError
from node.ranking import ModelSettings, RankingMachine, commands, queries, switching
from node.ranking.answering import ranker
from node.ranking.arithmetic.layout import UNKNOWN_SCORE
from node.ranking.compiling import compiled
from node.ranking.model import deletions
from node.ranking.removal import turnover
from node.ranking.tables import slots

NARROW = {"factors": 4, "history": 4, "window": 3, "neighbours": 4, "negatives": 2}


def sweep(machine: RankingMachine, steps: int = 12) -> None:
    """Each command that removes ids does a step, even if the ids are unknown."""
    do(machine, *[commands.forget_users([f"nobody {number}" for number in range(256)])] * steps)


def size(machine: RankingMachine) -> int:
    return sum(map(len, machine.snapshot()))


@pytest.fixture
def heir() -> RankingMachine:
    """The item "new" has the row of "old", which ida has disliked, bob took after "kept" long ago, and a version had."""
    machine = model(**NARROW)
    observe(machine, [("bob", "kept"), ("bob", "old"), *[("bob", "filler")] * 9, ("ida", "kept"), ("ida", "old", -1)])
    observe(machine, [(fan, item) for fan in range(9) for item in ("kept", "old")])
    do(machine, commands.publish("before"), commands.rollback("live"), commands.delete_items(["old"]))
    sweep(machine)
    do(machine, commands.upsert_item("new", bias=1 << 20))
    assert ids(machine, "items") == ["kept", "new", "filler"]
    return machine


@pytest.mark.parametrize("user", ["ida", "bob"])
def test_a_new_item_is_neither_seen_nor_disliked(heir, user):
    assert ranking(heir, user, exclude_seen=True).items[0] == "new"
    assert ranking(heir, user, 1, ["new"]).scores[0] > 0


@pytest.mark.parametrize("reset", [False, True])
def test_a_new_item_is_nobodys_neighbour(heir, reset):
    if reset:
        do(heir, commands.rollback("before", reset=True), commands.rollback("live"), commands.upsert_item("new", bias=0))

    similar = queries.decode_ranking(heir.query(queries.similar("kept", 1, ["new"])))

    assert abs(similar.scores[0]) <= 1 << 32  # a cosine alone


@pytest.mark.parametrize("user", ["bob", None])
@pytest.mark.parametrize("candidates", [None, ["new", "kept"]])
def test_a_published_version_does_not_know_a_new_item(heir, user, candidates):
    answer = ranking(heir, user, 10, candidates, version="before")

    assert (answer.items[-1], answer.scores[-1]) == ("new", UNKNOWN_SCORE)
    assert ids(heir, "items", "before") == ["kept", "filler"]
    with pytest.raises(QueryError, match="older"):
        heir.query(queries.similar("new", version="before"))


def test_after_a_reset_a_new_item_is_untrained_and_has_its_first_factors(heir):
    first = page(heir, "items").vectors[1].tolist()
    observe(heir, [("ida", "new")])

    do(heir, commands.rollback("before", reset=True))

    assert page(heir, "items").vectors[1].tolist() == first
    assert ranking(heir, "bob", version="live").items[-1] == "new"


def test_a_new_user_has_nothing_of_a_forgotten_one():
    machine = model(**NARROW)
    observe(machine, [("old", item) for item in range(40)] + [("other", 0)])
    do(machine, commands.publish("before"), commands.forget_users(["old"]))

    observe(machine, [("new", 0)])

    assert (ids(machine, "users"), ids(machine, "users", "before")) == (["new", "other"], ["other"])
    assert len(ranking(machine, "new", 100, exclude_seen=True).items) == 39


def test_a_versions_answers_stay_the_same_while_its_rows_are_freed_and_used_again():
    machine, rng = model(**NARROW), Random(1)
    observe(machine, [(rng.randrange(9), rng.randrange(60)) for _ in range(900)])
    do(machine, commands.publish("v"), commands.delete_items(list(range(0, 60, 2))))
    before = [ranking(machine, user, 20) for user in (None, *range(9))]

    sweep(machine)
    observe(machine, [("somebody", item) for item in range(100, 130)])

    assert page(machine, "items").total == 60
    assert [ranking(machine, user, 20) for user in (None, *range(9))] == before


def test_deleted_items_change_neither_the_half_life_nor_what_is_learned():
    machines = model(), model()
    for machine in machines:
        do(machine, *listing(range(50)))
    do(machines[1], *listing(range(50, 5000)), *in_commands(commands.delete_items, range(50, 5000)))

    for machine in machines:
        observe(machine, [(row % 37, row * row % 50) for row in range(3000)])

    assert [ranking(machines[0], user) for user in (None, 1)] == [ranking(machines[1], user) for user in (None, 1)]


def test_a_model_that_has_forgotten_its_users_has_room_again():
    machine = model()
    machine.limit(200_000)

    for first in range(0, 5000, 250):
        observe(machine, [(visitor, 1) for visitor in range(first, first + 250)])
        do(machine, commands.forget_users(list(range(first, first + 250))))

    assert page(machine, "users").total == 0


def test_the_lists_of_seen_items_lose_deleted_items_and_keep_the_others():
    machine = model(**NARROW)
    observe(machine, [("ida", item) for item in range(1000)])

    do(machine, *in_commands(commands.delete_items, [item for item in range(1000) if item % 100 != 50]))
    sweep(machine)

    assert len(machine._state.seen(0)) == 20  # ten items, and a gap after each
    assert ranking(machine, "ida", exclude_seen=True).items == []


def test_a_reset_knows_which_seen_items_it_has_undone_although_others_were_dropped():
    machine = model(**NARROW, half_life=1 << 20)
    observe(machine, [("ida", "before")])
    do(machine, commands.publish("v"))
    observe(machine, [("ida", item) for item in ("after", *range(50))])
    do(machine, commands.delete_items(list(range(50))))
    sweep(machine)

    do(machine, commands.rollback("v", reset=True))
    observe(machine, [("ida", "before"), ("ida", "after")])

    assert [round(votes / 65536, 2) for votes in page(machine, "items").recent] == [1.25, 1]  # only the first is a repeat


def test_items_with_equal_scores_come_in_the_order_of_their_creation():
    machine = do(model(), *listing("abc"), commands.delete_items(["a"]))
    sweep(machine)
    do(machine, *listing("d"))
    assert ids(machine, "items") == ["d", "b", "c"]

    static = ranking(machine, None).items
    observe(machine, [("ida", "e")])

    assert (static, ranking(machine, None).items) == (list("bcd"), list("ebcd"))


@pytest.mark.parametrize("switches", [False, True])
def test_the_latest_100000_deletions_are_left_out_of_candidates(switches):
    machine, deleted = model(rules=2 if switches else 3), [*range(5), *(f"sku-{number}" for number in range(5))]
    do(machine, commands.delete_items(deleted))
    if switches:
        do(machine, commands.configure(rules=3))

    do(machine, *in_commands(commands.delete_items, range(1000, 1000 + 100_000 - len(deleted))))
    remembered = ranking(restored(machine), None, 20, [*deleted, "never"]).items
    do(machine, *in_commands(commands.delete_items, range(200_000, 215_000)))

    assert remembered == ["never"]
    assert ranking(machine, None, 20, [0, 209_999, 100_000]).items == [0]
    assert stats(machine)["bytes"] == 8 * deletions.CAPACITY


def test_an_export_that_is_overtaken_by_a_shrinking_table_ends():
    machine = do(model(), *listing(range(1000)))
    following = page(machine, "items").next

    do(machine, *in_commands(commands.delete_items, range(10, 1000)))
    sweep(machine)
    last = page(machine, "items", first=following)

    assert (page(machine, "items").total, last.ids, last.next) == (10, [], last.total)


# ------------------------------------------------------------------------------------------------------------- the switch


@pytest.fixture
def aged() -> RankingMachine:
    """Has the rules 2, and has removed all but the last 20 of 3,000 users and items."""
    machine = model(rules=2)
    observe(machine, [(row // 2, (row + 1) // 2 % 3000) for row in range(6000)])
    do(machine, *in_commands(commands.delete_items, range(2980)), *in_commands(commands.forget_users, range(2980)))
    observe(machine, [(2980 + row % 20, 2980 + row % 19) for row in range(200)])  # which trains dead rows, too
    return do(machine, commands.publish("old"))


def test_a_switched_model_gets_its_bytes_and_its_rows_back(aged):
    before = stats(aged)["bytes"], size(aged)

    do(aged, commands.configure(rules=3))
    at_once = stats(aged)["bytes"]
    sweep(aged)
    snapshot = size(aged)
    observe(aged, [(user, user) for user in range(5000, 7900)])

    assert (at_once < before[0] / 50, snapshot < before[1] / 20) == (True, True)
    assert (page(aged, "users").total, page(aged, "items").total) == (3000, 3000)
    assert ids(restored(aged), "items", "old") == list(range(2980, 3000))


def test_a_ranking_scores_only_living_items_if_most_rows_are_vacant(aged, monkeypatch):
    do(aged, commands.configure(rules=3))
    scored, best = [], compiled.best
    monkeypatch.setattr(compiled, "best", lambda scores, *others: scored.append(len(scores)) or best(scores, *others))

    answers = [ranking(aged, user, 30, version=version) for user in (2990, None) for version in ("live", "old")]

    assert scored == [20] * 4
    assert all(sorted(answer.items) == list(range(2980, 3000)) for answer in answers)


def test_a_model_that_is_full_can_switch():
    machine = model(rules=2)
    observe(machine, [(user, 1) for user in range(100)])
    machine.limit(stats(machine)["bytes"])

    assert result_of(machine, commands.configure(rules=3)).ok


def test_only_nodes_that_know_the_rules_3_get_their_commands_and_snapshots():
    named = [commands.configure(rules=rules) for rules in (1, 2, 3)]

    assert [model().format_of(command) for command in named] == [4, 5, 6]
    assert model().format_of(commands.configure(ModelSettings(expire=1), rules=1)) == 6
    assert [msgpack.unpackb(model(rules).snapshot()[0])["format"] for rules in (1, 2, 3)] == [3, 4, 5]


def test_scripts_and_clients_that_know_only_the_rules_2_work_with_a_new_cluster():
    machine = model()
    as_sent = msgpack.unpackb(machine.query(queries.stats()))

    assert switching.change_command(stats(machine), {"model": 3, "rules": 2}) == b""
    assert (as_sent["rules"], "expire" in as_sent["settings"]) == (2, False)
    assert stats(do(machine, commands.configure(rules=2)))["rules"] == 3


# ------------------------------------------------------------------------------------------------------------ determinism


def churn(rng: Random, settings: ModelSettings, count: int) -> list[bytes]:
    """Returns commands with ever new ids. The model is switched to the rules 3 on the way."""

    def some(step: int, most: int) -> list:
        numbers = [max(3 * step - int(rng.expovariate(1 / 60)), rng.randrange(9)) for _ in range(rng.randint(1, most))]
        return [number if number % 3 else f"id-{number}" for number in numbers]

    def interactions(step: int) -> bytes:
        return commands.observe([(some(step // 3, 1)[0], item, rng.choice((1, 1, 1, -1))) for item in some(step, 200)])

    kinds = [interactions] * 8 + [lambda step: commands.delete_items(some(step, 40))] * 3 + [
        lambda step: commands.forget_users(some(step // 3, 9)),
        lambda step: commands.upsert_items([(item, None, "title") for item in some(step, 9)]),
        lambda step: rng.choice((commands.hide, commands.unhide))(some(step, 4)),
        lambda step: commands.publish(f"v{step % 5}"),
        lambda step: commands.rollback(f"v{step % 5}", reset=True),
    ]  # fmt: skip
    log = [rng.choice(kinds)(step) for step in range(count)]
    log.insert(count // 5, commands.configure(settings, rules=3))
    return [commands.configure(replace(settings, expire=0), model=rng.choice((2, 3)), rules=1), *log[: count // 6],
            commands.configure(replace(settings, expire=0), model=3), *log[count // 6 :]]  # fmt: skip


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.medium) for seed in range(1, 4))])
def test_turns_digests_and_restarts_make_no_difference(seed, monkeypatch):
    # Sweeps then take many steps, and most ids are in the index.
    monkeypatch.setattr("node.ranking.learning.admission.ID_WORK", 16)
    monkeypatch.setattr(turnover.Turnover.step, "__defaults__", (2000,))
    monkeypatch.setattr(slots, "IN_DICTIONARY", 8)
    rng = Random(seed)
    settings = ModelSettings(**NARROW, max_seen=70, **({"expire": 1, "max_users": 60, "max_items": 90} if seed % 2 else {}))
    log, at_once, one_by_one = churn(rng, settings, 300), RankingMachine(), RankingMachine()

    expected = at_once.apply(log)
    results, begun = [], []
    for command in log:
        results += one_by_one.apply([command])
        if rng.random() < 0.1:
            begun.append((one_by_one.freeze(), one_by_one.digest()))
        if rng.random() < 0.03:
            one_by_one = restored(one_by_one)

    assert (results, one_by_one.digest()) == (expected, at_once.digest())
    assert commands.Status.FAILED not in {commands.decode_result(result).status for result in results}
    assert at_once._state.extra["sweeps"] > 1
    for snapshot, digest in begun:
        at_once.restore(snapshot())
        assert at_once.digest() == digest


def test_a_fixed_log_gives_what_it_gave_when_the_rules_3_were_defined():
    # If the value changes, old logs get another meaning. Then define other rules; do not just replace the value.
    machine = model(rules=2, **NARROW)
    machine.limit(1 << 20)
    for day in range(24):
        if day == 4:
            do(machine, commands.configure(ModelSettings(**NARROW, max_users=900, expire=1), rules=3))
        observe(machine, [(row % 40 if row % 3 else 300 * day + row, f"{day + row % 2}/{row * row % 397}") for row in range(900)])
        do(machine, commands.hide([f"{day}/1"]), commands.delete_items([f"{day - 1}/{number}" for number in range(100)]))
        do(machine, commands.publish(f"v{day}") if day % 6 < 5 else commands.rollback(f"v{day - 2}", reset=True))

    assert min(stats(machine)["expired_users"], stats(machine)["expired_items"]) > 100
    assert machine.digest().hex()[:16] == "29da5efa6b4a3b27"


def test_the_grouping_of_interactions_makes_no_difference_while_rows_are_freed():
    machines, rows = (model(**NARROW), model(**NARROW)), [(row % 50, 300 + row // 20) for row in range(3000)]
    for machine in machines:
        observe(machine, [(item % 50, item) for item in range(300)])
        do(machine, commands.delete_items(list(range(100))))

    observe(machines[0], rows)
    do(machines[1], *[commands.observe(rows[start : start + 7]) for start in range(0, len(rows), 7)])

    assert page(machines[0], "items").total < 450
    assert machines[0].digest() == machines[1].digest()


@pytest.mark.medium
def test_the_sketch_and_the_list_of_living_items_change_no_answer(monkeypatch):
    rng, machine = Random(1), RankingMachine()
    for name, value in (("SPARE_BLOCKS", 0), ("MOST_LISTED", 64), ("SKETCHED_SHARE", 0)):
        monkeypatch.setattr(ranker, name, value)
    compared = 0

    for command in churn(rng, ModelSettings(), 400):
        machine.apply([command])
        users = ids(machine, "users")
        query = queries.rank(
            rng.choice(users or [0]), 1, exclude_seen=rng.random() < 0.5, version=rng.choice(("live", "serving"))
        )
        answers = set()
        for sketched_items, is_sparse in ((1 << 30, False), (1 << 30, True), (0, False)):
            monkeypatch.setattr(ranker, "SKETCHED_ITEMS", sketched_items)
            monkeypatch.setattr(machine._state, "is_sparse", lambda forced=is_sparse: forced and machine._state.rules == 3)
            answers.add(machine.query(query))
        compared += machine._ranker._sketch_has_served

        assert len(answers) == 1
    assert compared > 100
