"""Watches from outside that a node's syncs of files and folders reach the kernel, and in which order.

A drill cannot show this: its power cuts believe the node's own record of what it has synced."""

import contextlib
import http.client
import math
import textwrap
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path

import pytest
from real_node import HOST, PATIENCE_S, RealCluster, ask, wait_until
from traced import CannotTrace, traced_python

from node.storage.journal import segment_name
from sim.crash.recording.trace import Call, Op, Trace, now_us

pytestmark = pytest.mark.process

SEGMENT, SNAPSHOT = "journal-*.seg", "snapshot-*.snap"
SNAPSHOT_BYTES = 1 << 16
VALUE_BYTES = SNAPSHOT_BYTES // 8
"""A few writes lead to a snapshot and a new segment. Nothing but a value makes the journal write so much at once."""


@contextlib.contextmanager
def watching(folder, *arguments, **options):
    try:
        with traced_python(folder, *arguments, **options) as program:
            yield program
    except CannotTrace as error:
        pytest.skip(str(error))


# ------------------------------------------------------------------------------------------------------- a whole node


@dataclass
class Run:
    trace: Trace
    puts: list[tuple[int, int]]
    """When each put was sent, and when it was acknowledged, in microseconds on the trace's clock."""

    def calls(self, op: Op, pattern: str) -> list[Call]:
        found = [call for call in self.trace.calls if call.op == op and fnmatch(call.name, pattern)]
        assert found, f"the run has no {op} of {pattern}"
        return found

    def writes_before(self, naming: Call) -> list[Call]:
        """Returns the earlier writes to the file that a call renames."""
        return [call for call in self.calls(Op.WRITE, naming.source) if call.time_us < naming.time_us]

    def durable_us(self, change: Call) -> float:
        """Returns when a sync had first covered a change: a sync of the file for bytes, and one of the folder for a name."""

        def covers(sync: Call) -> bool:
            return sync.file == change.file if change.op == Op.WRITE else sync.name == change.folder

        # Two threads may sync the folder at once, and the one that began later may return first.
        later_syncs = [call for call in self.trace.calls if call.op == Op.SYNC and call.time_us > change.time_us]
        return min((sync.ended_us for sync in later_syncs if sync.ended_us and covers(sync)), default=math.inf)


def takes_writes(port: int) -> bool:
    try:
        return ask(port, "/readyz/write")[0] == 200
    except OSError:
        return False


def timed_put(port: int) -> tuple[int, int]:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE_S)) as connection:
        sent_us = now_us()
        connection.request("PUT", "/v1/kv/a?deadline_ms=10000", b"v" * VALUE_BYTES)
        with connection.getresponse() as answer:
            assert answer.status == 200, answer.read()
            return sent_us, now_us()


@pytest.fixture(scope="module")
def run(tmp_path_factory) -> Run:
    """A node takes one put after the other, until a snapshot has replaced its first segment, and then one more."""
    # Reserving space would add syncs of the folder, which could hide a missing one.
    storage = {"snapshot_bytes": SNAPSHOT_BYTES, "reserve_bytes": 0}
    cluster = RealCluster(tmp_path_factory.mktemp("traced") / "c", 1, storage=storage)
    home, port = cluster.home("n1"), cluster.http["n1"]
    puts = []

    def put_and_look() -> bool:
        is_replaced = not (home / "data" / segment_name(1)).exists()
        puts.append(timed_put(port))
        return is_replaced

    # The node's threads wake each other with write(), and its files get pwrite(). If write() had to wait for the tracer, which is
    # busy while it holds a sync back, no early answer could get out.
    with watching(home / "data", "-m", "node.io", "--config", home / "config.toml", ignored_call="write") as node:
        wait_until(lambda: takes_writes(port) or node.process.poll() is not None, "the node takes writes")
        wait_until(put_and_look, "the first segment is removed")
        node.process.terminate()
        return Run(node.wait(), puts)


def test_a_put_is_synced_before_it_is_acknowledged(run):
    values = [call for call in run.calls(Op.WRITE, SEGMENT) if call.length >= VALUE_BYTES]

    for sent_us, acknowledged_us in run.puts:
        durable_us = [run.durable_us(write) for write in values if write.time_us > sent_us]
        assert min(durable_us) < acknowledged_us


def test_a_snapshot_is_synced_before_it_gets_its_name(run):
    rename = run.calls(Op.RENAME, SNAPSHOT)[0]

    assert max(map(run.durable_us, run.writes_before(rename))) < rename.time_us


def test_the_name_of_a_snapshot_is_synced_before_a_new_segment_relies_on_it(run):
    rename = run.calls(Op.RENAME, SNAPSHOT)[0]
    first_write = run.calls(Op.WRITE, segment_name(2))[0]

    assert run.durable_us(rename) < first_write.time_us


def test_a_new_segment_and_its_name_are_synced_before_the_old_one_is_removed(run):
    [creation] = run.calls(Op.CREATE, segment_name(2))
    first_write = run.calls(Op.WRITE, segment_name(2))[0]
    [removal] = run.calls(Op.REMOVE, segment_name(1))

    assert run.durable_us(first_write) < removal.time_us
    assert run.durable_us(creation) < removal.time_us


# ---------------------------------------------------------------------------- syncs that this run does not single out

PRELUDE = """
import errno, pathlib, sys
from node import cache
from node.disk import Reload, Remove, SyncDirectory, Truncate
from node.io import durable_file
from node.io.disk import file_disk
from node.io.disk.file_disk import FileDisk
folder = pathlib.Path(sys.argv[1])
"""


@pytest.fixture
def folder(tmp_path) -> Path:
    """A folder with the file `a`, of eight bytes."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a").write_bytes(b"12345678")
    return tmp_path / "data"


def calls_of(code: str, folder: Path) -> list[str]:
    with watching(folder, "-c", PRELUDE + textwrap.dedent(code), folder) as program:
        return [f"{call.op} {call.name}" for call in program.wait().calls]


def test_the_name_of_a_new_data_folder_is_synced(folder):
    assert calls_of("FileDisk(folder / 'new')", folder) == ["create new", "sync ."]


def test_a_file_is_synced_when_it_is_reloaded(folder):
    assert calls_of("FileDisk(folder).perform([Reload('a')])", folder) == ["sync a"]


def test_a_truncation_is_synced_at_once_if_the_durability_marks_have_no_space_for_it(folder):
    code = """
        def no_space(*_):
            raise OSError(errno.ENOSPC, "no space")
        file_disk.Marks.announce_cut = no_space
        FileDisk(folder, folder.parent / "marks").perform([Truncate("a", 4)])
    """

    assert calls_of(code, folder) == ["resize a", "sync a"]


def test_a_large_file_is_freed_in_synced_steps_after_its_removal_is_synced(folder):
    code = """
        file_disk.LARGE_FILE_BYTES, file_disk.FREED_AT_ONCE_BYTES = 8, 4
        FileDisk(folder).perform([Remove("a"), SyncDirectory()])
    """

    assert calls_of(code, folder) == ["remove a", "sync .", "resize a (deleted)", "sync a (deleted)"]


@pytest.mark.parametrize(
    "code", ["cache.write(folder, 'a', b'new')", "durable_file.replace(folder / 'a', b'new')"], ids=["cache", "durable_file"]
)
def test_a_replacement_is_synced_before_its_rename_and_the_folder_after_it(code, folder):
    creation, *calls = calls_of(code, folder)

    temporary = creation.removeprefix("create ")
    assert calls == [f"write {temporary}", f"sync {temporary}", "rename a", "sync ."]
