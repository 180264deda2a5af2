"""The command `ridethrough partition disk`."""

from __future__ import annotations

import json
import math
import sys
import time
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any, Final

import click

from node.io.terminal import echo
from sim.cli.command_line import Finite, Names
from sim.cli.partition.output import fail, say
from sim.cli.system_option import system_option
from sim.crash import run as crash
from sim.crash.subject import CrashTestError
from sim.engine import cores, why_died
from sim.explore.summary import EXIT_CRASH
from sim.local.recorded_disk.device import Unsupported
from sim.local.recorded_disk.recording import LOSSES
from sim.selfcheck.real_disk.experiment import CutResults, run
from sim.selfcheck.real_disk.losses import Loss

OWN_CUTS: Final = 1000
EVERY_S: Final = 5.0
"""Seconds between two lines of progress."""
SHOWN: Final = 10
"""At most this many of the power cuts that broke a promise are listed."""


@click.command()
@system_option
@click.option(
    "--run", "run_command", metavar="CMD", help="instead of --system: writes, and prints a line for each acknowledged write"
)
@click.option("--check", metavar="CMD", help="with --run: judges the folder after a cut; gets the lines so far on standard input")
@click.option(
    "--cuts", type=click.IntRange(1), help=f"how often the power is cut (default: {OWN_CUTS}; of a program: {crash.CUTS})"
)
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="decides what is written, and when to cut")
@click.option("--jobs", type=click.IntRange(1, 64), help="disks at the same time (default: by the cores; with --run: 1)")
@click.option("--seconds", type=Finite(), help=f"how long a program writes at most (default: {crash.SECONDS:g})")
@click.option("--timeout", type=Finite(), help=f"seconds for a program's start, and for --check (default: {crash.TIMEOUT_S:g})")
@click.option("--losses", type=Names(tuple(LOSSES)), help=f"what cuts take of unflushed writes (default: {','.join(LOSSES)})")
@click.option("--size", type=int, metavar="MIB", help=f"size of a program's disk (default: {crash.SIZE_MIB})")
@click.option("--out", type=click.Path(path_type=Path), help="folder for a program's results (default: runs/<time>-crash-...)")
@click.option("--recording", type=click.Path(path_type=Path), help="cut the run that a failed test has kept in this folder")
@click.option("--cut", type=int, metavar="NUMBER", help="with --recording: only this cut")
@click.option("--without-fdatasync", is_flag=True, help="as a control: nodes do not sync their files, so most cuts must fail")
@click.option("--json", "as_json", is_flag=True, help="print one JSON object on standard output")
def disk(
    system: str | None,
    run_command: str | None,
    check: str | None,
    cuts: int | None,
    seed: int,
    jobs: int | None,
    without_fdatasync: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Cut the power of a real ext4 file system under any program. Needs root, FUSE and loop devices.

    With --system, one run of that program is recorded. After each cut it must start again, and have all that it had acknowledged.

    --run and --check are shell commands. Both start in the data folder, $RIDETHROUGH_DATA, so name your own files with their full
    path. --check gets the lines that --run had printed before the cut, also in the file $RIDETHROUGH_ACKNOWLEDGED. Any exit code
    but 0 is a failure; 10 means a lost write, 11 that the program does not start, 12 wrong data.

    Without these options, Ridethrough's own journal and snapshots are tested, and what the real disk loses is compared with what
    the simulated disk of `explore` can lose.

    Exit codes: 0 no promise was broken, 1 a promise was broken or the simulated disk cannot lose the same, 2 bad input, no write
    was acknowledged, or this machine lacks something. With --without-fdatasync: 0 if most cuts broke a promise, 1 otherwise."""
    given = {name: value for name, value in options.items() if value is not None}
    if system is None and run_command is None and check is None:
        if given:
            fail(f"--{next(iter(given))} needs --system, or --run and --check", as_json)
        _own_storage(cuts or OWN_CUTS, seed, jobs, without_fdatasync, as_json)
    elif without_fdatasync:
        fail("--without-fdatasync is only for Ridethrough's own storage; try --system sqlite-no-sync", as_json)
    else:
        _program(system, as_json, run=run_command, check=check, cuts=cuts or crash.CUTS, seed=seed, jobs=jobs, **given)


def _program(system: str | None, as_json: bool, **options: Any) -> None:
    began, last = time.perf_counter(), -math.inf

    def progress(words: str) -> None:
        nonlocal last
        if (now := time.perf_counter()) - last >= EVERY_S:
            last = now
            echo(f"{now - began:6.0f} s: {words}", err=True)

    try:
        result = crash.run_crash_test(system, progress=progress, **options)
    except CrashTestError as error:
        fail(str(error), as_json)
    say(str(result).splitlines(), as_json)
    if as_json:
        echo(result.as_json())
    sys.exit(result.exit_code)


def _own_storage(cuts: int, seed: int, jobs: int | None, without_fdatasync: bool, as_json: bool) -> None:
    began = last = time.perf_counter()
    result = CutResults()
    try:
        for result in run(cuts, seed, jobs or 2 * cores(), not without_fdatasync):
            now = time.perf_counter()
            if now - last >= EVERY_S:
                last = now
                words = f"{result.cuts:,} of {cuts:,} power cuts, {len(result.broken):,} broke a promise"
                echo(f"{now - began:6.0f} s: {words}", err=True)
    except (Unsupported, OSError) as error:
        fail(str(error), as_json)
    except BrokenProcessPool as error:
        fail(why_died(error), as_json, EXIT_CRASH)
    except KeyboardInterrupt:
        say(_report(result), as_json)
        raise
    if without_fdatasync:
        failed = 2 * len(result.broken) <= result.cuts
    else:
        failed = bool(result.broken) or not result.losses.keys() <= result.simulated
    say(_report(result), as_json)
    if as_json:
        seconds = round(time.perf_counter() - began, 1)
        echo(json.dumps({**_as_json(result), "seconds": seconds, "exit_code": int(failed)}))
    sys.exit(int(failed))


def _report(result: CutResults) -> Iterator[str]:
    broken = f"{len(result.broken):,} broke a promise" if result.broken else "no promise was broken"
    yield f"{result.cuts:,} power cuts, {result.again:,} of them while a node recovered from another one: {broken}"
    yield f"the nodes did: {', '.join(f'{count:,} {what}' for what, count in result.work.items() if count)}"
    yield from (f"  {text}" for text in result.broken[:SHOWN])
    if len(result.broken) > SHOWN:
        yield f"  ... and {len(result.broken) - SHOWN:,} more"
    yield ""
    width = max(map(len, Loss))
    yield f"{'what happened to data that was not synced':{width}}  {'seen':>7}  simulated disk"
    for loss, count in result.losses.most_common():
        yield f"{loss:{width}}  {count:7,}  {'can do the same' if loss in result.simulated else 'CANNOT DO THIS'}"
    for loss in Loss:
        if loss in result.simulated and loss not in result.losses:
            yield f"{loss:{width}}  {'never':>7}  can do this"


def _as_json(result: CutResults) -> dict[str, Any]:
    return {
        "cuts": result.cuts,
        "cuts_during_recovery": result.again,
        "work": result.work,
        "losses": {
            loss.name.lower(): {"text": loss, "seen": result.losses[loss], "simulated": loss in result.simulated} for loss in Loss
        },
        "broken": result.broken,
    }
