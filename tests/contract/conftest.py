"""Options that run a conformance suite on a class of your own, as in `pytest tests/contract --disk module:Class`."""

from sim.conformance.options import pytest_addoption  # noqa: F401
