"""What the commands of `ridethrough cluster` and `model` share: the options --folder and --json, and how they print."""

import functools
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from node.admin.errors import ClusterError
from node.admin.results import JsonResult
from node.io.terminal import echo
from sim import invocation
from sim.cli import model_commands, tables
from sim.cli.cluster import command as cluster
from sim.cli.cluster import local_only
from sim.cli.groups import entries
from sim.local.folder.layout import NotLocal

DEFAULT_FOLDER: Final = "clusters/default"
FOLDER_VARIABLE: Final = "RIDETHROUGH_CLUSTER"


def common(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options --folder and --json. The command receives `folder`, and returns what --json prints."""
    return click.option(
        "--folder",
        "folder",
        type=click.Path(path_type=Path),
        default=DEFAULT_FOLDER,
        envvar=FOLDER_VARIABLE,
        show_default=True,
        show_envvar=True,
        help="The folder that has the cluster's files.",
    )(without_cluster(command))


def without_cluster(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add only the option --json."""

    @click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
    @functools.wraps(command)
    def run(as_json: bool, **options: Any) -> None:
        try:
            result = command(**options)
        except NotLocal as error:
            refusal = local_only.refusal(click.get_current_context().command.name or "", error)
            raise ClusterError(runnable(refusal)) from None
        except ClusterError as error:
            raise ClusterError(runnable(str(error)), error.code) from None
        if as_json and result is not None:
            echo(json.dumps(result.as_json() if isinstance(result, JsonResult) else result))

    return run


def given_options(*parameters: str) -> str:
    """Return the options that the command line has among these parameters of the current command, such as `--host, --port`."""
    context = click.get_current_context()
    given = [name for name in parameters if context.get_parameter_source(name) == ParameterSource.COMMANDLINE]
    return ", ".join(option.opts[0] for option in context.command.params if option.name in given)


def wants_json() -> bool:
    """Whether the current command was called with --json."""
    return bool(click.get_current_context().params["as_json"])


def say(text: str) -> None:
    """Print a text, unless the user wants JSON."""
    if not wants_json():
        echo(text)


def hint(text: str) -> None:
    """Like `say`. Commands in backquotes are completed so that they can be run as they are."""
    say(runnable(text))


def warn(warnings: list[str]) -> None:
    """Print warnings to standard error, unless the user wants JSON."""
    if not wants_json():
        for warning in warnings:
            echo(f"warning: {runnable(warning)}", err=True)


def show(grid: tables.Grid) -> None:
    """Print a table, unless the user wants JSON."""
    if not wants_json():
        tables.show(grid)


def runnable(text: str) -> str:
    """Complete commands in backquotes with the name of the program and, unless it is the default, the folder."""
    context = click.get_current_context()
    folder = context.params.get("place") or context.params.get("folder")
    usual = folder is None or folder == Path(os.environ.get(FOLDER_VARIABLE) or DEFAULT_FOLDER)
    options = () if usual else ("--folder", str(folder))
    return invocation.runnable(text, entries(cluster.SECTIONS), options, model_commands=entries(model_commands.SECTIONS))
