"""How long a message takes between regions: computed from the lengths of cable routes, or read from a file of measurements."""

from collections.abc import Callable
from functools import partial
from itertools import product
from math import asin, cos, inf, isfinite, radians, sin, sqrt
from pathlib import Path
from typing import Any, Final

from node.io.documents import read_json

type Latency = Callable[[str, str], int]
"""Returns the microseconds that a message takes from one region to another."""
RoundTrips = dict[tuple[str, str], float]
"""(region that measured, other region) -> milliseconds there and back."""

LOCAL_US: Final = 2_500
"""Time that a message needs in addition to its time in the cables. Chosen so that five members in one region commit a block in
about the published time (`regions.py`)."""
KM_PER_MS: Final = 160
"""Light in fibre covers 200 km in a millisecond. A cable is about a quarter longer than the shortest line between its ends."""

PLACES: Final = {
    "us-west-1": (37, -122), "us-east-1": (39, -77), "sa-east-1": (-24, -47), "eu-west-1": (53, -6),
    "eu-central-1": (50, 9), "eu-north-1": (59, 18), "ap-south-1": (19, 73), "ap-northeast-1": (36, 140),
    "ap-northeast-2": (38, 127), "ap-southeast-2": (-34, 151), "Suez": (30, 33), "Singapore": (1, 104),
}  # fmt: skip
"""Latitude and longitude in degrees, of regions and of places where cables meet."""
CABLES: Final = (
    ("us-west-1", "us-east-1"), ("us-east-1", "sa-east-1"), ("us-east-1", "eu-west-1"), ("eu-west-1", "eu-central-1"),
    ("eu-west-1", "eu-north-1"), ("eu-central-1", "eu-north-1"), ("eu-central-1", "Suez"), ("Suez", "ap-south-1"),
    ("ap-south-1", "Singapore"), ("Singapore", "ap-northeast-1"), ("Singapore", "ap-southeast-2"),
    ("ap-northeast-1", "ap-northeast-2"), ("us-west-1", "ap-northeast-1"), ("us-west-1", "ap-southeast-2"),
)  # fmt: skip


class LatencyError(ValueError):
    """A file of latencies cannot be used. The text gives the reason."""


def distance_km(one: str, other: str) -> float:
    """Returns the length of the shortest line on the globe between two places (haversine formula)."""
    (south, west), (north, east) = ([radians(degrees) for degrees in PLACES[place]] for place in (one, other))
    half = sin((north - south) / 2) ** 2 + cos(south) * cos(north) * sin((east - west) / 2) ** 2
    return 2 * 6371 * asin(sqrt(half))


def computed() -> Latency:
    """Returns latencies along the shortest routes over `CABLES`."""
    routes = {(a, b): 0.0 if a == b else inf for a, b in product(PLACES, repeat=2)}
    for a, b in CABLES:
        routes[a, b] = routes[b, a] = distance_km(a, b)
    for middle, a, b in product(PLACES, repeat=3):
        routes[a, b] = min(routes[a, b], routes[a, middle] + routes[middle, b])
    return lambda a, b: LOCAL_US + int(routes[a, b] * 1000 / KM_PER_MS)


def measured(path: Path, regions: set[str]) -> Latency:
    """Returns latencies from a JSON file {"data": {region: {region: milliseconds there and back}}}, the form that
    cloudping.co publishes. Raises OSError, and LatencyError if the file has another form or lacks one of the `regions`."""
    return partial(one_way_us, round_trips_between(read_table(path), regions, str(path)))


def one_way_us(round_trips: RoundTrips, source: str, target: str) -> int:
    """Returns half of the round trip that was measured from `source` to `target`, in microseconds."""
    return int(round_trips[source, target] * 500)


def read_table(path: Path) -> dict[str, Any]:
    """Returns what stands under "data" in a file for `measured`. Raises LatencyError."""
    try:
        return dict(read_json(path, pipe=True)["data"])
    except (KeyError, TypeError, ValueError) as error:
        raise LatencyError(f"{path} has no table of round trips between regions: {error}") from None


def round_trips_between(table: dict[str, Any], regions: set[str], name: str) -> RoundTrips:
    """Returns the round trips between `regions` from a table {region: {region: milliseconds}}. `name`: what to call the table in
    errors. Raises LatencyError."""
    if unknown := sorted(regions - set(table)):
        raise LatencyError(f"{name} has no region {', '.join(unknown)}; its regions are: {', '.join(sorted(table)) or 'none'}")
    times = {}
    for a, b in product(sorted(regions), repeat=2):
        try:
            times[a, b] = float(table[a][b])
        except KeyError, TypeError, ValueError:
            raise LatencyError(f"{name} has no number for the round trip from {a} to {b}") from None
    if not all(isfinite(time) and time >= 0 for time in times.values()):
        raise LatencyError(f"{name} has times that are negative or not finite")
    return times
