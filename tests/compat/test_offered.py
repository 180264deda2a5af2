"""What a release offered in its documentation, examples and --help still works. `test_stored_data.py` checks the HTTP routes and
the commands that need a running cluster."""

import json
import os
import subprocess
import sys
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
import release_surface
from release_samples import RELEASES, files, recorded, unpack

from node.disk import Append, Sync
from node.io.monitoring import metrics
from node.kv import KvMachine, put
from node.protocol import Code, Submit
from node.requests.writes import WriteBatcher
from node.state.state import ReplicatedState
from sim.virtual.hosts.disk.faults import FOREVER, Latency, SlowDisk, Stall
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

ROOT = Path(__file__).parents[2]
NEVER_OFFERED = {("consensus.raft.electing.Electing", "members"), ("consensus.core.CoreView", "vouched_snapshot")}
"""Arguments of documented classes that no page and no example of a release has."""
GONE = {"node.io.feed.SyncFeed"}
"""Names that the manual of the last release no longer shows, and that have gone since."""
EXAMPLES = ("bank", "bank_properties", "bank_total", "brown_out", "fixed_leader")


def run(folder, *words, code=0):
    """The release's `docs` in `folder` is found before that of this checkout."""
    (folder / "docs").mkdir(exist_ok=True)
    (folder / "docs" / "__init__.py").touch()
    env = os.environ | {"PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"}
    done = subprocess.run([sys.executable, *words], cwd=folder, env=env, capture_output=True, text=True, timeout=600)
    assert done.returncode == code, (words, done.stdout[-2000:], done.stderr[-2000:])
    return done.stdout


def script(folder, line, code=0):
    name, *words = line.split()
    return json.loads(run(folder, ROOT / "scripts" / name, *words, "--json", code=code))


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    return json.loads(run(tmp_path_factory.mktemp("commands"), release_surface.__file__, ROOT))["commands"]


@pytest.mark.process
@pytest.mark.parametrize("release", RELEASES)
def test_every_command_has_its_flags_and_choices(release, commands):
    for command, flags in recorded(release)["commands"].items():
        assert set(flags) <= set(commands[command]), command
        for flag, choices in flags.items():
            now = commands[command][flag]
            assert not now or set(choices) <= set(now), (command, flag)


@pytest.mark.parametrize("release", RELEASES)
def test_every_documented_name_exists_and_has_its_arguments(release):
    broken = {}
    for name, before in recorded(release)["names"].items():
        if name in GONE:
            continue
        now = release_surface.arguments(name)
        is_enum = before[:2] == ["value", "names"]  # its arguments are Python's own, and differ between versions of Python
        wanted = [one for one in before if not is_enum and (name, one) not in NEVER_OFFERED]
        # The first two releases differ in the order of some optional arguments, so only one of them can be kept.
        if now is None or not (set(wanted) <= set(now) if release == RELEASES[0] else now[: len(wanted)] == wanted):
            broken[name] = (before, now)
    assert broken == {}


@pytest.mark.slow
@pytest.mark.parametrize("line", sorted({line for release in RELEASES for line in recorded(release)["programs"]}))
def test_a_program_prints_the_json_keys_of_every_release(line, tmp_path):
    printed = {}
    for release in RELEASES:
        before = recorded(release)["programs"].get(line)
        if before is None:
            continue
        # Releases that have the same input files share a run.
        inputs = tuple(files(release).get(word) for word in line.split())
        if inputs not in printed:
            folder = unpack(release, tmp_path / release)
            (folder / "run").rename(folder / "earlier")
            printed[inputs] = release_surface.shape(script(folder, line))
        assert release_surface.lost(before, printed[inputs]) == [], release


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_saved_plans_run(release, tmp_path):
    unpack(release, tmp_path)
    for plan in ("raft.json", "bft.json"):
        assert script(tmp_path, f"partition.py replay {plan}")["outcome"] == "ok"


def examples_of(release):
    return tuple(files(release)[f"docs/examples/{name}.py"] for name in EXAMPLES)


@pytest.mark.slow
def test_the_examples_of_every_release_run(tmp_path):
    # Releases that have the same examples share a run.
    releases = {examples_of(release): release for release in RELEASES}
    for release in releases.values():
        run_examples(unpack(release, tmp_path / release))


def run_examples(folder):
    for options in (
        "--protocol docs.examples.fixed_leader:FixedLeader",
        "--machine docs.examples.bank:Bank --oracle docs.examples.bank_total:BankTotal "
        "--plugin-fault docs.examples.brown_out:BROWN_OUT --fault brown-out",
    ):
        assert script(folder, f"partition.py explore --seeds 3 --jobs 1 {options}")["seeds"] == 3
    run(folder, "-m", "pytest", "docs/examples/bank_properties.py")


@pytest.mark.slow
def test_a_patch_through_an_old_module_path_changes_the_nodes(tmp_path):
    """The first release's manual made a bug in this way."""
    (tmp_path / "my_bug.py").write_text(
        "from consensus.raft.electing import Electing\nElecting._log_is_current = lambda self, last_index, last_term: True\n"
    )
    line = "partition.py explore --seeds 200 --machine kv --jobs 1 --plugin my_bug --stop-after 1"
    assert script(tmp_path, line, code=1)["violations"]


def test_a_simulated_disk_says_how_long_operations_take():
    disk, rng = MemoryDisk(Latency(Random(1), low=100, high=100, tail=0.0, write=5, kib=2)), Random(2)
    operations = (Append("a", bytes(2048)), Sync("a"))
    assert [disk.delay(op) for op in operations] == [9, 100]
    disk.lay(SlowDisk(rng, factor=3, low=1, high=1))
    disk.lay(Stall(rng))
    assert [disk.delay(op) for op in operations] == [28, FOREVER]
    assert disk.bites == {"slow disk": 2, "stalled fsync": 1}


def test_a_condition_of_a_disk_needs_only_what_the_first_release_asked_for():
    disk = MemoryDisk()
    free = disk.free()
    disk.lay(SimpleNamespace(ops=(), perform=None, reading=None, delay=lambda disk, op, took: took + 7))
    assert (disk.free(), disk.delay(Sync("a"))) == (free, 7)
    disk.clear()
    assert disk.delay(Sync("a")) == 0


def test_the_metrics_of_pending_and_failed_proposals_count():
    batcher = WriteBatcher("n1", ReplicatedState(KvMachine()), 20, 0)
    good = put(b"a", b"b")
    batcher.submit(1, Submit(session=1 << 40, low=0, seqs=[1, 2, 3], commands=[good, bytes(21), good]), "client/a")
    batcher.refuse(Code.NOT_LEADER, "another node leads")
    assert batcher.refused_commands == {"bad_command": 1, "not_leader": 2}
    found = metrics.samples({"commands_refused": batcher.refused_commands, "last_index": 9, "applied_index": 6})
    assert found["ridethrough_server_proposals_failed"] == [1, 2]
    assert found["ridethrough_server_proposals_pending"] == [3]
