"""Draws the cuts and faults of a drill from a seed. The result is an ordinary scenario.

A schedule has two episodes, with a calm between them. The cuts and faults of an episode overlap. With another program, whose
time-outs nobody knows, a third episode takes one node away for a long time.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from sim.faults.catalogue import ALL_IN_SCENARIOS
from sim.faults.entry import Drawn, InScenarios
from sim.faults.fault_keys import TRUNCATE
from sim.scenario.tables import ALL, Scenario, ScenarioError, group_size

type Values = dict[str, Any]
"""The keys and tables of a scenario's file, or the keys of one table."""

CUT: Final = "cut"
DRAWN: Final = {name: kind.drawn for name, kind in ALL_IN_SCENARIOS.items() if isinstance(kind.drawn, Drawn)}
"""The kinds that can be drawn, and how."""
EPISODES: Final = 2
FIRST_S: Final = 2.0
CALM_S: Final = 4.0
"""Between two episodes: enough for processes to start."""
FAILOVER_S: Final = 60.0
LONG_S: Final = (12, 12, 18, 33)
"""The lengths of the third episode. They lie a little above the usual time-outs of 5, 10, 15 and 30 s."""
ATTEMPTS: Final = 40
"""How often a cut or fault is drawn again if the scenario cannot have it."""

_SHAPES_AT_LEADER: Final = ("leader",) * 6 + ("leader:in", "leader:out", "leader-bridge", "leader-link")
_SHAPES: Final = ("one", "random-halves", "everyone")
_SHAPES_OF_FIVE: Final = ("bridge", "majorities-ring")
"""With fewer nodes, these may cut only links between followers, which carry nothing."""


@dataclass(slots=True, frozen=True)
class Event:
    """A table of [[cuts]] or [[faults]]."""

    keys: Mapping[str, Any]

    @property
    def kind(self) -> str:
        """`CUT`, or the kind of the fault."""
        return str(self.keys.get("kind", CUT))

    @property
    def entry(self) -> InScenarios:
        """What the catalogue says about its kind."""
        return ALL_IN_SCENARIOS[self.kind]

    @property
    def at_s(self) -> float:
        """When it begins."""
        return float(self.keys["at_s"])

    @property
    def length_s(self) -> float:
        """How long it lasts."""
        return float(self.keys["dark_s" if self.kind == CUT else "for_s"])

    @property
    def end_s(self) -> float:
        """When it ends."""
        return self.at_s + self.length_s

    @property
    def target(self) -> str:
        """What it hits."""
        if pairs := self.keys.get("pairs"):
            return str(pairs[0].partition(">")[0])  # only the links of one node are drawn as pairs
        return str(self.keys.get("domain") or self.keys.get("shape") or self.keys.get("node") or "all links")

    def __str__(self) -> str:
        variant = f" ({self.keys['variant']})" if "variant" in self.keys else ""
        return f"{self.kind} {self.target}{variant} at {self.at_s:g} s for {self.length_s:g} s"


def with_events(base: Values, events: Sequence[Event]) -> Values:
    """Returns a scenario with these cuts and faults, instead of its own."""
    values = {key: value for key, value in base.items() if key not in ("cuts", "faults")}
    for event in sorted(events, key=lambda event: event.at_s):
        values.setdefault("cuts" if event.kind == CUT else "faults", []).append(dict(event.keys))
    return values


def events_of(values: Values) -> list[Event]:
    """Returns the cuts and faults of a scenario, in the order of time."""
    return sorted(map(Event, [*values.get("cuts", ()), *values.get("faults", ())]), key=lambda event: event.at_s)


class Drawer:
    """Draws one schedule."""

    def __init__(
        self, base: Values, kinds: Sequence[str], rng: Random, accept: Callable[[Values], Scenario], *, own: bool
    ) -> None:
        """`base`: the cluster and its load. `accept` returns the scenario as it will run, or raises ScenarioError if that is not
        possible. `own`: whether the nodes run Ridethrough."""
        self._base, self._kinds, self._rng, self._accept, self._own = base, kinds, rng, accept, own
        self._scenario = accept(base)
        self._events: list[Event] = []
        self._refusal = ""

    def draw(self, turn: int = 0) -> Values:
        """Returns the scenario. `turn` chooses the node of the third episode, so that a few seeds in a row have all nodes. Raises
        ScenarioError if none of the kinds is possible."""
        at_s = FIRST_S
        for _ in range(EPISODES):
            episode: list[Event] = []
            for _ in range(self._rng.choice((1, 2, 2, 3))):
                self._add_to(episode, at_s)
            at_s = max((event.end_s + CALM_S for event in episode), default=at_s)
        if not self._events:
            raise ScenarioError(f"no fault of the kinds {', '.join(self._kinds)} is possible: {self._refusal}")
        nodes = self._scenario.cluster.node_names
        if not self._own and len(nodes) > 1:
            self._add_long_absence(nodes[turn % len(nodes)], at_s)
        return with_events(self._base, self._events)

    def _add_long_absence(self, node: str, at_s: float) -> None:
        shape, length_s = self._scenario.cluster, self._rng.choice(LONG_S)
        links = [pair for other in shape.node_names if other != node for pair in (f"{node}>{other}", f"{other}>{node}")]
        ways: dict[str, Values] = {
            "partition": {"for_s": length_s, "kind": "partition", "pairs": links},
            "pause": {"for_s": length_s, "kind": "pause", "node": node},
            "kill": {"for_s": length_s, "kind": "kill", "node": node},
            CUT: {"dark_s": length_s, "domain": shape.domain_of[node]},
        }
        kinds = [kind for kind in ways if kind in self._kinds]
        # Mostly a partition, because a node that goes on by itself can do most harm.
        if self._rng.random() < 1 / 3:
            self._rng.shuffle(kinds)
        for kind in kinds:
            event = Event({"at_s": round(at_s, 1), **ways[kind], "after_recovery": True, "wait_for_failover_s": FAILOVER_S})
            with contextlib.suppress(ScenarioError):
                self._accept(with_events(self._base, [*self._events, event]))
                self._events.append(event)
                return

    def _add_to(self, episode: list[Event], begin_s: float) -> None:
        rng = self._rng
        for _ in range(ATTEMPTS):
            (kind,) = rng.choices(self._kinds, [DRAWN[kind].weight for kind in self._kinds])
            last = episode[-1] if episode else None
            at_s = begin_s if last is None else last.at_s + max(0.2, rng.uniform(0.1, 0.7) * last.length_s)
            keys = self._cut(first=last is None) if kind == CUT else self._fault(ALL_IN_SCENARIOS[kind], first=last is None)
            if last is None and self._events and not self._own:
                keys["after_recovery"] = True  # another program may need much longer than the calm lasts
            event = Event({"at_s": round(at_s, 1), **keys})
            if not self._can_do_harm(event, episode):
                continue
            try:
                self._accept(with_events(self._base, [*self._events, event]))
            except ScenarioError as error:
                self._refusal = str(error)
                continue
            episode.append(event)
            self._events.append(event)
            return

    def _can_do_harm(self, event: Event, episode: Sequence[Event]) -> bool:
        """A cut or fault without an effect would make the run void."""
        kind, nodes = event.entry, self._scenario.cluster.nodes
        if event.kind == CUT:
            return not any(other.kind == CUT for other in episode)
        if kind.destroys and any(other.entry.destroys for other in self._events):
            return False  # to repair one node, the others must be intact
        if kind.hits_links and any(other.kind == event.kind and event.at_s < other.end_s for other in self._events):
            return False  # it would only add to the other one
        if kind.holds_up_syncs and episode:
            return False  # an earlier fault may keep all writes from its node
        stopped = sum(self._count_of(other) for other in episode if other.entry.harm == "stops")
        if kind.hits_links:
            return 2 * stopped < nodes  # it acts only on traffic
        hindered = sum(other.entry.hits_nodes and other.entry.harm != "stops" for other in episode)
        return stopped + hindered < nodes  # a node must be left for it

    def _count_of(self, event: Event) -> int:
        """Returns how many nodes an event stops at most."""
        shape = self._scenario.cluster
        if event.target == ALL:
            return shape.nodes
        if event.kind == CUT or event.target in shape.domain_of.values():
            return max(shape.placement, default=-(-shape.nodes // shape.domains))
        return group_size(event.target, shape.nodes)

    def _cut(self, first: bool) -> Values:
        rng = self._rng
        domain = rng.choice((ALL, ALL, "leader", "untouched") if first else (ALL, "untouched"))
        keys: Values = {"dark_s": round(rng.uniform(0.3, 4), 1), "domain": domain}
        if not first:
            keys["after_recovery"] = False
        # A trap needs a write, which an earlier fault may prevent.
        if first and self._own and rng.random() < 0.5:
            keys["trap"] = True
        return keys | self._failover(domain)

    def _fault(self, kind: InScenarios, first: bool) -> Values:
        rng = self._rng
        # Only a fault that is longer than the limit shows whether writes go on.
        limit_s = self._scenario.require.max_progress_ms / 1000
        is_long = rng.random() < 0.7 or "max_progress_ms" in self._scenario.stated
        keys: Values = {"for_s": round(limit_s + rng.uniform(0.5, 2) if is_long else rng.uniform(1, 2), 1), "kind": kind.name}
        if kind.harm == "cuts":
            # During another fault there may be no leader.
            shapes = [*_SHAPES, *_SHAPES_OF_FIVE * (self._scenario.cluster.nodes >= 5), *_SHAPES_AT_LEADER * first]
            keys["shape"] = rng.choice(shapes)
        if kind.hits_nodes:
            keys["node"] = rng.choice(self._nodes_for(kind, first))
        keys |= {key: rng.choice(values) for key, values in DRAWN[kind.name].choices.items()}
        if "variant" in kind.keys and not self._own:
            keys["variant"] = rng.choice(("flip", TRUNCATE))  # our own nodes take only flipped bits
        if kind.can_force_failover:
            keys |= self._failover(keys.get("shape") or keys["node"])
        return keys

    def _nodes_for(self, kind: InScenarios, first: bool) -> list[str]:
        targets = ["any", *["leader"] * first]
        if kind.destroys and not self._own:
            targets.append("minority")
        if kind.can_force_failover:
            targets += ["minority", "majority", *[ALL] * first]
            if first:  # later, their nodes may have no power
                targets.append(self._rng.choice(list(self._scenario.cluster.domain_of.values())))
                targets += ["byzantine"] * bool(self._scenario.liars)
        return targets

    def _failover(self, target: str) -> Values:
        """A fault that ends before the other nodes notice it would test no failover."""
        return {"wait_for_failover_s": FAILOVER_S} if target == "leader" else {}
