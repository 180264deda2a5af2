"""A user's project may have modules with the names of our top-level packages, or a `docs` of its own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from node.io.config import plugins

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[1]
OURS = ("consensus", "node", "sim")
USER_TESTS = """
import consensus, node, sim

def test_own_modules():
    assert consensus.OWN and node.OWN and sim.OWN

def test_cluster(local_cluster):
    pass
"""


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def python(folder, *words, path=(), code=0):
    """Returns what Python prints. It finds this project after the folders in `path`, as if it were installed."""
    variables = {"PYTHONPATH": os.pathsep.join(map(str, (*path, ROOT))), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [sys.executable, *words], cwd=folder, env=os.environ | variables, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("layout", ["{}.py", "{}/__init__.py"])
def test_pytest_runs_the_users_modules_and_only_our_fixture_says_what_hides_it(layout, tmp_path):
    write(tmp_path, {layout.format(name): "OWN = True" for name in OURS} | {"test_user.py": USER_TESTS})
    printed = python(tmp_path, "-m", "pytest", "-p", "ridethrough.pytest_plugin", code=1)
    assert "1 passed, 1 error" in printed
    assert "hides Ridethrough's package 'consensus'" in printed


@pytest.mark.parametrize("name", OURS)
def test_an_import_names_the_file_that_hides_a_package_and_does_not_run_it(name, tmp_path):
    write(tmp_path, {f"{name}.py": "raise SystemExit(7)"})
    printed = python(tmp_path, "-c", "from ridethrough import LocalCluster", code=1)
    assert f"{tmp_path / name}.py hides Ridethrough's package {name!r}, which has the same name; rename it" in printed


@pytest.mark.parametrize("line", ["ridethrough.Core", "ridethrough.kv", "ridethrough.systems", "from ridethrough import Feed"])
def test_a_package_is_checked_when_a_name_is_used_and_not_before(line, tmp_path):
    """pytest imports `ridethrough` before it puts the user's folder on the path."""
    write(tmp_path, {"later/consensus.py": "raise SystemExit(7)"})

    printed = python(tmp_path, "-c", f"import sys, ridethrough; sys.path.insert(0, 'later'); {line}", code=1)

    assert "consensus.py hides Ridethrough's package 'consensus'" in printed


def test_a_name_that_needs_no_hidden_package_is_imported(tmp_path):
    write(tmp_path, {"sim.py": "OWN = True", "node/notes.txt": ""})
    python(tmp_path, "-c", "import sim; from ridethrough import Consistency, kv; assert sim.OWN and kv.put")


def test_the_command_ignores_modules_in_the_current_folder_and_explains_those_on_the_path(tmp_path):
    write(tmp_path, {f"{name}.py": "raise SystemExit(7)" for name in (*OURS, "click")})
    assert python(tmp_path, "-m", "ridethrough", "--version").startswith("ridethrough ")
    printed = python(tmp_path, "-m", "ridethrough", "--version", path=[tmp_path], code=2)
    assert printed.startswith(f"ridethrough: {tmp_path / 'consensus.py'} hides")


@pytest.mark.parametrize(
    ("own", "source", "spec"),
    [
        ("node.py", "from node import HEARTBEAT", "clashing:Mine"),
        ("node.py", "import node; node.HEARTBEAT", "clashing:Mine"),
        ("node.py", "import node\ndef Mine(*arguments): node.HEARTBEAT", "clashing:Mine"),
        ("sim/own.py", "import sim.own", "clashing:Mine"),
        ("consensus.py", "", "consensus:Mine"),
        ("consensus/own.py", "", "consensus.own:Mine"),
    ],
)
def test_a_plugin_is_told_that_our_package_hides_its_module(own, source, spec, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "clashing", None)  # so that it is removed afterwards
    del sys.modules["clashing"]
    write(tmp_path, {"clashing.py": source})
    assert "same name" not in plugins.problems(spec, "kv", ["n1"])["protocol"]
    write(tmp_path, {own: ""})
    assert (
        f"{tmp_path / Path(own).parts[0]} has the same name as Ridethrough's" in plugins.problems(spec, "kv", ["n1"])["protocol"]
    )


@pytest.mark.parametrize("own", ["docs.py", "docs/conf.py", "docs/__init__.py", "docs/examples/__init__.py"])
def test_the_users_docs_hides_no_example_that_a_stored_file_names_and_none_is_sent_to_workers(own, tmp_path):
    write(tmp_path, {own: ""})
    program = """
from node.io.config import plugins
from sim.engine import own_code, sources
names = ["docs.examples.bank"]
as_on_a_new_worker = sources.fingerprint(names)
assert plugins.load("docs.examples.bank:Bank", "machine").__module__ == "sim.examples.bank"
assert own_code.collect(names) == {} and sources.fingerprint(names) == as_on_a_new_worker
"""
    python(tmp_path, "-c", program)


def test_a_users_module_with_the_old_name_of_an_example_is_loaded_and_sent_to_workers(tmp_path):
    write(tmp_path, {"docs/__init__.py": "", "docs/examples/bank.py": "Bank = 'own'"})
    program = """
from node.io.config import plugins
from sim.engine import own_code
assert plugins.load("docs.examples.bank:Bank", "machine") == "own"
assert "docs.examples.bank" in own_code.collect(["docs.examples.bank"])
"""
    python(tmp_path, "-c", program)
