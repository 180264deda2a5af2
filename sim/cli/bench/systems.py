"""`ridethrough bench systems`."""

import contextlib
import dataclasses
import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from node.io.terminal import echo
from sim.bench import page, system_table
from sim.bench.machine import describe_machine
from sim.check.verdict import FAILED, PASSED, VOID
from sim.cli.bench.output import check_page, console, fail, say, show_environment, show_table
from sim.drill.run import MAX_SEED, make_folder
from sim.scenario.scenario import ScenarioError
from sim.systems import lookup
from sim.systems.system import SystemUnavailable

SECTION: Final = "ridethrough bench systems"
"""The name in the markers around the part of a page that the command writes."""
_VOID: Final = "Void: the table proves nothing, because no drill has passed or failed"


@click.command("systems")
@click.argument(
    "names", nargs=-1, help="Programs to test, named as for `drill run --system`.  [default: all known ones that are installed]"
)
@click.option("--seed", default=1, type=click.IntRange(0, MAX_SEED), show_default=True, help="The seed of the drills.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the drills.  [default: runs/<time>-systems]")
@click.option(
    "--page", "to", type=click.Path(path_type=Path), help="Write the table into a marked section of this Markdown page."
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def systems_(names: tuple[str, ...], seed: int, out: Path | None, to: Path | None, as_json: bool) -> None:
    """Cut the power and the network of other programs, and compare them in a table.

    The exit code is 1 if a program has broken its promise, even if you interrupt the command afterwards. It is 3 if no drill
    could run, 4 if all drills were void, and 130 after an interruption."""
    for name in names:
        if name not in lookup.SHIPPED:
            try:
                with contextlib.redirect_stdout(sys.stderr):
                    lookup.find(name)
            except SystemUnavailable as error:
                fail(2, str(error), as_json)
    if to is not None:
        check_page(to, SECTION, as_json)
    chosen = list(dict.fromkeys(names or lookup.SHIPPED))
    try:
        folder = make_folder(out, "systems", {})
        machine = describe_machine(folder)
        machine["nodes"] = "interpreted"  # as a system to drill, Ridethrough does not use a compiled build
        say(f"{len(chosen)} systems, about a minute for each cluster; the drills go to {folder}")
        with contextlib.redirect_stdout(sys.stderr):  # what a user's class prints must not end up in the JSON
            rows = _measure_all(chosen, seed, folder)
    except ScenarioError as error:
        fail(2, str(error), as_json)
    measured = any(row.reports for row in rows)
    void, interrupted = system_table.is_void(rows), any(row.interrupted for row in rows)
    if to is not None and not (void or interrupted):
        to.write_text(page.with_section(to, SECTION, system_table.render(rows, machine)), encoding="utf-8")
    if as_json:
        systems = [{**dataclasses.asdict(row), "broke_promise": row.broke_promise} for row in rows]
        echo(json.dumps({"environment": machine, "systems": systems, "void": void, "interrupted": interrupted}, indent=2))
    else:
        show_environment(machine)
        show_table(system_table.COLUMNS, [system_table.cells(row) for row in rows], spare=("nodes", "version"))
        promises = [f"{row.system} ({row.settings}): {row.promise}" for row in rows if row.promise]
        for line in ("", system_table.LEGEND, "", *promises, *system_table.notes(rows)):
            console.print(line, soft_wrap=True)
    if interrupted or void:
        why = "Interrupted: the table has only the drills that had ended" if interrupted else _VOID
        echo(f"{why}{f'; {to} was not changed' if to else ''}.", err=as_json)
    if any(row.broke_promise for row in rows):
        sys.exit(FAILED)
    sys.exit(130 if interrupted else 3 if not measured else VOID if void else PASSED)


def _measure_all(names: Sequence[str], seed: int, folder: Path) -> list[system_table.Row]:
    """Returns a row for each system, also after Ctrl-C."""
    rows: list[system_table.Row] = []
    with contextlib.suppress(KeyboardInterrupt):
        for name in names:
            rows.append(system_table.measure(name, seed, folder, say))
            if rows[-1].interrupted:
                break
    return rows + [system_table.Row(system=name, not_run="interrupted", interrupted=True) for name in names[len(rows) :]]
