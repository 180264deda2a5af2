"""Tests of the log of a table's touched rows."""

import numpy as np
import pytest

from node.ranking.arithmetic.layout import CHANGE_LOG_ROWS
from node.ranking.tables.store import Table, Values


@pytest.fixture
def table():
    made = Table()
    made.put("numbers", Values(np.zeros(100, np.int64)))
    made.reserve(100)
    made.append(100)
    return made


def test_each_touched_row_is_taken_once_and_in_order(table):
    table.touch(1)  # before the log begins
    log = table.log_changes()

    table.touch(7)
    table.touch_each(np.array([3, 4]))
    table.erase(np.array([9]))

    assert log.take().tolist() == [7, 3, 4, 9]
    assert log.take().tolist() == []


def test_rows_are_taken_across_the_end_of_the_ring(table):
    log = table.log_changes()
    table.touch_each(np.zeros(CHANGE_LOG_ROWS - 2, np.int64))
    log.take()

    table.touch_each(np.array([1, 2, 3]))
    table.touch(4)

    assert log.take().tolist() == [1, 2, 3, 4]


def test_a_full_ring_loses_nothing_and_one_more_row_is_reported_as_a_loss(table):
    log = table.log_changes()
    rows = np.arange(CHANGE_LOG_ROWS) % 100

    table.touch_each(rows)
    assert (log.take() == rows).all()

    table.touch_each(rows)
    table.touch(0)
    assert log.take() is None
    assert log.take().tolist() == []


def test_a_replaced_column_is_reported_as_a_loss(table):
    log = table.log_changes()

    table.put("numbers", Values(np.ones(100, np.int64)))

    assert log.take() is None
