"""Runs the conformance suite on the built-in classes, or with `--disk module:Class` on another one."""

from sim.conformance.disk import *  # noqa: F403
