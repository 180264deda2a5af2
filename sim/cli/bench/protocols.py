"""The command `protocols` of `ridethrough bench`."""

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import quote

import click

from node.io.config.config import BFT, RAFT
from node.io.config.plugins import PluginError
from node.io.terminal import echo
from sim.bench import page, plugins, sections
from sim.bench import protocols as comparison
from sim.bench.results import FORMAT, BenchResult, Run, parse_runs
from sim.bench.sections import Conditions
from sim.bench.throughput import Contender, nodes_of
from sim.bench.wan.results import WanRun, simulate
from sim.cli.bench.measurement import Measurement, check_files, folder_option, from_option, json_option, out_option, write_files
from sim.cli.bench.output import check_output, check_page, console, fail, read_result, say, show_machines, show_table
from sim.cli.bench.protocol_option import check_protocol, protocols_option
from sim.cli.bench.wan import usual_setup
from sim.cli.command_line import Finite

PAXOS: Final = "sim.examples.paxos:Paxos"
SECTION: Final = "ridethrough bench protocols"
"""The name in the markers around the part of a page that this command writes."""
IMAGE: Final = "benchmarks-protocols.svg"


@click.command("protocols")
@protocols_option(RAFT, PAXOS, BFT)
@click.option("--seconds", default=3.0, type=Finite(1, 600), show_default=True, help="How long each load runs.")
@click.option("--repeat", default=3, type=click.IntRange(1, 100), show_default=True, help="Number of repetitions.")
@click.option(
    "--page", "to", type=click.Path(path_type=Path),
    help="Write the results into a marked section of this Markdown page, and the plot into ../images.",
)  # fmt: skip
@folder_option
@from_option
@out_option
@json_option
def protocols_(
    protocols: tuple[str, ...], seconds: float, repeat: int, to: Path | None, folder: Path | None, source: Path | None,
    files: tuple[Path, ...], as_json: bool,
) -> None:  # fmt: skip
    """Compare the throughput, failover time and latency across regions of several protocols, in one table and one plot.

    To measure one of these with more options, use the command `throughput`, `failover` or `wan`."""
    check_files(files, as_json)
    if to is not None:
        check_page(to, SECTION, as_json)
        check_output(_image_of(to), as_json)
    if source is None:
        result = _measure(protocols, Measurement(seconds, repeat, folder, (), as_json))
    else:
        result = read_result(source, as_json, FORMAT)
    try:
        names, runs, wan = result["protocols"], parse_runs(result["runs"]), [WanRun(**run) for run in result["wan"]]
        rows, conditions = comparison.rows(names, runs, wan), page.conditions_of(cast(BenchResult, result), runs)
        caption = _caption(result["method"], conditions)
        notes = [*result["notes"], *result["problems"], *page.warnings(runs)]
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        if source is None:
            raise
        fail(2, f"{source} is not a result of `bench protocols`: {type(error).__name__}: {error}", as_json)
    result["table"] = {row.title: {name: value.as_json() for name, value in row.values.items()} for row in rows}
    text, table = json.dumps(result, indent=2), comparison.table(names, rows)
    write_files(files, text, Run, runs, lambda path: comparison.plot(names, rows, path, caption))
    if to is not None:
        _write_page(to, names, rows, runs, conditions, result["method"], notes)
    if as_json:
        echo(text)
    else:
        show_machines(result["machines"])
        console.print(f"{page.settings_text(result['settings'])}. {result['method']}", soft_wrap=True)
        show_table(*table)
    for note in notes:
        say(f"bench: {note}")
    sys.exit(1 if result["problems"] else 0)


def _measure(protocols: Sequence[str], measurement: Measurement) -> dict[str, Any]:
    """Returns the result as it is printed in JSON, without the table. Exits like `Measurement.run`."""
    if not protocols:
        fail(2, "--protocol must name at least one protocol", measurement.as_json)
    setup = usual_setup(measurement.seconds)
    contenders, notes = [], []
    for protocol in protocols:
        nodes = nodes_of(protocol, None)
        for count in (nodes, len(setup.regions)):
            check_protocol(protocol, count, measurement.as_json)
        contenders.append(Contender(protocol, nodes, 256, (comparison.ONE, comparison.FULL)))
        try:
            plugins.check(protocol, nodes, [comparison.FAILOVER])
            contenders.append(Contender(protocol, nodes, 256, (comparison.FAILOVER,)))
        except PluginError as error:
            notes.append(str(error))
        if plugins.has_own_timeouts(protocol, nodes):
            notes.append(f"{protocol} has no method set_timeouts, so it runs with its own time-outs")
    result, _ = measurement.run(contenders)
    wan = []
    for number in range(1, measurement.repeat + 1):
        say(f"{number} of {measurement.repeat}: simulated regions")
        repetition = simulate(setup, protocols, setup.regions, 1, number)
        wan += [asdict(run) for run in repetition.runs]
        result["problems"] += repetition.problems
    sizes = [f"{nodes_of(one, None)} for {sections.proper_name(label)}" for one, label in comparison.labels(protocols).items()]
    method = (
        f"The real nodes ({sections.series(sizes)}) talk over loopback, and values have 256 bytes. For a failover, the leader is "
        f"killed at {comparison.FAILOVER.rate:g} updates a second, and a gap is a time without an acknowledgement. The "
        "wide-area network (WAN) is simulated on virtual time, so its figures are the same with every installation. It has "
        f"members in {sections.series(setup.regions)}, and a stable leader is in the first."
    )
    return {**result, "protocols": list(protocols), "wan": wan, "method": method, "notes": notes}


def _caption(method: str, conditions: Conditions) -> str:
    return f"{method} {conditions.caption()} The figures are means with their 95 % confidence intervals."


def _image_of(path: Path) -> Path:
    return path.absolute().parent.parent / "images" / IMAGE


def _write_page(
    path: Path,
    names: Sequence[str],
    rows: Sequence[comparison.Row],
    runs: Sequence[Run],
    conditions: Conditions,
    method: str,
    notes: Sequence[str],
) -> None:
    """Write the section and its plot. A page gives each load one value: if it already has a section on the
    speed of Raft and BFT, this one only relates the speed of the protocols to Raft's."""
    ratios = []
    if RAFT in names and page.has_section(path, page.SPEED_SECTION):
        rows = [row for row in rows if row.load not in (comparison.ONE, comparison.FULL)]
        ratios = comparison.ratio_rows(names, runs)
    section = sections.joined(
        comparison.render(names, rows, ratios, conditions, method),
        f"![The figures of each protocol as bars](../images/{quote(IMAGE)})",
        sections.bullets(*notes),
    )
    comparison.plot(names, rows, _image_of(path), _caption(method, conditions))
    path.write_text(page.with_section(path, SECTION, section), encoding="utf-8")
