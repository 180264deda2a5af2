"""Computes when each part of a site has power. The site is a graph of utility, generators, batteries, feeds, racks and switches.

All times are in minutes of the real outage; a drill (a rehearsal of it) takes less time. The code computes with intervals and
does not step through time, so a long outage takes no more time than a short one. Start with `Grid.outages`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Final

from node.io.schema import Number

type Intervals = list[tuple[float, float]]
"""(from, until) in minutes, in order, without overlaps."""
FOREVER: Final = float("inf")


class GridError(ValueError):
    """The description of a grid is invalid. The text names the part."""


@dataclass(slots=True, frozen=True)
class Part:
    """A part of the grid. It supplies power, passes it on or uses it."""

    name: str
    feeds: tuple[str, ...] = ()
    """The parts that supply this one. Any one of them is enough. Empty for a source, such as the utility or a generator."""
    battery_min: Annotated[float, Number(0, 1e6)] = 0.0
    """For this many minutes the part works without its feeds. The battery counts as full again as soon as a feed is back."""
    backs: str = ""
    """Generators only: the part that it replaces. The generator starts when this part supplies no power."""
    start_min: Annotated[float, Number(0, 1e6)] = 0.5
    """Generators only: minutes until it supplies power."""


@dataclass(slots=True, frozen=True)
class Failure:
    """A part that does not work for some time."""

    part: str
    at_min: float
    lasts_min: float = FOREVER
    note: str = ""


class Grid:
    """A graph of parts. Raises GridError for unknown names, duplicate names and cycles."""

    def __init__(self, parts: Iterable[Part]) -> None:
        self.parts: dict[str, Part] = {}
        for part in parts:
            if part.name in self.parts:
                raise GridError(f"part {part.name!r} is defined twice")
            self.parts[part.name] = part
        self.order: list[str] = []
        """The names of the parts, each after those that it depends on."""
        self._sort()

    def _sort(self) -> None:
        """Sort the parts so that each one comes after its feeds. Raises GridError."""
        begun: dict[str, bool] = {}  # part -> whether all of its feeds are sorted

        def visit(name: str, by: str) -> None:
            if name not in self.parts:
                raise GridError(f"part {by!r} names the unknown part {name!r}; known: {', '.join(self.parts)}")
            if name in begun:
                if not begun[name]:
                    raise GridError(f"part {name!r} feeds itself, by way of {by!r}")
                return
            begun[name] = False
            part = self.parts[name]
            for feed in (*part.feeds, *([part.backs] if part.backs else [])):
                visit(feed, name)
            begun[name] = True
            self.order.append(name)

        for name in self.parts:
            visit(name, name)

    def outages(self, failures: Sequence[Failure]) -> dict[str, Intervals]:
        """Returns for each part the intervals in which it supplies no power. For a generator, these include the times when it is
        not needed. Raises GridError if a failure names an unknown part."""
        own: dict[str, Intervals] = {name: [] for name in self.parts}
        for failure in failures:
            if failure.part not in own:
                raise GridError(f"a failure names the unknown part {failure.part!r}; known: {', '.join(self.parts)}")
            own[failure.part].append((failure.at_min, failure.at_min + failure.lasts_min))
        found: dict[str, Intervals] = {}
        for name in self.order:
            part = self.parts[name]
            if part.backs:
                needed = [(at + part.start_min, until) for at, until in found[part.backs]]
                lost = _complement([span for span in needed if span[0] < span[1]])
            elif part.feeds:
                lost = found[part.feeds[0]]
                for feed in part.feeds[1:]:
                    lost = _intersection(lost, found[feed])
                lost = [(at + part.battery_min, until) for at, until in lost if until - at > part.battery_min]
            else:
                lost = []
            found[name] = merged([*own[name], *lost])
        return found

    def on_battery(self, name: str, outages: Mapping[str, Intervals], at_min: float) -> float:
        """Returns for how many minutes a part had run on battery when it lost power at `at_min`. Returns 0 if its feeds were
        working then. `outages`: the result of the method `outages`."""
        part = self.parts[name]
        if not part.battery_min or not part.feeds:
            return 0.0
        lost = outages[part.feeds[0]]
        for feed in part.feeds[1:]:
            lost = _intersection(lost, outages[feed])
        return max((at_min - at for at, until in lost if at < at_min <= until), default=0.0)

    def without(self, names: Iterable[str]) -> set[str]:
        """Returns the parts that supply no power in the end if these parts fail for good. By then, batteries are empty and
        generators have started. Generators that are not needed are included."""
        failures = [Failure(name, 0.0) for name in names]
        return {name for name, spans in self.outages(failures).items() if spans and spans[-1][1] == FOREVER}


def merged(spans: Iterable[tuple[float, float]]) -> Intervals:
    """Returns the union of the intervals, sorted and without overlaps."""
    found: Intervals = []
    for at, until in sorted(spans):
        if found and at <= found[-1][1]:
            found[-1] = (found[-1][0], max(found[-1][1], until))
        elif at < until:
            found.append((at, until))
    return found


def _intersection(one: Intervals, other: Intervals) -> Intervals:
    spans = [(max(a, c), min(b, d)) for a, b in one for c, d in other]
    return merged([(at, until) for at, until in spans if at < until])


def _complement(spans: Intervals) -> Intervals:
    """Returns the time outside these intervals, from minute 0 on."""
    edges = [0.0, *(edge for span in merged(spans) for edge in span), FOREVER]
    return [(at, until) for at, until in zip(edges[::2], edges[1::2], strict=True) if at < until]


def darkness(outages: Mapping[str, Intervals], names: Iterable[str]) -> Intervals:
    """Returns the intervals in which at least one of these parts is out."""
    return merged([*outages[name] for name in names])
