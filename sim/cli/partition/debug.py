"""The command `ridethrough partition debug`."""

from __future__ import annotations

import json
import signal
import sys
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import click

from sim.cli.partition import options as shared
from sim.cli.partition.mutants import with_mutant_option
from sim.cli.partition.output import fail, say
from sim.cli.partition.single_run import exit_on_error, load_plan
from sim.explore.debug import language
from sim.explore.debug.language import CommandError
from sim.explore.descriptions import plan_in_words
from sim.explore.replay import as_command

if TYPE_CHECKING:
    from sim.explore.debug.session import Answer, Session

PROMPT: Final = "(debug) "
REPEATED: Final = ("step", "next")
"""Commands that an empty line repeats."""


@click.command()
@click.argument("what", metavar="SEED|PLAN.json")
@click.option(
    "--command",
    "commands",
    multiple=True,
    metavar="TEXT",
    help="run these commands, separated by semicolons, and exit; may be repeated",
)
@click.option("--json", "as_json", is_flag=True, help="print one JSON object for each command, each on a line of its own")
@shared.plan_options
@with_mutant_option
def debug(what: str, commands: tuple[str, ...], as_json: bool, **asked: Any) -> None:
    """Stop a run at any moment or condition, look at every node, and step on or back.

    The command `help` lists all commands. Without --command, they are read from standard input. An invalid command ends the
    debugger with exit code 2, except at a terminal.

    Example: debug 17 --command "until leader; show; back 3; messages" """
    # Imported only here, because its classes inherit from the simulator's. Other commands may use a compiled simulator, and an
    # interpreted class cannot inherit from a compiled one.
    from sim.explore.debug.session import Session

    request = shared.request(**asked)
    # Other commands handle SIGTERM like Ctrl-C. Here, Ctrl-C only returns to the prompt, but SIGTERM must end the process.
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    with exit_on_error(as_json):
        plan, line = load_plan(what, request)
        session = Session(request, plan)
    say([as_command(line, "debug"), *plan_in_words(plan)], as_json)
    try:
        if commands:
            _run_script(session, commands, as_json)
        elif sys.stdin.isatty():
            _run_interactively(session, as_json)
        else:
            _run_script(session, sys.stdin, as_json)
    finally:
        session.close()


def _run_script(session: Session, lines: Iterable[str], as_json: bool) -> None:
    """Carry out commands until one fails or leaves the debugger."""
    try:
        for line in lines:
            for text, answer in _carry_out(session, line):
                if not as_json:
                    click.echo(f"{PROMPT}{text}")
                _print(text, answer, as_json)
            if session.ended:
                return
    except CommandError as error:
        fail(str(error), as_json)


def _run_interactively(session: Session, as_json: bool) -> None:
    """Read commands from a terminal, with a history and completion by the Tab key."""
    import readline

    readline.set_completer(
        lambda text, number: dict(enumerate(language.completions(readline.get_line_buffer(), session.names))).get(number)
    )
    readline.set_completer_delims(" ;")
    readline.parse_and_bind("tab: complete")
    click.echo("`help` lists all commands.", err=as_json)
    last = ""
    while not session.ended:
        try:
            last = input(PROMPT).strip() or (last if last.startswith(REPEATED) else "")
            for text, answer in _carry_out(session, last):
                _print(text, answer, as_json)
        except CommandError as error:
            click.echo(str(error), err=True)
        except KeyboardInterrupt:
            click.echo("\n" + "\n".join(session.where().lines), err=as_json)
        except EOFError:
            click.echo()
            return


def _carry_out(session: Session, line: str) -> Iterator[tuple[str, Answer]]:
    """Carry out the commands of a line. Yields the text of each with its answer. Raises CommandError."""
    for command in language.parse(line, session.names):
        if session.ended:
            return
        yield command.text, session.execute(command)


def _print(text: str, answer: Answer, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps({"command": text, **answer.data}))
    else:
        for line in answer.lines:
            click.echo(line)
