"""Runs a command line of this project with mutants, in a new process."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from sim import invocation
from sim.cli.partition.output import fail
from sim.installation import module_command
from sim.selfcheck.mutants.catalogue import MutantError, pick
from sim.selfcheck.mutants.import_hook import without_mutants


def run_script(names: Sequence[str], argv: Sequence[str]) -> int:
    """Run a command line of `partition` (as in `sys.argv`) with these mutants and without its `--mutant` options, in a new
    process: a mutant must be applied before the code that it changes is imported. Returns the exit code. Raises MutantError for
    an unknown mutant."""
    chosen = pick(names)
    script = [os.path.abspath(argv[0]), *([] if Path(argv[0]).name == invocation.SCRIPTS["partition"] else ["partition"])]
    words = [",".join(mutant.name for mutant in chosen), *script, *without_mutants(argv[1:])]
    # Ctrl-C reaches both processes. The new one handles it; this one only waits.
    before = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        code = subprocess.run([*module_command("sim.selfcheck.mutants.import_hook"), *words], check=False).returncode
    finally:
        signal.signal(signal.SIGINT, before)
    click.echo(f"this was a mutant, without this safeguard: {'; '.join(mutant.removes for mutant in chosen)}", err=True)
    return code


def add_mutant_option(command: click.Command) -> None:
    """Add the option `--mutant` to a command of `ridethrough partition` such as `twins`, which generates scenarios of its own
    instead of the simulated runs that `explore` draws from seeds."""
    run = command.callback
    assert run is not None

    def run_as_mutant(as_mutants: tuple[str, ...], **asked: Any) -> Any:
        if not as_mutants:
            return run(**asked)
        try:
            sys.exit(run_script(as_mutants, sys.argv))
        except MutantError as error:
            fail(str(error), bool(asked.get("as_json")))

    text = "test the code without one safeguard; may be repeated"
    command.params.append(click.Option(["--mutant", "as_mutants"], multiple=True, metavar="NAME", help=text))
    command.callback = run_as_mutant
