"""The command `ridethrough crash-test`."""

import math
import sys
import time
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from node.io.config import plugins
from node.io.terminal import echo
from sim.cli import command_line
from sim.cli.command_line import Finite, Names
from sim.cli.system_option import system_option
from sim.crash import run as crash
from sim.crash.report.result import CrashTestInterrupted
from sim.crash.subjects.subject import CrashTestError
from sim.foreign.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS
from sim.foreign.recorded_disk.recording import LOSSES

TOOL: Final = "crash-test"
BAD_INPUT: Final = 2
EVERY_S: Final = 5.0
"""Seconds between two lines of progress."""


class _Cuts(click.ParamType[int | str]):
    name = "integer|all"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int | str:
        if value == crash.ALL:
            return crash.ALL
        try:
            return int(click.IntRange(1).convert(value, param, ctx))
        except click.BadParameter:
            self.fail(f"{value!r} is neither a number from 1 on nor the word {crash.ALL}", param, ctx)


@click.command(TOOL)
@system_option
@click.option(
    "--run",
    metavar="CMD",
    help="Test this command instead of a --system. It must print a line for each write that it acknowledges.",
)
@click.option(
    "--check", metavar="CMD", help="Command that checks the data after a cut. It reads the lines of --run from standard input."
)
@click.option(
    "--setup",
    metavar="CMD",
    help="Command that prepares the folder for --run. Without it, no cut comes until --run has printed a line.",
)
@click.option("--cuts", type=_Cuts(), default=crash.CUTS, show_default=True, help="How many crash states to try, or `all`.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="Seed for the writes and the cuts.")
@click.option(
    "--jobs", type=click.IntRange(1, 64), help="Number of cuts to check at once.  [default: depends on the cores; 1 with --run]"
)
@click.option("--seconds", type=Finite(), help=f"Longest time for which the program writes.  [default: {crash.SECONDS:g}]")
@click.option(
    "--timeout",
    type=Finite(),
    help=f"Seconds to wait for the program to start, and for --check to end.  [default: {crash.TIMEOUT_S:g}]",
)
@click.option(
    "--losses",
    type=Names(tuple(LOSSES)),
    help=f"The ways in which a cut may lose writes that were not flushed.  [default: {','.join(LOSSES)}]",
)
@click.option(
    "--file-system",
    type=click.Choice(list(FILE_SYSTEMS)),
    help=f"File system to test on. Each one masks different bugs.  [default: {DEFAULT.name}]",
)
@click.option("--mount-options", metavar="OPTIONS", help="Options as for mount -o, such as data=writeback,noauto_da_alloc.")
@click.option(
    "--no-write-back",
    "write_back",
    flag_value=False,
    default=None,
    help="Record only the first run, in which no write-back is provoked.",
)
@click.option(
    "--advice-seconds",
    type=Finite(*crash.LIMITS["advice_seconds"]),
    help="Longest time for running a failed program again with the syncs that it seems to lack; 0 leaves that out.  "
    f"[default: {crash.ADVICE_S:g}, or {crash.ADVICE_FACTOR} times the test's own time if that is more]",
)
@click.option("--size", type=int, metavar="MIB", help=f"Size of the test's disk.  [default: {crash.SIZE_MIB}]")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the results.  [default: runs/<time>-crash-...]")
@click.option("--recording", type=click.Path(path_type=Path), help="Replay the recording that a failed test has left in PATH.")
@click.option("--cut", type=int, metavar="NUMBER", help="Replay only this cut of the --recording.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def main(as_json: bool, **options: Any) -> None:
    """Cut the power of a real file system under a program, and check its data. Needs root, FUSE and loop devices.

    The test runs the program twice on a disk that records every write. During the second run, it makes the kernel write unsynced
    data back early. It then builds the disks that a power cut could have left, which are called crash states, and tries the most
    dangerous ones first. With --system, the program must start on each of them and still have every acknowledged write. If a cut
    fails, the test names the cause and packs an archive for the program's maintainer. It advises a sync only if the program has
    passed with it.

    --setup, --run and --check are shell commands. They start in the data folder, $RIDETHROUGH_DATA, so name your own files with
    their full path. --check gets the lines that --run had printed before the cut, on standard input and in the file
    $RIDETHROUGH_ACKNOWLEDGED. It fails with any exit code but 0. Use 10 for a lost write, 11 if the program does not start, and
    12 for wrong data.

    The test exits with 0 if no cut failed, and with 1 if one did. It exits with 2 if the input is bad, this machine lacks
    something, or the test proves nothing. Ctrl-C reports the failures found so far, and keeps the recording."""
    if all(options[name] is None for name in ("system", "run", "check")):
        command_line.fail(TOOL, BAD_INPUT, "name the program: --system, such as --system sqlite, or --run and --check", as_json)
    plugins.search_current_folder()
    command_line.interrupt_on_sigterm()
    try:
        _test_and_exit(as_json, **options)
    except OSError as error:
        # A traceback would end with 1, which means that the program has failed.
        command_line.fail(TOOL, BAD_INPUT, str(error), as_json)


def _test_and_exit(as_json: bool, system: str | None, **options: Any) -> NoReturn:
    """Run a crash test and print its result. `options`: those of `main`, None if not given."""
    began, last = time.perf_counter(), -math.inf

    def progress(message: str) -> None:
        nonlocal last
        if (now := time.perf_counter()) - last >= EVERY_S or isinstance(message, crash.EarlyVerdict):
            last = now
            echo(f"{now - began:6.0f} s: {message}", err=True)

    given = {name: value for name, value in options.items() if value is not None}
    try:
        result = crash.run_crash_test(system, progress=progress, **given)
    except CrashTestError as error:
        command_line.fail(TOOL, BAD_INPUT, str(error), as_json)
    except CrashTestInterrupted as interrupt:
        result = interrupt.result
    for line in str(result).splitlines():
        echo(line, err=as_json)
    if as_json:
        echo(result.as_json())
    sys.exit(result.exit_code)
