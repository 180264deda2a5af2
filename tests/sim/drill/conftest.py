"""Fixtures for tests of drills on virtual time."""

import pytest

from sim.virtual.drills import drill_world


@pytest.fixture
def without_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not record the messages of the run and draw them on a page. That takes longer than the run."""
    monkeypatch.setattr(drill_world, "SHORT_S", 0.0)
