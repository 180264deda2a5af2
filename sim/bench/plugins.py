"""A user's protocol (`module:Class`) in a benchmark: what it must be able to do."""

from collections.abc import Sequence
from random import Random

from consensus.core import Core, CoreAbilities, NodeId
from node.io.config import plugins
from node.io.config.abilities import abilities_of
from node.io.config.plugins import PluginError, is_plugin
from sim.bench.loads import Load
lazy from sim.virtual import subjects


def names(nodes: int) -> tuple[NodeId, ...]:
    return tuple(f"n{number}" for number in range(1, nodes + 1))


def tolerates_byzantine(system: str) -> bool:
    """False for a plugin that cannot be loaded, which `check` reports."""
    try:
        return plugins.protocol(system).byzantine if is_plugin(system) else abilities_of(system).byzantine
    except PluginError:
        return False


def new_cores(spec: str, members: Sequence[NodeId], rng: Random) -> dict[NodeId, Core]:
    """Returns a core for each member. They have not recovered yet. Raises PluginError."""
    found = plugins.protocol(spec)
    make = found.make
    if found.byzantine:
        make = subjects.protocol(spec).make  # with simulated keys
    return {name: make(name, members, Random(rng.getrandbits(60))) for name in members}


def has_own_timeouts(system: str, nodes: int) -> bool:
    """Whether this is a user's protocol whose time-outs a benchmark cannot set. Raises PluginError."""
    return is_plugin(system) and CoreAbilities(new_cores(system, names(nodes), Random(0))["n1"]).timeouts is None


def check(system: str, nodes: int, loads: Sequence[Load] = ()) -> None:
    """Check that a user's protocol can run on so many nodes, and survives what the loads do to them. Other systems pass. Raises
    PluginError."""
    if not is_plugin(system):
        return
    protocol, members = plugins.protocol(system), names(nodes)
    plugins.check_protocol(system, members)
    if any(load.failover for load in loads) and (why := protocol.stopped_without(members, members[:1])):
        raise PluginError(f"{system} cannot fail over: when its leader is killed, {why}; `recovery` measures a restart")
    if any(load.dark for load in loads) and (why := protocol.stopped_without(members, members[1:2])):
        raise PluginError(f"{system} cannot be measured with --dark: with a stopped node, {why}")
