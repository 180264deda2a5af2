"""The command `ridethrough crash-test`. `ridethrough partition disk` accepts its options, too."""

from __future__ import annotations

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
from sim.crash.result import CrashTestInterrupted
from sim.crash.subject import CrashTestError
from sim.local.recorded_disk.file_systems import DEFAULT, FILE_SYSTEMS
from sim.local.recorded_disk.recording import LOSSES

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
    "--run", metavar="CMD", help="Instead of --system: a command that writes, and prints a line for each acknowledged write."
)
@click.option(
    "--check", metavar="CMD", help="With --run: judges the folder after a cut; gets the lines so far on standard input."
)
@click.option("--setup", metavar="CMD", help="With --run: prepares the folder. The cuts then cover --run from its start.")
@click.option("--cuts", type=_Cuts(), default=crash.CUTS, show_default=True, help="How many crash states to try, or `all`.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="Decides what is written, and when to cut.")
@click.option("--jobs", type=click.IntRange(1, 64), help="Disks at the same time.  [default: by the cores; with --run: 1]")
@click.option("--seconds", type=Finite(), help=f"How long a program writes at most.  [default: {crash.SECONDS:g}]")
@click.option("--timeout", type=Finite(), help=f"Seconds for a program's start, and for --check.  [default: {crash.TIMEOUT_S:g}]")
@click.option("--losses", type=Names(tuple(LOSSES)), help=f"What cuts take of unflushed writes.  [default: {','.join(LOSSES)}]")
@click.option(
    "--file-system",
    type=click.Choice(list(FILE_SYSTEMS)),
    help=f"File system to test on. Each one masks different bugs.  [default: {DEFAULT.name}]",
)
@click.option("--mount-options", metavar="OPTIONS", help="As for mount -o, such as data=writeback,noauto_da_alloc.")
@click.option(
    "--no-write-back", "write_back", flag_value=False, default=None, help="Leave out the second run, the one with write-back."
)
@click.option("--size", type=int, metavar="MIB", help=f"Size of a program's disk.  [default: {crash.SIZE_MIB}]")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for a program's results.  [default: runs/<time>-crash-...]")
@click.option("--recording", type=click.Path(path_type=Path), help="Replay the recording of a failed test, in this folder.")
@click.option("--cut", type=int, metavar="NUMBER", help="With --recording: only this cut.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def main(as_json: bool, **options: Any) -> None:
    """Crash-test a program: cut the power of a real file system under it. Needs root, FUSE and loop devices.

    The program is recorded twice, each time on a new disk. During the second run, the kernel's write-back is provoked. With
    --system, the program must start again after each cut, and have all that it had acknowledged.

    The disks that a power cut can leave are its crash states. The test lists them, and tries dangerous and unusual ones first. If
    one fails, it names the cause, and packs an archive for the program's maintainer.

    --setup, --run and --check are shell commands. They start in the data folder, $RIDETHROUGH_DATA, so name your own files with
    their full path. --check gets the lines that --run had printed before the cut, also in the file $RIDETHROUGH_ACKNOWLEDGED. Any
    exit code but 0 is a failure; 10 means a lost write, 11 that the program does not start, 12 wrong data.

    Exit codes: 0 no promise was broken, 1 a promise was broken, 2 bad input, the test proves nothing, or this machine lacks
    something. After Ctrl-C, the failures so far are reported, and the recording is kept."""
    if all(options[name] is None for name in ("system", "run", "check")):
        command_line.fail(TOOL, BAD_INPUT, "name the program: --system, such as --system sqlite, or --run and --check", as_json)
    plugins.search_current_folder()
    command_line.interrupt_on_sigterm()
    try:
        crash_test_and_exit(TOOL, as_json, **options)
    except OSError as error:
        # A traceback would end with 1, which means that the program has failed.
        command_line.fail(TOOL, BAD_INPUT, str(error), as_json)


def crash_test_and_exit(tool: str, as_json: bool, system: str | None, **options: Any) -> NoReturn:
    """Run a crash test and print its result. `tool` begins error messages. `options`: those of `main`, None if not given."""
    began, last = time.perf_counter(), -math.inf

    def progress(message: str) -> None:
        nonlocal last
        if (now := time.perf_counter()) - last >= EVERY_S:
            last = now
            echo(f"{now - began:6.0f} s: {message}", err=True)

    given = {name: value for name, value in options.items() if value is not None}
    try:
        result = crash.run_crash_test(system, progress=progress, **given)
    except CrashTestError as error:
        command_line.fail(tool, BAD_INPUT, str(error), as_json)
    except CrashTestInterrupted as interrupt:
        result = interrupt.result
    for line in str(result).splitlines():
        echo(line, err=as_json)
    if as_json:
        echo(result.as_json())
    sys.exit(result.exit_code)
