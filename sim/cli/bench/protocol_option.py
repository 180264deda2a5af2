"""The option `--protocol` of the benchmarks."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from consensus.raft.membership import MAX_MEMBERS
from node.io.config.config import PROTOCOLS, RAFT
from node.io.config.plugins import PluginError, is_plugin
from sim.bench import plugins
from sim.bench.loads import Load
from sim.cli.bench.output import fail


def protocols_option[F: Callable[..., Any]](*default: str) -> Callable[[F], F]:
    """Returns the option. The command gets `protocols`, each once."""
    return click.option(
        "--protocol", "protocols", multiple=True, default=default, show_default=True, callback=_split, metavar="NAMES",
        help="Protocols to measure, separated by commas: raft, bft, or your own as module:Class. May be repeated.",
    )  # fmt: skip


def _split(ctx: click.Context, param: click.Parameter, values: Sequence[str]) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(name.strip() for value in values for name in value.split(",") if name.strip()))
    for name in names:
        if name not in PROTOCOLS and not is_plugin(name):
            raise click.BadParameter(f"{name!r} is not one of {', '.join(PROTOCOLS)}; give your own as module:Class")
    return names


def check_protocol(system: str, nodes: int, as_json: bool, loads: Sequence[Load] = ()) -> None:
    """Exit with 2, before a long measurement, if a protocol cannot be loaded, or cannot take these nodes or loads."""
    if system == RAFT and nodes > MAX_MEMBERS:
        # Only `wan` gets here, because the option --nodes of the other benchmarks has a lower limit.
        fail(2, f"Raft can have at most {MAX_MEMBERS} members, not {nodes}; name fewer --regions, or use --protocol bft", as_json)
    try:
        plugins.check(system, nodes, loads)
    except PluginError as error:
        fail(2, str(error), as_json)
