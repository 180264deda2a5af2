"""`ridethrough cluster`: the list of its commands."""

from typing import Final

import click

from sim import invocation
from sim.cli.cluster import errors
from sim.cli.groups import Entry, TaskGroup

SECTIONS: Final = {
    "Start and stop": (
        Entry("up", "sim.cli.cluster.start_stop", "Start a cluster, and create it first if there is none."),
        Entry("down", "sim.cli.cluster.start_stop", "Stop the whole cluster."),
        Entry("init", "sim.cli.cluster.start_stop", "Create a cluster's folder without starting it."),
    ),
    "Watch and check": (
        Entry("status", "sim.cli.cluster.status", "Show each node's power, role and progress, and any alarms."),
        Entry("top", "sim.cli.cluster.dashboard", "Show the cluster live in the terminal."),
        Entry("dashboard", "sim.cli.cluster.dashboard", "Show the cluster live on a web page, with switches."),
        Entry("logs", "sim.cli.cluster.logs", "Show what the nodes have printed."),
        Entry("verify", "sim.cli.cluster.logs", "Check the logs on the nodes' disks, or a finality proof."),
    ),
    "Cut the power": (
        Entry("cut", "sim.cli.cluster.faults", "Cut a domain's power, so that unsynced data can be lost."),
        Entry("restore", "sim.cli.cluster.faults", "Restore the power of a domain, and start its nodes."),
        Entry("battery", "sim.cli.cluster.faults", "Tell a domain that it runs on battery power."),
    ),
    "Cut the network": (
        Entry("partition", "sim.cli.cluster.network", "Cut the links between groups of nodes."),
        Entry("heal", "sim.cli.cluster.network", "End all partitions."),
        Entry("silence", "sim.cli.cluster.network", "Cut a domain off from all other nodes and all clients."),
        Entry("unsilence", "sim.cli.cluster.network", "Reconnect a domain after `silence`."),
    ),
    "Crash or stop one node": (
        Entry("kill", "sim.cli.cluster.faults", "Kill a node's process, while its machine keeps its power."),
        Entry("stop", "sim.cli.cluster.faults", "Shut a node down in an orderly way."),
        Entry("start", "sim.cli.cluster.faults", "Start a node that was stopped or killed."),
    ),
    "Change the members": (
        Entry("members", "sim.cli.cluster.members", "Show the members, and how many of them may fail."),
        Entry("add", "sim.cli.cluster.members", "Add a node to the running cluster."),
        Entry("remove", "sim.cli.cluster.members", "Remove a node from the running cluster."),
        Entry("replace", "sim.cli.cluster.members", "Replace a node whose disk or machine is lost."),
        Entry("promote", "sim.cli.cluster.members", "Give a vote to a node that was added as a learner."),
    ),
    "Deploy and maintain": (
        Entry("deploy", "sim.cli.cluster.admin", "Create the files of a cluster for systemd or Kubernetes."),
        Entry("keys", "sim.cli.cluster.operators", "Create your keys for a BFT cluster with several operators."),
        Entry("committee", "sim.cli.cluster.operators", "Make or show the list of members of such a cluster."),
        Entry("consent", "sim.cli.cluster.operators", "Consent to the next members of such a cluster."),
        Entry("certificates", "sim.cli.cluster.admin", "List, renew or revoke certificates."),
        Entry("move-leader", "sim.cli.cluster.leaders", "Make a node the leader of a Raft cluster."),
        Entry("switch-leaders", "sim.cli.cluster.leaders", "Switch an older BFT cluster to the new order of leaders."),
        Entry("backup", "sim.cli.cluster.admin", "Write the cluster's state to a new folder."),
        Entry("recover", "sim.cli.cluster.admin", "Create a cluster from a backup or the remaining disks."),
    ),
}
LINUX_ONLY: Final = (
    "up", "down", "dashboard", "cut", "restore", "battery", "partition", "heal", "silence", "unsilence", "kill", "stop", "start",
)  # fmt: skip


@click.group("cluster", cls=TaskGroup, sections=SECTIONS, linux_only=LINUX_ONLY)
def main() -> None:
    """Run a cluster of real node processes on this machine, cut its power or its network, and check its data. You can also
    deploy a cluster to other machines.

    The nodes are spread over power domains named A, B, C and so on. A power domain is a group of nodes that lose power
    together. To train and query the cluster's ranking model, use `ridethrough model`.

    The exit code is 0 on success, 1 if a check or an operation failed, 2 for bad input, and 3 if the cluster is not running
    or does not answer."""


def start() -> None:
    """Run the command line."""
    errors.run(main, invocation.name("cluster"))
