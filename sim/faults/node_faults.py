"""The faults that a running node can have. Real and virtual clusters follow the same rules, with the same errors
and events.

A node can have all of them at once, but each only once. They end with its process.
"""

from collections.abc import Container, Mapping
from typing import Any

from node.admin.errors import ClusterError
from sim.faults.catalogue import IN_SCENARIOS
from sim.faults.fault_keys import FaultKeys


class NoProcess(ClusterError):
    """A fault cannot begin or end, because its node does not run."""


def in_order(active: Container[str]) -> list[str]:
    """Return the kinds of a node's active faults in a fixed order."""
    return [kind for kind in IN_SCENARIOS if kind in active]


def require_inactive(node: str, kind: str, active: Container[str]) -> None:
    """Raises ClusterError if the node has this fault already."""
    if kind in active:
        advice = f"`resume {node}`" if kind == "pause" else "end that fault"
        raise ClusterError(f"node {node} is already {IN_SCENARIOS[kind].state}; {advice} first")


def require_active(node: str, kind: str, active: Container[str], *, running: bool) -> None:
    """Raises ClusterError unless the node has this fault."""
    if not running:
        raise NoProcess(f"node {node} is not {IN_SCENARIOS[kind].state}; it is not running")
    if kind not in active:
        raise ClusterError(f"node {node} is not {IN_SCENARIOS[kind].state}")


def first_event(kind: str, keys: FaultKeys) -> tuple[str, dict[str, Any]]:
    """Return the name of the event with which a fault begins, and its fields besides the node."""
    if kind == "slow_disk":  # stored runs have this spelling, which is older than the kind
        return "hang", {"delay_us": keys.sync_delay_us}
    return kind, keys.given_keys()


def kind_begun_by(event: Mapping[str, Any]) -> str:
    """Return the kind of the fault that begins with an event. For any other event, this is its name."""
    return "slow_disk" if event["event"] == "hang" and "delay_us" in event else str(event["event"])


def last_event(kind: str) -> str:
    """Return the name of the event with which a fault ends."""
    return IN_SCENARIOS[kind].end_event or f"un{kind}"
