"""Whatever runs on virtual time runs with a Python for Windows, and gives the same results as on Linux."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
import raft_tutorial
from installing import ROOT
from wine import Windows

pytestmark = pytest.mark.slow

MUTANT = "read-before-first-commit"
CALM = 'seconds = 2\n[cluster]\nnodes = 3\n[workload]\nmachine = "kv"\n[require]\nmin_cuts = 0\n'


def on_linux(folder: Path, *words: object, stdin: str = "") -> str:
    line = [sys.executable, "-m", "ridethrough", *map(str, words)]
    return subprocess.run(line, cwd=folder, input=stdin, capture_output=True, text=True, timeout=600, check=True).stdout


def test_the_python_is_that_of_windows_and_runs_the_wheel(windows: Windows, tmp_path: Path) -> None:
    output = windows.script(tmp_path, "import locale, node, sys; print(sys.platform, locale.getencoding(), node.__file__)")

    assert re.fullmatch(r"win32 cp1252 .*\\environment\\Lib\\site-packages\\node\\__init__.py\n", output)


def test_the_virtual_example_of_the_readme_runs(windows: Windows, tmp_path: Path) -> None:
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"), re.S)
    examples = [block for block in blocks if "VirtualCluster" in block]

    assert examples
    for example in examples:
        windows.script(tmp_path, example)


@pytest.mark.parametrize("arguments", raft_tutorial.RUNS)
def test_the_tutorial_on_raft_prints_what_its_page_shows(windows: Windows, tmp_path: Path, arguments: str) -> None:
    raft_tutorial.save_files(tmp_path)

    printed = windows.run(tmp_path, "python", *shlex.split(arguments))

    assert raft_tutorial.is_as_shown(printed, raft_tutorial.RUNS[arguments]), printed


def test_a_script_changes_the_members_of_both_protocols_and_trains_the_model(windows: Windows, tmp_path: Path) -> None:
    script = """
from ridethrough import *

for protocol, nodes in (("raft", 3), ("bft", 4)):
    with VirtualCluster(protocol, nodes=nodes, protocol=protocol, seed=1) as cluster, cluster.feed() as feed:
        feed.observe("Zoë", "東京物語")
        cluster.add()
        cluster.cut("A")
        cluster.restore("A")
        cluster.wait_caught_up()
        assert feed.rank("Ben", k=1).items
        assert cluster.verify()
        cluster.draw(f"{protocol}.html")
"""
    windows.script(tmp_path, script)


def test_a_core_that_loops_ends_a_virtual_cluster(windows: Windows, tmp_path: Path) -> None:
    script = """
from ridethrough import VirtualCluster
from sim.examples.fixed_leader import FixedLeader

class Looping(FixedLeader):
    def persisted(self, *_):
        while True:
            pass

cluster = VirtualCluster(nodes=3, machine="kv", protocol=Looping)
cluster.set_guards(core_seconds=0.5)
try:
    with cluster:
        cluster.client().submit(b"")
except Exception as error:
    print(error)
"""
    assert "Looping.persisted has not returned" in windows.script(tmp_path, script)


def test_a_drill_writes_the_same_history_as_on_linux_and_a_report(windows: Windows, tmp_path: Path) -> None:
    drill = ("drill", "run", "quick", "--world", "virtual", "--synthetic", "--seed", 1, "--out")
    on_linux(tmp_path, *drill, "linux")

    windows.run(tmp_path, "ridethrough", *drill, "windows")
    windows.run(tmp_path, "ridethrough", "drill", "export", "windows", "--out", "tables")

    assert (tmp_path / "windows/history.jsonl").read_bytes() == (tmp_path / "linux/history.jsonl").read_bytes()
    assert "</html>" in (tmp_path / "windows/report.html").read_text(encoding="utf-8")
    assert list((tmp_path / "tables").glob("*.csv"))


def test_a_grid_runs_on_two_workers_and_its_histories_can_be_checked(windows: Windows, tmp_path: Path) -> None:
    (tmp_path / "calm.toml").write_text(CALM)

    grid = ("drill", "grid", "calm.toml", "--vary", "cluster.nodes=3,5", "--seeds", 1, "--jobs", 2, "--out", "grid")
    windows.run(tmp_path, "ridethrough", *grid)

    assert list((tmp_path / "grid/results").glob("*.csv"))
    first, _ = tmp_path.glob("grid/*/seed-*/history.jsonl")
    windows.run(tmp_path, "ridethrough", "check-history", "--model", "kv", first.relative_to(tmp_path))


def test_drills_are_drawn_and_run(windows: Windows, tmp_path: Path) -> None:
    windows.run(tmp_path, "ridethrough", "drill", "explore", "--world", "virtual", "--seeds", 2, "--out", "drills")

    assert len((tmp_path / "drills/runs.jsonl").read_bytes().splitlines()) == 2


def test_an_incident_runs_with_its_report(windows: Windows, tmp_path: Path) -> None:
    windows.run(tmp_path, "ridethrough", "drill", "incidents", "github-2016", "--jobs", 2, "--out", "incident")

    assert list((tmp_path / "incident").rglob("*.html"))


def test_a_campaign_on_two_workers_has_the_same_hashes_as_on_linux(windows: Windows, tmp_path: Path) -> None:
    campaign = ("partition", "explore", "--seeds", 20, "--jobs", 2, "--out")
    on_linux(tmp_path, *campaign, "linux")

    ended = windows.attempt(tmp_path, "ridethrough", *campaign, "windows")

    assert ended.code == 0, ended
    assert "2 processes" in ended.output + ended.errors
    hashes = (tmp_path / "windows/hashes.txt").read_bytes()
    assert len(hashes.splitlines()) >= 20
    assert hashes == (tmp_path / "linux/hashes.txt").read_bytes()


@pytest.mark.parametrize("guard", ['if __name__ == "__main__":', "if True:"])
def test_a_campaign_tests_what_a_script_has_patched(windows: Windows, tmp_path: Path, guard: str) -> None:
    """Workers import a guarded script again. Without the guard, the script's own process must run the seeds."""
    script = f"""
from ridethrough import KvMachine, run_campaign

KvMachine.apply = lambda *_: 1 / 0

{guard}
    print(len(run_campaign(2, machine="kv", nodes=3, jobs=2).failures))
"""
    assert windows.script(tmp_path, script) == "2\n"


def test_workers_run_a_mutant_and_its_failure_is_shrunk_and_replayed(windows: Windows, tmp_path: Path) -> None:
    explore = ("partition", "explore", "--seeds", 2, "--jobs", 2, "--machine", "kv", "--mutant", MUTANT)
    assert windows.attempt(tmp_path, "ridethrough", *explore).code == 1

    windows.run(tmp_path, "ridethrough", "partition", "shrink", 0, "--mutant", MUTANT, "--out", "shrunk")
    replayed = windows.attempt(tmp_path, "ridethrough", "partition", "replay", r"shrunk\plan.json", "--mutant", MUTANT)

    assert (tmp_path / "shrunk/report.html").is_file()
    assert replayed.code == 1
    assert "FAILED" in replayed.output


def test_a_mutant_is_caught(windows: Windows, tmp_path: Path) -> None:
    windows.run(tmp_path, "ridethrough", "partition", "mutants", "--only", MUTANT, "--stop", 1, "--seeds", 5)


def test_the_debugger_shows_the_same_as_on_linux(windows: Windows, tmp_path: Path) -> None:
    commands = "until leader\nstep 3\nback 2\nshow\n"

    shown = windows.run(tmp_path, "ridethrough", "partition", "debug", 17, stdin=commands)

    assert "leader" in shown
    # The first line is the command, as the user has typed it.
    assert shown.splitlines()[1:] == on_linux(tmp_path, "partition", "debug", 17, stdin=commands).splitlines()[1:]


def test_plugins_are_tested_for_their_contracts(windows: Windows, tmp_path: Path) -> None:
    plugins = ("--protocol", "sim.examples.fixed_leader:FixedLeader", "--machine", "sim.examples.locks:Locks")

    assert "PASSED" in windows.run(tmp_path, "ridethrough", "partition", "conform", *plugins)


def test_the_model_is_evaluated_as_on_linux(windows: Windows, tmp_path: Path) -> None:
    rng = Random(1)
    table = "user,item,timestamp\n" + "".join(f"u{rng.randrange(60)},i{rng.randrange(200)},{at}\n" for at in range(3000))
    evaluate = ("model", "evaluate", "-", "--json")
    expected = json.loads(on_linux(tmp_path, *evaluate, stdin=table))

    result = json.loads(windows.run(tmp_path, "ridethrough", *evaluate, stdin=table))

    for one in (result, expected):
        del one["advice"]["command"]  # it begins with the path of the program
    assert result == expected


def test_pytest_has_the_virtual_fixture_and_refuses_the_local_one(windows: Windows, tmp_path: Path) -> None:
    tests = """
import pytest

@pytest.mark.virtual_cluster(nodes=3, machine="kv")
def test_virtual(virtual_cluster):
    assert virtual_cluster.leader()

def test_local(local_cluster):
    pass
"""
    (tmp_path / "test_clusters.py").write_text(tests)

    ended = windows.attempt(tmp_path, "python", "-m", "pytest")

    assert "1 passed, 1 error" in ended.output
    assert "needs Linux" in ended.output


def test_every_command_has_help(windows: Windows, tmp_path: Path) -> None:
    script = """
from click.testing import CliRunner
from sim.cli.groups import entries
from sim.cli.launch import ridethrough as main

for tool in entries(main.sections):
    for command in ["", *entries(getattr(main.get_command(None, tool), "sections", {}))]:
        assert "Usage" in CliRunner().invoke(main, f"{tool} {command} --help", catch_exceptions=False).output
"""
    windows.script(tmp_path, script)

    assert "Usage" in windows.run(tmp_path, "ridethrough", "crash-test", "--help")
    assert windows.run(tmp_path, "ridethrough", "--version").startswith("ridethrough ")


@pytest.mark.parametrize(
    ("line", "code"),
    [("cluster status", 2), ("drill run quick", 2), ("drill explore --system sqlite", 3), ("crash-test", 2), ("bench wan", 2)],
)
def test_a_command_that_needs_linux_says_so_in_one_sentence(windows: Windows, tmp_path: Path, line: str, code: int) -> None:
    ended = windows.attempt(tmp_path, "ridethrough", *line.split())

    assert ended.code == code
    assert re.search(r"^.*needs Linux.*virtual time.*WSL", ended.errors, re.M)
    assert "Traceback" not in ended.errors


def test_a_local_cluster_says_that_it_needs_linux(windows: Windows, tmp_path: Path) -> None:
    script = """
from ridethrough import ClusterError, LocalCluster

try:
    LocalCluster(nodes=3)
except ClusterError as error:
    print(error)
"""
    assert re.fullmatch(r"LocalCluster needs Linux.*VirtualCluster.*WSL.*\n", windows.script(tmp_path, script))


def test_the_lock_of_a_folder_keeps_others_out_until_it_ends(windows: Windows, tmp_path: Path) -> None:
    script = """
from pathlib import Path
from node import system

def is_free():
    try:
        with system.locked(Path.cwd(), wait=False):
            return True
    except BlockingIOError:
        return False

with system.locked(Path(".")):
    print(is_free(), is_free())  # a failed attempt must not end the lock
print(is_free())
"""
    assert windows.script(tmp_path, script).split() == ["False", "False", "True"]


def test_the_history_checker_sees_how_much_memory_is_in_use(windows: Windows, tmp_path: Path) -> None:
    script = """
from node.system import resident_bytes

before = resident_bytes()
data = b"x" * 200_000_000
print(resident_bytes() - before)
"""
    assert int(windows.script(tmp_path, script)) == pytest.approx(200_000_000, rel=0.1)
