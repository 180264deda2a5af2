"""Tests of the wheel that `make wheel` builds, in a new environment that has no compiler."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import command_imports
import pytest
from installing import ROOT, environment, install

from sim.native.modules import LEVEL_VARIABLE, home, key

pytestmark = pytest.mark.slow

MIXED_CLUSTER = """
import json, sys
from ridethrough import LocalCluster
choose = 'if [ "$2" = n1 ]; then exec "$0" -m node.io --config "$1" --interpreted; else exec "$0" -m node.io --config "$1"; fi'
cluster = LocalCluster(nodes=3, domains=3)
cluster.up(node_command=["/bin/sh", "-c", choose, sys.executable, "{config}", "{node}"])
try:
    with cluster.feed() as feed:
        for domain in "ABC":
            cluster.cut(domain)
            feed.observe("Anna", domain)
            cluster.restore(domain)
            cluster.wait_caught_up()
    nodes = cluster.status().as_json()["nodes"]
    print(json.dumps([{name: node["status"]["compiled"] for name, node in nodes.items()}, bool(cluster.verify())]))
finally:
    cluster.close()
"""
CHOICE_OF_A_NODE = """
import sys
from node.io import compiled_modules
compiled_modules.choose_for_node(["--config", "../config.toml"])
import node.io.server.command, node.ranking, node.replica.replica
node.ranking.warm()
print(node.replica.replica.__file__)
"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("compiled-wheel")
    # Unless there is a build already, one without optimisation takes a third of the time.
    quickly = {} if (home() / key()).is_dir() else {LEVEL_VARIABLE: "0"}
    subprocess.run([sys.executable, "-m", "sim.native", "wheel", folder], cwd=ROOT, env=os.environ | quickly, check=True)
    (wheel,) = folder.glob("ridethrough-*.whl")
    assert f"-cp{sys.version_info.major}{sys.version_info.minor}-" in wheel.name, "pip must refuse it for another Python"
    yield install(sys.executable, folder, "--constraint", ROOT / "constraints.txt", wheel)
    shutil.rmtree(folder)


@pytest.fixture
def run(programs, tmp_path):
    """Runs a program of the environment, with an empty cache, and without any other program on its PATH."""
    variables = environment() | {"PATH": str(programs), "XDG_CACHE_HOME": str(tmp_path / "cache"), "RIDETHROUGH_CACHE": ""}

    def run(program, *words, code=0, folder=tmp_path):
        done = subprocess.run(
            [programs / program, *words], cwd=folder, env=variables, capture_output=True, text=True, timeout=600
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    return run


def test_the_version_says_that_nodes_are_compiled(run):
    assert run("ridethrough", "--version").stdout.endswith("(compiled)\n")


def test_no_command_imports_more_than_it_needs(run):
    assert json.loads(run("python", command_imports.__file__).stdout) == []


def test_compiled_and_interpreted_nodes_ride_through_cuts_together(run):
    done = run("python", "-c", MIXED_CLUSTER)

    assert json.loads(done.stdout) == [{"n1": False, "n2": True, "n3": True}, True]


def test_a_campaign_runs_compiled_and_a_mutant_is_not_hidden(run):
    explored = run("ridethrough", "partition", "explore", "--seeds", "6", "--json")
    assert json.loads(explored.stdout)["native"]

    run("ridethrough", "partition", "replay", "2", "--mutant", "votes-for-any-log", code=1)


def test_nodes_with_a_protocol_that_inherits_from_ours_run_interpreted(run, tmp_path):
    (tmp_path / "mine.py").write_text("from consensus.raft import RaftCore\n\nclass Mine(RaftCore):\n    pass\n")
    program = """
from ridethrough import LocalCluster
with LocalCluster(nodes=1, domains=1, machine="kv", protocol="mine:Mine") as cluster:
    print(cluster.status().as_json()["nodes"]["n1"]["status"]["compiled"])
"""

    assert run("python", "-c", program).stdout == "False\n"


def test_a_deployed_program_is_compiled_and_falls_back_on_a_host_that_it_does_not_fit(run, tmp_path):
    run("ridethrough", "cluster", "deploy", "deployed", "--to", "systemd", "--host", "127.0.0.1=A")
    program = tmp_path / "deployed/nodes/n1/program"

    done = run("python", "-c", CHOICE_OF_A_NODE, folder=program)
    assert Path(done.stdout.strip()).is_relative_to(program / "node/_compiled")
    if "avx2" in Path("/proc/cpuinfo").read_text():
        assert "compiling" not in done.stderr

    (library,) = program.glob("node/_compiled/*__mypyc*")
    library.write_bytes(b"for another C library")
    assert run("python", "-c", CHOICE_OF_A_NODE, folder=program).stdout.endswith("replica.py\n")
