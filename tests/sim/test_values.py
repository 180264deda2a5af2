"""numpy's numbers become Python's, and classes get names by which they are loaded."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from node.io.config import plugins
from node.kv import KvMachine
from sim.values import plain, plugin_name

CLASS = "class Locks: pass\n"
EXPERIMENT = """
import os, subprocess, sys
from node.io.config import plugins
from sim.values import plugin_folders, plugin_name

def main():
    name = plugin_name(Locks, "machine", other_processes=True)
    assert plugins.load(name, "machine") is Locks
    os.environ[plugins.PATH_VARIABLE] = os.pathsep.join(plugin_folders(["raft", name]))
    program = f"from node.io.config import plugins; print(plugins.load({name!r}, 'machine').__name__)"
    subprocess.run([sys.executable, "-c", program], cwd="/", check=True)
"""
GUARD = 'if __name__ == "__main__":\n'


def run_script(path: Path, text: str) -> subprocess.CompletedProcess[str]:
    path.write_text(text)
    environment = {"RIDETHROUGH_CACHE": str(path.parent / "cache")}
    return subprocess.run([sys.executable, path], capture_output=True, text=True, env=environment, timeout=120, check=False)


def test_numpys_values_become_pythons_at_any_depth() -> None:
    given = {np.str_("a"): [np.int8(1), (np.float32(0.1), np.True_)], "b": np.arange(2).reshape(2, 1), "c": np.array(1.5)}

    assert repr(plain(given)) == "{'a': [1, (0.1, True)], 'b': [[0], [1]], 'c': 1.5}"


def test_a_built_in_machine_gets_its_built_in_name() -> None:
    assert plugin_name(KvMachine, "machine", other_processes=True) == "kv"


def test_an_instance_is_refused_with_the_name_of_its_class() -> None:
    with pytest.raises(plugins.PluginError, match="KvMachine itself"):
        plugin_name(KvMachine(), "machine", other_processes=False)


def test_local_classes_of_one_name_stay_apart_and_only_this_process_can_have_them() -> None:
    classes = [type("Locks", (), {}) for _ in range(2)]

    names = [plugin_name(kind, "machine", other_processes=False) for kind in classes]

    assert [plugins.load(name, "machine") for name in names] == classes
    with pytest.raises(plugins.PluginError, match="top level"):
        plugin_name(classes[0], "machine", other_processes=True)


@pytest.mark.process
@pytest.mark.parametrize("file", ["locks.py", "my-locks.py", "test.py"])  # the last is also a package of Python
def test_another_process_loads_the_class_of_a_script(tmp_path: Path, file: str) -> None:
    done = run_script(tmp_path / file, f"{CLASS}{EXPERIMENT}{GUARD}    main()")

    assert done.stdout == "Locks\n", done.stderr


@pytest.mark.process
@pytest.mark.parametrize("end", [f"{CLASS}main()", f"{CLASS}{GUARD}    pass\nmain()", f"{GUARD}    {CLASS}    main()"])
def test_a_script_that_others_cannot_import_is_told_about_the_guard(tmp_path: Path, end: str) -> None:
    # It starts no process, so that it could not multiply if the check were broken.
    done = run_script(tmp_path / "locks.py", EXPERIMENT.replace("subprocess.run(", "dict(line=") + end)

    assert GUARD.strip() in done.stderr.splitlines()[-1]
