"""Runs the conformance suite on the built-in classes, or with `--machine module:Class` on another one."""

import sys

import pytest

if "sim.conformance.machine" not in sys.modules:  # so that a failed assertion shows its values
    pytest.register_assert_rewrite("sim.conformance.machine")

from sim.conformance.machine import *  # noqa: F403
