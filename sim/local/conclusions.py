"""What follows from the statuses of a cluster's nodes, whether they are real or simulated."""

from dataclasses import replace

from node.admin.results import ModelUsage
from node.admin.statuses import lags, leader_among
from node.io.monitoring.alarms import raised_by
from node.replica.status import is_follower
from sim.faults.catalogue import cuts_links
from sim.local.results import ClusterStatus


def with_conclusions(status: ClusterStatus, protocol: str, stop: int, *, in_turn: bool) -> ClusterStatus:
    """Add what follows from the nodes' answers: their lags, the leader (`leader_in`), the alarms and the model's usage."""
    answers = {name: node.reported for name, node in status.nodes.items()}
    lag = lags({name: answer for name, answer in answers.items() if answer is not None})
    return replace(
        status,
        nodes={name: replace(node, lag=lag.get(name)) for name, node in status.nodes.items()},
        leader=leader_in(status, protocol, stop, in_turn=in_turn),
        alarms=raised_by(answers),
        model=ModelUsage.newest(answers),
    )


def leader_in(status: ClusterStatus, protocol: str, stop: int = 0, *, in_turn: bool = False) -> str | None:
    """Return the leader according to a result of `status`, or None. If members lead `in_turn`, it must reach all but `stop`
    nodes."""
    nodes = status.nodes
    followers = [name for name, node in nodes.items() if node.reported is not None and is_follower(node.reported)]
    partitions = [fault for fault in status.faults.values() if cuts_links(fault.kind)]
    return leader_among(
        {name: node.reported for name, node in nodes.items() if node.reported is not None and name not in followers},
        protocol,
        in_turn=in_turn,
        needed=len(nodes) - len(followers) - stop,
        blocked={frozenset(pair) for fault in partitions for pair in fault.pairs},
        byzantine=[name for name, node in nodes.items() if node.lies],
    )
