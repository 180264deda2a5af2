"""Tests of the reader that converts tables to dataclasses."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from node.io.schema import MAX_SUMMARISED, Reader, Share, Whole, bounds


@dataclass(frozen=True)
class Leg:
    from_: str
    stops: Annotated[int, Whole(0, 9)] | None = None


@dataclass(frozen=True)
class Trip:
    legs: tuple[Leg, ...]
    full: Share = 0.5
    ticket: Path | None = None
    names: tuple[str, ...] = ()


def test_values_are_converted_and_paths_start_at_the_base() -> None:
    reader = Reader(Path("/base"))
    trip = reader.read(Trip, {"legs": [{"from": "a", "stops": 2}], "full": 1, "ticket": "t"})
    assert (trip, reader.problems) == (Trip((Leg("a", 2),), 1, Path("/base/t")), [])


def test_reading_goes_on_after_a_problem_with_the_default() -> None:
    reader = Reader()
    trip = reader.read(Trip, {"legs": [{"stops": 10}], "full": True, "names": ["a", 1]})
    assert reader.problems == [
        "legs[1].stops: is 10; it must be from 0 to 9",
        "legs[1].from: is missing",
        "full: is true; it must be a number from 0 to 1",
        "names[2]: is 1; it must be a string",
    ]
    assert (trip.full, trip.names) == (0.5, ())
    assert reader.valid("legs")
    assert not reader.valid("legs[1].from")


def test_lists_of_json_are_counted_from_zero() -> None:
    reader = Reader(json=True)
    reader.read(Trip, {"legs": [{"from": None, "stops": None}]})
    assert reader.problems == ["legs[0].from: is null; it must be a string"]


def test_a_given_field_is_no_key_and_a_key_that_is_read_apart_is_known() -> None:
    reader = Reader()
    assert reader.read(Trip, {"legs": [], "fare": 3}, given={"legs": ()}, apart=["fare"]) == Trip(())
    assert reader.problems == ["legs: is not a known key; known here: full, ticket, names, fare"]


def test_the_summary_is_one_short_line() -> None:
    reader = Reader()
    reader.read(Leg, {"from": "a", **{f"line\n{number}": 0 for number in range(MAX_SUMMARISED + 2)}})
    assert "\n" not in reader.summary()
    assert reader.summary().endswith("; and 2 more")


def test_the_bounds_of_optional_numbers_are_found_too() -> None:
    assert bounds(Leg) == {"stops": Whole(0, 9)}
