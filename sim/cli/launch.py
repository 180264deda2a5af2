"""Finds the tool that a command line asks for, and runs it. Also has `--help`, `--version` and shell completion of the whole."""

import contextlib
import importlib
import itertools
import os
import signal
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Final

import click
from click.shell_completion import get_completion_class

from node.io.terminal import echo, tolerate_any_text
from node.version import VERSION
from sim import invocation
from sim.cli import command_line
from sim.cli.groups import Entry, TaskGroup, entries, stand_in
lazy from sim import native
lazy from sim.cli.partition.native_choice import choose

SECTIONS: Final = {
    "Run a replicated model": (
        Entry("cluster", "sim.cli.cluster.command", "Start or deploy a cluster, watch it, and cause faults in it."),
        Entry("model", "sim.cli.model.command", "Train, query and manage a cluster's ranking model."),
    ),
    "Test a cluster or a protocol, ours or yours": (
        Entry("drill", "sim.cli.drill.command", "Test a cluster under load with power cuts and network faults."),
        Entry("partition", "sim.cli.partition.command", "Test protocols in thousands of simulated runs with faults."),
    ),
    "Test any program": (
        Entry("crash-test", "sim.cli.crash_test", "Test whether a program's files survive power cuts."),
        Entry("check-history", "sim.cli.check_history", "Check whether a recorded history is linearizable."),
    ),
    "Measure": (Entry("bench", "sim.cli.bench.command", "Measure throughput and failover, and compare protocols."),),
    "Housekeeping": (
        Entry("clean", "sim.cli.clean", "Remove what killed runs have left behind."),
        Entry("completion", "sim.cli.launch", "Print the script for shell completion."),
    ),
}
TOOLS: Final = {name: entry for name, entry in entries(SECTIONS).items() if name in invocation.TOOLS}
"""The module of a tool has the click command `main`. If it also has `start`, that is called instead."""
COMPLETE: Final = "_RIDETHROUGH_COMPLETE"
"""The environment variable through which a shell asks click for completions."""


def _show_version(context: click.Context, option: click.Parameter, is_given: bool) -> None:
    if is_given and not context.resilient_parsing:
        echo(f"ridethrough {VERSION} ({native.kind_of_nodes()})")
        context.exit()


@click.group(cls=TaskGroup, sections=SECTIONS, linux_only=["clean"])
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version, and whether nodes run compiled or interpreted.",
)
def ridethrough() -> None:
    """Run a replicated recommendation model that keeps learning and serving when some of its servers lose power.

    A harness shows that no acknowledged write is lost, by cutting the power and the network of real or simulated nodes. The same
    tools test your own programs and protocols. Here are some commands to begin with:

    \b
    Start a cluster:       ridethrough cluster up
    Roll a model back:     ridethrough model rollback VERSION
    Partition a cluster:   ridethrough cluster partition n1,n2
    A first drill:         ridethrough drill run quick
    Compare protocols:     ridethrough bench protocols
    Crash-test a program:  ridethrough crash-test --system sqlite"""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]), help="The shell that you use.")
def completion(shell: str) -> None:
    """Print the script that lets a shell complete commands and options.

    \b
    bash, zsh:  eval "$(ridethrough completion bash)"
    fish:       ridethrough completion fish | source"""
    kind = get_completion_class(shell)
    assert kind is not None
    echo(kind(ridethrough, {}, invocation.PROGRAM, COMPLETE).source())


def main() -> None:
    """The entry point of `ridethrough`."""
    if sys.argv[1:2] == ["--"]:
        del sys.argv[1]
    if sys.argv[1:] and sys.argv[1] in TOOLS and COMPLETE not in os.environ:
        launch(sys.argv.pop(1))
    else:
        command_line.start(ridethrough, invocation.PROGRAM)


def launch(tool: str) -> None:
    """Run a tool with the arguments in `sys.argv[1:]`, and exit."""
    tolerate_any_text()
    if refusing := stand_in(TOOLS[tool]):
        command_line.start(refusing, invocation.name(tool))
    module = _load(tool, sys.argv[1:])
    if hasattr(module, "start"):
        module.start()
    else:
        command_line.start(module.main, invocation.name(tool))


def _load(tool: str, words: list[str]) -> ModuleType:
    """Import a tool. Compiled modules must be chosen before any of them is imported."""
    if tool == "partition":
        choose(words)
    elif tool == "bench" and _measures_plugin(words):
        native.forgo()
    elif tool == "bench" and words[:1] not in (["sickness"], ["slowness"]):  # their world cannot inherit from a compiled class
        native.use()
    with _ended_by_ctrl_c():
        return importlib.import_module(TOOLS[tool].module)


def _measures_plugin(words: list[str]) -> bool:
    """Whether a benchmark has a user's protocol, as `protocols` has by default. That cannot inherit from compiled classes, so
    all protocols of the run are interpreted, which also keeps the comparison fair."""
    given = [word for before, word in itertools.pairwise(words) if before == "--protocol" or word.startswith("--protocol=")]
    return any(":" in word for word in given) or (words[:1] == ["protocols"] and not given)


@contextlib.contextmanager
def _ended_by_ctrl_c() -> Iterator[None]:
    """Imports take a second or more. If the user presses Ctrl-C meanwhile, the program ends without a traceback."""
    before = signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
