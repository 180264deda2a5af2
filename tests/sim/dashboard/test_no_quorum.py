"""Tests of when the dashboard says that there is no quorum."""

import pytest

from sim.dashboard.board import Board


@pytest.mark.parametrize(
    ("tiers", "dark", "expected"),
    [
        ({"n1": "stale"}, {"B", "C"}, True),
        ({}, {"A", "B", "C"}, True),
        ({"n1": "stale", "n2": "fresh", "n3": "fresh"}, set(), False),
        ({}, set(), False),  # nobody has answered, so nothing is known
    ],
)
def test_there_is_no_quorum_if_nodes_answer_and_none_is_fresh_or_all_are_dark(tiers, dark, expected):
    board = Board(domains={"n1": "A", "n2": "B", "n3": "C"}, dark=dark)
    for node, tier in tiers.items():
        board.sample({"t": 0, "node": node, "role": "follower", "term": 1, "commit": 1, "applied": 1, "tier": tier})

    assert board.frame(0)["no_quorum"] is expected
