"""Carries out the faults of links on virtual time, for drills and scripts, and counts their effects.

A fault either cuts its links, or slows them down as `sim.faults.shaping` says.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from node.admin.errors import ClusterError
from sim.faults import shaping
from sim.faults.catalogue import cuts_links
from sim.faults.effects import LinkEffects
from sim.faults.fault import Fault
from sim.faults.fault_keys import FaultKeys
from sim.faults.shapes import Pair
from sim.faults.shaping import ShapedDirection, Shaper
from sim.virtual.context import ActiveFault
from sim.virtual.drills.fault_log import FaultLog
from sim.virtual.world import World


@dataclass(slots=True, frozen=True)
class LaidFault:
    """A fault of links. `directions`: (sender, receiver) -> what counts its effects there."""

    record: Fault
    directions: dict[Pair, ActiveFault]


class LinkFaults:
    """The faults of all links, each under a label. `OUTSIDE` in a direction stands for all clients, who share a rate limit."""

    def __init__(self, simulation: World, log: FaultLog) -> None:
        self._simulation = simulation
        self._log = log
        self.active: dict[str, LaidFault] = {}
        self._laid: dict[str, LaidFault] = {}
        """The same, with those that have ended."""
        self._shapers: dict[Pair, Shaper] = {}

    def begin(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, what: str) -> None:
        """`what`: the links in words, for reports. Raises ClusterError if the label is in use."""
        if label in self.active:
            raise ClusterError(f"fault {label!r} is already active; `heal` it first")
        self.active[label] = self._laid[label] = LaidFault(self._log.begin(kind, {"links": what}), {})
        self._log.note(kind, label=label, pairs=[list(pair) for pair in pairs])
        self.extend(label, pairs, keys)

    def extend(self, label: str, pairs: Sequence[Pair], keys: FaultKeys) -> None:
        """Lay an active fault on further directions."""
        fault, now_us = self.active[label], self._simulation.timeline.now
        for pair in dict.fromkeys(pairs):
            running = fault.directions[pair] = ActiveFault(self._simulation, fault.record)
            if cuts_links(fault.record.kind):
                for link in self._simulation.network.between(*pair):
                    link.cut(running)
            else:
                direction = ShapedDirection(shaper=self._shaper(pair), label=label, rng=running.rng, now_us=now_us)
                shaping.BEGIN[fault.record.kind](direction, keys)
                self._shape_links(pair)

    def heal(self, label: str) -> None:
        """Raises ClusterError if no fault with this label is active."""
        if label not in self.active:
            raise ClusterError(f"no fault {label!r} is active; active faults: {', '.join(self.active) or 'none'}")
        fault = self.active.pop(label)
        for pair, running in fault.directions.items():
            if cuts_links(fault.record.kind):
                for link in self._simulation.network.between(*pair):
                    link.mend(running)
            else:
                self._shape_links(pair, plan_again=self._shaper(pair).lift(label))
        self._log.end(fault.record, sum(sum(running.effects.values()) for running in fault.directions.values()))
        self._log.note("heal", label=label, **asdict(self.effects(label)))

    def effects(self, label: str) -> LinkEffects:
        """Returns the numbers of messages that a fault has dropped and delayed, even if it has ended."""
        total: Counter[str] = Counter()
        rows: list[dict[str, str | int]] = []
        directions = self._laid[label].directions if label in self._laid else {}
        for (sender, receiver), running in directions.items():
            found = {f"{what}_messages": running.effects[what] for what in ("dropped", "delayed") if running.effects[what]}
            if found:
                rows.append({"sender": sender, "receiver": receiver, **found})
            total.update(found)
        return LinkEffects(dict(total), rows)

    def _shaper(self, pair: Pair) -> Shaper:
        if pair not in self._shapers:
            self._shapers[pair] = Shaper(lambda label, _: self._laid[label].directions[pair].took_effect("delayed"))
        return self._shapers[pair]

    def _shape_links(self, pair: Pair, plan_again: bool = False) -> None:
        sender, receiver = pair
        for link in self._simulation.network.between(sender, receiver):
            link.shape(self._shaper(pair), self._shaper((receiver, sender)), plan_again)
