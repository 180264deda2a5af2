"""The nodes of `drill run upgrade --before FOLDER`."""

import sys

from sim.local.drill_world import node_command


def test_a_checkout_with_an_environment_runs_with_its_own_python(tmp_path):
    python = tmp_path / ".venv" / "bin" / "python"
    python.parent.mkdir(parents=True)
    python.symlink_to(sys.executable)

    assert str(python) in node_command(tmp_path)


def test_a_checkout_without_one_runs_with_ours(tmp_path):
    assert sys.executable in node_command(tmp_path)
