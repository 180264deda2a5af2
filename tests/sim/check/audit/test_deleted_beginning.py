"""Tests of the audit and the replay of folders whose nodes have deleted the beginning of the log."""

import functools
from pathlib import Path

import pytest

from consensus.core import EntryKind, encode_entry
from consensus.raft import records as raft
from node.io.disk.file_disk import FileDisk
from node.io.server.applied_log import AppliedLog
from node.state.state import GENESIS, extend_chain
from node.storage import snapshot
from node.storage.archive import Generation
from node.storage.journal import Journal, archive_name
from node.storage.segment import Identity
from sim.check.audit.audit import ArchivedLog, audit_folders
from sim.check.audit.live import read_live
from sim.check.audit.sources import source_of
from sim.check.run.all_checks import check_audit, check_everything


def entries(last: int, differs_at: int = 0) -> list[bytes]:
    return [encode_entry(index, 1, EntryKind.NOOP, b"x" * (index == differs_at)) for index in range(1, last + 1)]


def write_snapshot(data: Path, index: int, chain: bytes, chunks: list[bytes]) -> None:
    disk = FileDisk(data)
    manifest = snapshot.make_manifest(Identity("c", data.name), index, 1, chain, [], chunks)
    disk.perform(snapshot.write_ops(manifest, chunks))
    disk.close()


@pytest.fixture
def node(tmp_path):
    """Returns a function that makes the folder of a node which has committed `log`. It has begun a new segment at each index in
    `rotations`, and has the snapshots of the indexes in `snapshots`, by default that of the last rotation."""

    def make(name, log, rotations=(), snapshots=None, archive=False, state_at=lambda index: [b"state"]):
        data, identity = tmp_path / name, Identity("c", name)
        disk = FileDisk(data)
        disk.perform(Journal.create_ops(identity, 0))
        journal, _ = Journal.open(disk, identity, archive=archive, reserve=0)
        for index, entry in enumerate(log, 1):
            disk.perform(journal.append([(raft.ENTRY, entry), raft.commit(index)])[0])
            if index in rotations:
                disk.perform(journal.rotate([raft.base(index, 1), raft.commit(index)])[0])
        disk.close()
        for index in rotations[-1:] if snapshots is None else snapshots:
            write_snapshot(data, index, functools.reduce(extend_chain, log[:index], GENESIS), state_at(index))
        return data

    return make


def test_logs_that_begin_at_different_snapshots_are_checked_from_the_earlier_one(node) -> None:
    folders = {"n1": node("n1", entries(12), [8]), "n2": node("n2", entries(12), [5])}

    log = ArchivedLog(folders)

    assert log.report
    assert (log.report.first_index, log.report.agreed_index, log.report.compared) == (6, 12, 5)
    assert "from entry 6 on" in check_audit(log.report).detail
    assert list(log) == entries(12)[5:]


def test_snapshots_alone_are_compared(node) -> None:
    report = audit_folders({name: node(name, entries(8), [8]) for name in ("n1", "n2")})

    assert report
    assert (report.first_index, report.agreed_index) == (9, 8)


def test_a_fork_shows_after_its_entry_is_deleted(node) -> None:
    report = audit_folders({"n1": node("n1", entries(12), [8]), "n2": node("n2", entries(12, differs_at=2), [5])})

    assert [fork.index for fork in report.forks] == [8]


def test_entries_that_were_deleted_while_a_node_was_dark_are_not_missing(node) -> None:
    folders = {"n1": node("n1", entries(12), [8]), "n2": node("n2", entries(12), [9]), "n3": node("n3", entries(3))}

    report = audit_folders(folders)

    assert report
    assert report.first_index == 9


def test_one_node_with_the_whole_log_is_enough_to_check_all_of_it(node) -> None:
    report = audit_folders({"n1": node("n1", entries(12), [8]), "n2": node("n2", entries(8))})

    assert report
    assert (report.first_index, report.agreed_index) == (1, 12)


def test_the_check_begins_at_a_later_snapshot_if_that_of_the_segment_is_gone(node) -> None:
    report = audit_folders({name: node(name, entries(12), [4], snapshots=[7, 10]) for name in ("n1", "n2")})

    assert report
    assert report.first_index == 8


def test_entries_are_missing_if_no_snapshot_has_replaced_them(node) -> None:
    report = audit_folders({name: node(name, entries(12), [8], snapshots=[]) for name in ("n1", "n2")})

    assert report.missing == [(1, 8)]


def test_a_snapshot_of_another_log_is_an_error(node) -> None:
    folders = {name: node(name, entries(12)) for name in ("n1", "n2")}
    write_snapshot(folders["n2"], 7, b"?" * 32, [b"state"])

    report = audit_folders(folders)

    assert not report
    assert snapshot.snapshot_name(7) in report.nodes["n2"].errors[0]


@pytest.mark.parametrize(("deleted", "first_index"), [([1, 2], 7), ([2], 7), ([], 1)], ids=["all", "earlier release", "none"])
def test_segments_before_the_marker_may_be_gone(node, deleted, first_index) -> None:
    folders = {name: node(name, entries(12), [3, 6, 9], snapshots=[6, 9], archive=True) for name in ("n1", "n2")}
    for data in folders.values():
        (data / Generation(3, 6).marker).touch()
        for number in deleted:
            (data / archive_name(number)).unlink()

    report = audit_folders(folders)

    assert report
    assert report.first_index == first_index


def test_a_segment_that_the_marker_promises_must_be_there(node) -> None:
    folders = {name: node(name, entries(12), [3, 6, 9], archive=True) for name in ("n1", "n2")}
    (folders["n1"] / Generation(1, 0).marker).touch()
    (folders["n1"] / archive_name(2)).unlink()

    report = audit_folders(folders)

    assert not report
    assert [(damage.segment, damage.kind) for damage in report.nodes["n1"].damage] == [(archive_name(2), "corrupt")]


def test_a_generation_whose_deletion_was_interrupted_is_no_damage(node) -> None:
    folders = {name: node(name, entries(12), [3, 6, 9], snapshots=[6, 9], archive=True) for name in ("n1", "n2")}
    for data in folders.values():
        (data / Generation(1, 0).marker).touch()
        (data / Generation(3, 6).marker).touch()
        (data / archive_name(1)).unlink()

    assert audit_folders(folders)


def test_memory_does_not_depend_on_the_index(tmp_path) -> None:
    index = 1 << 50  # no machine has a byte for each earlier entry
    folders = {name: tmp_path / name for name in ("n1", "n2")}
    for name, data in folders.items():
        disk = FileDisk(data)
        disk.perform(Journal.create_ops(Identity("c", name), 0))
        journal, _ = Journal.open(disk, Identity("c", name), reserve=0)
        disk.perform(journal.rotate([raft.base(index, 1), (raft.ENTRY, encode_entry(index + 1, 1, EntryKind.NOOP, b""))])[0])
        disk.close()
        write_snapshot(data, index, b"c" * 32, [b"state"])

    report = audit_folders(folders)

    assert report
    assert (report.first_index, report.agreed_index) == (index + 1, index + 1)


@pytest.mark.parametrize("last", [8, 12], ids=["empty record", "later entries"])
def test_the_trimmed_record_of_a_plugin_begins_at_its_snapshot(node, last) -> None:
    folders = {name: node(name, entries(last), [8]) for name in ("n1", "n2")}
    for data in folders.values():
        record = AppliedLog(data)
        for entry in entries(last)[8:]:
            record.add(entry)
        record.close()

    report = audit_folders(folders, source_of("sim.examples.fixed_leader:FixedLeader"))

    assert report
    assert (report.first_index, report.agreed_index) == (9, last)


def test_a_live_audit_begins_again_if_a_node_deletes_its_archive(node) -> None:
    folders = {name: node(name, entries(12), [8], archive=True) for name in ("n1", "n2")}

    def delete_and_audit(read):
        for data in folders.values():
            (data / archive_name(1)).unlink(missing_ok=True)
        return audit_folders(folders, read)

    report = read_live(folders.values(), delete_and_audit)

    assert report
    assert report.first_index == 9


# The replay. In the run `made`, the writes are in the entries 4 to 9, and a query follows each of 4, 5 and 6.


@pytest.fixture
def trimmed(made, node):
    """Folders in which the log of `made` begins after entry 5."""

    def state_at(index):
        state = made.fresh_state()
        for entry in made.entries[:index]:
            state.apply(entry)
        return state._state.snapshot()

    return {name: node(name, made.entries, [5], snapshots=[5, 7], state_at=state_at) for name in ("n1", "n2")}


def replay_of(made, folders):
    return check_everything(made.operations, folders, made.fresh_state(), fresh_limit_us=1000).replay


def failed(replay) -> list[str]:
    return [finding.name for finding in replay.findings if not finding.passed]


def test_the_replay_begins_at_the_earliest_snapshot_and_counts_what_it_leaves_out(made, trimmed) -> None:
    replay = replay_of(made, trimmed)

    assert failed(replay) == []
    assert (replay.first_index, replay.last_index) == (6, made.index)
    assert (replay.earlier_writes, replay.earlier_answers, replay.acked_updates) == (4, 1, 6)


@pytest.mark.parametrize(("op", "index", "check"), [("write", 6, "results_match"), ("query", 5, "answers_match")])
def test_the_first_wrong_result_after_the_snapshot_is_found(made, trimmed, op, index, check) -> None:
    next(one for one in made.operations if one.op == op and one.index == index).result = b"wrong"

    assert failed(replay_of(made, trimmed)) == [check]


def test_a_write_that_names_a_deleted_entry_must_not_take_effect_later(made, trimmed) -> None:
    next(one for one in made.operations if one.op == "write" and one.index == 6).index = 2

    assert failed(replay_of(made, trimmed)) == ["writes_in_log"]


@pytest.mark.parametrize(("damaged", "first_index"), [(["n1"], 6), (["n1", "n2"], 8)])
def test_a_damaged_snapshot_is_passed_over(made, trimmed, damaged, first_index) -> None:
    for name in damaged:
        path = trimmed[name] / snapshot.snapshot_name(5)
        path.write_bytes(path.read_bytes()[:-1])

    replay = replay_of(made, trimmed)

    assert failed(replay) == []
    assert replay.first_index == first_index
