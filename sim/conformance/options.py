"""A plugin for pytest that selects the class that a conformance suite tests: the built-in ones, or one from the command line."""

from typing import Any, Final

import pytest

from node.io.config import plugins

OPTIONS: Final = {
    "disk": "a class that meets node.disk.Disk; see sim/conformance/disk_bench.py for how it is made",
    "machine": "a class that meets node.machine.Machine, made without arguments",
    "protocol": "a class that meets consensus.core.Core",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("contract", "conformance suites")
    for option, help_text in OPTIONS.items():
        group.addoption(f"--{option}", dest=f"contract_{option}", metavar="MODULE:CLASS", help=help_text)


def chosen(config: pytest.Config, option: str) -> Any | None:
    """Returns the class given as `--option module:Class`, or None. Raises pytest.UsageError."""
    # `getoption` would fail in a run that starts above tests/contract, where these options are not registered.
    spec = getattr(config.option, f"contract_{option}", None)
    try:
        return None if spec is None else plugins.load(spec, option)
    except plugins.PluginError as error:
        raise pytest.UsageError(str(error)) from None
