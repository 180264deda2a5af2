"""How `ridethrough cluster` and `ridethrough model` end after an error."""

import sys
from typing import NoReturn

import click

from node.admin.errors import FAILED, ClusterError
from node.io.file_lookup import explain
from sim.cli import command_line


def run(main: click.Command, program: str) -> NoReturn:
    """Run a command line. Every error is printed as one line on stderr, and with --json also as an object on stdout."""
    try:
        code = command_line.invoke(main, program)
    except ClusterError as error:
        _fail(str(error), error.code)
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()  # prints the help text instead of an error
        sys.exit(error.exit_code)
    except click.ClickException as error:
        _fail(error.format_message(), error.exit_code)
    except OSError as error:
        _fail(explain(error), FAILED)
    except BaseException as error:
        if not command_line.interrupted(error):
            raise
        # Ctrl-C is the usual end of a command that watches the cluster, so people get no message.
        if command_line.json_requested():
            command_line.print_json_error("interrupted", command_line.INTERRUPTED)
        sys.exit(command_line.INTERRUPTED)
    sys.exit(code if isinstance(code, int) else 0)


def _fail(text: str, code: int) -> NoReturn:
    line = " ".join(part.strip() for part in text.strip().split("\n"))
    command_line.exit_with_error("error", code, line, command_line.json_requested())
