"""Commands that change the members of a running cluster: `members`, `add`, `remove`, `replace`, `promote`."""

import shlex
from pathlib import Path

import click

from consensus.raft.membership import MAX_VOTES
from node.admin.deployment import files as deployment
from node.admin.errors import ClusterError
from node.admin.members.changes import WAIT_SECONDS
from node.admin.members.deployed import Invitation, invite, refreshed
from node.admin.members.rejoining import Instructions, instructions
from sim.cli.cluster.options import common, hint, say, warn
from sim.cli.command_line import TimeLimit
from sim.local import members as changes
from sim.local import rejoining, results
from sim.scenario.scenario import MAX_NODES
from sim.script.local_cluster import LocalCluster

_WAIT = click.option(
    "--wait", type=TimeLimit(0), default=WAIT_SECONDS, show_default=True, help="Maximum number of seconds for each step."
)
_DOMAIN = click.option("--domain", help="Power domain of the new node.  [default: the one with the fewest nodes]")
_HOST = click.option(
    "--host", metavar="ADDRESS=DOMAIN", help="The new node's host and power domain, for a cluster that `deploy` has made."
)


@click.command()
@common
def members(folder: Path) -> results.Members:
    """Show the members of the cluster, and how many of them may fail."""
    result = LocalCluster(folder).members()
    for text in result.members:
        say(f"{text}{'  leads' if text.partition(' ')[0] == result.leader else ''}")
    if result.spare is None and result.leader is not None:
        hint("The leader cannot tell yet how many members may fail. Ask again in a few seconds.")
    elif result.spare is None or result.spare < 0:
        hint("Nothing can be written: too few of the members that vote are up. `status` shows which are down or behind.")
    elif result.spare == 0:
        say("Writes will stop if one more member fails. `status` shows which are down or behind.")
    else:
        say(f"Writes can survive the failure of {result.spare} more of the members. `status` shows which are up.")
    return result


@click.command()
@click.option("--count", type=click.IntRange(1, MAX_NODES), default=1, show_default=True, help="How many nodes to add.")
@_DOMAIN
@click.option("--learner", is_flag=True, help="Add a learner, which receives the log but does not vote until you `promote` it.")
@click.option(
    "--witness", is_flag=True, help="Add a witness, which votes and stores the log, but never leads and answers no queries."
)
@click.option("--votes", type=click.IntRange(1, MAX_VOTES), default=1, show_default=True, help="How many votes the node has.")
@_HOST
@_WAIT
@common
def add(
    folder: Path, count: int, domain: str | None, learner: bool, witness: bool, votes: int, host: str | None, wait: float
) -> results.MemberAdded | Invitation:
    """Add a new node to the running cluster. It votes once it has caught up.

    A BFT cluster adds all --count nodes in one change, by default in domains of which it can lose any one.

    If the command was interrupted, repeating it finishes it, and adds no second node."""
    if host is not None:
        if count > 1:
            raise ClusterError("--count does not work with --host; run the command once for each host")
        if witness:
            raise ClusterError("--witness does not work with --host; write `witness = true` in the node's config.toml instead")
        return _invite(folder, host, None, learner, votes)
    result = LocalCluster(folder).add(
        domain, learner=learner, witness=witness, votes=votes, count=count, wait=wait, progress=hint
    )
    say(f"{result.node} is a member." if count == 1 else f"The members are {', '.join(result.names)}.")
    warn(changes.warnings(folder, result.members))
    return result


@click.command()
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True, help="The names of nodes, such as n1.")
@_WAIT
@common
def remove(folder: Path, nodes: tuple[str, ...], wait: float) -> results.MemberRemoved:
    """Remove each NODE from the running cluster. The nodes may have failed already. Their folders stay.

    A local BFT cluster removes them all in one change."""
    result = LocalCluster(folder).remove(*nodes, wait=wait, progress=hint)
    warn(changes.warnings(folder, result.members))
    return result


@click.command()
@click.argument("node", help="The name of a node, such as n1.")
@click.option("--domain", help="Power domain of the new node.  [default: that of NODE]")
@click.option("--new-key", is_flag=True, help="With BFT: the key of NODE is lost or stolen, so a new member takes its place.")
@_HOST
@_WAIT
@common
def replace(
    folder: Path, node: str, domain: str | None, new_key: bool, host: str | None, wait: float
) -> results.MemberReplaced | Invitation | Instructions:
    """Replace NODE, whose disk or machine is lost, by a new node with another name.

    In a BFT cluster, NODE keeps its name and key, unless you give --new-key. It sets its old files aside, and fetches the state
    from the other members. If its disk was restored from a copy, you must also run this command before NODE starts."""
    if not new_key and rejoining.can_rejoin(folder):
        return _rejoin(folder, node, domain, host, wait)
    if host is not None:
        return _invite(folder, host, node)
    result = LocalCluster(folder).replace(node, domain, new_key=new_key, wait=wait, progress=hint)
    say(f"{result.node} has taken the place of {node}.")
    warn(changes.warnings(folder, result.members))
    return result


@click.command()
@click.argument("node", help="The name of a node, such as n1.")
@_WAIT
@common
def promote(folder: Path, node: str, wait: float) -> results.Members:
    """Give a vote to NODE, which was added with `add --learner`."""
    result = LocalCluster(folder).promote(node, wait=wait, progress=hint)
    say(f"{node} votes.")
    warn(changes.warnings(folder, result.members))
    return result


def _rejoin(folder: Path, node: str, domain: str | None, host: str | None, wait: float) -> results.MemberReplaced | Instructions:
    if host is not None or domain is not None:
        raise ClusterError(
            "a BFT member rejoins under its own name, at its own address; leave out --host and --domain, or add --new-key"
        )
    deployed = deployment.load(folder)
    if deployed is None:
        result = LocalCluster(folder).replace(node, wait=wait, progress=hint)
        say(f"{node} has rejoined, and signs again.")
        return result
    steps = instructions(refreshed(deployed), node)
    say(f"The other members can let {node} rejoin. Nothing has changed yet. Run {steps['where']}:")
    for command in steps["commands"]:
        say(f"  {command}")
    hint("With systemd, a host that has lost more than the node's data needs the node's folder, and install.py --declare-lost.")
    return steps


def _invite(folder: Path, host: str, replaced: str | None, learner: bool = False, votes: int = 1) -> Invitation:
    return invite(folder, host, replaced, learner, votes, lambda result: _announce(folder, replaced, result), hint)


def _announce(folder: Path, replaced: str | None, result: Invitation) -> None:
    node = result["node"]
    if result["joined"]:
        say(f"{node} runs, and has joined already.")
    else:
        say(f"{node} joins as soon as it runs. Copy its folder to its host, and start it there as its README.txt says:")
        say(f"  cd {shlex.quote(str(folder))} && {result['copy']}")
        if result["replaces_witness"]:
            hint(f"{replaced} is a witness. If {node} is to be one, too, first add `witness = true` to its config.toml.")
    say(f"When it runs, delete {result['folder']}/data here, so that no node ever starts with this empty journal again.")
    if replaced is not None:
        hint(f"Then it takes the place of {replaced}; `members` shows when. Then `remove {replaced}` revokes its certificate.")
    if result["joined"] or not rejoining.can_rejoin(folder):
        hint(f"{changes.hand_out_again(folder)}.")
    else:
        say("The members wait for a day, or until they restart. Repeat this command to renew the request.")
        say(f"Also repeat it when {node} has joined, which updates this folder and those of the clients.")
    warn(result["warnings"])
