"""Exit codes and errors of the tools."""

from typing import Final, NoReturn

from sim.cli import command_line

PROGRAM: Final = "python -m tests.tools"
EXIT_PASSED, EXIT_FAILED, EXIT_BAD_INPUT, EXIT_VOID, EXIT_CRASH = 0, 1, 2, 4, 5
"""The same codes as those of `ridethrough partition`."""


def fail(text: str, as_json: bool, code: int = EXIT_BAD_INPUT) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit with `code`."""
    command_line.fail("error", code, text, as_json)
