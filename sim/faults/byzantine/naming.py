"""Parses and checks texts such as `2:equivocate,n4:slow-leader`, which say which nodes are Byzantine and how they behave."""

from collections.abc import Mapping, Sequence

from consensus.core import NodeId
from node.io.config import plugins
from node.io.config.abilities import NEEDS_BYZANTINE
from node.io.config.config import BFT, RAFT
from node.io.config.plugins import PluginError
from node.io.schema import suggest
from sim.faults.byzantine.base import ByzantineStrategy
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.general import FORGERS, GENERAL


class ByzantineSetupError(ValueError):
    """These nodes cannot be Byzantine in this way. The text says why, and what is allowed."""


def strategies_of(protocol: str) -> Mapping[str, type[ByzantineStrategy]]:
    """Returns the strategies that a Byzantine node can have with this protocol, by name. A plugin has the general ones and its
    own. Raises PluginError."""
    if not plugins.is_plugin(protocol):
        return STRATEGIES
    found = {kind.name: kind for kind in GENERAL}
    for kind in plugins.protocol(protocol).strategies:
        if not (isinstance(kind, type) and issubclass(kind, ByzantineStrategy)):
            raise PluginError(f"protocol {protocol!r}: `strategies` must list subclasses of ByzantineStrategy, but has {kind!r}")
        if kind.name == ByzantineStrategy.name or kind.name in found:
            raise PluginError(
                f"protocol {protocol!r}: give the strategy {kind.__name__} a `name` of its own; these are taken: "
                f"{', '.join([ByzantineStrategy.name, *found])}"
            )
        found[kind.name] = kind
    return {kind.name: kind for kind in (*GENERAL, *FORGERS)} | found


def strategy_name(text: str, protocol: str = BFT) -> str:
    """Returns the name of a strategy; hyphens may replace spaces. Raises ByzantineSetupError if the protocol has none of that
    name."""
    known = strategies_of(protocol)
    name = text if text in known else text.strip().replace("-", " ")
    if name not in known:
        raise ByzantineSetupError(f"no strategy {text!r}; {suggest(name, known)}")
    return name


def parse(text: str, nodes: Sequence[NodeId], protocol: str = BFT) -> dict[NodeId, str]:
    """Parse `NODE:STRATEGY[,NODE:STRATEGY...]` into strategies by node. A node is given by name or by number, starting with 1.
    `none` means that no node is Byzantine. Raises ByzantineSetupError."""
    found: dict[NodeId, str] = {}
    if text.strip() == "none":
        return found
    for part in text.split(","):
        who, colon, how = part.strip().partition(":")
        if not colon or not who:
            raise ByzantineSetupError(f"{part!r}: write NODE:STRATEGY, such as 2:equivocate; several with commas between")
        number = int(who) if who.isascii() and who.isdigit() else 0
        node = nodes[number - 1] if 1 <= number <= len(nodes) else who
        if node not in nodes:
            raise ByzantineSetupError(f"{part!r}: there is no node {who!r}; there are: {', '.join(nodes)}")
        if node in found:
            raise ByzantineSetupError(
                f"{part!r}: {node} is named twice; a node has only one strategy (`whimsical` alternates between several)"
            )
        found[node] = strategy_name(how, protocol)
    return found


def check(byzantine: Mapping[NodeId, str], nodes: Sequence[NodeId], lie: int | None, protocol: str | None) -> None:
    """Check that these nodes may be Byzantine. `lie`: how many Byzantine nodes the cluster tolerates; None if its protocol
    tolerates none. `protocol`: whose strategies they must have; None leaves these unchecked. Raises ByzantineSetupError."""
    if not byzantine:
        return
    if lie is None:
        name = "Raft" if protocol == RAFT else protocol or "this protocol"
        raise ByzantineSetupError(f"{name} does not tolerate Byzantine nodes; use --protocol bft, {NEEDS_BYZANTINE}")
    for node, strategy in byzantine.items():
        if node not in nodes:
            raise ByzantineSetupError(f"there is no node {node!r}; there are: {', '.join(nodes)}")
        if protocol is not None:
            strategy_name(strategy, protocol)
    if len(byzantine) > lie:
        raise ByzantineSetupError(
            f"{len(byzantine)} Byzantine nodes ({', '.join(byzantine)}) among {len(nodes)}: this cluster tolerates {lie}. "
            f"A cluster of 3f + 1 nodes tolerates f; one of n nodes that also works with only n - s of them tolerates n - 2s - 1"
        )
