"""The command `ridethrough drill incidents`: runs models of real outages, each in four configurations: one power feed or separate
feeds, with or without protections against overload. Shows the progress and prints a comparison."""

import dataclasses
import json
from pathlib import Path
from typing import Final

from rich.progress import Progress
from rich.table import Table

from node.admin.console import Console
from node.io.terminal import echo
from node.system import cores
from sim import invocation
from sim.check.verdict import FAILED, PASSED, VOID
from sim.drill import run as drills
from sim.drill.live import Live
from sim.incidents import compare
from sim.incidents.compare import Outcome
from sim.incidents.incident import AFTER_S, CONFIGURATIONS, Configuration, Incident, load, names
from sim.incidents.report import HEADINGS, row, staleness, write_page, write_post_mortem
from sim.report import simulated
from sim.scenario.scenario import ScenarioError

AFTER_ALL_S: Final = 12.0
"""When several incidents are run, the load continues for this many seconds after the last restore of each."""


def replay(
    chosen: tuple[str, ...], seed: int, world: str, jobs: int | None, folder: Path, as_json: bool, console: Console
) -> int:
    """Run the incidents and print the comparison. Returns the exit code (`judge`). Raises ScenarioError and the exceptions of
    `sim.drill.run`."""
    incidents: dict[str, Incident] = {}
    for one in map(load, chosen or names()):
        if incidents.setdefault(one.name, one) != one:
            raise ScenarioError(f"two of the incidents have the name {one.name}; the results of each need a name of their own")
    if world == drills.LOCAL and len(incidents) != 1:
        raise ScenarioError("with --world local, only one incident can be run at a time; name one, or use --world virtual")
    command = invocation.line("drill", "incidents", *chosen, "--seed", seed, "--world", world)
    if world == drills.LOCAL:
        (incident,) = incidents.values()
        played = {incident.name: _run_locally(incident, seed, folder, console)}
    else:
        played = _run_virtually(list(incidents.values()), seed, folder, jobs or cores(), console)
    is_simulated = world == drills.VIRTUAL
    for name, outcomes in played.items():
        place = folder if world == drills.LOCAL else folder / name
        write_page(place, incidents[name], outcomes, command, is_simulated)
        write_post_mortem(place, incidents[name], outcomes, command, is_simulated)
    if as_json:
        table = {name: [dataclasses.asdict(one) for one in outcomes] for name, outcomes in played.items()}
        echo(json.dumps(table))
    else:
        output = Console()
        for name, outcomes in played.items():
            output.print(_table(incidents[name], outcomes))
            output.print(staleness(outcomes), highlight=False)
        if is_simulated:
            output.print(simulated.NOTE)
        output.print(f"comparison.html and post-mortem.html of each incident are in {folder}", soft_wrap=True)
    return judge(played, console)


def judge(played: dict[str, list[Outcome]], console: Console) -> int:
    """Print what keeps the incidents from passing, and return the exit code. `FAILED`: the protected configuration with separate
    feeds failed, or any configuration lost an acknowledged write. Otherwise `VOID` if that configuration was void."""
    codes = []
    for name, outcomes in played.items():
        for outcome in outcomes:
            code = outcome.exit_code if outcome.judged else PASSED
            if outcome.lost:
                code = FAILED
            if code != PASSED:
                codes.append(code)
                word = "VOID" if code == VOID else "FAILED"
                console.print(f"{word}: {name}, {outcome.name}: {outcome.summary}", soft_wrap=True)
    if FAILED in codes:
        return FAILED
    return VOID if codes else PASSED


def _run_locally(incident: Incident, seed: int, folder: Path, console: Console) -> list[Outcome]:
    """Run one incident on real processes and print events as they happen."""
    printed: dict[str, int] = {}  # configuration -> number of its notes that were printed

    def watch(configuration: Configuration, live: Live) -> None:
        if configuration.name not in printed:
            printed[configuration.name] = 0
            console.print(configuration.name, style="bold")
        for note in live.notes[printed[configuration.name] :]:
            printed[configuration.name] += 1
            console.print(f"  {note}", soft_wrap=True)

    console.print("\n".join([incident.title, *incident.account()]), soft_wrap=True)
    return compare.compare(incident, seed, folder, drills.LOCAL, watch, AFTER_S)


def _run_virtually(chosen: list[Incident], seed: int, folder: Path, jobs: int, console: Console) -> dict[str, list[Outcome]]:
    """Run incidents on virtual time, several at once, and show a progress bar."""
    with Progress(console=console, transient=True) as progress:
        task = progress.add_task("running", total=len(chosen) * len(CONFIGURATIONS))

        def show_progress(name: str, configuration: Configuration, outcome: Outcome) -> None:
            progress.update(task, advance=1, description=f"{name}: {configuration.name}")

        after_s = AFTER_S if len(chosen) == 1 else AFTER_ALL_S
        return compare.compare_all(chosen, seed, folder, jobs, show_progress, after_s)


def _table(incident: Incident, outcomes: list[Outcome]) -> Table:
    title = f"A model of: {incident.title}\n{incident.lesson}"
    table = Table(title=title, title_justify="left", box=None, padding=(0, 1, 0, 0), pad_edge=False)
    for place, heading in enumerate(HEADINGS):
        # With a line for each word of a heading, the table fits into 80 columns.
        table.add_column(heading.replace(" ", "\n"), justify="left" if place == 0 else "right", no_wrap=True)
    for outcome in outcomes:
        table.add_row(*row(outcome))
    return table
