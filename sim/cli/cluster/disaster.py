"""Commands for backups, and for a cluster that has lost nodes for good: `backup`, `recover`."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import click

from node.admin.errors import ClusterError
from sim.cli.cluster.options import common, say, wants_json, warn
from sim.local import disaster
from sim.local.folder import layout
from sim.local.local_cluster import shape_of
from sim.local.supervisor.control import Control


@click.command()
@click.argument("target", type=click.Path(path_type=Path), metavar="NEW_FOLDER")
@common
def backup(target: Path, folder: Path) -> dict[str, Any]:
    """Write the cluster's state to a new folder. The cluster may be running.

    `recover` makes a new cluster from it. Raft only."""
    about = disaster.backup(folder, target)
    command = f"`recover {shlex.quote(str(target))} NEW_FOLDER`"
    say(f"{target}: the state after log entry {about['index']}; make a cluster of it with {command}")
    return about


@click.command()
@click.argument("source", type=click.Path(path_type=Path))
@click.argument("place", type=click.Path(path_type=Path), metavar="NEW_FOLDER")
@click.option("--nodes", type=int, help="Number of nodes of the new cluster  [default: 5]")
@click.option("--domains", type=int, help="Number of its power domains  [default: 3]")
@click.option("--unsafe", is_flag=True, help="Go on although acknowledged writes may be lost.")
@click.option("--yes", is_flag=True, help="Do not ask for consent.")
@common
def recover(
    source: Path, place: Path, nodes: int | None, domains: int | None, unsafe: bool, yes: bool, folder: Path
) -> dict[str, Any]:
    """Create a new cluster with the state of SOURCE: a backup, or the folder of a stopped cluster.

    If less than a majority of the disks can still be read, some acknowledged writes may be lost. The command then lists what is
    left, and needs --unsafe and your consent. SOURCE is not changed.

    The new cluster has the settings of the old one. Warnings name what it cannot keep."""
    if Control(source).running:
        down = f"`down --folder {shlex.quote(str(source))}`"
        raise ClusterError(f"{source}: the cluster is running; stop it with {down}, or the new one would lack its next writes")
    found = disaster.survey(source)
    for node, index in found.found.items():
        say(f"{node}: readable, up to log entry {index}")
    for node, reason in found.lost.items():
        say(f"{node}: LOST: {reason}")
    entry = found.state.applied_index
    if not found.complete:
        disks = len(found.lost) + len(found.found)
        words = (
            f"{len(found.lost)} of {disks} disks are lost, a majority of the voters. The newest log that is left is that of "
            f"{found.source}, up to entry {entry}. All writes after it are lost, even if they were acknowledged"
        )
        if not unsafe:
            raise ClusterError(f"{words}. Try to repair a disk first; to go on with what is left, add --unsafe")
        say(f"{words}.")
        if not yes and (wants_json() or not click.confirm("Create a new cluster from what is left?")):
            raise ClusterError("nothing was changed, because you did not consent; to consent in advance, add --unsafe --yes")
    count, places = shape_of(nodes, domains, "raft")
    made = disaster.recover(found, place, count, places)
    _, not_kept = disaster.settings_for(found, places)
    warn([*(f"not kept: {text}" for text in not_kept), *layout.warnings(made)])
    say(f"{place}: a new cluster with the state after entry {entry}, from {found.source}. Start it with `up`")
    return {
        "folder": str(made.folder), "cluster": made.cluster, "index": entry, "from": found.source, "complete": found.complete,
        "readable": found.found, "lost": found.lost, "not_kept": not_kept,
    }  # fmt: skip
