"""Scenarios with protocols and state machines that are not part of this project (`node.io.config.plugins`)."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from node.io.config import plugins
from node.io.config.config import MACHINES, PROTOCOLS
from node.io.config.plugins import PluginError, ProtocolDescription
from sim.faults import shapes
from sim.faults.shapes import Pair
from sim.typed_table import ScenarioError, shown

if TYPE_CHECKING:
    from sim.scenario.scenario import ClusterShape, Scenario

ANY_LOAD: Final = 1.0
"""Writes per second that suffice to measure how long a power cut stops them."""


def check_protocol(shape: ClusterShape, where: str) -> None:
    """Check the name of the protocol. If it names a plugin, load the plugin. Raises ScenarioError."""
    if shape.protocol in PROTOCOLS:
        return
    if not plugins.is_plugin(shape.protocol):
        known = f"{', '.join(PROTOCOLS)} or module:Class"
        raise ScenarioError(f"{where}: [cluster] protocol must be one of {known}, not {shown(shape.protocol)}")
    try:
        plugins.check_protocol(shape.protocol, shape.node_names)
    except PluginError as error:
        raise ScenarioError(f"{where}: [cluster] {error}") from None


def check_machine(machine: str, where: str) -> None:
    """Check the name of the state machine. If it names a plugin, load the plugin. Raises ScenarioError."""
    if machine in MACHINES:
        return
    if not plugins.is_plugin(machine):
        known = f"{', '.join(MACHINES)} or module:Class"
        raise ScenarioError(f"{where}: [workload] machine must be one of {known}, not {shown(machine)}")
    try:
        plugins.check_machine(machine)
        plugins.workload(machine)
    except PluginError as error:
        raise ScenarioError(f"{where}: [workload] {error}") from None


def with_machine(scenario: Scenario, machine: str) -> Scenario:
    """Returns the scenario with another state machine. The rest of its table [workload] stays as it is, but at most `ANY_LOAD`
    writes per second are required. Raises ScenarioError if the scenario cannot run with this machine."""
    if machine == scenario.workload.machine:
        return scenario
    if machine == "ranking":
        raise ScenarioError(f"{scenario.name} has a load for another state machine; choose a scenario with a ranking model")
    check_machine(machine, scenario.name)
    if not (scenario.seconds or scenario.faults or scenario.cuts):
        raise ScenarioError(f"{scenario.name} ends with its training data, which only a ranking model uses; give it `seconds`")
    required = scenario.require
    return dataclasses.replace(
        scenario,
        workload=dataclasses.replace(scenario.workload, machine=machine),
        require=dataclasses.replace(required, min_writes_per_s=min(required.min_writes_per_s, ANY_LOAD)),
    )


def plugin_of(shape: ClusterShape) -> ProtocolDescription | None:
    """Returns the description of a cluster's protocol if it is a plugin, else None."""
    return plugins.protocol(shape.protocol) if plugins.is_plugin(shape.protocol) else None


def stopped_by_partition(protocol: ProtocolDescription, nodes: Sequence[str], cut: Collection[Pair]) -> str:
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
