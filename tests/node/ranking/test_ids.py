"""Tests of text ids, of imports that record each row exactly once, and of the export of rows."""

import msgpack
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.machine import QueryError
from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.answering.rows import decode_rows
from node.ranking.commands import Status, decode_result
from node.ranking.ids import LARGEST_ID, Id, stored
from node.ranking.queries import decode_ranking, decode_stats

SMALL = RankingSettings(factors=4, negatives=2, history=8, window=4, max_users=300, max_items=300)


def do(machine: RankingMachine, *batch: bytes) -> list[commands.Result]:
    return [decode_result(result) for result in machine.apply(batch)]


def ranked(machine: RankingMachine, user: Id | None, k: int, candidates: list[Id] | None = None) -> list[Id]:
    return decode_ranking(machine.query(queries.rank(user, k, candidates))).items


@given(st.integers(0, 1 << 70))
def test_a_number_and_its_decimal_text_are_the_same_id(number: int) -> None:
    assert stored(number) == stored(str(number))
    assert type(stored(number)) is (int if number <= LARGEST_ID else str)


def test_a_query_with_an_id_that_cannot_be_encoded_is_refused() -> None:
    with pytest.raises(QueryError, match="below"):
        queries.rank(-(1 << 70), 10)


@pytest.mark.parametrize("text", ["042", "+1", "1.0", " 1", "١", "Brazil", "é", "²"])
def test_any_other_text_stays_a_text(text: str) -> None:
    assert stored(text) == text


@pytest.mark.parametrize("value", [-1, True, None, 1.0, "", "a\0", "x" * 257, "\ud800", b"x", [1], 10**300])
def test_an_invalid_id_becomes_none(value: object) -> None:
    assert stored(value) is None


def test_one_model_can_have_text_ids_and_integer_ids() -> None:
    machine = RankingMachine(SMALL)
    do(machine, commands.observe([("Anna", "Brazil", 5), ("Anna", 7, 3), (42, "Brazil", 1), ("42", "Alien", 2), (42, 10**20, 1)]))
    assert decode_stats(machine.query(queries.stats()))["users"] == 2
    assert ranked(machine, None, 9) == ["Brazil", 7, "Alien", str(10**20)]
    assert ranked(machine, None, 9, ["Alien", "unheard of", 7]) == [7, "Alien", "unheard of"]
    assert machine.title("Brazil") == ""
    assert set(ranked(machine, "Anna", 9)) == {"Brazil", 7, "Alien", str(10**20)}


def test_the_static_list_may_contain_text_ids() -> None:
    machine = RankingMachine(RankingSettings(static=("Brazil", 3)))
    do(machine, commands.upsert_items([(3, None, None), ("Alien", None, None), ("Brazil", None, "1985")]))
    assert ranked(machine, None, 3) == ["Brazil", 3, "Alien"]


def test_candidates_that_do_not_exist_yet_follow_the_static_list_whatever_the_type_of_their_ids() -> None:
    for first, second, third in ((5, 4, 3), ("Vertigo", "Brazil", "Alien"), (5, "Brazil", 3)):
        machine = RankingMachine(RankingSettings(static=(first, second, third)))
        do(machine, commands.upsert_item(second))
        answer = decode_ranking(machine.query(queries.rank(None, 9, [third, "unheard of", second, first])))
        assert answer.items == [first, second, third, "unheard of"]
        assert answer.scores == [3, 2, 1, -(1 << 62)]


IDS = st.integers(0, 30) | st.text("abc\N{SNOWMAN}0123", min_size=1, max_size=3)


@pytest.mark.medium
@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(IDS, IDS, st.integers(1, 5)), min_size=1, max_size=80))
def test_a_snapshot_keeps_ids_counts_and_digest(interactions: list[tuple[Id, Id, int]]) -> None:
    machine = RankingMachine(SMALL)
    do(machine, commands.import_rows("a file", 0, *map(list, zip(*interactions, strict=True))), commands.upsert_item("x", 1, "é"))
    copy = RankingMachine(SMALL)
    copy.restore(machine.snapshot())
    assert copy.digest() == machine.digest()
    more = [commands.observe([("new", "newer")]), commands.import_rows("a file", len(interactions), [1], ["x"])]
    assert copy.apply(more) == machine.apply(more)
    assert copy.digest() == machine.digest()
    assert ranked(copy, None, 100) == ranked(machine, None, 100)


def test_text_ids_are_part_of_the_digest() -> None:
    one, other = RankingMachine(SMALL), RankingMachine(SMALL)
    do(one, commands.observe([("a", "x")]))
    do(other, commands.observe([("b", "x")]))
    assert one.digest() != other.digest()


def test_an_import_records_each_row_once_however_often_it_is_repeated() -> None:
    machine = RankingMachine(SMALL)
    first = commands.import_rows("a file", 0, ["a", "b"], [1, 2])
    second = commands.import_rows("a file", 2, ["c"], [3])
    results = do(machine, second, first, first, second, second, commands.import_rows("another", 0, ["a"], [1]))
    assert [result.fields for result in results] == [(0, 0), (2, 2), (0, 2), (1, 3), (0, 3), (1, 1)]
    assert decode_stats(machine.query(queries.stats()))["recorded"] == 4
    assert msgpack.unpackb(machine.query(queries.imported("a file"))) == 3
    assert msgpack.unpackb(machine.query(queries.imported("never seen"))) == 0


def test_an_import_that_does_not_fit_records_no_row() -> None:
    machine = RankingMachine(RankingSettings(factors=4, max_users=1))
    full, fits = do(machine, commands.import_rows("f", 0, ["a", "b"], [1, 1]), commands.import_rows("f", 0, ["a"], [1]))
    assert (full.status, fits.fields) == (Status.FULL, (1, 1))


def test_the_length_of_text_ids_counts_towards_the_memory_limit() -> None:
    machine = RankingMachine(SMALL)
    machine.limit(1200)
    assert [result.status for result in do(machine, commands.observe([(1, 1)]), commands.observe([("x" * 250, "y" * 250)]))] == [
        Status.OK,
        Status.FULL,
    ]


def test_exported_rows_are_those_of_the_version_and_come_in_pieces() -> None:
    machine = RankingMachine(RankingSettings(factors=128, history=64))
    for start in range(0, 1024, 256):
        do(machine, commands.observe([(f"user {number}", number) for number in range(start, start + 256)]))
    do(machine, commands.upsert_item(3, 99, "three"), commands.publish("v1"), commands.observe([("late", 5000)]))
    ids: list[Id] = []
    pieces, total = 0, 1
    while len(ids) < total:
        rows = decode_rows(machine.query(queries.rows("items", "v1", len(ids))))
        assert rows.vectors.shape == (len(rows.ids), 128)
        assert rows.biases is not None
        if not pieces:
            assert (rows.titles[3], rows.biases[3], rows.counts[3]) == ("three", 99, 1)
        ids += rows.ids
        total = rows.total
        pieces += 1
    assert pieces > 1
    assert ids == list(range(1024))
    users = decode_rows(machine.query(queries.rows("users", "live", 1024)))
    assert (users.total, users.ids, users.counts.tolist()) == (1025, ["late"], [1])
    assert users.vectors.dtype == np.dtype("<i4")
    for query, text in (
        (queries.rows("films"), "no table"),
        (queries.rows("items", "v9"), "no version"),
        (queries.rows("items", "v1", 1025), "no row"),
    ):
        with pytest.raises(QueryError, match=text):
            machine.query(query)
