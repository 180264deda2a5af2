"""The kinds of faults that the simulator can carry out: those of `sim.faults.catalogue`, and those of plugins."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from sim.faults.catalogue import IN_PLANS, not_in_plans
from sim.faults.fault import Fault, FaultError, Topology
from sim.faults.rules import first_error
from sim.virtual.faults import (
    byzantine,
    clocks,
    committee,
    disks,
    leadership,
    links,
    load,
    members,
    older_disk,
    out_of_reach,
    power,
    slowdown,
)
from sim.virtual.faults.aimed import adversary
from sim.virtual.faults.kind import Kind

_BUILT_IN: Final = {
    kind.name: kind
    for module in (
        adversary, byzantine, clocks, committee, disks, leadership, links, load, members, older_disk, out_of_reach, power,
        slowdown,
    )
    for kind in module.KINDS
}  # fmt: skip
KINDS: Final[dict[str, Kind]] = {name: _BUILT_IN[name] for name in IN_PLANS}
SHIPPED: Final = frozenset(KINDS)
"""Names of the built-in kinds."""


def enter(kind: Kind) -> None:
    """Add a kind of fault to `KINDS`. Raises FaultError if another kind has the same name."""
    if kind.name in KINDS and KINDS[kind.name] is not kind:
        raise FaultError(f"there is a fault {kind.name!r} already")
    KINDS[kind.name] = kind


def check(schedule: Sequence[Fault], topology: Topology | None = None) -> None:
    """Raise FaultError, with the position of the mistake, if a schedule contains an unknown kind or invalid parameters.
    `topology`: the cluster; if it is None, the names of nodes and of places in the power supply are not checked."""
    for place, fault in enumerate(schedule):
        if fault.kind not in KINDS:
            raise FaultError(f"schedule[{place}].kind: {not_in_plans(fault.kind, KINDS)}")
        rules = KINDS[fault.kind].params
        wrong = "" if rules is None else first_error(rules, fault.params, topology)
        if wrong:
            raise FaultError(f"schedule[{place}].{wrong} (fault #{fault.number}, {fault.kind!r})")


def fitted(schedule: Sequence[Fault], nodes: int) -> tuple[Fault, ...]:
    """Returns the faults, adapted to a smaller cluster that has only `nodes` nodes. A parameter that is the number of a node is
    taken modulo `nodes`, and lists with one value for each node are shortened. Names of nodes are not changed."""
    found = []
    for fault in schedule:
        rules = (KINDS[fault.kind].params if fault.kind in KINDS else None) or {}
        params = dict(fault.params)
        for name, rule in rules.items():
            if rule.fitted is not None and name in params:
                params[name] = rule.fitted(params[name], nodes)
        found.append(replace(fault, params=params))
    return tuple(found)
