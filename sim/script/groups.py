"""Finds the nodes and links that a script names. All functions raise ClusterError for an unknown name or an empty group."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations, permutations, product
from typing import Final

from node.admin.errors import ClusterError
from node.io.config.plugins import in_order
from sim.faults.shapes import Pair
from sim.scenario.tables import ALL, OUTSIDE

CLIENTS: Final = "clients"
"""Stands for all clients, at one end of links. The name that scenarios use, `outside`, works too."""

Group = str | Iterable[str]
"""A node, a domain, `all` for all nodes, or a list of these."""
type Domains = Mapping[str, Sequence[str]]
"""Power domain -> its nodes."""


def domain_of(domains: Domains, node: object) -> str:
    """Return a node's power domain."""
    for domain, nodes in domains.items():
        if node in nodes:
            return domain
    raise ClusterError(f"there is no node {node!r}; there are: {', '.join(_all_nodes(domains))}")


def nodes_in(domains: Domains, group: Group) -> list[str]:
    """Return the nodes of a group."""
    nodes = _ends_in(domains, group)
    if not nodes or OUTSIDE in nodes:
        raise ClusterError(f"{group!r}: give a node, a domain, or a list of these")
    return nodes


def between(domains: Domains, a: Group | None, b: Group | None, one_way: bool) -> list[Pair]:
    """Return the pairs of sender and receiver between two groups. A group that is None stands for all nodes that the other
    does not have, or for all nodes if the other has them all."""
    senders = [] if a is None else _ends_in(domains, a)
    receivers = [] if b is None else _ends_in(domains, b)
    rest = [node for node in _all_nodes(domains) if node not in (*senders, *receivers)]
    rest = rest or _all_nodes(domains)
    if a is None:
        senders = rest
    if b is None:
        receivers = rest
    pairs = list(product(senders, receivers))
    if not one_way:
        pairs += [(receiver, sender) for sender, receiver in pairs]
    links = [(sender, receiver) for sender, receiver in dict.fromkeys(pairs) if sender != receiver]
    if not links:
        other_end = "the other nodes" if b is None else repr(b)
        raise ClusterError(f"there is no link between {a!r} and {other_end}; name both ends")
    return links


def across(domains: Domains, groups: Sequence[Group], one_way: bool) -> list[Pair]:
    """Return the pairs of sender and receiver that a partition cuts. The nodes that no group names form the last group."""
    if len(groups) == 1 and _is_list_of_lists(groups[0]):
        raise ClusterError("a list of lists would be one group; give each group as an argument, as in partition(*groups)")
    sides = [_ends_in(domains, group) for group in groups]
    named = [*side for side in sides]
    if twice := sorted({node for node in named if named.count(node) > 1}):
        raise ClusterError(
            f"a node can be in one group only; named twice: {', '.join(twice)}. A script cuts single links with disconnect()"
        )
    if rest := [node for node in _all_nodes(domains) if node not in named]:
        sides.append(rest)
    if len(sides) == 1 and named:
        raise ClusterError("a partition needs two or more groups, but this one has all nodes; name only those of one side")
    if len(sides) < 2 or not all(sides):
        raise ClusterError("a partition needs two or more groups, none of them empty, such as partition(['n1', 'n2'])")
    directed = combinations(sides, 2) if one_way else permutations(sides, 2)
    return [*product(senders, receivers) for senders, receivers in directed]


def _is_list_of_lists(group: object) -> bool:
    return isinstance(group, list | tuple) and len(group) > 1 and all(isinstance(part, list | tuple | set) for part in group)


def _all_nodes(domains: Domains) -> list[str]:
    return in_order([*nodes for nodes in domains.values()])


def _ends_in(domains: Domains, group: object) -> list[str]:
    """Return the nodes of a group, and `OUTSIDE` if it names the clients."""
    if isinstance(group, set | frozenset):
        group = sorted(group, key=str)  # the order of a set differs between processes, and a run must repeat
    if isinstance(group, Iterable) and not isinstance(group, str):
        return list(dict.fromkeys(end for part in group for end in _ends_in(domains, part)))
    if found := [node for domain, nodes in domains.items() for node in nodes if group in (node, domain, ALL)]:
        return found
    if group in (CLIENTS, OUTSIDE):
        return [OUTSIDE]
    if callable(group):
        raise ClusterError(f"{group!r} is no node or domain; a fault of messages takes a class or a function as when=...")
    known = ", ".join([*_all_nodes(domains), *domains])
    raise ClusterError(f"there is no node or domain {group!r}; there are: {known}. A script can also name {CLIENTS!r}")
