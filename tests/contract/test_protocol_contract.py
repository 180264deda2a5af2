"""Runs the conformance suite on the built-in classes, or with `--protocol module:Class` on another one."""

from sim.conformance.protocol import *  # noqa: F403
