"""Tests that the vector instructions for rows of 16 factors give the bits of the plain loops, also at the limits."""

import numba
import numpy as np
import pytest

from node.ranking.arithmetic import row_loops
from node.ranking.arithmetic.layout import LIMIT, MAX_WINDOW, ONE

pytestmark = pytest.mark.medium

LONGEST_CONTEXT = LIMIT * (1 + int(MAX_WINDOW**0.5))
LARGEST_CHANGE = 65 * LIMIT
"""The item and 64 negative samples, each with the largest error and the largest factors."""


@numba.njit
def learn(table, context, sums, changes, error, rate):
    row_loops.gather(table, 0, sums)
    product = row_loops.product(table, 0, context)
    row_loops.step(table, 0, context, sums, error, rate, 0)
    row_loops.move(table, 1, changes)
    return product


@pytest.mark.parametrize("rate", [1, 9830, ONE // 2 - 1, ONE // 2, ONE])
@pytest.mark.parametrize("error", [-ONE, -1, 12345, ONE])
def test_a_row_of_16_learns_like_one_of_17_whose_last_factor_is_zero(rate, error):
    rng = np.random.default_rng([rate, error + ONE])

    def draw(limit, rows, kind):
        values = rng.choice([-limit, -limit // 3, -1, 0, 1, 40_000, limit], (rows, row_loops.LANES + 1)).astype(kind)
        values[:, -1] = 0
        return values

    for _ in range(50):
        table, (context, sums) = draw(LIMIT, 2, np.int32), draw(LONGEST_CONTEXT, 2, np.int64)
        plain = [table, context, sums, draw(LARGEST_CHANGE, 1, np.int64)[0]]
        vector = [array[..., :-1].copy() for array in plain]

        assert learn(*vector, error, rate) == learn(*plain, error, rate)
        assert [array.tolist() for array in vector] == [array[..., :-1].tolist() for array in plain]
