"""Tests of `set_factors` with the tables of pandas."""

import warnings
from typing import Any

import numpy as np
import pytest
from machine_client import MachineClient

from node.io.client import BadCommand, Feed
from node.ranking.batches import factor_batches

pandas = pytest.importorskip("pandas")
pytestmark = pytest.mark.medium

FACTORS = 16
"""The default of the model."""
IDS = ["cup", "pot", "pan"]
GENRES = ["action", "comedy"]


@pytest.fixture
def feed() -> Any:
    client: Any = MachineClient()
    return Feed(client)


def frame(index: Any, columns: Any) -> Any:
    """An axis is a list of labels, or a length if it has none."""
    index, columns = (pandas.RangeIndex(axis) if isinstance(axis, int) else axis for axis in (index, columns))
    return pandas.DataFrame(np.random.default_rng(1).normal(size=(len(index), len(columns))), index=index, columns=columns)


def as_released(table: str, given: Any) -> list[bytes]:
    """Release 0.4.0 passed its argument on as it was."""
    return factor_batches(table, given)


CLEAR = {
    "text ids": ("item", frame(FACTORS, IDS)),
    "integer ids": ("user", frame(FACTORS, [7, 3, 900])),
    "no labels, few ids": ("item", frame(FACTORS, 3)),
    "no labels, several commands": ("history", frame(FACTORS, 700)),
    "square": ("item", frame(FACTORS, list(range(100, 100 + FACTORS)))),
    "fewer factors": ("item", frame(2, IDS)),
    "numbered names of factors": ("item", frame(["f0", "f1"], FACTORS)),
    "other names of factors": ("item", frame(GENRES, FACTORS + 1)),
    "named axis": ("item", frame(GENRES, FACTORS).rename_axis(columns="item_id")),
    "ids that could name columns": ("item", frame(FACTORS, ["item", "items", "columns"])),
    "integer factors": ("item", pandas.DataFrame({"movie": [1, 0], "book": [0, 1]})),
    "biases": ("bias", frame(1, IDS)),
    "one bias": ("bias", frame(["bias"], 1)),
    "no ids": ("item", frame(FACTORS + 1, 0)),
}
DOUBTFUL = {
    "square without labels": ("item", frame(FACTORS, FACTORS)),
    "small without labels": ("item", frame(3, 4)),
    "as many ids as the model has factors": ("item", frame(3, list("abcdefghijklmnop"))),
    "words on both axes": ("item", frame(GENRES, IDS)),
    "words in the index only": ("item", frame(GENRES, 3)),
    "ids like names of factors": ("item", frame(FACTORS, ["f1", "f2"])),
    "one bias": ("bias", frame(["cup"], 1)),
}
WRONG_WAY_ROUND = {
    "many ids": ("item", frame(FACTORS + 1, FACTORS)),
    "few text ids": ("item", frame(IDS, FACTORS)),
    "few integer ids": ("item", frame([7, 3], [f"factor_{number}" for number in range(FACTORS)])),
    "named index": ("item", frame(3, 2).rename_axis("item_id")),
    "biases": ("bias", frame(IDS, ["bias"])),
}


@pytest.mark.parametrize(("table", "given"), CLEAR.values(), ids=CLEAR)
async def test_a_frame_with_a_column_for_each_id_is_written(feed: Any, table: str, given: Any) -> None:
    with warnings.catch_warnings(action="error"):
        await feed.set_factors(table, given)

    assert feed.client.sent == as_released(table, given)


@pytest.mark.parametrize(("table", "given"), DOUBTFUL.values(), ids=DOUBTFUL)
async def test_a_frame_that_fits_both_ways_is_written_by_columns_with_a_warning(feed: Any, table: str, given: Any) -> None:
    with pytest.warns(UserWarning, match=r"frame\.T") as caught:
        await feed.set_factors(table, given)

    assert feed.client.sent == as_released(table, given)
    assert [warning.filename for warning in caught] == [__file__]


@pytest.mark.parametrize(("table", "given"), WRONG_WAY_ROUND.values(), ids=WRONG_WAY_ROUND)
async def test_a_frame_with_a_row_for_each_id_is_refused(feed: Any, table: str, given: Any) -> None:
    with pytest.raises(BadCommand, match=r"frame\.T"):
        await feed.set_factors(table, given)

    assert feed.client.sent == []


async def test_a_frame_with_its_ids_in_a_column_is_refused(feed: Any) -> None:
    given = frame(3, FACTORS).assign(item_id=[7, 3, 9])  # these ids are small enough to pass for factors

    with pytest.raises(BadCommand, match=r"set_index\('item_id'\)"):
        await feed.set_factors("item", given)


async def test_a_table_of_interactions_is_refused(feed: Any) -> None:
    with pytest.raises(BadCommand, match="DataFrame"):
        await feed.set_factors("item", pandas.DataFrame({"user": [1, 2], "item": [3, 4]}))


async def test_the_suggested_dict_gets_past_a_refusal(feed: Any) -> None:
    given = frame(GENRES, FACTORS)

    await feed.set_factors("item", given.to_dict("list"))

    assert feed.client.sent == as_released("item", given)


async def test_a_series_has_its_ids_in_the_index(feed: Any) -> None:
    rows = {"cup": [0.5, 1.0], "pot": [1.0, 0.0]}

    await feed.set_factors("item", pandas.Series(rows))

    assert feed.client.sent == factor_batches("item", rows)
