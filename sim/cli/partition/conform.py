"""The command `ridethrough partition conform`."""

import contextlib
import json
import os
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click
lazy import pytest

from node.io.config import plugins
from node.io.terminal import echo
from sim import conformance
from sim.cli.partition.output import fail, say
from sim.explore.summary import EXIT_BAD_INPUT, EXIT_INTERRUPTED, EXIT_OK, EXIT_VIOLATION


@click.command()
@click.option("--protocol", metavar="MODULE:CLASS", help="Test this protocol, a consensus.core.Core.")
@click.option("--machine", metavar="MODULE:CLASS", help="Test this state machine, a StateMachine or a Machine.")
@click.option("--disk", metavar="MODULE:CLASS", help="Test this disk, a node.disk.Disk.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
@click.argument("arguments", nargs=-1, metavar="[-- OPTIONS OF PYTEST]", help="Passed on to pytest.")
def conform(arguments: tuple[str, ...], as_json: bool, **given: str | None) -> None:
    """Test whether your own protocol, state machine or disk keeps its contract. This needs pytest.

    The exit code is 0 if all tests passed, 1 if a test failed, and 2 if the input was invalid."""
    specs = {suite: spec for suite, spec in given.items() if spec is not None}
    if not specs:
        fail("name what to test: --protocol, --machine or --disk, as module:Class", as_json)
    needed = ("pytest",) if set(specs) == {"protocol"} else ("pytest", "hypothesis")
    if missing := [name for name in needed if find_spec(name) is None]:
        fail(f"the conformance suite needs more packages: pip install {' '.join(missing)}", as_json)
    try:
        for suite, spec in specs.items():
            plugins.load(spec, suite)
        if "protocol" in specs:
            plugins.check_protocol(specs["protocol"], ("n1", "n2", "n3"))
            plugins.refuse_byzantine(specs["protocol"], "the conformance suite")
        if "machine" in specs:
            plugins.new_machine(specs["machine"])
            plugins.workload(specs["machine"])
    except plugins.PluginError as error:
        fail(str(error), as_json)
    outcomes = _Outcomes()
    with contextlib.redirect_stdout(sys.stderr if as_json else sys.stdout):
        code = _run(specs, arguments, outcomes)
    say([f"warning: {text}" for text in outcomes.warnings], as_json)
    if code == EXIT_VIOLATION:
        say(["FAILED: the code does not keep its contract"], as_json)
    elif code == EXIT_OK and "passed" in outcomes.tests.values():  # pytest may have been asked only to list the tests
        say(["PASSED: no test found a breach of the contract"], as_json)
    if as_json:
        echo(json.dumps({"tests": outcomes.tests, "warnings": outcomes.warnings, "exit_code": code}))
    sys.exit(code)


class _Outcomes:
    """A plugin for pytest that notes for each test whether it has `passed`, `failed` or was `skipped`, and the warnings of the
    suites."""

    def __init__(self) -> None:
        self.tests: dict[str, str] = {}
        self.warnings: list[str] = []

    def pytest_warning_recorded(self, warning_message: Any) -> None:
        text = str(warning_message.message)
        if Path(warning_message.filename).parent == Path(conformance.__file__).parent and text not in self.warnings:
            self.warnings.append(text)

    def pytest_runtest_logreport(self, report: Any) -> None:
        if report.when == "call" or not report.passed:
            self.tests[report.nodeid] = report.outcome


def _run(specs: dict[str, str], arguments: tuple[str, ...], outcomes: _Outcomes) -> int:
    """Run the suites, without the configuration and the plugins that pytest would find around them. Returns the exit code."""
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    folder = Path(conformance.__file__).parent
    code = pytest.main(
        [
            *("-q", "--tb=short", "-c", os.devnull, f"--rootdir={folder}", "--noconftest", "--import-mode=importlib"),
            f"--confcutdir={folder}",  # or pytest would search the whole drive on Windows, where `os.devnull` is in no folder
            *("-p", "no:cacheprovider", "-p", "sim.conformance.options", "-o", "markers=simulation\nslow\nprocess"),
            *(word for suite, spec in specs.items() for word in (str(folder / f"{suite}.py"), f"--{suite}={spec}")),
            *arguments,
        ],
        plugins=[outcomes],
    )
    codes = pytest.ExitCode
    known: dict[int, int] = {codes.OK: EXIT_OK, codes.TESTS_FAILED: EXIT_VIOLATION, codes.INTERRUPTED: EXIT_INTERRUPTED}
    return known.get(code, EXIT_BAD_INPUT)
