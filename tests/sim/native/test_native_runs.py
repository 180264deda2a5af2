"""Tests that compiled and interpreted modules behave in the same way: traces, marks, verdicts, crashes, connections. Compiled
runs can also be interrupted.

The tests use the native build of the current sources. If there is none, they make one without optimisation, which takes two
minutes on two cores. Without a compiler they are skipped.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import learning_memory
import pytest

from sim.bench.loads import Load
from sim.bench.systems import cluster
from sim.installation import ROOT
from sim.native.build import CannotCompile, build, missing
from sim.native.modules import LEVEL_VARIABLE, home, key

pytestmark = pytest.mark.slow

FIRST, COUNT = 100, 15

PROGRAM = f"""
import json, sys
if sys.argv[1] == "native":
    from sim.native import use
    assert use() == "native", use()
import dataclasses, pickle
import consensus.marks, sim.virtual.world
from sim.explore.request import Request, play
from sim.explore.swarm import Options
compiled = not consensus.marks.__file__.endswith(".py")
assert compiled == (not sim.virtual.world.__file__.endswith(".py")) == (sys.argv[1] == "native")

def row_of(result):
    assert pickle.loads(pickle.dumps(result)) == result
    row = dataclasses.asdict(result)
    del row["real_s"]
    # How far the general checker comes is a matter of real time.
    row["notes"] = {{name: n for name, n in row["notes"].items() if not name.startswith("general checker")}}
    if result.outcome == "crash":  # compiled code finds a wrong type sooner, and in other words
        row["text"] = row["text"].partition(":")[0]
    return row

request = Request()
rows = [row_of(play(request, request.plan(seed))[0]) for seed in range({FIRST}, {FIRST} + {COUNT})]
stuck = dataclasses.replace(request.plan(2), patience=1)
rows.append(row_of(play(request, stuck)[0]))
crash = dataclasses.replace(request.plan(2), timing={{"heartbeat": "soon"}})
rows.append(row_of(play(request, crash)[0]))
for protocol in ("raft", "bft"):
    request = Request(Options(protocol=protocol, machine="ranking", nodes=4))
    rows.append(row_of(play(request, request.plan(0))[0]))
for protocol in ("raft", "bft"):
    request = Request(Options(protocol=protocol, nodes=4), project_client=True)
    rows.append(row_of(play(request, request.plan(0))[0]))
for protocol in ("raft", "bft"):
    request = Request(Options(protocol=protocol, nodes=4, kinds=("aimed",)))
    rows.append(row_of(play(request, request.plan(0))[0]))
print(json.dumps(rows))
"""
"""Runs some seeds, one plan that makes no progress, one that crashes, and two each with the ranking machine, the project's
client and aimed attacks, and prints the results."""

STOPPED = """
import functools, traceback
from sim.native import use
assert use() == "native", use()
from sim.explore.time_limit import Hung, limited
from sim.virtual.determinism.timeline import Timeline

timeline = Timeline()
# An action that schedules itself again for the same moment, and calls no interpreted function.
again = functools.partial(timeline.at)
again.__setstate__((timeline.at, (0, again), {}, {}))
timeline.at(0, again)
try:
    with limited(0.3):
        timeline.run(1)
except Hung:
    print("given up", timeline.now, "in interruptible" in traceback.format_exc())
"""
"""Runs a compiled loop that never ends, with a time limit."""

MESSAGES = """
import sys
if sys.argv[1] == "native":
    from sim.native import use
    assert use() == "native", use()
import copy, msgpack, pickle
import consensus.bft.messages, consensus.raft.messages, node.protocol
from consensus.wire import WireError, _by_kind, decode, encode, kinds

VALUES = [0, -1, 2**63, True, 1.5, None, b"", "", [], [0], [b""], [""], [None], {}, {"a": 1}]

def takes(kind, place, fields, value):
    try:
        message = decode(msgpack.packb([kind, *fields[:place], value, *fields[place + 1:]]))
    except (WireError, OverflowError) as error:
        return str(error)
    assert msgpack.unpackb(encode(message))[place + 1] == value
    assert pickle.loads(pickle.dumps(message)) == message == copy.copy(message)
    return repr(message)

for kind, name in kinds().items():
    cls, _, checks, names = _by_kind[kind]
    fields = [next(value for value in VALUES if check(value)) for check in checks]
    print(kind, name, names, repr(decode(msgpack.packb([kind, *fields]))))
    for place in range(len(fields)):
        for value in VALUES:
            print(place, repr(value), takes(kind, place, fields, value))
"""
"""Prints which values each field of each message type accepts."""

SPAWNED = """
import sys
sys.path[:0] = [{root!r}]
from sim.native import active, use

if __name__ == "__main__":
    assert use() == "native", use()
    from sim.explore import worker
    from sim.explore.request import Request
    from sim.explore.worker import run_batch

    for method in ("spawn", "fork"):
        with worker.processes(1, Request(), method) as running:
            assert running.executor.submit(active).result(), method
            batch = running.executor.submit(run_batch, Request(), range(3)).result()
            print([result.trace_hash for result in batch.results])
"""
"""Runs the same seeds in a spawned and in a forked worker, and prints their trace hashes."""

SNAPSHOT = """
import gc, weakref
from sim.native import use
assert use() == "native", use()
from node.ranking import RankingMachine
from node.state.state import ReplicatedState
from node.storage import snapshot
from node.storage.segment import Identity

class Watched(RankingMachine):
    def freeze_lazily(self):
        make_chunks = super().freeze_lazily()

        def watched():
            chunks = make_chunks()
            alive.add(chunks)
            return chunks

        alive.add(watched)
        return watched

gc.disable()
alive = weakref.WeakSet()
state = ReplicatedState(Watched())
frozen = state.freeze()
chunks = frozen()
manifest = snapshot.make_manifest(Identity("c", "n1"), 1, 1, bytes(32), ["n1"], chunks)
list(snapshot.write_ops(manifest, chunks))
print(len(alive))
del frozen, chunks
print(len(alive))
"""
"""Makes the operations that write a snapshot of the model. Two objects hold its frozen copy: a function, and the chunks that it
returns. Prints how many of them are alive before and after the snapshot is dropped."""

IO_TESTS = (
    "client/test_bft_writes", "client/test_leaders", "client/test_link", "client/test_raft_writes", "client/test_tls",
    "net/test_frames", "net/test_intake", "net/test_reactor", "server/test_floods", "server/test_incoming",
    "server/test_incoming_limits", "server/test_lanes", "server/test_peers",
)  # fmt: skip
REPLACING = (
    "a_client_that_does_not_read_is_disconnected_before_it_fills_the_memory or a_long_outcome_is_never_encoded_as_a_whole"
    " or stays_open_while_a_long"
)
"""Tests that replace methods, which has no effect in compiled modules."""


@pytest.fixture(scope="module", autouse=True)
def built() -> Iterator[Path]:
    with pytest.MonkeyPatch.context() as patch:
        if not (home() / key()).is_dir():
            patch.setenv(LEVEL_VARIABLE, "0")
        try:
            yield build()
        except CannotCompile as error:
            pytest.skip(f"nothing can be compiled here: {error}")


def python(*arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120, check=False
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_compiled_and_interpreted_runs_give_the_same_results() -> None:
    native: list[dict[str, Any]] = json.loads(python("-c", PROGRAM, "native"))
    interpreted: list[dict[str, Any]] = json.loads(python("-c", PROGRAM, "interpreted"))
    for one, other in zip(native, interpreted, strict=True):
        assert one == other, one["plan"]["seed"]
    assert {row["outcome"] for row in native[:COUNT]} == {"ok"}
    assert [row["outcome"] for row in native[COUNT:]] == ["liveness", "crash", *["ok"] * 6]
    assert all(row["notes"]["ranking answers judged"] for row in native[-6:-4])
    assert len({row["trace_hash"] for row in native[:COUNT]}) == COUNT
    assert sum(len(row["marks"]) for row in native) > 10 * COUNT
    assert any(row["notes"] for row in native)


def test_compiled_and_interpreted_messages_accept_the_same_values() -> None:
    native = python("-c", MESSAGES, "native").splitlines()
    assert native == python("-c", MESSAGES, "interpreted").splitlines()
    assert sum("bad value" in line for line in native) > len(native) / 2
    assert sum(line.startswith("5 AppendEntries") for line in native) == 1


def test_a_written_snapshot_is_freed_without_the_garbage_collector() -> None:
    """A node that only learns makes few objects, so the collector comes too rarely to free a copy of the model in a cycle."""
    assert python("-c", SNAPSHOT).split() == ["2", "0"]


def test_a_compiled_node_that_learns_needs_no_more_memory_than_the_manual_says(built: Path) -> None:
    memory = learning_memory.while_learning()

    assert f"{built}/node/storage" in memory.mapped_files
    assert learning_memory.MODEL_BYTES < memory.growth_bytes < learning_memory.ALLOWED_BYTES


def test_a_compiled_loop_that_never_ends_is_interrupted() -> None:
    assert python("-c", STOPPED).split() == ["given", "up", "0", "True"]


def test_spawned_and_forked_workers_run_compiled_modules_too(tmp_path: Path) -> None:
    program = tmp_path / "spawned_main.py"
    program.write_text(SPAWNED.format(root=str(ROOT)), encoding="utf-8")
    spawned, forked = python(str(program)).splitlines()
    assert spawned == forked
    assert len(spawned) > 3 * 32


def test_explore_says_whether_it_runs_compiled_modules_and_gives_the_same_results_without_them() -> None:
    found = []
    for more in ([], ["--interpreted"]):
        script = str(ROOT / "scripts" / "partition.py")
        out = python(script, "explore", "--seeds", "4", "--jobs", "1", "--nodes", "3", "--json", *more)
        found.append(json.loads(out))
    assert [run["native"] for run in found] == [True, False]
    assert found[0]["hashes_digest"] == found[1]["hashes_digest"]
    assert found[0]["marks"] == found[1]["marks"]


def test_the_benchmark_of_sick_domains_runs_virtual_drills_although_there_is_a_build(tmp_path: Path) -> None:
    options = ["--world", "virtual", "--system", "raft", "--row", "dead", "--domain-size", "1", "--out", str(tmp_path / "runs")]

    out = python(str(ROOT / "scripts" / "bench.py"), "sickness", *options, "--json")

    assert json.loads(out)["runs"][0]["latency"]["meets_target"]


def test_a_second_build_of_the_same_sources_returns_the_first(built: Path) -> None:
    assert build() == built
    assert missing() == ""


def test_without_a_compiler_the_error_says_so(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("CC", "no-such-compiler -O2")
    assert missing().startswith("no C compiler 'no-such-compiler'")
    with pytest.raises(CannotCompile, match="no-such-compiler"):
        build(tmp_path)


def test_real_nodes_run_compiled_modules_where_they_have_been_built(built: Path, tmp_path: Path) -> None:
    with cluster.running(tmp_path, 1, 100, "raft") as running:
        running.first_write()
        mapped = Path(f"/proc/{running.servers.pids[0]}/maps").read_text(encoding="utf-8")
        assert f"{built}/node/replica" in mapped
        measured = running.measure(Load(10), 0.0, 0.5)
        assert measured.recorder.acknowledged > 10
        assert not measured.recorder.errors


def test_the_end_to_end_tests_pass_on_the_compiled_build() -> None:
    """These tests check that their nodes and campaigns are compiled if there is a build."""
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "tests/test_end_to_end.py"],
        cwd=ROOT, capture_output=True, text=True, timeout=1200, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr


def test_a_nodes_compiled_connections_pass_the_tests_of_the_interpreted_ones(tmp_path: Path) -> None:
    (tmp_path / "compiled.py").write_text("from sim.native import use\n\nassert use() == 'native', use()\n", encoding="utf-8")
    files = [str(ROOT / f"tests/node/io/{name}.py") for name in IO_TESTS]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(tmp_path)])}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "compiled", "-p", "no:cacheprovider", "-k", f"not ({REPLACING})", *files],
        cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr
