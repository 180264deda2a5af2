"""The commands `move-leader` and `switch-leaders`."""

from pathlib import Path

import click

from node.admin.members import leadership
from sim.cli.cluster.options import common, say
from sim.cli.command_line import TimeLimit
from sim.local import results
from sim.script import leaders
from sim.script.local_cluster import LocalCluster


@click.command("move-leader")
@click.argument("node", help="The name of a node, such as n1.")
@click.option("--wait", type=TimeLimit(0), default=leadership.WAIT_SECONDS, show_default=True, help="Maximum number of seconds.")
@common
def move_leader(folder: Path, node: str, wait: float) -> results.LeaderMoved:
    """Make NODE the leader of a running Raft cluster.

    The choice has no time limit, and outranks `priority`. It ends with the next election: when NODE fails, is restarted, runs on
    battery, or is replaced because it is slow.
    """
    result = LocalCluster(folder).move_leader(node, wait=wait)
    say(f"{node} leads term {result.term}. It stays the leader until it fails, stops, runs on battery or becomes slow.")
    return result


@click.command("switch-leaders")
@click.option("--wait", type=TimeLimit(0), default=60.0, show_default=True, help="Maximum number of seconds for each step.")
@common
def switch_leaders(folder: Path, wait: float) -> leaders.LeadersSwitched:
    """Let the power domains of a running BFT cluster take turns as leaders, as those of new clusters do.

    All nodes must be running. They are restarted one after the other. The switch cannot be undone.
    """
    result = leaders.switch_leaders(LocalCluster(folder), wait, say)
    say("The power domains take turns as leaders.")
    return result
