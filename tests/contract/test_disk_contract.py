"""Runs the conformance suite on the built-in classes, or with `--disk module:Class` on another one."""

import sys

import pytest

if "sim.conformance.disk" not in sys.modules:  # so that a failed assertion shows its values
    pytest.register_assert_rewrite("sim.conformance.disk")

from sim.conformance.disk import *  # noqa: F403
