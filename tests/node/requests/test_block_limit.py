"""Tests of `BlockLimit`: blocks are long only while the cluster carries much."""

import pytest

from node.requests.block_limit import PERIOD_US, SHORT_BYTES, BlockLimit

MOST = 512 << 10


def after_a_period(proposed, applied, most=MOST):
    limit = BlockLimit(most)
    limit.proposed, limit.applied = proposed, applied
    limit.follow(PERIOD_US)
    return limit


@pytest.mark.parametrize(("carried", "allowed"), [(0, SHORT_BYTES), (1_000_000, 200_000), (10_000_000, MOST)])
def test_a_block_may_have_what_the_cluster_carries_in_50_ms(carried, allowed):
    assert after_a_period(carried, carried).bytes == allowed


@pytest.mark.parametrize(("proposed", "applied"), [(10_000_000, 60_000), (0, 10_000_000)], ids=["backlog", "restart"])
def test_a_burst_that_has_not_crossed_the_links_does_not_raise_the_limit(proposed, applied):
    assert after_a_period(proposed, applied).bytes == SHORT_BYTES


def test_the_limit_falls_when_an_outage_begins():
    limit = after_a_period(10_000_000, 10_000_000)
    limit.follow(2 * PERIOD_US)
    assert limit.bytes == SHORT_BYTES


def test_a_machine_may_demand_shorter_blocks():
    assert BlockLimit(4096).bytes == 4096
    assert after_a_period(10_000_000, 10_000_000, most=4096).bytes == 4096
