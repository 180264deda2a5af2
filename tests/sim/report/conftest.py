"""Fixtures for tests of the reports."""

from pathlib import Path

import pytest
from invented_run import invent


@pytest.fixture(scope="session")
def invented_run(tmp_path_factory: pytest.TempPathFactory):
    """Returns a function that creates run folders, as in `invented_run(fault="lost")`."""

    def make(**wishes) -> Path:
        return invent(tmp_path_factory.mktemp("run") / "folder", **wishes)

    return make
