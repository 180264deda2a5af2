"""`ridethrough cluster`: the list of its commands, and how it reports errors."""

from __future__ import annotations

import json
import sys
from typing import Final

import click

from node.admin.errors import FAILED, ClusterError
from node.io.terminal import echo
from sim import invocation
from sim.cli import command_line

COMMANDS: Final = {
    "sim.cli.cluster.start_stop": "init up down",
    "sim.cli.cluster.status": "status",
    "sim.cli.cluster.dashboard": "dashboard top",
    "sim.cli.cluster.faults": "cut restore battery silence unsilence kill stop start",
    "sim.cli.cluster.model": "rank observe",
    "sim.cli.cluster.manage": "configure publish rollback hide unhide delete forget load",
    "sim.cli.cluster.members": "members add remove replace promote",
    "sim.cli.cluster.import_export": "import export",
    "sim.cli.cluster.evaluate": "evaluate",
    "sim.cli.cluster.logs": "logs verify",
    "sim.cli.cluster.admin": "certificates backup recover deploy",
}
"""Module -> its commands. A module is imported when one of its commands is used, because all together take a second."""


@click.group(cls=command_line.LazyGroup, modules=COMMANDS, context_settings={"max_content_width": 110})
def main() -> None:
    """Run a cluster of real nodes on this machine, cut the power of its domains, and check its data.

    Exit codes: 0 done, 1 a check or an operation failed, 2 bad input, 3 the cluster is not running or does not answer.
    """


def start() -> None:
    """Run the command line. Every error is printed as one line on stderr, and with --json also as an object on stdout."""
    try:
        code = main.main(prog_name=invocation.name("cluster"), standalone_mode=False, **command_line.HELP)
        sys.exit(code if isinstance(code, int) else 0)
    except ClusterError as error:
        _fail(str(error), error.code)
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()  # prints the help text instead of an error
        sys.exit(error.exit_code)
    except click.ClickException as error:
        _fail(error.format_message(), error.exit_code)
    except OSError as error:
        _fail(f"{type(error).__name__}: {error}", FAILED)
    except BaseException as error:
        if not command_line.interrupted(error):
            raise
        sys.exit(command_line.INTERRUPTED)


def _fail(text: str, code: int) -> None:
    line = " ".join(part.strip() for part in text.strip().split("\n"))
    echo(f"error: {line}", err=True)
    if "--json" in sys.argv[1:]:
        echo(json.dumps({"error": line, "code": code}))
    sys.exit(code)
