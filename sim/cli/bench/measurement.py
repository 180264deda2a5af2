"""What the commands that measure clusters have in common: options, running the measurement, and output."""

import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial, wraps
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from node.admin.tables.table_files import FORMATS, TableError, check_formats, write_table
from node.io.terminal import echo
from sim.bench import page, workers
from sim.bench.loads import LATENCY
from sim.bench.ratios import beside_competitors
from sim.bench.results import FORMAT, BenchResult, Run
from sim.bench.systems.system import BenchError
from sim.bench.throughput import Contender, Results, measure_all, measure_repetition
from sim.cli.bench.output import check_output, console, fail, say, show_machines, show_table
from sim.cli.bench.protocol_option import check_protocol
from sim.cli.command_line import Finite
from sim.engine import EngineError
from sim.local.folder.ports import NoPorts

TABLES: Final = tuple(f".{kind}" for kind in FORMATS)
PLOTS: Final = (".svg", ".pdf")

engine_option = click.option(
    "--engine", metavar="ADDRESS", help="Run the repetitions on the Dask cluster whose scheduler has this address."
)
out_option = click.option(
    "--out", "files", multiple=True, type=click.Path(path_type=Path),
    help="Also write the results to this file, which must end in .json, .csv, .parquet, .svg or .pdf. May be repeated.",
)  # fmt: skip
folder_option = click.option(
    "--folder",
    type=click.Path(path_type=Path, exists=True, file_okay=False, writable=True),
    help="Folder for the nodes' data.  [default: a temporary folder]",
)
from_option = click.option(
    "--from",
    "source",
    type=click.Path(path_type=Path),
    help="Do not measure, but show the results that --out saved in this file.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")


def check_files(files: Sequence[Path], as_json: bool) -> None:
    """Check, before a long measurement, that the files of `--out` can be written after it. Exits with 2 if not."""
    for path in files:
        if path.suffix not in (".json", *TABLES, *PLOTS):
            fail(2, f"{path} must end in .json, {', '.join(TABLES)}, {' or '.join(PLOTS)}", as_json)
        check_output(path, as_json)
        try:
            check_formats([path.suffix.removeprefix(".")])
        except TableError as error:
            fail(2, str(error), as_json)


def write_files[Row](
    files: Sequence[Path], text: str, kind: type[Row], runs: Sequence[Row], draw: Callable[[Path], None] | None
) -> None:
    """Write the files of `--out`, each by its ending: the JSON `text`, a table of the `runs`, or a plot unless `draw` is None."""
    for path in files:
        if path.suffix == ".json":
            path.write_text(text + "\n", encoding="utf-8")
        elif path.suffix in TABLES:
            write_table(kind, runs, path)
        elif draw is not None:
            draw(path)


@dataclass(frozen=True, slots=True)
class Measurement:
    """How to measure, and where the results go: the options of `measurement_options`."""

    seconds: float
    """Measured time of each load."""
    repeat: int
    folder: Path | None
    """Folder for the nodes' data; None: the temp folder."""
    files: tuple[Path, ...]
    """Files to which the results are written, in addition to the terminal."""
    as_json: bool
    engine: str | None = None
    """Address of the dask scheduler whose workers measure; None: this machine measures."""

    def run(self, contenders: Sequence[Contender]) -> tuple[BenchResult, list[Run]]:
        """Measure each system in `contenders` under its loads. Returns the result as it is printed in JSON, and the runs. Checks
        first whether the results can be written to `files`, and exits with 2 if not. Exits with 2 also if the engine cannot be
        used, and with 1 if the measurement is not possible."""
        check_files(self.files, self.as_json)
        for one in contenders:
            check_protocol(one.system, one.nodes, self.as_json, one.loads)
        try:
            results = self._on_workers(contenders, self.engine) if self.engine else self._here(contenders)
        except EngineError as error:
            fail(2, str(error), self.as_json)
        except (BenchError, NoPorts, OSError) as error:
            fail(1, str(error), self.as_json)
        names = "; ".join(f"{name} ({one['cpu']}, {one['cores']} cores)" for name, one in results.machines.items())
        found: BenchResult = {
            "format": FORMAT,
            "latency": LATENCY,
            "environment": next(iter(results.machines.values())),
            "machines": results.machines,
            "settings": {
                "seconds": self.seconds, "repetitions": self.repeat, "durable": "on a majority", "network": "loopback",
                "TLS": "own nodes only", **({"machines": names} if self.engine else {}),
            },
            "runs": [asdict(run) for run in results.runs],
            "figures": page.summary(results.runs),
            "batch_trials": [asdict(trial) for trial in results.trials],
            "missing": results.missing,
            "problems": results.problems,
        }  # fmt: skip
        return found, results.runs

    def _here(self, contenders: Sequence[Contender]) -> Results:
        with workers.machine_reserved(workers.LOCK, say):
            return measure_all(contenders, repeat=self.repeat, seconds=self.seconds, folder=self.folder, say=say)

    def _on_workers(self, contenders: Sequence[Contender], address: str) -> Results:
        """Raises EngineError, and BenchError if every repetition has failed."""
        measure = partial(measure_repetition, contenders, self.seconds, self.folder and self.folder.absolute())
        repetitions, problems = workers.on_workers(address, measure, self.repeat, workers.LOCK, say)
        if not repetitions:
            raise BenchError(f"no worker could measure; {problems[0]}")
        results = Results(problems=problems)
        for repetition in repetitions:
            results.add(repetition)
        return results

    def finish(self, result: BenchResult, runs: Sequence[Run]) -> NoReturn:
        """Write the files, print the result, and exit: with 1 if a load failed or all runs are void (`Run.void`), otherwise with
        0. A competitor that is not installed does not count as a failure."""
        result["ratios"] = [page.ratio_json(one) for one in beside_competitors(runs)]
        result["warnings"] = page.warnings(runs)
        text = json.dumps(result, indent=2)
        valid = any(not run.void for run in runs)
        draw = partial(page.plot, runs, caption=page.caption(result, runs)) if valid else None
        write_files(self.files, text, Run, runs, draw)
        if self.as_json:
            echo(text)
        else:
            show_machines(result["machines"])
            console.print(f"{page.settings_text(result['settings'])}. {LATENCY}", soft_wrap=True)
            show_table(page.COLUMNS, page.rows(runs), spare=page.SPARE)
            if ratios := page.ratio_rows(runs):
                show_table(page.RATIO_COLUMNS, ratios, spare=("p99",))
            for line in result["warnings"]:
                console.print(line, style="bold red", soft_wrap=True)
        for line in (*result["missing"].values(), *result["problems"]):
            echo(f"bench: {line}", err=True)
        sys.exit(1 if result["problems"] or not valid else 0)


def measurement_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that describe a `Measurement`. The command gets it as its first argument."""

    @wraps(command)
    def bundled(
        seconds: float, repeat: int, folder: Path | None, files: tuple[Path, ...], as_json: bool, engine: str | None, **rest: Any
    ) -> None:
        command(Measurement(seconds, repeat, folder, files, as_json, engine), **rest)

    options = (
        click.option("--seconds", default=8.0, type=Finite(0.5, 600), show_default=True, help="How long each load runs."),
        click.option("--repeat", default=3, type=click.IntRange(1, 100), show_default=True, help="Number of repetitions."),
        folder_option,
        engine_option,
        out_option,
        json_option,
    )
    decorated: Callable[..., None] = bundled
    for option in reversed(options):
        decorated = option(decorated)
    return decorated
