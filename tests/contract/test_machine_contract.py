"""Runs the conformance suite on the built-in classes, or with `--machine module:Class` on another one."""

from sim.conformance.machine import *  # noqa: F403
