"""Compile the simulator to C (the native build), so that simulations run twice as fast.

Exit codes: 0 done, 1 compiling failed, or `status` found no up-to-date build, 2 bad input, 3 a program or file that compiling
needs is missing.
"""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from node.io.terminal import echo
from sim.native.build import CannotCompile, CompileError, make
from sim.native.finder import NATIVE, use
lazy from sim.native.wheel import make_wheel  # it loads modules that `status` must not find imported

FAILED, CANNOT_COMPILE, INTERRUPTED = 1, 3, 130


@click.group(help=__doc__, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
def main() -> None:
    pass


@main.command("build")
def build_() -> None:
    """Compile the present sources."""
    with _reporting_failures():
        echo(f"the native build is in {make()}")


@main.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
def wheel(folder: Path) -> None:
    """Build a wheel with compiled modules in FOLDER."""
    with _reporting_failures():
        echo(f"the wheel is {make_wheel(folder)}")


@contextlib.contextmanager
def _reporting_failures() -> Iterator[None]:
    try:
        yield
    except CannotCompile as error:
        echo(f"not compiled: {error}. Nodes and simulations run without that, at half the speed", err=True)
        sys.exit(CANNOT_COMPILE)
    except (CompileError, OSError) as error:
        echo(f"not compiled: {error}", err=True)
        sys.exit(FAILED)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


@main.command()
def status() -> None:
    """Show whether simulations use the native build, and if not, why."""
    message = use()
    echo(message)
    sys.exit(0 if message == NATIVE else FAILED)


if __name__ == "__main__":
    main()
