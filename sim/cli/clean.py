"""The command `ridethrough clean`."""

import json

import click

from node.io.terminal import echo
from sim.cli.command_line import print_json_error
lazy from sim.foreign import janitor
lazy from sim.local.network import namespaces
lazy from sim.local.network.links import LinksError


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def clean(as_json: bool) -> None:
    """Remove the network namespaces and temporary folders that your killed runs have left behind.

    Runs that are still going on are not touched, and neither are the folders of runs and clusters. Mounts, loop devices and
    disk images need no cleaning, because they end with their run. The exit code is 2 if something could not be removed."""
    removed, stuck = ([str(folder) for folder in folders] for folders in janitor.clean())
    problems = [f"cannot remove {folder}" for folder in stuck]
    try:
        removed += namespaces.clean()
    except LinksError as error:
        problems.append(f"cannot remove {', '.join(namespaces.leftovers())}: {error.problem}")
    if as_json and problems:
        print_json_error("; ".join(problems), 2, removed=removed)
    elif as_json:
        echo(json.dumps({"removed": removed}))
    elif removed or not problems:
        echo("\n".join(f"removed {name}" for name in removed) or "nothing was left behind")
    for problem in problems:
        echo(f"clean: {problem}", err=True)
    if problems:
        raise SystemExit(2)
