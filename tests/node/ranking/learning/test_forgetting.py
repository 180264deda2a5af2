"""With the setting `forgetting`, the neighbours of items fade as fast as popularity moves."""

from random import Random

import msgpack
import pytest
from ranking_calls import do, ids, model, observe, ranking, restored, result_of, stats

from node.ranking import ModelSettings, RankingMachine, commands, queries, switching
from node.ranking.answering import ranker
from node.ranking.commands import Status

QUICK = {"half_life": 100, "recent_weight": 0, "rate": 0, "history_rate": 0, "bias_rate": 0}
"""Popularity moves quickly, and only the neighbours and the first factors make up a score."""
PAIRS = [(f"fan {number}", item) for number in range(40) for item in ("tent", "mat")]


def stories(count: int = 10, value: int = 1) -> list[tuple]:
    """Each story is a hit for a short time."""
    return [(f"reader {story} {number}", f"story {story}", value) for story in range(count) for number in range(128)]


def steady(rows: int, seed: int = 1) -> list[tuple]:
    """A few items are very popular, and stay so."""
    items = Random(seed).choices(range(30), [1 / (rank + 1) for rank in range(30)], k=rows)
    return [(f"buyer {seed} {number}", item) for number, item in enumerate(items)]


def shop(**settings: int) -> RankingMachine:
    machine = model(**QUICK, **settings)
    observe(machine, PAIRS)
    return machine


def pull(machine: RankingMachine, follower: str = "mat", version: str = "live") -> int:
    """Returns the score of an item for a visitor who has taken the tent."""
    return ranking(machine, None, 1, [follower], session=["tent"], version=version).scores[0]


def change(machine: RankingMachine, **changes: int) -> None:
    do(machine, switching.change_command(stats(machine), changes))


@pytest.mark.parametrize("value", [1, commands.MAX_VALUE])
def test_neighbours_fade_while_stories_come_and_go(value):
    machine = shop(forgetting=1)
    before = pull(machine)

    observe(machine, stories(value=value))

    assert pull(machine) < before / 100


def test_neighbours_stay_without_the_setting():
    machine = shop()
    before = pull(machine)

    observe(machine, stories())

    assert pull(machine) == before


@pytest.mark.parametrize("switches_late", [False, True])
def test_neighbours_stay_while_popularity_stands_still(switches_late):
    machine = model(recent_weight=0, forgetting=int(not switches_late))
    observe(machine, steady(10_000) + PAIRS)
    before = pull(machine)
    if switches_late:  # no votes were counted so far, so every item might look new
        change(machine, forgetting=1)

    observe(machine, steady(10_000, seed=2))

    assert pull(machine) > 0.9 * before


def test_a_wave_of_dislikes_is_no_trend():
    machine = shop(forgetting=1)
    before = pull(machine)

    observe(machine, stories(value=-1))

    assert pull(machine) == before


def test_one_user_cannot_make_the_model_forget():
    machine = shop(forgetting=1)
    before = pull(machine)

    observe(machine, [("troll", item, commands.MAX_VALUE) for _, item, _ in stories(40)])

    assert pull(machine) == before


def test_what_is_forgotten_does_not_return_when_the_item_is_taken_again():
    machine = shop(forgetting=1)
    observe(machine, stories())

    observe(machine, [(f"late {number}", item) for number in range(5) for item in ("tent", "lamp")])

    assert pull(machine, "mat") < pull(machine, "lamp") / 10


def test_similar_items_fade_too():
    machine = shop(forgetting=1)
    asked = queries.similar("tent", 1, ["mat"])
    before = queries.decode_ranking(machine.query(asked)).scores[0]

    observe(machine, stories())

    assert queries.decode_ranking(machine.query(asked)).scores[0] < before / 100


def test_turning_it_off_neither_brings_back_nor_takes_more():
    machine = shop(forgetting=1)
    whole = pull(machine)
    observe(machine, stories(2))
    faded = pull(machine)

    change(machine, forgetting=0)
    observe(machine, stories())

    assert 0 < pull(machine) == faded < whole


def test_a_frozen_model_does_not_forget():
    machine = do(shop(forgetting=1), commands.freeze())
    before = pull(machine)

    observe(machine, stories())

    assert pull(machine) == before


@pytest.mark.parametrize("at_publish", [0, 1])
def test_a_version_keeps_its_neighbours_and_a_reset_brings_them_back(at_publish):
    machine = do(shop(forgetting=at_publish), commands.publish("v"))
    before = pull(machine)
    if not at_publish:
        change(machine, forgetting=1)
    observe(machine, stories())

    machine = restored(machine)
    kept = pull(machine, version="v")
    do(machine, commands.rollback("v", reset=True))

    assert kept == before
    assert pull(machine) == before
    assert restored(machine).digest() == machine.digest()


def test_a_new_item_in_a_used_row_learns_its_neighbours_in_full():
    machine = shop(forgetting=1)
    first = pull(machine)
    observe(machine, stories())
    do(machine, commands.delete_items(["tent", "mat"]), *[commands.forget_users(list(range(256)))] * 12)  # these sweep

    observe(machine, [(f"new {user}", item) for user, item in PAIRS])

    assert ids(machine, "items")[:2] == ["tent", "mat"]
    assert pull(machine) > first / 2


@pytest.mark.parametrize(("forgetting", "count"), [(1, 1500), (2, 4000)])  # the value 2 needs longer before it forgets
def test_replicas_agree_however_the_interactions_are_grouped(forgetting, count):
    rng = Random(1)
    rows = [(rng.randrange(300), number // 60 + rng.randrange(3), rng.choice((1, 1, 5, -1))) for number in range(count)]
    together, singly = (model(half_life=100, forgetting=forgetting) for _ in range(2))

    observe(together, rows)
    for number, row in enumerate(rows):
        do(singly, commands.observe([row]))
        if number % 100 == 0:  # the digest then goes on from the rows that have changed
            singly = restored(singly)

    assert singly.digest() == together.digest() == restored(singly).digest()


def test_a_ranking_through_the_sketch_is_exact(monkeypatch):
    rng = Random(1)
    machine = model(half_life=100, forgetting=1)
    observe(machine, [(rng.randrange(300), rng.choice((rng.randrange(3000), 5000 + number // 200))) for number in range(8000)])
    exact = [ranking(machine, user, 1) for user in range(50)]

    for name, value in (("SKETCHED_ITEMS", 0), ("MOST_LISTED", 1)):
        monkeypatch.setattr(ranker, name, value)

    assert [ranking(machine, user, 1) for user in range(50)] == exact


# -------------------------------------------------------------------------------------------------------------- bursts


def news(rows: int, edition: str = "news") -> list[tuple]:
    """Three stories are read at any time, and each for a short time."""
    return [(f"{edition} reader {number}", f"{edition} {number // 200 + number % 3}") for number in range(rows)]


def open_shop(forgetting: int) -> RankingMachine:
    machine = shop(forgetting=forgetting)
    observe(machine, steady(16_000))
    return machine


def sale(product: str, rows: int = 1000) -> list[tuple]:
    """Every second click is on this product."""
    others = steady(rows // 2, seed=rows)
    return [row for number, other in enumerate(others) for row in (other, (f"{product} hunter {number}", product))]


BURSTS = {
    "a flash sale": sale("kettle"),
    "ten sales in a row": [row for number in range(10) for row in sale(f"offer {number}")],
    "a sorted import of four times its history": [(f"old {number}", f"old {number // 200}") for number in range(64_000)],
}


@pytest.mark.parametrize("name", BURSTS)
def test_a_burst_wipes_a_shop_only_with_the_value_1(name):
    kept = {}
    for forgetting in (1, 2):
        machine = open_shop(forgetting)
        before = pull(machine)
        observe(machine, BURSTS[name])
        kept[forgetting] = pull(machine) / before

    assert kept[1] < 0.5
    assert kept[2] > 0.95


def test_a_shop_is_safe_as_soon_as_it_has_switched():
    machine = open_shop(forgetting=1)
    before = pull(machine)

    change(machine, forgetting=2)
    observe(machine, BURSTS["ten sales in a row"])

    assert pull(machine) == before


@pytest.mark.parametrize("events_a_view", [1, 3])
def test_a_news_site_forgets_with_the_value_2(events_a_view):
    machine = shop(forgetting=2)
    before = pull(machine)

    observe(machine, [row for row in news(4000) for _ in range(events_a_view)])

    assert pull(machine) < before / 100


@pytest.mark.parametrize("pause", ["a freeze", "a reset", "a restart"])
def test_a_news_site_goes_on_forgetting_at_once_after(pause):
    machine = model(**QUICK, forgetting=2)
    observe(machine, news(4000))
    if pause == "a freeze":
        observe(do(machine, commands.freeze()), news(10_000, "frozen"))
        do(machine, commands.unfreeze())
    elif pause == "a reset":
        observe(do(machine, commands.publish("v")), steady(10_000))
        do(machine, commands.rollback("v", reset=True))
    else:
        machine = restored(machine)
    observe(machine, PAIRS)
    before = pull(machine)

    observe(machine, news(1000, "later"))

    assert pull(machine) < before / 100


@pytest.mark.medium
def test_a_calm_past_delays_forgetting_only_for_a_limited_time():
    machine = shop(forgetting=2)
    observe(machine, steady(150 * 512))  # a period has 512 interactions here
    before = pull(machine)

    observe(machine, [(number % 5000, f"story {number // 400 + number % 3}") for number in range(104 * 512)])

    assert pull(machine) < before / 100


# ------------------------------------------------------------------------------------------------ who gets the setting


@pytest.mark.parametrize(
    ("first_command", "expected"),
    [
        (commands.configure(), 2),
        (commands.configure(ModelSettings(forgetting=0)), None),
        (commands.configure(model=2), None),
        (switching.first_command(switching.of_new_cluster({})), 2),
        (switching.first_command({"model": 3, "rules": 3, "forgetting": 1}), 1),  # the files of a cluster of release 0.7.0
        (switching.first_command(switching.of_new_cluster({"forgetting": 0})), None),
        (switching.first_command(switching.of_new_cluster({"rules": 3})), None),
        (switching.first_command({"model": 3, "rules": 3}), None),  # the files of a cluster of release 0.6.0
    ],
)
def test_a_new_model_forgets_unless_it_is_told_otherwise(first_command, expected):
    machine = do(RankingMachine(), first_command)

    assert stats(machine)["settings"].get("forgetting") == expected


@pytest.mark.parametrize("forgetting", [None, 1, 2])
@pytest.mark.parametrize("rules", [None, 3])
def test_a_command_that_does_not_name_the_setting_leaves_it(forgetting, rules):
    machine = model(forgetting=forgetting)

    do(machine, commands.configure(ModelSettings(max_users=99), rules=rules))

    assert stats(machine)["settings"].get("forgetting") == forgetting


def test_earlier_releases_can_follow_until_it_is_set():
    machine = model()
    command = switching.change_command(stats(machine), {"max_users": 99, "forgetting": 0})
    do(machine, command)
    formats_before = machine.format_of(command), machine.format_in_use, msgpack.unpackb(machine.snapshot()[0])["format"]

    command = switching.change_command(stats(machine), {"forgetting": 1})
    do(machine, command)

    assert formats_before == (6, 6, 5)
    assert (machine.format_of(command), machine.format_in_use, msgpack.unpackb(machine.snapshot()[0])["format"]) == (7, 7, 6)


def test_release_0_7_0_cannot_follow_once_the_value_was_2():
    machine = do(model(forgetting=1), commands.publish("v"))
    command = switching.change_command(stats(machine), {"forgetting": 2})
    do(machine, command, commands.rollback("v", reset=True))

    change(machine, forgetting=1)

    assert machine.format_of(command) == machine.format_of(commands.configure()) == 8
    assert restored(machine).format_in_use == 8
    assert msgpack.unpackb(machine.snapshot()[0])["format"] == 7


def test_the_clients_of_earlier_releases_see_only_settings_that_they_know():
    answers = [msgpack.unpackb(model(forgetting=value).query(queries.stats())) for value in (None, 1, 2)]

    assert answers[0]["settings"] == answers[1]["settings"] == answers[2]["settings"]
    assert "forgetting" not in answers[2]


def test_it_needs_the_rules_3():
    machine = model(rules=2)

    result = result_of(machine, commands.configure(ModelSettings(forgetting=1), rules=2))

    assert result.status == Status.CONFLICT
    with pytest.raises(switching.OtherModel, match="rules=3"):
        switching.change_command(stats(machine), {"forgetting": 1})
