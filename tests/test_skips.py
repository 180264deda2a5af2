"""Tests that CI does not let tests be skipped."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import skips

HERE = Path(__file__).parent

TESTS = """
import pytest

@pytest.fixture
def lacking():
    pytest.skip("no such program")

def test_in_a_fixture(lacking): ...

def test_in_the_body():
    pytest.skip("no such program")

@pytest.mark.skipif(True, reason="no such program")
def test_by_a_marker(): ...

def test_allowed():
    pytest.skip("nats-server 2.9.10 cannot sync before it acknowledges")
"""


@pytest.mark.process
@pytest.mark.parametrize(("setting", "code", "summary"), [("", 0, "5 skipped in"), ("1", 1, "1 failed, 1 skipped, 3 errors in")])
def test_every_way_to_skip_is_an_error_in_ci_unless_it_is_listed(tmp_path, setting, code, summary):
    shutil.copy(HERE / "conftest.py", tmp_path)
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "test_whole_file.py").write_text("import pytest\npytest.importorskip('no_such_package')\n")
    environment = os.environ | {
        "PYTHONPATH": str(HERE / "support"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        skips.VARIABLE: setting,
    }
    command = [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stdout
    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout
