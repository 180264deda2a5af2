"""The command `ridethrough partition disk`."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Final

import click

from node.io.terminal import echo
from sim.cli.partition.output import fail, say
from sim.engine import cores, why_died
from sim.explore.summary import EXIT_CRASH
from sim.local.recorded_disk.device import Unsupported
from sim.selfcheck.real_disk.experiment import CutResults, run
from sim.selfcheck.real_disk.losses import Loss

EVERY_S: Final = 5.0
"""Seconds between two lines of progress."""
SHOWN: Final = 10
"""At most this many of the power cuts that broke a promise are listed."""


@click.command()
@click.option("--cuts", type=click.IntRange(1), default=1000, show_default=True, help="how often the power is cut")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="decides what is written, and when to cut")
@click.option("--jobs", type=click.IntRange(1, 64), help="disks at the same time (default: two per core; they mostly wait)")
@click.option("--without-fdatasync", is_flag=True, help="as a control: nodes do not sync their files, so most cuts must fail")
@click.option("--json", "as_json", is_flag=True, help="print one JSON object on standard output")
def disk(cuts: int, seed: int, jobs: int | None, without_fdatasync: bool, as_json: bool) -> None:
    """Cut the power of a real ext4 file system while a node writes its journal and snapshots.

    The node promises that it recovers after each cut, and then still has everything that it had acknowledged. The command also
    compares what the real disk loses with what the simulated disk of `explore` can lose. It needs root, FUSE and loop devices.

    Exit codes: 0 no promise was broken, 1 a promise was broken or the simulated disk cannot lose the same, 2 bad input, or this
    machine lacks something. With --without-fdatasync: 0 if most cuts broke a promise, 1 otherwise."""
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
