"""Tests of the rules 2 of model 3: the switch, busy users who are no flood, the settings of versions, and hidden ids."""

from random import Random
from typing import Any

import msgpack
import pytest

from node.ranking import ModelSettings, RankingMachine, commands, queries, switching
from node.ranking import machine as machine_module
from node.ranking.answering import ranker
from node.ranking.batches import observe_batches
from node.ranking.commands import Status, decode_result
from node.ranking.model import regulars

OTHER = ModelSettings(window=2, neighbour_weight=7, recent_weight=2000, half_life=100)


def do(machine: RankingMachine, *batch: bytes) -> RankingMachine:
    assert all(decode_result(result).ok for result in machine.apply(batch))
    return machine


def new(rules: int = 2, **settings: int) -> RankingMachine:
    return do(RankingMachine(), commands.configure(ModelSettings(**settings), rules=rules))


def stats(machine: RankingMachine) -> dict[str, Any]:
    return switching.model_of(queries.decode_stats(machine.query(queries.stats())))


def restored(machine: RankingMachine) -> RankingMachine:
    copy = RankingMachine()
    copy.restore(machine.snapshot())
    return copy


# -------------------------------------------------------------------------------------------------------- the switch


@pytest.mark.parametrize(
    ("log", "rules"),
    [
        ([{}], 3),
        ([{"model": 2}, {}], 1),
        ([{"model": 2}, {"model": 3}], 3),
        ([{"rules": 2}, {}], 2),
        ([{"rules": 2}, {"rules": 3}, {"rules": 2}], 3),
        ([{"rules": 1}, {}, {"model": 3}], 1),
        ([{"rules": 1}, {"rules": 2}, {"rules": 1}], 2),
    ],
)
def test_the_rules_rise_only_by_name_or_with_the_switch_to_model_3(log: list[dict[str, int]], rules: int) -> None:
    machine = do(RankingMachine(), *(commands.configure(None, None, **options) for options in log))
    assert stats(restored(machine))["rules"] == rules
    assert (msgpack.unpackb(machine.snapshot()[0])["format"] == 4) == (machine.format_in_use == 5) == (rules == 2)


def test_rules_that_do_not_exist_or_do_not_fit_are_refused() -> None:
    assert "not the rules 4" in str(RankingMachine().check(commands.configure(rules=4)))
    assert decode_result(RankingMachine().apply([commands.configure(model=2, rules=2)])[0]).status == Status.CONFLICT
    of_model_2 = stats(do(RankingMachine(), commands.configure(model=2)))
    for present, rules, words in ((of_model_2, 2, "give model=3"), (stats(new()), 1, "no way back"), (stats(new()), 4, "2 or 3")):
        with pytest.raises(ValueError, match=words):
            switching.change_command(present, {"rules": rules})
    assert switching.change_command(stats(new()), {"model": 3, "rules": 2}) == b""


# -------------------------------------------------------------------------------------------------------- busy users


def site(regular_count: int, heavy: int = 0, *, imitates: bool = False, rows: int = 12_000) -> list[Any]:
    """Return 1,000 visitors, and then users who walk through the items in steps of one. `heavy` further accounts have a third of
    the rows, and take random items unless they imitate the others."""
    rng, last = Random(1), dict[str, int]()
    made: list[Any] = [(f"visitor {number}", 0) for number in range(1000)]
    for number in range(rows):
        is_heavy = heavy and number % 3 == 0
        user = f"heavy {number // 3 % heavy}" if is_heavy else f"regular {rng.randrange(regular_count)}"
        walks = user in last and (imitates or not is_heavy)
        last[user] = (last[user] + 1) % 6000 if walks else rng.randrange(6000)
        made.append((user, last[user]))
    return made


def faded_share(rows: list[Any], rules: int = 2) -> float:
    machine = do(new(rules), commands.freeze(), *observe_batches(rows))  # frozen is quicker, and votes are still counted
    faded, votes = machine.faded_votes()
    if rules == 2:
        assert (stats(restored(machine))["faded_votes"], stats(machine)["votes"]) == (faded, votes)
    return faded / votes


def test_ten_regulars_count_however_many_visitors_came_before() -> None:
    assert faded_share(site(10)) == 0
    assert faded_share(site(10), rules=1) > 0.4


@pytest.mark.parametrize(("accounts", "imitates", "counts"), [(1, True, True), (1, False, False), (2, True, False)])
def test_one_heavy_user_counts_who_behaves_like_the_others(accounts: int, imitates: bool, counts: bool) -> None:
    share = faded_share(site(200, accounts, imitates=imitates))
    assert share < 0.02 if counts else share > 0.15


def test_two_accounts_cannot_flood_a_site_of_regulars() -> None:
    machine = do(new(), commands.freeze(), *observe_batches(site(20)))
    do(machine, *observe_batches([(account, f"junk {number}") for number in range(10_000) for account in (1, 2)]))
    assert machine.faded_votes()[0] > 2 * 9000


@pytest.mark.medium
def test_the_pace_depends_neither_on_the_grouping_nor_on_snapshots() -> None:
    rows, rng = site(30, 1, imitates=True, rows=9000), Random(2)
    whole, pieces = do(new(allowance=8), *observe_batches(rows)), new(allowance=8)
    while rows:
        size = rng.choice((1, 7, 200))
        do(pieces, commands.observe(rows[:size]))
        del rows[:size]
        pieces = restored(pieces) if rng.random() < 0.05 else pieces
    assert pieces.digest() == whole.digest()


def test_a_fixed_log_gives_what_it_gave_when_the_rules_2_were_defined() -> None:
    # If the value changes, old logs get another meaning. Then define other rules; do not just replace the value.
    machine = new(allowance=8, negatives=1)
    do(machine, *observe_batches(site(200, 1, imitates=True, rows=9000)), commands.publish("v"), commands.hide([0]))
    do(machine, commands.delete_items([0]), commands.forget_users(["regular 0"]), *observe_batches(site(10, 2, rows=5000)))
    assert machine.digest().hex()[:16] == "8097cee150362f5b"


def test_the_latest_interactions_are_in_no_version_and_lose_a_forgotten_user() -> None:
    machine = do(new(), commands.observe([(1, 1), (2, 1), (1, 2)]), commands.publish("v"), commands.forget_users([1]))
    live, version = msgpack.unpackb(machine.snapshot()[0])["extra"]
    assert (len(live[regulars.LATEST]), regulars.LATEST in version) == (8, False)


# ---------------------------------------------------------------------------------------------- settings of versions


def answers(machine: RankingMachine, version: str) -> list[bytes]:
    asked = [queries.rank(user, 3, version=version) for user in (None, "regular 1", "regular 2")]
    asked += [queries.rank(None, 3, session=[1, 2, 3], version=version), queries.similar(0, 3, version=version)]
    return [machine.query(query) for query in (*asked, queries.rows("items", version, details=True))]


@pytest.mark.parametrize("rules", [1, 2])
def test_a_version_keeps_its_answers_whatever_is_configured(monkeypatch: pytest.MonkeyPatch, rules: int) -> None:
    machine = do(new(rules), *observe_batches(site(10, rows=1000)), commands.publish("v"))
    before, live = answers(machine, "v"), answers(machine, "live")
    do(machine, commands.configure(OTHER, rules=2), commands.publish("w"), commands.configure(ModelSettings(window=1)))
    assert answers(machine, "v") == answers(restored(machine), "v") == before
    assert answers(machine, "live") != live
    plain = answers(machine, "w")
    for name, value in (("SKETCHED_ITEMS", 0), ("SPARE_BLOCKS", 0), ("MOST_LISTED", 64)):
        monkeypatch.setattr(ranker, name, value)
    machine.digest()  # completes the copies, without which no sketch is used
    for _ in range(20):  # each ranking makes a part of the sketch
        assert (answers(machine, "v"), answers(machine, "w")) == (before, plain)
    assert machine._ranker._sketch_has_served


def test_a_version_whose_name_is_used_again_gets_the_present_settings() -> None:
    machine = do(new(max_versions=2), *observe_batches(site(10, rows=300)), commands.publish("v"))
    do(machine, commands.configure(OTHER.changed({"max_versions": 2})), *map(commands.publish, "wxv"))
    assert answers(machine, "v")[1] == answers(machine, "x")[1].replace(b"\xa1x", b"\xa1v", 1)


def test_a_version_of_model_1_keeps_its_window() -> None:
    machine = do(RankingMachine(), *observe_batches(site(10, rows=300)), commands.publish("v"), commands.configure())
    before = answers(machine, "v")[1]
    assert answers(restored(do(machine, commands.configure(OTHER))), "v")[1] == before


def test_by_the_rules_1_versions_follow_the_settings() -> None:
    machine = do(new(1), *observe_batches(site(10, rows=300)), commands.publish("v"))
    before = answers(machine, "v")
    assert answers(do(machine, commands.configure(OTHER)), "v") != before


# -------------------------------------------------------------------------------------------------------- hidden ids


@pytest.mark.parametrize("rules", [1, 2])
@pytest.mark.parametrize("is_item", [False, True])
def test_deleting_lifts_a_hide_only_by_the_rules_1(rules: int, is_item: bool) -> None:
    like, question = commands.observe([(1, 5)]), queries.rank(None, 9)
    machine = do(new(rules), *[like] * is_item, commands.hide([5]), commands.delete_items([5, 5]), commands.delete_items([5]))
    machine = do(restored(machine), like)
    assert (queries.decode_ranking(machine.query(question)).items, stats(machine)["hidden"]) == (([5], 0), ([], 1))[rules - 1]
    do(machine, commands.unhide([5]))
    assert (queries.decode_ranking(machine.query(question)).items, stats(machine)["hidden"]) == ([5], 0)


def test_the_limit_on_hidden_ids_stops_neither_a_deletion_nor_the_hiding_of_an_item(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "MAX_HIDDEN_IDS", 1)
    machine = do(new(), commands.observe([(1, item) for item in range(3)]), commands.hide([0, 1]), commands.delete_items([0, 1]))
    do(machine, commands.hide([2]))
    assert "unhide some" in decode_result(machine.apply([commands.hide([9])])[0]).text
    do(machine, commands.unhide([0, 1]), commands.hide([9]))
