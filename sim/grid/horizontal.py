"""The horizontal axis of a grid's plots: where each step of the first `--vary` is, and what keys are called in a paper."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, Final

from sim.grid.axes import REPEATED, Axis, label_of

LOG_RANGE: Final = 8
"""The axis can be logarithmic if its highest value is at least this many times its lowest."""
MARGIN: Final = 0.06
"""The share of the axis that stays empty at each end."""
UNITS: Final = {"_per_s": "1/s", "_ms": "ms", "_s": "s", "_bytes": "bytes"}
TITLES: Final = {
    "election_ms": "Election timeout (ms)",
    "heartbeat_ms": "Heartbeat interval (ms)",
    "round_ms": "Round timeout (ms)",
    "kind": "Fault",
    "domain": "Domain that fails",
    "network": "Failure of the domain",
    "idle_ms": "Idle interval (ms)",
    "barrier_ms": "Read barrier interval (ms)",
    "digest_ms": "Digest interval (ms)",
    "snapshot_bytes": "Journal between snapshots (bytes)",
    "domains": "Power domains",
    "placement": "Nodes in each power domain",
    "dark_s": "Time without power (s)",
    "battery_s": "Time on battery (s)",
    "for_s": "Duration of the fault (s)",
    "at_s": "Start (s)",
    "seconds": "Duration of the load (s)",
    "kbytes_per_s": "Link capacity (kB/s)",
    "rank_per_s": "Capacity of a node (requests/s)",
    "share": "Share lost",
    "read": "Share of reads",
    "cas": "Share of compare-and-set",
    "batch": "Interactions per write",
    "strategy": "Byzantine strategy",
    "workload.per_s": "Offered load (operations/s)",
    "writes.per_s": "Offered load (writes/s)",
    "rank.per_s": "Offered load (requests/s)",
}
"""A key, or its last part -> its title, where its name would not do."""
NAMES: Final[dict[tuple[str, str | bool], str]] = {
    ("protocol", "raft"): "Raft",
    ("protocol", "bft"): "BFT",
    ("network", False): "power cut",
    ("network", True): "network cut",
}
"""The last part of a key, and a value -> see `name_of`."""


def title_of(key: str) -> str:
    """Returns a key in words, with its unit."""
    name = key.rpartition(".")[2]
    if title := TITLES.get(key) or TITLES.get(name):
        return title
    suffix = next((suffix for suffix in UNITS if name.endswith(suffix)), "")
    words = name.removesuffix(suffix).replace("_", " ").capitalize()
    return f"{words} ({UNITS[suffix]})" if suffix else words


def name_of(key: str, value: Any, region_of: Mapping[str, str]) -> str:
    """Returns what a paper calls a value, if that also says which key it belongs to; else an empty text."""
    name = key.rpartition(".")[2]
    if name == "domain":
        return region_of.get(value, "")
    return NAMES.get((name, value), "") if isinstance(value, str | bool) else ""


def title_among(axis: Axis, axes: Sequence[Axis]) -> str:
    """Returns the title of an axis. It names the cut or fault if another axis would have the same title."""
    others = {title_of(key) for other in axes if other is not axis for key in other.keys}
    titles = []
    for key in axis.keys:
        table, _, rest = key.partition(".")
        is_ambiguous = title_of(key) in others and table in REPEATED
        titles.append(f"{title_of(key)}, {table[:-1]} {rest.partition('.')[0]}" if is_ambiguous else title_of(key))
    return " + ".join(dict.fromkeys(titles))


@dataclass(slots=True, frozen=True)
class Horizontal:
    """The steps of an axis from left to right. A position is a value, its logarithm, or for names their number."""

    labels: Sequence[str]
    positions: Sequence[float]
    """One for each step, like `labels`."""
    joined: Sequence[int]
    """The steps that are numbers, in rising order. Between names there is nothing, so no line joins them."""
    is_log: bool = False

    @property
    def span(self) -> float:
        return max(self.positions) - min(self.positions) or 1.0

    def place(self, step: int, shift: float = 0.0) -> float:
        """Returns the coordinate of a step. `shift`: a share of the axis by which it is moved to the right."""
        position = self.positions[step] + shift * self.span
        return 10**position if self.is_log else position

    def apply(self, axes: Any, letters: int) -> None:
        """Set the scale, the limits and the ticks of a panel. `letters`: how many fit side by side below it."""
        order = sorted(range(len(self.positions)), key=self.positions.__getitem__)
        if self.is_log:
            axes.set_xscale("log")
            axes.set_xticks([], minor=True)
        crowded = not self.joined and sum(map(len, self.labels)) + len(self.labels) > letters
        shown = self._with_room(order, letters) if self.joined else order
        places, labels = [self.place(step) for step in shown], [self.labels[step] for step in shown]
        axes.set_xticks(places, labels, rotation=40 if crowded else 0, ha="right" if crowded else "center")
        margin = MARGIN if self.joined else 0.5 / self.span
        axes.set_xlim(self.place(order[0], -margin), self.place(order[-1], margin))

    def _with_room(self, order: Sequence[int], letters: int) -> list[int]:
        """Returns the steps whose labels do not run into the one before."""
        shown = [order[0]]
        for step in order[1:]:
            needed = (len(self.labels[step]) + len(self.labels[shown[-1]])) / 2 + 1
            if (self.positions[step] - self.positions[shown[-1]]) / self.span * letters >= needed:
                shown.append(step)
        return shown


def horizontal_of(axis: Axis, region_of: Mapping[str, str] = frozendict()) -> Horizontal:
    """Keys that vary together are placed by the first one. `none` among numbers stands apart, to the left of them."""
    labels = [label_of(step[:1] if all(value == step[0] for value in step) else step) for step in axis.steps]
    values = [step[0] for step in axis.steps]
    if len(axis.keys) == 1:
        labels = [name_of(axis.name, value, region_of) or label for value, label in zip(values, labels, strict=True)]
    numbers = sorted(value for value in values if type(value) in (int, float))
    if len(numbers) < 2 or len(numbers) + values.count(None) < len(values) or len(set(values)) < len(values):
        return Horizontal(labels, range(len(values)), ())
    is_log = _suits_logarithm(numbers)
    position_of: dict[float | None, float] = {number: math.log10(number) if is_log else number for number in numbers}
    low, high = position_of[numbers[0]], position_of[numbers[-1]]
    position_of[None] = low - (high - low) / 4
    return Horizontal(labels, [position_of[value] for value in values], [values.index(number) for number in numbers], is_log)


def _suits_logarithm(numbers: Sequence[float]) -> bool:
    """Whether rising numbers cover a wide range, and a logarithmic axis spreads them more evenly."""
    if numbers[0] <= 0 or numbers[-1] < LOG_RANGE * numbers[0]:
        return False
    return _narrowest_gap([math.log(number) for number in numbers]) > _narrowest_gap(numbers)


def _narrowest_gap(positions: Sequence[float]) -> float:
    return min(right - left for left, right in pairwise(positions)) / (positions[-1] - positions[0])
