"""The command `real-disk`."""

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Final

import click

from node.io.terminal import echo
from sim.cli.partition.output import say
from sim.engine import cores, why_died
from sim.foreign.recorded_disk.device import Unsupported
from tests.tools.output import EXIT_CRASH, fail
from tests.tools.real_disk.experiment import CutResults, run
from tests.tools.real_disk.losses import Loss

EVERY_S: Final = 5.0
"""Seconds between two lines of progress."""
MAX_CUTS: Final = 10_000_000
"""All rounds of cuts are queued before the first result is read, so their number must fit into memory."""
SHOWN: Final = 10
"""At most this many of the power cuts that broke a promise are listed."""


@click.command("real-disk")
@click.option("--cuts", type=click.IntRange(1, MAX_CUTS), default=1000, show_default=True, help="How often the power is cut.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="Seed for the writes and the cuts.")
@click.option("--jobs", type=click.IntRange(1, 64), help="Number of disks tested at once.  [default: two per core]")
@click.option("--without-fdatasync", is_flag=True, help="As a control, let the nodes skip their syncs. Most cuts must then fail.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def real_disk(cuts: int, seed: int, jobs: int | None, without_fdatasync: bool, as_json: bool) -> None:
    """Cut the power of a real ext4 file system under Ridethrough's own journal and snapshots.

    This also checks that the simulated disk of campaigns can lose data in every way in which the real disk does. It needs root,
    FUSE and loop devices. To test another program, use `ridethrough crash-test`.

    The exit code is 0 if no promise was broken. It is 1 if one was, or if the real disk lost data in a way that the simulated
    disk cannot. It is 2 if the input was invalid or this machine lacks something. With --without-fdatasync it is 0 if most cuts
    broke a promise, and 1 otherwise."""
    began = last = time.perf_counter()
    result = CutResults()
    try:
        for result in run(cuts, seed, jobs or 2 * cores(), not without_fdatasync):
            now = time.perf_counter()
            if now - last >= EVERY_S:
                last = now
                message = f"{result.cuts:,} of {cuts:,} power cuts, {len(result.broken):,} broke a promise"
                echo(f"{now - began:6.0f} s: {message}", err=True)
    except (Unsupported, OSError) as error:
        fail(str(error), as_json)
    except BrokenProcessPool as error:
        fail(why_died(error), as_json, EXIT_CRASH)
    except KeyboardInterrupt:
        say(_report(result), as_json)
        raise
    if without_fdatasync:
        failed = 2 * len(result.broken) <= result.cuts
        reason = f"without fdatasync, {'too few' if failed else 'most'} of the cuts showed a loss"
    elif result.broken:
        failed, reason = True, "the storage broke a promise"
    else:
        failed = not result.losses.keys() <= result.simulated
        reason = "the real disk lost data in a way that the simulated one did not" if failed else "the storage kept its promises"
    say([*_report(result), "", f"{'FAILED' if failed else 'PASSED'}: {reason}"], as_json)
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
