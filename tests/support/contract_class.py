"""Selects the class that a conformance suite tests: a built-in class, or the one named on the command line."""

from __future__ import annotations

import importlib
from typing import Any

import pytest

OPTIONS = {
    "disk": "a class that meets node.disk.Disk; see tests/contract/test_disk_contract.py for how it is made",
    "machine": "a class that meets node.machine.Machine, made without arguments",
    "protocol": "a class that meets consensus.core.Core",
}


def chosen(config: pytest.Config, option: str) -> Any | None:
    """Returns the class given as `--option module:Class`, or None. Raises pytest.UsageError."""
    # `getoption` would fail in a run that starts above tests/contract, where these options are not registered.
    spec = getattr(config.option, f"contract_{option}", None)
    return None if spec is None else load(spec, option)


def load(spec: str, option: str) -> Any:
    """Returns the object that `module:Class` names. Raises pytest.UsageError with the reason."""
    module_name, colon, name = spec.partition(":")
    if not colon or not module_name or not name:
        raise pytest.UsageError(f"--{option} {spec!r}: expected module:Class, as in sim.virtual.disk.memory_disk:MemoryDisk")
    try:
        module = importlib.import_module(module_name)
    except ImportError as error:
        raise pytest.UsageError(f"--{option} {spec!r}: cannot import {module_name}: {error}") from None
    try:
        return getattr(module, name)
    except AttributeError:
        raise pytest.UsageError(f"--{option} {spec!r}: {module_name} has no {name}") from None
