"""Tests of the audit that compares the logs in the data folders of all nodes."""

import json

import pytest

from consensus.core import EntryKind, Record, encode_entry, entry_position
from consensus.raft import records as raft
from node.io.disk.read_only_disk import ReadOnlyDisk
from sim.check.audit.audit import ArchivedLog, audit_folders
from sim.check.audit.folders import read_folder
from sim.check.run.all_checks import check_audit

SIZE = 12


def log(size: int = SIZE, term: int = 1, change: int = 0) -> list[bytes]:
    """Returns entries 1 to `size`. From `change` on, they are different entries of the next term."""
    return [
        encode_entry(i, term + (1 if change and i >= change else 0), EntryKind.BLOCK, b"entry %d" % i) for i in range(1, size + 1)
    ]


def records(entries, commit: int | None = None):
    found = [(raft.ENTRY, entry) for entry in entries]
    return found if commit is None else [*found, raft.commit(commit)]


def test_three_equal_logs_pass_and_every_value_was_compared(folder) -> None:
    folders = {name: folder(name, records(log(), SIZE)) for name in ("n1", "n2", "n3")}
    report = audit_folders(folders)
    assert report.passed
    assert (report.agreed_index, report.common_index, report.compared) == (SIZE, SIZE, 2 * SIZE)
    assert {node.chain_at_common for node in report.nodes.values()} == {report.chain}
    json.dumps(report.as_json())
    archived = ArchivedLog(folders)
    assert list(archived) == log()
    assert archived.complete


def test_no_further_folder_is_read_if_one_contains_the_whole_agreed_log(folder) -> None:
    folders = {name: folder(name, records(log(), SIZE)) for name in ("n1", "n2", "n3")}
    read = []

    def source(path):
        read.append(path)
        return read_folder(path)

    archived = ArchivedLog(folders, source)
    read.clear()
    assert list(archived) == log()
    assert archived.complete
    assert read == [folders["n1"]]


def test_entries_that_a_majority_has_are_agreed_even_if_no_node_recorded_their_commit(folder) -> None:
    folders = {"n1": folder("n1", records(log(12), 5)), "n2": folder("n2", records(log(9))), "n3": folder("n3", records(log(4)))}
    report = audit_folders(folders)
    assert report.agreed_index == 9
    assert [node.agreed_index for node in report.nodes.values()] == [9, 9, 4]
    assert list(ArchivedLog(folders)) == log(9)


def test_a_fork_of_committed_entries_is_reported_with_index_nodes_and_entries(folder) -> None:
    folders = {
        "n1": folder("n1", records(log(), SIZE)),
        "n2": folder("n2", records(log(change=7), SIZE)),
        "n3": folder("n3", records(log(), SIZE)),
    }
    report = audit_folders(folders)
    assert not report.passed
    (fork,) = report.forks
    assert fork.index == 7
    assert set(fork.nodes) == {"n1", "n2"}
    assert fork.chains[0] != fork.chains[1]
    assert "entry 7 of term 1" in fork.entries[0]
    assert "entry 7 of term 2" in fork.entries[1]
    check = check_audit(report)
    assert not check.passed
    assert "fork at entry 7" in check.detail


def test_uncommitted_entries_that_a_new_leader_replaced_are_no_fork(folder) -> None:
    replaced = [*records(log(9)), *records(log(change=7)[6:], SIZE)]
    behind = records(log(9), 6)  # still has the old tail, but never recorded it as committed
    folders = {"n1": folder("n1", replaced), "n2": folder("n2", records(log(change=7), SIZE)), "n3": folder("n3", behind)}
    report = audit_folders(folders)
    assert report.passed
    assert report.nodes["n1"].rewritten == 3
    assert report.nodes["n3"].agreed_index == 6
    assert list(ArchivedLog({"n1": folders["n1"]})) == log(change=7)


def test_a_log_is_read_over_several_segments_that_each_begin_with_the_state(folder) -> None:
    entries = log()
    state = [*records(entries[:6]), raft.base(4, 1), raft.hard_state(1, "n1")]
    folders = {"n1": folder("n1", [*state, None, *records(entries[6:], SIZE)])}
    report = audit_folders(folders)
    assert report.nodes["n1"].errors == []
    assert report.nodes["n1"].segments == 2
    assert list(ArchivedLog(folders)) == entries


def test_a_node_that_installed_a_snapshot_has_a_gap_and_is_still_compared(folder) -> None:
    entries = log()
    snapshot = [*records(entries[:3], 3), raft.base(8, 1), *records(entries[8:], SIZE)]
    folders = {"n1": folder("n1", records(entries, SIZE)), "n2": folder("n2", snapshot)}
    report = audit_folders(folders)
    assert report.passed
    assert report.nodes["n2"].gaps == [(4, 8)]
    assert report.nodes["n2"].agreed_index == SIZE
    assert list(ArchivedLog(folders)) == entries


def test_a_fork_after_snapshots_is_found_although_every_node_fetched_one(folder) -> None:
    entries, forked = log(), log(change=11)

    def fetched(first: int, last: int, log: list[bytes]) -> list[Record]:
        return [*records(log[: first - 1], first - 1), raft.base(last, 1), *records(log[last:], SIZE)]

    folders = {name: folder(name, fetched(*gap, entries)) for name, gap in {"n1": (6, 8), "n2": (4, 6), "n3": (2, 4)}.items()}
    report = audit_folders(folders)
    assert report.passed
    assert [node.agreed_index for node in report.nodes.values()] == [SIZE] * 3
    assert list(ArchivedLog(folders)) == entries
    folders["n4"] = folder("n4", fetched(3, 5, forked))
    assert {fork.index for fork in audit_folders(folders).forks} == {11}


def test_a_log_after_a_snapshot_does_not_continue_from_an_entry_that_was_never_committed(folder) -> None:
    entries = log(change=7)
    snapshot = [*records(entries[:3], 3), raft.base(8, 2), *records(entries[8:], SIZE)]
    folders = {"n1": folder("n1", records(log(9), 6)), "n2": folder("n2", snapshot), "n3": folder("n3", records(entries, SIZE))}
    report = audit_folders(folders)
    assert report.passed
    assert report.nodes["n2"].agreed_index == SIZE


def test_entries_that_no_folder_holds_are_missing(folder) -> None:
    entries = log()
    snapshot = [*records(entries[:3], 3), raft.base(8, 1), *records(entries[8:], SIZE)]
    folders = {name: folder(name, snapshot) for name in ("n1", "n2")}
    report = audit_folders(folders)
    assert report.missing == [(4, 8)]
    assert not report.passed
    archived = ArchivedLog(folders)
    assert [entry_position(entry)[0] for entry in archived] == [1, 2, 3]
    assert not archived.complete


def test_a_torn_tail_is_reported_but_the_audit_passes(folder) -> None:
    folders = {name: folder(name, records(log(), SIZE)) for name in ("n1", "n2")}
    live = max(folders["n2"].iterdir())
    live.write_bytes(live.read_bytes()[:-3])
    report = audit_folders(folders)
    assert [damage.kind for damage in report.nodes["n2"].damage] == ["torn"]
    assert report.passed
    assert report.nodes["n2"].agreed_index == SIZE


def test_a_changed_bit_in_a_durable_record_is_corruption(folder) -> None:
    folders = {name: folder(name, records(log(), SIZE)) for name in ("n1", "n2")}
    live = max(folders["n2"].iterdir())
    data = bytearray(live.read_bytes())
    data[data.index(b"entry 5")] ^= 1
    live.write_bytes(data)
    report = audit_folders(folders)
    assert [damage.kind for damage in report.nodes["n2"].damage] == ["corrupt"]
    assert not report.passed
    assert "n2: journal-0000000000000001.seg is corrupt" in check_audit(report).detail
    # The other folder still has the complete log.
    assert list(ArchivedLog(folders)) == log()


def test_a_folder_without_a_journal_is_corrupt_not_empty(folder, tmp_path) -> None:
    (tmp_path / "bare").mkdir()
    report = audit_folders({"n1": folder("n1", records(log(), SIZE)), "n2": tmp_path / "bare"})
    assert not report.passed
    assert report.common_index == 0


def test_missing_entries_between_two_records_are_an_error(folder) -> None:
    entries = log()
    report = audit_folders({"n1": folder("n1", records([*entries[:3], *entries[5:]]))})
    assert "entry 6 follows entry 3" in report.nodes["n1"].errors[0]
    assert not report.passed


def test_an_entry_that_is_too_short_is_an_error_and_the_log_can_still_be_read(folder) -> None:
    folders = {name: folder(name, records(log(), SIZE)) for name in ("n2", "n3")}
    folders["n1"] = folder("n1", [(raft.ENTRY, b"short"), *records(log(change=7), SIZE)])
    report = audit_folders(folders)
    assert any("5" in error for error in report.nodes["n1"].errors)
    assert {fork.index for fork in report.forks} == {7}
    assert list(ArchivedLog({name: folders[name] for name in ("n1", "n2", "n3")}))[:6] == log(6)


def test_an_audit_that_compared_nothing_does_not_pass(folder) -> None:
    report = audit_folders({"n1": folder("n1", [])})
    assert report.compared == 0
    assert not report.passed
    assert check_audit(report).counted == 0


def test_the_audit_cannot_write(folder) -> None:
    disk = ReadOnlyDisk(folder("n1", records(log())))
    with pytest.raises(Exception, match="reading only"):
        disk.perform([])
