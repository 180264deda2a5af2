"""The nodes of `drill run upgrade --before FOLDER`."""

import sys

import pytest

from node.admin.errors import ClusterError
from sim.local.drill_world import node_command


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / "node" / "io").mkdir(parents=True)
    return tmp_path


def test_a_checkout_with_an_environment_runs_with_its_own_python(checkout):
    python = checkout / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)

    assert str(python) in node_command(checkout)


def test_a_checkout_without_one_runs_with_ours(checkout):
    assert sys.executable in node_command(checkout)


def test_a_folder_that_is_no_checkout_is_refused(tmp_path):
    with pytest.raises(ClusterError, match="not a checkout"):
        node_command(tmp_path)
