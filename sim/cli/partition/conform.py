"""The command `ridethrough partition conform`."""

from __future__ import annotations

import os
import sys
from importlib.util import find_spec
from pathlib import Path

import click

from node.io.config import plugins
from sim import conformance
from sim.cli.partition.output import fail
from sim.explore.summary import EXIT_BAD_INPUT, EXIT_INTERRUPTED, EXIT_OK, EXIT_VIOLATION
from sim.virtual import subjects


@click.command()
@click.option("--protocol", metavar="MODULE:CLASS", help="a consensus.core.Core")
@click.option("--machine", metavar="MODULE:CLASS", help="a node.machine.Machine")
@click.option("--disk", metavar="MODULE:CLASS", help="a node.disk.Disk")
@click.argument("arguments", nargs=-1, metavar="[-- OPTIONS OF PYTEST]")
def conform(arguments: tuple[str, ...], **given: str | None) -> None:
    """Test whether your own protocol, state machine or disk keeps its contract. Needs pytest.

    Exit codes: 0 all tests passed, 1 a test failed, 2 bad input."""
    specs = {suite: spec for suite, spec in given.items() if spec is not None}
    if not specs:
        fail("name what to test: --protocol, --machine or --disk, as module:Class", False)
    needed = ("pytest",) if set(specs) == {"protocol"} else ("pytest", "hypothesis")
    if missing := [name for name in needed if find_spec(name) is None]:
        fail(f"the conformance suite needs more packages: pip install {' '.join(missing)}", False)
    try:
        for suite, spec in specs.items():
            plugins.load(spec, suite)
        if "protocol" in specs:
            plugins.check_protocol(specs["protocol"], ("n1", "n2", "n3"))
        if "machine" in specs:
            plugins.check_machine(specs["machine"])
            subjects.machine(specs["machine"])
    except plugins.PluginError as error:
        fail(str(error), False)
    sys.exit(_run(specs, arguments))


def _run(specs: dict[str, str], arguments: tuple[str, ...]) -> int:
    """Run the suites, without the configuration and the plugins that pytest would find around them. Returns the exit code."""
    import pytest

    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    folder = Path(conformance.__file__).parent
    code = pytest.main(
        [
            *("-q", "--tb=short", "-c", os.devnull, f"--rootdir={folder}", "--noconftest", "--import-mode=importlib"),
            *("-p", "no:cacheprovider", "-p", "sim.conformance.options", "-o", "markers=simulation\nslow\nprocess"),
            *(word for suite, spec in specs.items() for word in (str(folder / f"{suite}.py"), f"--{suite}={spec}")),
            *arguments,
        ]
    )
    codes = pytest.ExitCode
    known: dict[int, int] = {codes.OK: EXIT_OK, codes.TESTS_FAILED: EXIT_VIOLATION, codes.INTERRUPTED: EXIT_INTERRUPTED}
    return known.get(code, EXIT_BAD_INPUT)
