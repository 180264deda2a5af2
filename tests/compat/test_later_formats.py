"""Data of a later release is refused with a message that says so. It is neither taken for damaged nor changed."""

import json
import re
import struct
import subprocess
import sys
import tomllib
import zlib

import msgpack
import pytest
from cluster_cli import Cli
from release_samples import RELEASES, make_usable, unpack
from script_inside import ROOT, run_inside

from consensus import wire
from consensus.bft.block import ON_DEMAND_VERSION
from consensus.bft.storage import records as bft_records
from consensus.core import EntryKind, encode_entry
from consensus.raft import records as raft_records
from node.admin.backup import bft_history, surveying
from node.admin.deployment import operators
from node.formats import NewerFormat, check_version
from node.io.client import file as client_file
from node.io.config import committees
from node.io.config import file as config_file
from node.io.config.config import ConfigError
from node.io.disk import durability_marks
from node.io.disk.file_disk import FileDisk
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.server import applied_log
from node.kv import snapshots as kv_snapshots
from node.methods import values as method_values
from node.ranking import commands
from node.ranking.model import snapshots as ranking_snapshots
from node.replica import finality
from node.state import blocks, state
from node.storage import saved_state, segment, snapshot
from node.storage.journal import Identity, Journal
from sim.bench import results
from sim.crash import CrashTestError
from sim.crash.recording import recorded_run
from sim.crash.steps import load_recording
from sim.drill.explore import runs as explored_runs
from sim.local import ClusterError
from sim.local.folder import layout
from sim.report import run_folder
from sim.scenario import scenario
from sim.virtual import plan

LATER = r"(version|kind) 99; this program reads"


@pytest.fixture
def samples(tmp_path):
    return unpack(RELEASES[-1], tmp_path)


def edit_json(path, **values):
    path.write_text(json.dumps(json.loads(path.read_text()) | values))


def later_marks(home):
    path = home / "platter" / "marks"
    path.write_text('= {"version":99,"other":[]}\nq 1\n')


def later_journal(home):
    (path,) = home.glob("data/journal-*.seg")
    data = bytearray(path.read_bytes())
    (size,) = struct.unpack_from("<H", data, 10)
    struct.pack_into("<H", data, 8, 99)
    struct.pack_into("<I", data, size - 4, zlib.crc32(data[: size - 4]))
    path.write_bytes(data)


def append_record(home, record):
    disk = FileDisk(home / "data")
    journal, _ = Journal.open(disk, Identity(layout.load(home.parents[1]).cluster, home.name))
    disk.perform(journal.append([record])[0])
    disk.close()


def later_record(home):
    append_record(home, (99, b""))


def later_block(home):
    append_record(home, (bft_records.BLOCK, msgpack.packb([99, "other fields"])))


def later_snapshot(home):
    path = max(home.glob("data/*.snap"))
    data = bytearray(path.read_bytes())
    struct.pack_into("<H", data, 8, 99)
    path.write_bytes(data)


def rewrite_snapshot(home, change):
    path = max(home.glob("data/*.snap"))
    old, chunks = snapshot.read(ReadOnlyDisk(path.parent), path.name)
    chunks = change(chunks)
    path.unlink()
    disk = FileDisk(path.parent)
    disk.perform(
        snapshot.write_ops(
            snapshot.make_manifest(Identity(old.cluster, "n2"), old.index, old.term, old.chain, old.members, chunks), chunks
        )
    )
    disk.close()


def later_state(home):
    rewrite_snapshot(home, lambda chunks: [msgpack.packb([99, "other fields"]), *chunks[1:]])


def later_machine(home):
    rewrite_snapshot(home, lambda chunks: [*chunks[:2], msgpack.packb({"format": 99}), *chunks[2:]])


def later_configuration(home):
    path = home / "config.toml"
    path.write_text("format = 99\n" + path.read_text())


@pytest.mark.process
@pytest.mark.parametrize(
    ("kind", "change"),
    [
        *(("kv", one) for one in (later_marks, later_journal, later_snapshot, later_state, later_machine, later_configuration)),
        ("raft", later_machine),
        ("kv", later_record),
        ("bft", later_record),
        ("bft", later_block),
    ],
)
def test_a_node_does_not_start_and_keeps_its_snapshots(samples, kind, change):
    home = layout.move_ports(make_usable(samples / kind).folder).node_folder("n2")
    change(home)
    before = {path: path.read_bytes() for path in home.glob("data/*.snap")}
    line = [sys.executable, "-m", "node.io", "--config", home / "config.toml"]
    done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2, done.stderr
    assert re.search(LATER, done.stderr)
    assert not re.search("Traceback|damaged|contradict|replace the|declare-lost|is no mark", done.stderr)
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.process
def test_verify_refuses_a_later_journal(samples):
    later_journal(samples / "kv/nodes/n2")
    assert re.search(LATER, Cli(samples / "kv").inside("verify", code=2).stderr)


@pytest.mark.process
@pytest.mark.parametrize(("kind", "change"), [("kv", later_record), ("bft", later_record), ("bft", later_block)])
def test_verify_refuses_a_later_record_and_says_where_it_is(samples, kind, change):
    change(samples / kind / "nodes/n2")

    message = "".join(Cli(samples / kind).inside("verify", code=2).stderr.split())

    assert "99;thisprogramreads" in message
    assert "n2/data:journal-" in message


@pytest.mark.parametrize("records", [raft_records, bft_records], ids=["raft", "bft"])
def test_an_unknown_kind_of_record_may_come_from_a_later_release_or_another_protocol(records):
    message = str(records.unknown_kind(99))

    assert f"1 to {records.LAST_KIND}" in message
    assert "later release" in message
    assert "`protocol`" in message


def later_description(backup, monkeypatch):
    path = backup / "backup.toml"
    path.write_text(re.sub(r"(?m)^version = 1$", "version = 99", path.read_text()))


def later_list_of_blocks(backup, monkeypatch):
    (backup / "blocks.bin").write_bytes(msgpack.packb([99, "other fields"]))


def later_command(backup, monkeypatch):
    # The blocks of a sample are signed, so the entry is added after they have been verified.
    index = tomllib.loads((backup / "backup.toml").read_text())["index"] + 1
    entry = encode_entry(index, 1, EntryKind.BLOCK, blocks.encode_block([blocks.needs_group(99)]))
    entries = bft_history.History.entries
    monkeypatch.setattr(bft_history.History, "entries", lambda self, **options: [*entries(self, **options), entry])


@pytest.mark.parametrize("change", [later_description, later_list_of_blocks, later_command])
def test_a_later_bft_backup_is_not_called_damaged(samples, monkeypatch, change):
    about = tomllib.loads((samples / "bft-backup/backup.toml").read_text())
    change(samples / "bft-backup", monkeypatch)

    with pytest.raises(ClusterError, match=LATER) as refusal:
        surveying.survey(samples / "bft-backup", trust=about["fingerprint"])

    assert "is damaged" not in str(refusal.value)


def test_a_later_recording_of_a_crash_test_is_refused(tmp_path):
    (tmp_path / "run.json").write_text('{"format": 99}')

    with pytest.raises(CrashTestError, match=LATER):
        load_recording(tmp_path, subject=None)


def test_new_marks_have_their_version(tmp_path):
    durability_marks.write_marks(tmp_path, durability_marks.MarkState())
    assert (tmp_path / "marks").read_text().startswith(f'= {{"version":{durability_marks.VERSION},')


@pytest.mark.parametrize("line", ["drill.py export {run}", "drill.py compare {run} {run}", "cluster.py dashboard {run}"])
def test_a_later_run_folder_is_refused(samples, line):
    edit_json(samples / "run/run.json", format=99)
    (samples / "run/verdict.json").rename(samples / "run/another-name.json")
    done = run_inside(*line.format(run=samples / "run").split())
    assert done.returncode == 2
    assert re.search(LATER, " ".join(done.stderr.split()))


@pytest.mark.medium
def test_later_plans_scenarios_client_files_and_benchmark_results_are_refused(samples):
    edit_json(samples / "raft.json", format=99)
    (samples / "bench.json").write_text('{"format": 99}')
    for name in ("short.toml", "kv/client.toml"):
        (samples / name).write_text("format = 99\n" + (samples / name).read_text())
    for line in (
        "partition.py replay {0}/raft.json",
        "drill.py run {0}/short.toml",
        "bench.py compare {0}/bench.json {0}/bench.json",
    ):
        done = run_inside(*line.format(samples).split())
        assert done.returncode == 2, line
        assert re.search(LATER, " ".join(done.stderr.split())), line
    with pytest.raises(ConfigError, match=LATER):
        client_file.load(samples / "kv")


def test_files_that_people_write_may_state_the_present_version(samples):
    for name, load in (("short.toml", lambda path: scenario.load(str(path))), ("kv/client.toml", client_file.load)):
        before = load(samples / name)
        (samples / name).write_text("format = 1\n" + (samples / name).read_text())
        assert load(samples / name) == before


def test_a_later_record_of_applied_entries_is_refused(tmp_path):
    (tmp_path / "applied").mkdir()
    (tmp_path / "applied/00000001.log").write_bytes(msgpack.packb({"format": 99}))
    with pytest.raises(NewerFormat, match=LATER):
        list(applied_log.read(tmp_path))


@pytest.mark.parametrize("found", [0, -1, "2", 1.0, True, None])
def test_what_is_no_version_is_not_called_a_later_one(found):
    with pytest.raises(ValueError, match="not a positive integer"):
        check_version("the file", found, 1)


def test_the_reference_page_has_the_present_versions():
    rows = re.findall(r"^\| ([^|]+) \| (\d+) \|", (ROOT / "docs/reference/formats.md").read_text(), re.M)
    assert {name: int(version) for name, version in rows} == {
        "journal segment": segment.VERSION, "snapshot file": snapshot.VERSION, "replicated state": state.VERSION,
        "check of an entry": int(segment.OWN_PREFIX[-1:]), "`state-at-stop`": saved_state.VERSION,
        "ranking snapshot": ranking_snapshots.FORMAT, "key-value snapshot": kv_snapshots.FORMAT,
        "ranking commands": commands.FORMAT, "wire messages": wire.VERSION, "finality proof": finality.VERSION,
        "durability marks": durability_marks.VERSION, "applied entries": applied_log.FORMAT, "cluster folder": layout.VERSION,
        "backup": surveying.VERSION, "node and client configuration": config_file.FORMAT, "scenario": scenario.FORMAT,
        "plan": plan.FORMAT, "run folder": run_folder.FORMAT, "benchmark result": results.FORMAT,
        "recording of a crash test": recorded_run.FORMAT, "exported model, campaign summary": 1, "BFT block": ON_DEMAND_VERSION,
        "an operator's `member.toml`, and the committee's file": operators.FORMAT,
        "a file in the folder `committees`": committees.VERSION,
        "folder of `drill explore`": explored_runs.FORMAT, "call, result and snapshot of a `StateMachine`": method_values.VERSION,
    }  # fmt: skip
