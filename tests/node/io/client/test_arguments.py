"""Tests of what the clients do with arguments of the wrong shape or type."""

import enum
import sqlite3
from collections import Counter, namedtuple
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Any

import numpy as np
import pytest
from client_peer import PeerWorld, client_of
from machine_client import MachineClient
from trio.testing import MockClock

from node.io.client import BadCommand, BadQuery, Feed, SyncFeed
from node.ranking import commands, queries

NAN = float("nan")
GOOD = [(user, user % 7) for user in range(600)]
"""More rows than fit into one command."""


class Colour(enum.StrEnum):
    RED = "red"


@pytest.fixture
def feed() -> Any:
    client: Any = MachineClient()
    return Feed(client)


def named(fields: str, *values: Any) -> Any:
    return namedtuple("Row", fields)(*values)


def failing(rows: Sequence[Any]) -> Iterator[Any]:
    yield from rows
    raise OSError("the database has gone")


WRONG: list[tuple[Callable[[Any], Any], str]] = [
    (lambda feed: feed.observe_many([("Anna", "Brazil", -1, 1767225600)]), "row 0 must have 2 or 3 fields, not 4"),
    (lambda feed: feed.observe_many({"user_id": [1, 2], "item_id": [3, 4]}), "not a table of columns"),
    (lambda feed: feed.observe_many(Counter([(1, 2), (1, 2)])), "ignore the values"),
    (lambda feed: feed.observe_many(("Al", "Up")), "row 0 is 'Al'"),
    (lambda feed: feed.observe_many([b"ab"]), "not a pair"),
    (lambda feed: feed.observe_many(None), "takes rows"),
    (lambda feed: feed.observe_many([{"user": 1, "item": 2}]), "row 0 is a dict"),
    (lambda feed: feed.observe_many([named("item_id user_id", 1, 2)]), "read by position"),
    (lambda feed: feed.observe_many([named("Index userId movieId", 5, 1, 2)]), "index=False"),
    (lambda feed: feed.observe_many([named("Index who what", 0, 1, 2)]), "index=False"),
    (lambda feed: feed.observe_many(np.array([[1.0, 2.0]])), "astype"),
    (lambda feed: feed.observe_many([*GOOD, (1, None)]), "the item of row 600"),
    (lambda feed: feed.observe_many([*GOOD, (NAN, 1)]), "the user of row 600 .* missing"),
    (lambda feed: feed.observe_many([*GOOD, (True, 1)]), "not True"),
    (lambda feed: feed.observe_many([*GOOD, (-1, 1)]), "not -1"),
    (lambda feed: feed.observe_many([("a", "b"), ("a", "")]), "the item of row 1"),
    (lambda feed: feed.observe_many([("a", "b\0")]), "the item of row 0"),
    (lambda feed: feed.observe_many([*GOOD, (1, 1, 0)]), "the value of row 600"),
    (lambda feed: feed.observe_many([*GOOD, (1, 1, 1767225600)]), "it is a weight"),
    (lambda feed: feed.observe("Anna", ["Alien", "Brazil"]), "call observe_many"),
    (lambda feed: feed.observe("Anna", "Alien", 4.5), "not 4.5"),
    (lambda feed: feed.hide([*range(600), None]), r"items\[600\]"),
    (lambda feed: feed.delete_items({"item_id": [1]}), "not a table"),
    (lambda feed: feed.delete_items(np.array([True, False])), r"items\[0\]"),
    (lambda feed: feed.forget_users(None), "not None"),
    (lambda feed: feed.unhide(b"ab"), "decode"),
    (lambda feed: feed.set_titles([(1, "One")]), "expected a dict"),
    (lambda feed: feed.set_titles({**dict.fromkeys(range(600), "a"), 600: NAN}), "the title of 600"),
    (lambda feed: feed.set_factors({1: [0.5]}, "item"), "table must be one of"),
    (lambda feed: feed.set_factors("item", np.zeros((2, 2))), "expected a dict"),
    (lambda feed: feed.set_factors("item", {1: {0: 0.5, 1: 0.5}}), "a list of numbers"),
    (lambda feed: feed.set_factors("item", {1: [NAN]}), "a list of numbers"),
    (lambda feed: feed.rollback("v1", reset="no"), "True or False"),
    (lambda feed: feed.rank("Anna", ["Alien"]), "candidates="),
    (lambda feed: feed.rank("Anna", 2.5), "k is the number"),
    (lambda feed: feed.rank(["Anna", "Ben"]), "a single id"),
    (lambda feed: feed.rank("Anna", exclude=[1, object()]), r"exclude\[1\]"),
    (lambda feed: feed.rank("Anna", exclude_seen=["Alien"]), "True or False"),
    (lambda feed: feed.rank("Anna", min_index=None), "min_index"),
    (lambda feed: feed.rank("Anna", new_items=["Alien"]), "new_items is a number"),
    (lambda feed: feed.rank("Anna", new_items=True), "new_items is a number"),
    (lambda feed: feed.rank("Anna", new_items=1, newest=None), "newest is a number"),
    (lambda feed: feed.similar(None), "item must be"),
]


async def test_a_feed_refuses_what_it_cannot_read_and_sends_nothing(feed: Any) -> None:
    for call, message in WRONG:
        with pytest.raises((BadCommand, BadQuery), match=message):
            await call(feed)
    with pytest.raises(OSError, match="has gone"):
        await feed.observe_many(failing(GOOD))
    assert feed.client.sent == []


async def test_rows_of_many_types_give_the_same_command(feed: Any) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        shapes = [
            [[1, 2]], {(1, 2)}, {1: 2}.items(), dict.fromkeys([(1, 2)]), zip([1], [2], strict=True), np.array([[1, 2]]),
            [(np.uint8(1), np.int64(2))], [named("user item", 1, 2)], [named("Index item", 1, 2)],
            np.array([(1, 2)], dtype=[("user", "i4"), ("item", "i4")]), database.execute("select 1, 2"),
        ]  # fmt: skip
        for rows in shapes:
            await feed.observe_many(rows)
    assert feed.client.sent == [commands.observe([(1, 2)])] * len(shapes)


async def test_unusual_ids_and_values_are_recorded(feed: Any) -> None:
    rows: Any = [(2**70, Colour.RED), (np.str_("Anna"), "é" * 128, np.int8(-1)), (0, "0", 1_000_000)]
    await feed.observe_many(rows)
    assert feed.client.sent == [commands.observe(rows)]
    assert await feed.observe_many([]) == 0


async def test_a_text_is_one_candidate(feed: Any) -> None:
    await feed.rank(np.int64(1), np.int64(3), "Brazil", exclude_seen=np.True_)
    assert feed.client.sent == [queries.rank(1, 3, ["Brazil"], exclude_seen=True)]


@pytest.mark.medium
async def test_a_data_frame_is_refused_and_the_suggested_calls_work(feed: Any) -> None:
    pandas = pytest.importorskip("pandas")
    table = pandas.DataFrame({"user": [1, 2], "item": [3, 4]})
    for method, given in [("observe_many", table), ("observe_many", table.itertuples()), ("hide", table), ("set_titles", table)]:
        with pytest.raises(BadCommand):
            await getattr(feed, method)(given)
    await feed.observe_many(zip(table["user"], table["item"], strict=True))
    await feed.observe_many(table[["user", "item"]].itertuples(index=False))
    await feed.observe_many(table.set_index("user").itertuples())
    assert feed.client.sent == [commands.observe([(1, 3), (2, 4)])] * 3
    await feed.set_titles(pandas.Series({3: "Three"}))
    assert (await feed.hide(table["item"])).changed == 2


async def test_a_client_refuses_what_it_cannot_send(autojump_clock: MockClock, world: PeerWorld) -> None:
    wrong: list[tuple[Callable[[Any], Any], str]] = [
        (lambda client: client.submit("text"), "must be bytes"),
        (lambda client: client.submit(b"x", deadline_s=NAN), "deadline_s"),
        (lambda client: client.begin(b"x", callback=3), "callback"),
        (lambda client: client.submit_many(b"xy"), "call submit"),
        (lambda client: client.submit_many([b"x", [1]]), "must be bytes"),
        (lambda client: client.query("text"), "must be bytes"),
        (lambda client: client.query(b"x", "linearizable"), "Consistency.LINEARIZABLE"),
        (lambda client: client.query(b"x", min_index=1.5), "min_index"),
        (lambda client: client.query(b"x", patience_ms="1 s"), "patience_ms"),
        (lambda client: client.query(b"x", prefer=["n1"]), "prefer"),
        (lambda client: client.change_members("n1", "n2"), "lists"),
    ]
    async with client_of(world) as client:
        for call, message in wrong:
            with pytest.raises((BadCommand, BadQuery), match=message):
                await call(client)
        generator: Any = failing([b"x"])
        with pytest.raises(OSError, match="has gone"):
            await client.submit_many(generator)
        assert not client.writes.busy


def test_the_encoders_take_no_letters_for_ids_and_drop_no_fields() -> None:
    assert commands.delete_items("Brazil") == commands.delete_items(["Brazil"])
    assert queries.rank(1, 3, "Brazil") == queries.rank(1, 3, ["Brazil"])
    wrong: list[Any] = [[(1, 2, -1, 1767225600)], ["Al", "Up"]]
    for rows in wrong:
        with pytest.raises(commands.CommandError, match="2 or 3 fields"):
            commands.observe(rows)


def test_a_feed_says_what_names_a_cluster() -> None:
    nodes: Any = ["n1", "n2"]
    with pytest.raises(TypeError, match="folder of a cluster"):
        SyncFeed(nodes)
