"""Commands that cut and restore the network of a cluster: `partition`, `heal`, `silence` and `unsilence`."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import click

from node.admin.errors import ClusterError
from node.wording import counted
from sim.cli.cluster.options import common, hint, say
from sim.local import results
from sim.script.local_cluster import LocalCluster


def describe_partition(pairs: Iterable[Sequence[str]]) -> str:
    """Return the blocked directions (sender, receiver) in words, such as "n1, n2 cannot reach n3; n3 cannot reach n1, n2"."""
    receivers_of: dict[str, list[str]] = {}
    for sender, receiver in pairs:
        receivers_of.setdefault(sender, []).append(receiver)
    senders_to: dict[str, list[str]] = {}
    for sender, receivers in receivers_of.items():
        senders_to.setdefault(", ".join(receivers), []).append(sender)
    return "; ".join(f"{', '.join(senders)} cannot reach {receivers}" for receivers, senders in senders_to.items())


def _names_in(group: str) -> list[str]:
    names = [name.strip() for name in group.split(",")]
    if not all(names):
        raise ClusterError(f"the group {group!r} has an empty name; write commas within a group and spaces between: n1,n2 n3")
    return names


@click.command()
@click.argument(
    "groups",
    nargs=-1,
    required=True,
    metavar="GROUP...",
    help="Groups of nodes or power domains. Separate the members of a group with commas, as in n1,n2.",
)
@click.option(
    "--one-way",
    is_flag=True,
    help="Cut each link in one direction only: drop what a group sends to the groups that come after it.",
)
@common
def partition(groups: tuple[str, ...], one_way: bool, folder: Path) -> results.LinksAffected:
    """Cut the links between groups of nodes, until `heal`.

    The nodes that you do not name form the last group. Clients still reach every node. Earlier partitions stay in force.

    \b
    partition n1           isolates n1
    partition A            separates domain A from the others
    partition n1,n2 n3,n4  leaves n5 of five nodes as a third group"""
    result = LocalCluster(folder).partition(*map(_names_in, groups), one_way=one_way)
    hint(f"partition: {describe_partition(result.pairs)}. `heal` ends it")
    return result


@click.command()
@common
def heal(folder: Path) -> dict[str, Any]:
    """End all partitions. A domain that `silence` has cut off needs `unsilence` instead."""
    healed = LocalCluster(folder).heal_partitions()
    if healed:
        dropped_bytes = sum(one.dropped_bytes for one in healed)
        say(f"{counted(len(healed), 'partition')} healed; {dropped_bytes:,} bytes were dropped")
    else:
        say("there is no partition")
    return {"healed": [one.as_json() for one in healed]}


@click.command()
@click.argument("domain", help="A power domain, such as A.")
@common
def silence(domain: str, folder: Path) -> results.SilenceResult:
    """Cut a domain off from the network. Its power stays on."""
    result = LocalCluster(folder).silence(domain)
    hint(f"domain {domain} is cut off from the network; `unsilence {domain}` reconnects it")
    return result


@click.command()
@click.argument("domain", help="A power domain, such as A.")
@common
def unsilence(domain: str, folder: Path) -> results.UnsilenceResult:
    """Reconnect a domain that `silence` has cut off."""
    result = LocalCluster(folder).unsilence(domain)
    say(f"domain {domain} is connected again")
    return result
