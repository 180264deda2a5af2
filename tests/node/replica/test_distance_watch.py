"""Tests of the findings about slow disks and links: which measurements lead to them, and which do not."""

import random
from dataclasses import replace

import pytest

from consensus.raft import RaftCore
from node.effects import Effects
from node.replica.distance import LOOK_US, DistanceWatch
from node.settings import Settings

FAR = [(300, 300)] * 10
VIEW = RaftCore("n1", ("n1", "n2", "n3"), random.Random(1)).observe()


def watch(
    round_trips_ms: list[tuple[int, int]], is_slow: bool = False, timeout_ms: int = 120
) -> tuple[dict[str, int], list[str]]:
    """Show n1 these round trips to its two peers, a pair each second. Returns its last advice, and what it has logged."""
    distance, effects = DistanceWatch(Settings(election=120_000), None), Effects()
    for second, (to_n2, to_n3) in enumerate(round_trips_ms):
        view = replace(VIEW, round_trips={"n2": to_n2 * 1000, "n3": to_n3 * 1000}, timeout=timeout_ms * 1000)
        distance.look(view, is_slow, second * LOOK_US, effects)
    return distance.advice, [fields["advice"] for _, fields in effects.events]


def test_a_steady_distance_is_logged_once_with_the_values_to_set() -> None:
    advice, [logged] = watch(FAR)

    assert advice == {"election_ms": 700, "fresh_ms": 3500}
    assert "election_ms = 700" in logged


def test_a_time_out_that_has_grown_by_itself_needs_no_advice() -> None:
    assert watch(FAR, timeout_ms=900)[0] == {"fresh_ms": 3500}


def test_the_advice_ends_with_the_distance() -> None:
    assert watch([*FAR, (1, 1)])[0] == {}


def test_a_slow_node_gives_no_advice() -> None:
    assert watch(FAR, is_slow=True) == ({}, [])


@pytest.mark.parametrize(
    "round_trips_ms",
    [
        pytest.param([(1, 300)] * 10, id="one sick peer"),
        pytest.param([(300, 300), (300, 300), (20, 20)] * 4, id="overload"),
        pytest.param([(ms, ms) for ms in range(150, 1200, 100)], id="a growing queue"),
    ],
)
def test_other_causes_of_long_round_trips_lead_to_no_advice(round_trips_ms) -> None:
    assert watch(round_trips_ms) == ({}, [])


@pytest.mark.parametrize(
    ("syncs_ms", "is_slow"),
    [
        pytest.param([300] * 6, True, id="steady"),
        pytest.param([300, 0, 0, 0] * 6, True, id="rare writes"),
        pytest.param([1] * 10 + [1000, 2000, 3000, 3000], False, id="a hiccup"),
        pytest.param([3000] + [0] * 10, False, id="a hiccup, and then no write"),
        pytest.param([300, 300, 300, 20] * 4, False, id="full load"),
        pytest.param([300] * 10 + [1], False, id="over"),
        pytest.param([300] * 10 + [0] * 30, None, id="no write for long"),
    ],
)
def test_disks_are_slow_while_all_of_their_latest_syncs_are(syncs_ms, is_slow) -> None:
    distance = DistanceWatch(Settings(election=120_000), None)

    for second, sync_ms in enumerate(syncs_ms):
        distance.look(replace(VIEW, sync_time=sync_ms * 1000), False, second * LOOK_US, Effects())

    assert distance.slow_disks is is_slow
