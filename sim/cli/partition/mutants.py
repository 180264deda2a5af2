"""The command `ridethrough partition mutants`, and the option `--mutant` of other commands."""

import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

import click
from click.core import ParameterSource

from node.admin.tables.table_files import CSV, FORMATS, TableError, check_formats, write_table
from node.io.terminal import echo
from sim import installation, invocation
from sim.cli.command_line import Names, TimeLimit
from sim.cli.partition import options as shared
from sim.cli.partition.output import fail
from sim.engine import cores
from sim.explore.replay import SEEDS_FOLDER
from sim.explore.summary import EXIT_BAD_INPUT
from sim.installation import module_command
from sim.selfcheck.mutants import comparison, findings
from sim.selfcheck.mutants.catalogue import EXPLORE, PROTOCOLS, MutantError, focus_of, instrument_of, load, pick, show
from sim.selfcheck.mutants.findings import Control, Finding, Table, Terms
from sim.selfcheck.mutants.import_hook import without_mutants
from sim.selfcheck.mutants.runner import campaign
from sim.selfcheck.mutants.worker import lockstep_words, plan_of
from sim.virtual import plan as plans

USUAL: Final = Terms()
EXIT_OK, EXIT_UNCAUGHT, EXIT_VOID, EXIT_INTERRUPTED = 0, 1, 4, 130
VERDICTS: Final = {
    EXIT_OK: "PASSED: no mutant was missed, and the control passed",
    EXIT_UNCAUGHT: "FAILED: a mutant was missed, or the control did not pass",
    EXIT_VOID: "VOID: no mutant was missed, but some were not tested",
}
"""Exit code -> the last line of a campaign."""


@click.command("mutants")
@click.option(
    "--protocol", type=click.Choice(PROTOCOLS), default="raft", show_default=True, help="Run the mutants of this protocol."
)
@click.option("--only", "names", multiple=True, metavar="NAME", help="Run only this mutant. May be repeated.")
@click.option("--list", "list_only", is_flag=True, help="Only list the mutants and what each removes.")
@click.option("--show", "shown", multiple=True, metavar="NAME", help="Only print this mutant as a unified diff.")
@click.option("--first", type=click.IntRange(min=0), default=0, show_default=True, help="The first seed.")
@click.option(
    "--seeds",
    type=click.IntRange(1, 10_000_000),
    default=USUAL.seeds,
    show_default=True,
    help="Maximum number of seeds per mutant.",
)
@click.option(
    "--stop",
    type=click.IntRange(min=0),
    default=USUAL.stop,
    show_default=True,
    help="Go on to the next mutant after this many catches. With 0, all seeds are run.",
)
@click.option(
    "--budget", type=TimeLimit(min=1), default=USUAL.budget, show_default=True, help="Maximum number of seconds per mutant."
)
@click.option(
    "--guided",
    is_flag=True,
    help="Compare random with guided exploration. Each searches until it has --stop catches or has used --budget seconds of CPU.",
)
@click.option(
    "--corpus",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="FOLDER",
    help="Begin the searches of --guided with the plans in this folder.",
)
@click.option("--jobs", type=click.IntRange(1, 256), help="How many mutants to run at once.  [default: one per core]")
@click.option("--markdown", is_flag=True, help="Print the table in Markdown.")
@click.option("--out", type=click.Path(path_type=Path), metavar="DIR", help="Also write the results as a table to this folder.")
@click.option(
    "--format",
    "formats",
    type=Names(FORMATS),
    default=CSV,
    show_default=True,
    help=f"File formats for the table of --out, separated by commas: {', '.join(FORMATS)}.",
)
@click.option("--json", "as_json", is_flag=True, help="Print only one JSON object on standard output.")
def mutants(
    protocol: str, names: tuple[str, ...], list_only: bool, shown: tuple[str, ...], first: int, seeds: int, stop: int,
    budget: float, guided: bool, corpus: Path | None, jobs: int | None, markdown: bool, out: Path | None,
    formats: tuple[str, ...], as_json: bool,
) -> None:  # fmt: skip
    """Add one bug at a time to the code, and test whether the checks catch it.

    A mutant is this project's source without one safeguard. It is simulated with one seed after the other, and counts as caught
    if a check reports a violation. A run without progress counts only if the safeguard is there to ensure progress. If no seed
    catches a mutant of Raft, it is also searched with `exhaust`. As a control, the unchanged source must pass the same seeds.
    Wherever a NAME is expected, you can give mutants of your own as FILE.toml, or one of them as FILE.toml:NAME.

    With --guided, the command measures how quickly random runs and guided runs find each mutant. Neither is steered to the rare
    situations in which the mutant matters. --seeds has no effect, there is no control, and the exit code is 0.

    The exit code is 0 if every mutant was noticed and the control passed. It is 1 if a mutant was missed or the control failed,
    even if you interrupt the command afterwards. It is 2 if the input was invalid, 4 if a mutant never ran or was not tested,
    and 130 after an interruption."""
    if corpus is not None and not guided:
        raise click.UsageError("--corpus needs --guided")
    if out is not None and guided:
        raise click.UsageError("--out works without --guided, which prints its results, with --json for programs")
    if not (installation.IS_CHECKOUT or names or shown or list_only or guided):
        fail(installation.needs_checkout("running all mutants") + ". Single mutants run here, too", as_json)
    terms = Terms(first, seeds, stop, budget)
    try:
        if shown:
            show_mutants(shown, protocol)
            return
        if list_only:
            list_mutants(protocol, as_json)
            return
        count = jobs or cores()
        if guided:
            compare(names=names, protocol=protocol, terms=terms, jobs=count, corpus=corpus, markdown=markdown, as_json=as_json)
            return
        asked = f"seeds {first} to {first + seeds - 1}, until {stop or 'no'} detections, {budget:g} s each, {count} jobs"
        echo(f"mutants of {protocol}: {asked}", err=True)
        check_formats(formats)
        (out or Path()).mkdir(parents=True, exist_ok=True)
        table = campaign(names, protocol, terms, count, _progress)
        if out is not None:
            for kind in formats:
                write_table(findings.MutantRow, findings.rows(table), out / f"mutants.{kind}")
    except (MutantError, TableError) as error:
        fail(str(error), as_json)
    except BrokenPipeError:
        raise
    except OSError as error:
        fail(f"--out {out}: {error}", as_json)
    _finish(table, markdown, as_json)


def _finish(table: Table, markdown: bool, as_json: bool) -> NoReturn:
    """Print the results of a campaign, and exit."""
    if table.failed:
        code = EXIT_UNCAUGHT
    elif table.interrupted:
        code = EXIT_BAD_INPUT if table.error else EXIT_INTERRUPTED
    else:
        code = EXIT_OK if table.green else EXIT_VOID

    if as_json:
        error = {"error": table.error} if table.error else {}
        echo(json.dumps({**findings.as_json(table), **error, "exit_code": code}))
    else:
        echo("\n".join(findings.markdown(table) if markdown else findings.text(table)))
    if code in VERDICTS:
        echo(VERDICTS[code], err=markdown or as_json)  # standard output then has only the document
    if table.error:
        echo(f"partition: {table.error}", err=True)
    sys.exit(code)


def show_mutants(names: Sequence[str], protocol: str) -> None:
    """Print mutants as diffs. Raises MutantError."""
    for mutant in pick(names, protocol):
        echo(f"# {mutant.name}: without {mutant.removes}\n# {mutant.bug}\n{show(mutant)}".removesuffix("\n"))


def list_mutants(protocol: str, as_json: bool) -> None:
    """Print the names of the mutants, and what each removes. Raises MutantError."""
    listed = load(protocol)
    if as_json:
        echo(json.dumps({name: mutant.removes for name, mutant in listed.items()}))
        return
    width = max(map(len, listed))
    for name, mutant in listed.items():
        echo(f"{name:{width}}  {mutant.removes}")


def compare(
    names: Sequence[str], protocol: str, terms: Terms, jobs: int, corpus: Path | None, markdown: bool, as_json: bool
) -> None:
    """Compare random with guided exploration, and print the results. Raises MutantError."""
    ends = f"{terms.stop or 'no'} detections or {terms.budget:g} s of CPU time with each kind of exploration"
    echo(f"mutants of {protocol}: {ends}, {jobs} jobs", err=True)
    found: list[comparison.MutantEfforts] = []
    interrupted = False

    def keep(efforts: comparison.MutantEfforts) -> None:
        found.append(efforts)
        echo(str(efforts), err=markdown or as_json)

    try:
        found = comparison.compare(names, protocol, terms, jobs, corpus, keep)
    except KeyboardInterrupt:
        if not found:
            raise
        interrupted = True
    folder = Path("runs") / f"{time.strftime('%Y%m%d-%H%M%S')}-mutants"
    try:
        replays = list(comparison.save_plans(folder, found))
    except OSError as error:
        fail(f"cannot write the plans: {error}", as_json)
    if as_json:
        echo(json.dumps({"mutants": [one.as_json() for one in found], "replays": replays, "interrupted": interrupted}))
    elif markdown:
        echo("\n".join(comparison.markdown(found)))
    else:
        echo("\n".join([*(f"  replay: {line}" for line in replays), comparison.summary(found)]))
    if interrupted:
        echo("Interrupted: the other mutants have no result.", err=True)
        sys.exit(EXIT_INTERRUPTED)


def _progress(what: Finding | Control) -> None:
    echo(findings.line(what), err=True)


# ---------------------------------------------------------------------------------------------------------- the option --mutant


def run_script(names: Sequence[str], argv: Sequence[str]) -> int:
    """Run a command line of `partition` (as in `sys.argv`) with these mutants and without its `--mutant` options, in a new
    process: a mutant must be applied before the code that it changes is imported. Returns the exit code. Raises MutantError for
    an unknown mutant."""
    chosen = pick(names)
    program = Path(os.path.abspath(argv[0]))
    if program.with_suffix(".exe").is_file():  # on Windows, the command `ridethrough` is no script
        program = installation.ROOT / invocation.PROGRAM / "__main__.py"
    script = [str(program), *([] if program.name == invocation.SCRIPTS["partition"] else ["partition"])]
    words = [",".join(mutant.name for mutant in chosen), *script, *without_mutants(argv[1:])]
    # Ctrl-C reaches both processes. The new one handles it; this one only waits.
    before = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        code = subprocess.run([*module_command("sim.selfcheck.mutants.import_hook"), *words], check=False).returncode
    finally:
        signal.signal(signal.SIGINT, before)
    echo(f"Note that --mutant removed this safeguard: {'; '.join(mutant.removes for mutant in chosen)}.", err=True)
    return code


def exit_as_mutant(names: Sequence[str], as_json: bool) -> NoReturn:
    """Run this process's command line with these mutants (`run_script`), and exit with its code."""
    try:
        sys.exit(run_script(names, sys.argv))
    except MutantError as error:
        fail(str(error), as_json)


def add_mutant_option(command: click.Command) -> None:
    """Add the option `--mutant` to a command such as `twins`, which has no plans."""
    run = command.callback
    assert run is not None

    def run_as_mutant(as_mutants: tuple[str, ...], **asked: Any) -> Any:
        if as_mutants:
            exit_as_mutant(as_mutants, bool(asked.get("as_json")))
        return run(**asked)

    text = "Test the code with this deliberate bug. May be repeated."
    command.params.append(click.Option(["--mutant", "as_mutants"], multiple=True, metavar="NAME", help=text))
    command.callback = run_as_mutant


def with_mutant_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the option `--mutant` to a command of `ridethrough partition` that has an argument `what` (a seed, or a plan, which
    describes one run). With this option, the command runs in a new process, with the named mutants. A seed then stands for the
    plan that the command `mutants` draws from it. If other options say what to draw, the seed stands for the plan that `explore`
    draws."""

    @click.option(
        "--mutant",
        "as_mutants",
        multiple=True,
        metavar="NAME|FILE",
        help="Run the code with this deliberate bug. The seed then gives the same run as in the command `mutants`. To get the "
        "run of `explore` instead, add an option such as --protocol.",
    )
    @functools.wraps(command)
    def wrapped(*arguments: Any, as_mutants: tuple[str, ...], what: str, **asked: Any) -> Any:
        if not as_mutants:
            return command(*arguments, what=what, **asked)
        context = click.get_current_context()
        given = {name for name in asked if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
        if given & shared.PLAN_VALUES or not what.isdecimal():
            exit_as_mutant(as_mutants, bool(asked.get("as_json")))
        try:
            sys.exit(rerun(as_mutants, what, sys.argv, context.command))
        except MutantError as error:
            fail(str(error), bool(asked.get("as_json")))

    return wrapped


def _position(what: str, words: Sequence[str], command: click.Command) -> int:
    """Returns the position of the argument `what` in the command line `words`. An equal word that is the value of an option is
    skipped."""
    options = [option for option in command.params if isinstance(option, click.Option)]
    with_value = {*option.opts for option in options if not option.is_flag}
    return next(place for place, word in enumerate(words) if word == what and words[place - 1] not in with_value)


def rerun(names: Sequence[str], what: str, argv: Sequence[str], command: click.Command) -> int:
    """Run a command line with these mutants, as `run_script` does. Its argument `what`, a seed, is replaced by the plan that the
    command `mutants` runs for this seed.

    Some mutants are tested with the tools Twins or ByzzFuzz instead of plans. For these, `replay SEED` is replaced by the command
    `twins` or `byzzfuzz`. Raises MutantError if the mutants cannot be run with this command line."""
    chosen = pick(names)
    known = next((mutant for mutant in chosen if mutant.family == "core"), chosen[0])
    focus = focus_of(known.protocol, known.focus)
    rest = without_mutants(argv[1:])
    with tempfile.TemporaryDirectory(prefix=SEEDS_FOLDER) as folder:
        if instrument_of(focus) != EXPLORE:
            if rest[:1] != ["replay"]:
                raise MutantError(f"{known.name} is tested by {instrument_of(focus)}, which has no plans; use `replay SEED`")
            rest = lockstep_words(focus, int(what)) + ["--json"] * ("--json" in rest)
        else:
            path = Path(folder) / f"seed-{what}.json"
            path.write_text(plan_text(known.protocol, focus, int(what)), encoding="utf-8")
            rest[_position(what, rest, command)] = str(path)
            if not any(word.startswith("--on-crash") for word in rest):
                rest += ["--on-crash", "go-on"]
        return run_script(names, [argv[0], *rest])


def plan_text(protocol: str, focus: dict[str, Any], seed: int) -> str:
    """Returns the plan that the command `mutants` runs for a seed, as JSON text."""
    return plans.dumps(plan_of(focus, seed, protocol)) + "\n"
