"""Tests of when each part of a site's power supply has power. Times are in minutes."""

import pytest

from sim.incidents.power.grid import FOREVER, Failure, Grid, GridError, Part, merged

GRID = Grid(
    [
        Part("utility"),
        Part("generator", backs="utility", start_min=1),
        Part("board", ("utility", "generator")),
        Part("ups", ("board",), battery_min=10),
        Part("rack", ("ups", "board")),
        Part("n1", ("ups",)),
    ]
)


def test_a_generator_takes_over_after_its_start_and_a_battery_bridges_the_time_until_then() -> None:
    outages = GRID.outages([Failure("utility", 5, 60)])
    assert outages["board"] == [(5, 6)]
    assert outages["n1"] == []


def test_a_node_loses_power_when_its_battery_is_empty_and_gets_it_back_with_its_feed() -> None:
    outages = GRID.outages([Failure("utility", 0, 100), Failure("generator", 20, 30)])
    assert outages["board"] == [(0, 1), (20, 50)]
    assert outages["n1"] == [(30, 50)]


def test_a_part_with_two_feeds_is_dark_only_while_both_are() -> None:
    grid = Grid([Part("a"), Part("b"), Part("rack", ("a", "b"))])
    outages = grid.outages([Failure("a", 0, 10), Failure("b", 5, 10)])
    assert outages["rack"] == [(5, 10)]


def test_a_part_that_fails_for_good_stays_dark_with_all_parts_that_only_it_feeds() -> None:
    assert GRID.outages([Failure("ups", 3)])["n1"] == [(3, FOREVER)]
    assert GRID.without(["board"]) - {"generator"} == {
        "board",
        "ups",
        "rack",
        "n1",
    }  # the generator does not run, because it is not needed
    assert GRID.without(["utility"]) == {"utility"}


def test_an_outage_inside_a_longer_one_does_not_shorten_it() -> None:
    assert merged([(1, 9), (3, 5)]) == [(1, 9)]


def test_adjacent_outages_are_merged() -> None:
    assert merged([(3, 5), (1, 3), (7, 8)]) == [(1, 5), (7, 8)]


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ([Part("a", ("b",))], "names the unknown part 'b'"),
        ([Part("a"), Part("a")], "twice"),
        ([Part("a", ("b",)), Part("b", ("a",))], "feeds itself"),
    ],
)
def test_an_invalid_grid_is_refused_with_the_reason(parts: list[Part], words: str) -> None:
    with pytest.raises(GridError, match=words):
        Grid(parts)


def test_a_failure_of_an_unknown_part_is_refused() -> None:
    with pytest.raises(GridError, match="unknown part"):
        GRID.outages([Failure("moon", 0)])
