"""Chooses the targets of a fault at the moment when it begins: network links, a process or a power domain.

Simulated and real clusters use the same functions. The results depend only on the given random number generator and on the state
of the cluster at that moment. So a fault affects the same links in a simulated and in a real cluster, if both have the same
leader.
"""

import random
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import dataclass

from node.io.config import plugins
from node.io.config.plugins import ProtocolDescription
from sim.check.records import TOOK_EFFECT, OpenFaultRecord
from sim.faults import shapes
from sim.scenario.tables import LEADER_DOMAIN, OTHERS, PowerCut, ScenarioFault, group_size, nodes_named


class NoTarget(Exception):
    """No target can be chosen in the current state of the cluster. The text says why."""


def stream(seed: int, number: int) -> random.Random:
    """Returns the random number generator for the fault with this number. Each fault has its own, so its targets do not depend on
    how many random numbers the others use."""
    return random.Random(f"{seed}/fault/{number}")


def new_record(number: int, fault: ScenarioFault, leader: str | None) -> OpenFaultRecord:
    """Returns the initial record of a fault in a run's folder (the keys are in docs/reference/run-folder.md)."""
    return {
        "number": number,
        "label": f"fault {number}",
        "kind": fault.kind,
        "what": fault.what,
        "leader": leader,
        "node": None,
        "pairs": [],
        "progress": fault.progress,
        "at_us": None,
        "until_us": None,
        TOOK_EFFECT: False,
        "counts": {},
        "by_direction": [],
    }


def directions(fault: ScenarioFault, domains: Mapping[str, str], leader: str | None, rng: random.Random) -> list[shapes.Pair]:
    """Returns the links that a fault affects, as pairs (sender, receiver). `domains`: node -> domain, in the order of the nodes.
    Raises NoTarget if the fault needs a leader and there is none."""
    nodes = list(domains)
    if fault.shape:
        return shapes.grudge(fault.shape, shapes.Setting(nodes, leader, domains), rng)
    if not fault.pairs:
        return [(a, b) for a in nodes for b in nodes if a != b]
    found = []
    for pair in fault.pairs:
        ends = pair.split(">")
        if leader is None and {"leader", LEADER_DOMAIN}.intersection(ends):
            raise NoTarget(f"there is no leader, so the fault {pair} cannot be injected")
        senders, receivers = (_endpoints(end, domains, leader) for end in ends)
        if senders == [OTHERS]:
            senders = [node for node in nodes if node not in receivers]
        if receivers == [OTHERS]:
            receivers = [node for node in nodes if node not in senders]
        found += [(sender, receiver) for sender in senders for receiver in receivers if sender != receiver]
    return list(dict.fromkeys(found))


def _endpoints(word: str, domains: Mapping[str, str], leader: str | None) -> list[str]:
    """Returns the nodes that a word names. A word that names none, such as `outside`, stands for itself."""
    if leader is not None and word == "leader":
        return [leader]
    if leader is not None and word == LEADER_DOMAIN:
        return nodes_named(domains[leader], domains)
    return nodes_named(word, domains) or [word]


@dataclass(slots=True, frozen=True, kw_only=True)
class Candidates:
    """The nodes at the moment when a fault of a process or a disk begins."""

    domain_of: Mapping[str, str]
    members: int
    """How many of them are members."""
    running: Sequence[str]
    """The members that have power and their files."""
    taken: Container[str] = ()
    """Those that have another fault of their process or disk."""
    leader: str | None = None
    byzantine: Sequence[str] = ()


def victims(fault: ScenarioFault, nodes: Candidates, rng: random.Random) -> list[str]:
    """Returns the nodes that a fault of a process or a disk affects. Raises NoTarget if there is none."""
    if fault.node in ("leader", LEADER_DOMAIN):
        if nodes.leader is None:
            raise NoTarget(f"there is no leader, so the fault {fault.kind} cannot be injected")
        named = _endpoints(fault.node, nodes.domain_of, nodes.leader)
    else:
        named = list(nodes.byzantine) if fault.node == "byzantine" else nodes_named(fault.node, nodes.domain_of)
    if named:
        if free := [node for node in named if node not in nodes.taken]:
            return free
        raise NoTarget(f"another fault has taken {', '.join(named)}, so the fault {fault.kind} cannot be injected")
    free = [node for node in nodes.running if node not in nodes.taken]
    found = [node for node in free if fault.node != "follower" or node != nodes.leader]
    if not found:
        wanted = "follower" if fault.node == "follower" else "node"
        raise NoTarget(f"there is no {wanted} that runs, so the fault {fault.kind} cannot be injected")
    count = min(group_size(fault.node, nodes.members), len(found))
    return [rng.choice(found)] if count == 1 else sorted(rng.sample(found, count), key=found.index)


def domain_to_cut(
    cut: PowerCut,
    domains: Sequence[str],
    leading: str | None,
    dark: Container[str],
    touched: Container[str],
    spared: Container[str] = (),
) -> str:
    """Returns the domain that a cut affects. `leading`: the leader's domain. `dark`: domains without power. `touched`: domains
    that were cut before. `spared`: domains that are never chosen for a cut of an `untouched` domain. Raises NoTarget if no
    domain fits."""
    if cut.domain == "leader":
        if leading is None:
            raise NoTarget("there is no leader, so its domain cannot be cut")
        return leading
    if cut.domain == "untouched":
        lit = [name for name in domains if name not in dark and name not in spared]
        if not lit:
            raise NoTarget("no domain has power, so none can be cut")
        fresh = [name for name in lit if name not in touched] or lit
        return sorted(fresh, key=lambda name: name == leading)[0]
    if cut.domain not in domains:
        raise NoTarget(f"the scenario cuts {cut.domain!r}; domains are {', '.join(domains)}")
    return cut.domain


def stopped_by_partition(protocol: ProtocolDescription, nodes: Sequence[str], cut: Collection[shapes.Pair]) -> str:
    """Returns why the protocol cannot make progress during a partition, or an empty string if it can. `cut`: the pairs (sender,
    receiver) that cannot communicate. The protocol needs a group of nodes that all hear each other: a quorum that contains the
    nodes which the protocol always needs (`ProtocolDescription.vital`)."""
    apart = {pair for one, other in cut for pair in ((one, other), (other, one))}
    vital = plugins.in_order(nodes)[: protocol.vital]
    for one in vital:
        for other in vital:
            if (one, other) in apart:
                return f"the protocol needs {one} and {other}, which cannot hear each other"
    rest = [node for node in nodes if node not in vital and not any((node, one) in apart for one in vital)]
    group, quorum = len(vital) + shapes.largest_clique(rest, apart), protocol.quorum(len(nodes))
    among = f", among them {', '.join(vital)}," if vital else ""
    return f"the protocol needs {quorum} nodes{among} that hear each other, and {group} do" if group < quorum else ""
