"""Rules for the parameters of faults. With them a schedule that was edited by hand is checked before it runs."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from node.io import schema
from node.io.schema import Check, Whole, shown
from sim.faults import shapes
from sim.faults.fault import MAX_US, Params, Topology

MIN_PACE_US: Final = 100
"""The shortest interval in microseconds for repeated actions. Shorter intervals would leave the simulation no time for anything
else."""


@dataclass(slots=True, frozen=True)
class Rule:
    """The rule for one parameter. `wrong(value, params, topology)` returns what is wrong with the value, or an empty string.
    `params`: all parameters of the fault. `topology`: the cluster; if it is None, `wrong` does not check whether the named nodes
    and places of the power tree exist. `needed`: whether the parameter is required. `fitted(value, nodes)` adapts the value to a
    smaller cluster, and `nodes` is the size of that cluster. `fitted` is None if the value does not depend on the number of
    nodes."""

    wrong: Callable[[Any, Params, Topology | None], str]
    needed: bool = True
    fitted: Callable[[Any, int], Any] | None = None
    meaning: str = ""
    """What the parameter says, for the reference page. Empty if its name says enough."""


Rules = Mapping[str, Rule]


def plain(check: Check) -> Rule:
    """Returns a rule that checks only the value itself."""
    return Rule(lambda value, params, topology: check(value))


def required(rule: Rule, meaning: str) -> Rule:
    """Returns the same rule for a parameter with this meaning."""
    return replace(rule, meaning=meaning)


def optional(rule: Rule, meaning: str = "") -> Rule:
    """Returns the same rule for a parameter that may be omitted."""
    return replace(rule, needed=False, meaning=meaning)


SHARE: Final = plain(schema.SHARE)
FLAG: Final = plain(schema.flag)
WAIT: Final = plain(Whole(0, MAX_US))
"""Microseconds from 0 to `MAX_US`. Only for waits that may be 0 without causing an endless loop; for others, see `PACE`."""
PACE: Final = plain(Whole(MIN_PACE_US, MAX_US))
"""Microseconds between actions that repeat without end. At least `MIN_PACE_US`."""


def whole(low: int, high: int) -> Rule:
    """Returns a rule for an integer from `low` to `high`."""
    return plain(Whole(low, high))


def one_of(*allowed: str) -> Rule:
    """Returns a rule for one of the given texts."""
    return plain(schema.one_of(*allowed))


def _pace_or_zero(value: Any) -> str:
    if type(value) is int and (value == 0 or MIN_PACE_US <= value <= MAX_US):
        return ""
    return f"{shown(value)} is neither 0 nor an integer from {MIN_PACE_US:,} to {MAX_US:,}"


PACE_OR_ZERO: Final = plain(_pace_or_zero)
"""Microseconds between actions that repeat without end, or 0 for a single action."""


def _shape(value: Any) -> str:
    if type(value) is not str:
        return f"{shown(value)} is not the name of a shape"
    try:
        shapes.parse(value)
    except shapes.ShapeError as error:
        return str(error)
    return ""


SHAPE: Final = plain(_shape)
"""The name of a partition shape, optionally with a direction."""
LINKS: Final = plain(lambda value: "" if value in ("all", "clients") else _shape(value))
"""`all`, `clients`, or a partition shape, which stands for the links that it would cut."""


def _at_most_high(value: Any, params: Params, topology: Topology | None) -> str:
    high = params.get("high", 0)
    wrong = Whole(0, MAX_US)(value)
    return wrong or (f"{value:,} is above high, {high:,}" if type(high) is int and value > high else "")


LOW: Final = Rule(_at_most_high)
"""The lower end of a range of microseconds. The parameter `high` is its upper end."""


def _node(expected: str, numbers: bool, names: bool, leader: bool) -> Rule:
    """Returns a rule for a node. `numbers`, `names`, `leader`: which ways to name a node are allowed. `expected` says the same in
    words, for error texts."""

    def wrong(value: Any, params: Params, topology: Topology | None) -> str:
        nodes = topology.nodes if topology else None
        if type(value) is int and numbers and value >= 0 and (nodes is None or value < len(nodes)):
            return ""
        if type(value) is str and ((leader and value == "leader") or (names and (nodes is None or value in nodes))):
            return ""
        known = f"; the nodes are {', '.join(nodes)}" if nodes else ""
        return f"{shown(value)} is not {expected}{known}"

    return Rule(wrong, fitted=lambda value, nodes: value % nodes if type(value) is int else value)


NUMBER: Final = _node("the number of a node, from 0", numbers=True, names=False, leader=False)
NAME: Final = _node("the name of a node", numbers=False, names=True, leader=False)
NUMBER_OR_LEADER: Final = _node("the number of a node, from 0, or 'leader'", numbers=True, names=False, leader=True)
NODE: Final = _node("the name of a node, its number, from 0, or 'leader'", numbers=True, names=True, leader=True)


def _place(value: Any, params: Params, topology: Topology | None) -> str:
    if type(value) is not str:
        return f"{shown(value)} is not a place"
    if value == "leader" or topology is None or value in topology.places or value in topology.nodes:
        return ""
    known = ", ".join((*topology.places, *topology.nodes))
    return f"{shown(value)} is not a place of the power tree, a node or 'leader'; known: {known}"


PLACE: Final = Rule(_place)


def _by_node(check: Check, expected: str) -> Rule:
    """Returns a rule for a list with at most one value for each node. `expected` describes the list in error texts."""

    def wrong(value: Any, params: Params, topology: Topology | None) -> str:
        if not isinstance(value, list):
            return f"{shown(value)} is not {expected}"
        if topology is not None and len(value) > len(topology.nodes):
            return f"{len(value)} values for {len(topology.nodes)} nodes"
        return next((f"[{place}]: {wrong}" for place, one in enumerate(value) if (wrong := check(one))), "")

    return Rule(wrong, fitted=lambda value, nodes: value[:nodes] if isinstance(value, list) else value)


RATES_OF_CLOCKS: Final = _by_node(Whole(-900_000, 900_000), "a list with the error of each node's clock in parts per million")


def first_error(rules: Rules, params: Params, topology: Topology | None) -> str:
    """Check the parameters of a fault. `topology`: see `Rule`. Returns the first error, with the name of the parameter, or an
    empty string."""
    for name, value in params.items():
        if name not in rules:
            known = f"known: {', '.join(rules)}" if rules else "this kind has no parameters"
            return f"params: unknown {shown(name)}; {known}"
        wrong = rules[name].wrong(value, params, topology)
        if wrong:
            return f"params.{name}: {wrong}"
    missing = [name for name, rule in rules.items() if rule.needed and name not in params]
    return f"params: {missing[0]!r} is missing" if missing else ""
