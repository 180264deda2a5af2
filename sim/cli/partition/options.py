"""Command-line options shared by all commands that simulate runs, and the `Request` that they produce."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from node.io.config.plugins import PluginError
from sim.cli.partition.native_choice import SWITCH
from sim.explore.own_folder import OwnCode, read_folder
from sim.explore.request import Request
from sim.explore.swarm import Options, usual_nodes

USUAL = Options()
PLAN_VALUES: Final = {
    "protocol",
    "machine",
    "nodes",
    "clients",
    "kinds",
    "without",
    "over_budget",
    "members",
    "oracles",
    "themes",
    "own",
    "plugin_faults",
}
"""Names of the command parameters that determine what may be drawn from a seed."""

Command = Callable[..., Any]


class OwnFolder(click.ParamType[OwnCode]):
    """The value of the option `--own`."""

    name = "folder"

    def convert(self, value: str | OwnCode, param: click.Parameter | None, ctx: click.Context | None) -> OwnCode:
        if isinstance(value, OwnCode):
            return value
        try:
            return read_folder(Path(value))
        except PluginError as error:
            self.fail(str(error), param, ctx)


_PLUGIN_OPTIONS = (
    click.option("--plugin", "plugins", multiple=True, metavar="MODULE", help="Import this module first. May be repeated."),
    click.option("--plugin-fault", "plugin_faults", multiple=True, metavar="MODULE:NAME", help="Add your own kind of fault."),
    click.option(
        "--on-crash", type=click.Choice(["stop", "go-on"]), default="stop", show_default=True,
        help="If a node raises an exception, `stop` ends the run, and `go-on` ends only that node's process.",
    ),
    click.option("--project-client", is_flag=True, help="Use the real client in all seeds, not only a few. It is slower."),
    # `sim.cli.partition.native_choice` reads this option before anything else is imported. It is declared here so that click
    # accepts it.
    click.option(SWITCH, is_flag=True, expose_value=False, help="Run the simulator as plain Python, without compiling it."),
)  # fmt: skip

_PLAN_OPTIONS = (
    click.option("--protocol", default=USUAL.protocol, show_default=True, metavar="raft|bft|MODULE:CLASS", help="What to test."),
    click.option(
        "--machine", metavar="mixed|kv|ranking|MODULE:CLASS",
        help="State machine to replicate. With mixed, a third of the seeds run the ranking model, and the rest run kv.  "
        "[default: mixed, but kv with code of your own or --project-client]",
    ),
    click.option("--nodes", type=click.IntRange(1, 31), help="Number of nodes.  [default: 5, or 4 to 7 if Byzantine]"),
    click.option("--clients", default=USUAL.clients, show_default=True, type=click.IntRange(1, 64), help="Number of clients."),
    click.option("--fault", "kinds", multiple=True, metavar="KIND", help="Use only this kind of fault. May be repeated."),
    click.option("--without", multiple=True, metavar="KIND", help="Leave out this kind of fault. May be repeated."),
    click.option("--over-budget", is_flag=True, help="Damage more nodes than the protocol promises to survive."),
    click.option("--members", is_flag=True, help="Change the members in every run, and not only in some."),
    click.option("--oracle", "oracles", multiple=True, metavar="MODULE:CLASS", help="Add your own check to every run."),
    click.option(
        "--theme", "themes", multiple=True, metavar="MODULE:NAME",
        help="Let this function choose the faults (see sim.faults.themes.Theme). If repeated, each seed uses one of them.",
    ),
    click.option(
        "--own", type=OwnFolder(), default=OwnCode(), metavar="FOLDER",
        help="Use every oracle, kind of fault and theme that the modules of this folder define.",
    ),
)  # fmt: skip


def plan_options(command: Command) -> Command:
    """Add the options that determine which plan is drawn from a seed, and those for plugins, to a command."""
    for option in reversed((*_PLAN_OPTIONS, *_PLUGIN_OPTIONS)):
        command = option(command)
    return command


def request(
    protocol: str,
    machine: str | None,
    nodes: int | None,
    clients: int,
    kinds: tuple[str, ...],
    without: tuple[str, ...],
    over_budget: bool,
    members: bool,
    oracles: tuple[str, ...],
    themes: tuple[str, ...],
    own: OwnCode,
    plugins: tuple[str, ...],
    plugin_faults: tuple[str, ...],
    on_crash: str,
    project_client: bool,
) -> Request:
    """Returns the `Request` for these values of the options that `plan_options` adds."""
    options = Options(
        protocol=protocol,
        nodes=nodes or usual_nodes(protocol),
        clients=clients,
        kinds=kinds,
        without=without,
        over_budget=over_budget,
        members=members,
        oracles=oracles + own.oracles,
        themes=themes + own.themes,
    )
    asked = Request(
        options,
        plugins=plugins,
        faults=plugin_faults + own.faults,
        on_crash=on_crash.replace("-", "_"),
        project_client=project_client,
        exact_nodes=nodes == usual_nodes(protocol),
    )
    return asked.with_machine(machine)
