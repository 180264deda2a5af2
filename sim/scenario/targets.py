"""Chooses the targets of a fault at the moment when it begins: network links, a process or a power domain (nodes with a common
power supply).

Simulated and real clusters use the same functions. The results depend only on the given random number generator and on the state
of the cluster at that moment. So a fault affects the same links in a simulated and in a real cluster, if both have the same
leader.
"""

from __future__ import annotations

import random
from collections.abc import Container, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from consensus.bft.committee import CommitteeError
from sim.faults import shapes

if TYPE_CHECKING:
    from sim.scenario.planned_faults import FaultPlan
    from sim.scenario.scenario import PowerCut


ALL: Final = "all"
"""Used in place of a domain's name in a cut: all domains at once."""


class Undrawable(Exception):
    """No target can be chosen in the current state of the cluster. The text says why."""


def deal(nodes: int, domains: int) -> dict[str, str]:
    """Returns node -> domain. Deals the nodes n1, n2... to the domains A, B... in order: of 5 nodes in 3 domains, n1 and n2 are
    in A, n3 and n4 in B, and n5 in C."""
    share, extra = divmod(nodes, domains)
    sizes = [share + (1 if place < extra else 0) for place in range(domains)]
    names = [chr(ord("A") + place) for place, size in enumerate(sizes) for _ in range(size)]
    return {f"n{number}": name for number, name in enumerate(names, 1)}


def committee_counts(nodes: int, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Returns how many nodes of a BFT cluster may fail, and how many of those may be Byzantine (send false messages). Without
    `stop`, (nodes - 1) / 3 may fail, rounded down. Without `lie`, all of those may be Byzantine, but at most (nodes - 1) / 3.
    Raises CommitteeError if no node would be left."""
    most = (nodes - 1) // 3
    stop = most if stop is None else stop
    if stop >= nodes:
        raise CommitteeError(
            f"{stop} of {nodes} nodes may stop: none would be left to order the log. Of {nodes}, {most} may fail if all "
            f"of those may be Byzantine, and {(nodes - 1) // 2} if none may"
        )
    return stop, min(most, stop) if lie is None else lie


def stream(seed: int, number: int) -> random.Random:
    """Returns the random number generator for the fault with this number. Each fault has its own, so its targets do not depend on
    how many random numbers the others use."""
    return random.Random(f"{seed}/fault/{number}")


def new_record(number: int, fault: FaultPlan, leader: str | None, quorum: bool | None = None) -> dict[str, Any]:
    """Returns the initial record of a fault in a run's folder (the keys are in docs/reference/run-folder.md). `quorum`: whether a
    quorum remains during the fault. If it is None, a majority counts as a quorum (`FaultPlan.quorum`)."""
    return {
        "number": number,
        "label": f"fault {number}",
        "kind": fault.kind,
        "what": fault.what,
        "leader": leader,
        "node": None,
        "pairs": [],
        "progress": fault.progress and (fault.quorum if quorum is None else quorum),
        "until_us": None,
        "bit": False,
        "counts": {},
        "by_direction": [],
    }


def directions(fault: FaultPlan, domains: Mapping[str, str], leader: str | None, rng: random.Random) -> list[shapes.Pair]:
    """Returns the links that a fault affects, as pairs (sender, receiver). `domains`: node -> domain, in the order of the nodes.
    Raises Undrawable if the fault needs a leader and there is none."""
    nodes = list(domains)
    if fault.shape:
        return shapes.grudge(fault.shape, shapes.Setting(nodes, leader, domains), rng)
    if not fault.pairs:
        return [(a, b) for a in nodes for b in nodes if a != b]
    found = []
    for words in fault.pairs:
        if leader is None and "leader" in words:
            raise Undrawable(f"there is no leader, so the fault {words} cannot be injected")
        sender, receiver = (leader or "" if end == "leader" else end for end in words.split(">"))
        if sender != receiver:
            found.append((sender, receiver))
    return found


def victim(fault: FaultPlan, nodes: Sequence[str], leader: str | None, rng: random.Random) -> str:
    """Returns the node that a fault of a process affects. `nodes`: those that `follower` and `any` may mean. Raises Undrawable if
    the fault affects the leader or one of them, and there is none."""
    if fault.node == "leader":
        if leader is None:
            raise Undrawable(f"there is no leader, so the fault {fault.kind} cannot be injected")
        return leader
    if fault.node not in ("follower", "any"):
        return fault.node
    found = [node for node in nodes if fault.node == "any" or node != leader]
    if not found:
        wanted = "follower" if fault.node == "follower" else "node"
        raise Undrawable(f"there is no {wanted} that runs, so the fault {fault.kind} cannot be injected")
    return rng.choice(found)


def domain_to_cut(
    cut: PowerCut,
    domains: Sequence[str],
    leading: str | None,
    dark: Container[str],
    touched: Container[str],
    spared: Container[str] = (),
) -> str:
    """Returns the domain that a cut affects. `leading`: the leader's domain. `dark`: domains without power. `touched`: domains
    that were cut before. `spared`: domains that are never chosen for a cut of an `untouched` domain. Raises Undrawable if no
    domain fits."""
    if cut.domain == "leader":
        if leading is None:
            raise Undrawable("there is no leader, so its domain cannot be cut")
        return leading
    if cut.domain == "untouched":
        lit = [name for name in domains if name not in dark and name not in spared]
        if not lit:
            raise Undrawable("no domain has power, so none can be cut")
        fresh = [name for name in lit if name not in touched] or lit
        return sorted(fresh, key=lambda name: name == leading)[0]
    if cut.domain not in domains:
        raise Undrawable(f"the scenario cuts {cut.domain!r}; domains are {', '.join(domains)}")
    return cut.domain
