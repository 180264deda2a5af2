"""Runs the conformance suite on the built-in classes, or with `--protocol module:Class` on another one."""

import sys

import pytest

if "sim.conformance.protocol" not in sys.modules:  # so that a failed assertion shows its values
    pytest.register_assert_rewrite("sim.conformance.protocol")

from sim.conformance.protocol import *  # noqa: F403
