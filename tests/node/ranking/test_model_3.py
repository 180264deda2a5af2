"""Tests of what model 3 adds to the state: deleted and hidden ids, the counts of imports, and DELTA at any width."""

from random import Random
from typing import Any

import msgpack
import pytest

from node.ranking import ModelSettings, RankingMachine, commands, queries
from node.ranking import machine as machine_module
from node.ranking.answering.rows import decode_rows
from node.ranking.commands import MAX_IMPORTS, Status
from node.ranking.ids import Id


def new(model: int = 3, **settings: int) -> RankingMachine:
    machine = RankingMachine()
    assert model == 1 or do(machine, commands.configure(ModelSettings(**settings), model=model)).ok
    return machine


def do(machine: RankingMachine, *batch: bytes) -> commands.Result:
    """Returns the result of the last command."""
    return commands.decode_result(machine.apply(batch)[-1])


def restored(machine: RankingMachine) -> RankingMachine:
    copy = RankingMachine()
    copy.restore(machine.snapshot())
    assert copy.digest() == machine.digest()
    return copy


def stats(machine: RankingMachine) -> dict[str, Any]:
    return queries.decode_stats(machine.query(queries.stats()))


def ranked(machine: RankingMachine, candidates: list[Id] | None = None) -> set[Id]:
    return set(queries.decode_ranking(machine.query(queries.rank(None, 1000, candidates))).items)


def row(source: str, first: int = 0) -> bytes:
    return commands.import_rows(source, first, [1], [first])


def imported(machine: RankingMachine, *sources: str) -> list[int]:
    return [msgpack.unpackb(machine.query(queries.imported(source))) for source in sources]


def test_the_switch_from_model_2_keeps_rankings_versions_and_settings() -> None:
    machine = new(2, factors=8)
    do(machine, commands.observe([(step % 7, step * step % 31) for step in range(200)]), commands.publish("v"))
    question = queries.rank(3, 10, version="v")
    before = machine.query(question)
    assert do(machine, commands.configure(ModelSettings(factors=8))).ok
    assert stats(machine)["model"] == 2, "settings alone do not switch"
    assert do(machine, commands.configure(ModelSettings(factors=8), model=3)).ok
    assert do(machine, commands.configure(ModelSettings(factors=8), model=2)).ok
    machine = restored(machine)
    assert (stats(machine)["model"], machine.query(question)) == (3, before)


@pytest.mark.parametrize("item", [7, "seven"])
def test_an_id_can_be_hidden_before_its_first_use(item: Id) -> None:
    machine = new()
    assert do(machine, commands.hide([item, 8, 9])).fields == (3, 3)
    assert do(machine, commands.unhide([8])).fields == (1, 1)
    machine = restored(machine)
    do(machine, commands.observe([(1, item), (1, 8)]), commands.upsert_item(9, title="nine"))
    assert (ranked(restored(machine)), stats(machine)["hidden"]) == ({8}, 2)
    do(machine, commands.unhide([item, 9]))
    assert (ranked(machine), stats(machine)["hidden"]) == ({item, 8, 9}, 0)


def test_model_2_still_ignores_the_hiding_of_an_unknown_id() -> None:
    machine = new(2)
    assert do(machine, commands.hide([7])).fields == (0, 1)
    do(machine, commands.observe([(1, 7)]))
    assert ranked(machine) == {7}


def test_hiding_more_unused_ids_than_the_limit_is_refused_until_some_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "MAX_HIDDEN_IDS", 3)
    machine = RankingMachine()
    do(machine, commands.configure(rules=1), commands.observe([(1, 0)]), commands.hide([1, 2, 3]))
    before = machine.digest()
    assert (do(machine, commands.hide([0, 4])).status, machine.digest()) == (Status.FULL, before)
    assert do(machine, commands.delete_items([1]), commands.hide([0, 4])).ok


def test_the_latest_deleted_ids_are_remembered_and_no_id_of_a_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.ranking.model.state.MAX_DELETED_IDS", 3)
    machine = RankingMachine()
    do(machine, commands.configure(rules=2))
    do(machine, commands.observe([("Annabel", item) for item in range(5)]), commands.publish("v"))
    do(machine, commands.forget_users(["Annabel"]), commands.delete_items([0, 1]))
    machine = restored(machine)
    do(machine, commands.delete_items([2, "never used"]), *[commands.delete_items([2])] * 5)
    state = restored(machine)._state
    assert state.withheld([0, 1, 2, "never used"]) == [False, True, True, True]
    assert b"Annabel" not in b"".join(machine.snapshot())


@pytest.mark.medium
@pytest.mark.parametrize("model", [1, 2])
def test_imports_go_on_after_the_switch_and_none_is_forgotten(model: int) -> None:
    machine = new(model)
    sources = [f"hour {number}" for number in range(3 * MAX_IMPORTS)]
    assert do(machine, *map(row, sources[: MAX_IMPORTS + 1])).status == Status.FULL
    assert do(machine, commands.configure(model=3), *map(row, sources), row(sources[0], 1)).ok
    machine = restored(machine)
    do(machine, *map(row, sources))
    assert stats(machine)["recorded"] == len(sources) + 1
    assert imported(machine, *sources) == [2] + [1] * (len(sources) - 1)


def test_a_new_source_needs_room_but_a_known_one_does_not() -> None:
    machine = new()
    do(machine, row("a"))
    machine.limit(stats(machine)["bytes"])
    assert do(machine, row("b")).status == Status.FULL
    assert do(machine, commands.import_rows("a", 1, [1], [0])).fields == (1, 2)


def test_a_reset_lets_exactly_the_rows_that_it_undoes_be_imported_again() -> None:
    machine = new(2)
    do(machine, row("early"), commands.publish("old"), commands.configure(model=3))
    do(machine, row("early", 1), row("whole"), row("half"), commands.publish("monday"))
    do(machine, row("half", 1), row("late"), commands.publish("tuesday"), commands.rollback("monday"))
    sources = ("early", "whole", "half", "late")
    assert imported(machine, *sources) == [2, 1, 2, 1]
    for version, counts in (("monday", [2, 1, 1, 0]), ("old", [1, 0, 0, 0]), ("tuesday", [2, 1, 2, 1])):
        machine = restored(machine)
        assert do(machine, commands.rollback(version, reset=True)).ok
        assert imported(machine, *sources) == counts
        assert do(machine, row("late")).fields == (1 - counts[-1], 1)


def test_a_reset_of_model_2_keeps_the_counts_of_imports() -> None:
    machine = new(2)
    do(machine, commands.publish("v"), row("a"), commands.rollback("v", reset=True))
    assert imported(machine, "a") == [1]


@pytest.mark.medium
def test_replicas_that_restore_at_any_time_agree_and_snapshots_keep_their_moment() -> None:
    rng, machine, replica = Random(3), new(), new()
    frozen = []
    for step in range(300):
        ids: list[Id] = [rng.choice([number, f"item {number}"]) for number in rng.sample(range(100), 70)]
        version = f"v{rng.randrange(8)}"
        batch = rng.choice(
            [
                [commands.hide(ids)],
                [commands.unhide([*range(100), *(f"item {number}" for number in range(100))])],
                [commands.delete_items(ids[:9])],
                [commands.observe([(1, item) for item in ids[:3]])],
                [row(f"file {step} {number}") for number in range(70)],
                [commands.publish(version)],
                [commands.rollback(version, reset=True)],
            ]
        )
        results = machine.apply(batch)
        assert Status.FAILED not in [commands.decode_result(result).status for result in results]
        assert (replica.apply(batch), replica.digest()) == (results, machine.digest())
        if step % 7 == 0:
            replica = restored(replica)
            frozen.append((machine.freeze(), machine.digest()))
    for chunks, digest in frozen:
        replica.restore(chunks())
        assert replica.digest() == digest


@pytest.mark.parametrize("factors", [1, 8, 16, 32, 128])
def test_a_delta_has_as_many_numbers_as_the_model_has_factors(factors: int) -> None:
    machine, numbers = new(factors=factors), list(range(1, factors + 1))
    delta = commands.delta("user", [1, 2], [numbers, numbers])
    assert machine.check(delta) is None
    assert machine.format_of(delta) == (2 if factors == 16 else 4)
    assert do(machine, commands.set_factors("user", [1, 2], [numbers, [0] * factors]), delta).fields == (2,)
    users = decode_rows(machine.query(queries.rows("users", "live")))
    assert (users.vectors[0] == 2 * users.vectors[1]).all()
    assert users.vectors[1].all()
    for width in (3, 129):
        assert (
            f"have {width} factors, but the model has {factors}" in do(machine, commands.delta("user", [1], [[1] * width])).text
        )


@pytest.mark.parametrize(("model", "words"), [(1, "but the model has 16"), (2, "needs model 3")])
def test_earlier_models_refuse_a_delta_of_another_width(model: int, words: str) -> None:
    machine = new(model, factors=8)
    do(machine, commands.observe([(1, 1)]))
    before = machine.digest()
    assert words in do(machine, commands.delta("user", [1], [[1] * 8])).text
    assert machine.digest() == before
