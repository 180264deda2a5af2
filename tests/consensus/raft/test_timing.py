"""Tests of the range of a Raft server's limits."""

import pytest

from consensus.raft.timing import Timing


@pytest.mark.parametrize("name", ["retain_bytes", "settle"])
def test_the_retained_bytes_and_the_time_to_settle_may_be_zero_but_not_negative(name: str) -> None:
    assert getattr(Timing(**{name: 0}), name) == 0
    with pytest.raises(ValueError, match="must not be negative"):
        Timing(**{name: -1})
