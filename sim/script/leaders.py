"""Switches a local BFT cluster to the schedule of leaders that follows the power domains (`consensus.bft.tuning.switch`)."""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any, TypedDict

from node.admin.errors import FAILED, ClusterError
from node.io.config.abilities import abilities_of
from node.io.config.config import BY_DOMAINS
from sim.local.folder import layout
from sim.local.results import ClusterStatus
from sim.script.local_cluster import LocalCluster


class LeadersSwitched(TypedDict):
    """The result of `switch_leaders`."""

    leaders: str
    restarted: list[str]
    """The nodes that were restarted. Empty if the cluster had switched before."""


def switch_leaders(cluster: LocalCluster, wait_s: float, progress: Callable[[str], None]) -> LeadersSwitched:
    """Let the nodes of a running cluster consent to the switch, by restarting one after the other with the new setting. Then wait
    until all have committed it. `wait_s`: the time limit of each step. May be repeated after a failure. Raises ClusterError."""
    files = layout.load(cluster.folder)
    if not abilities_of(files.protocol).has_leader_schedules:
        raise ClusterError(
            f"{cluster.folder}: only the protocol bft has a schedule of leaders to switch. This cluster runs {files.protocol}, "
            "which chooses its leaders itself; `status` shows the present one"
        )
    status = cluster.status()
    _require_all_running(status)
    if files.leaders != BY_DOMAINS:
        layout.write_configs(dataclasses.replace(files, leaders=BY_DOMAINS))
    restarted = []
    if not _has_switched(status):
        for node in status.nodes:
            progress(f"Restarting {node}.")
            cluster.stop(node)
            cluster.start(node, wait=wait_s)
            cluster.wait_caught_up(timeout=wait_s)
            restarted.append(node)
        cluster.wait_for(_has_switched, timeout=wait_s, what="all nodes to commit the switch")
    return {"leaders": BY_DOMAINS, "restarted": restarted}


def _require_all_running(status: ClusterStatus) -> None:
    silent = [name for name, node in status.nodes.items() if node.status is None]
    if silent:
        raise ClusterError(f"the switch needs every member, but there is no answer from {', '.join(silent)}; start them", FAILED)


def _has_switched(status: ClusterStatus) -> bool:
    return all(_facts(status, name).get("leaders") == BY_DOMAINS for name in status.nodes)


def _facts(status: ClusterStatus, node: str) -> Mapping[str, Any]:
    """Return what the node's core says about itself; nothing if the node did not answer."""
    answer = status.nodes[node].status
    facts = None if answer is None else answer.fields.get("facts")
    return facts if isinstance(facts, Mapping) else {}
