"""Tests that the log of a plugin protocol is read from what its nodes have applied."""

from contextlib import closing
from pathlib import Path

from consensus.core import encode_entry
from node.io.disk.file_disk import FileDisk
from node.io.server import applied_log
from node.io.server.applied_log import AppliedLog
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.check.audit.audit import audit_folders
from sim.check.audit.sources import source_of

SOURCE = source_of("sim.examples.fixed_leader:FixedLeader")


def entry(index: int, payload: bytes = b"") -> bytes:
    return encode_entry(index, 1, 1, payload)


def node(folder: Path, *lives: list[bytes]) -> Path:
    """Make a data folder. `lives`: the entries that each process of the node has applied."""
    disk = FileDisk(folder)
    disk.perform(Journal.create_ops(Identity("c0ffee01", folder.name), 0))
    disk.close()
    for entries in lives:
        log = AppliedLog(folder)
        for one in entries:
            log.add(one)
        log.close()
    return folder


def test_a_restarted_node_may_apply_entries_again_but_not_others(tmp_path: Path) -> None:
    log = [entry(index) for index in range(1, 9)]
    same = node(tmp_path / "n1", log[:6], log[3:])
    whole = node(tmp_path / "n2", log)
    assert audit_folders({"n1": same, "n2": whole}, SOURCE).passed
    changed = node(tmp_path / "n3", log[:6], [*log[3:5], entry(6, b"other"), *log[6:]])
    report = audit_folders({"n1": same, "n2": whole, "n3": changed}, SOURCE)
    assert not report.passed
    assert [damage.detail[:12] for damage in report.nodes["n3"].damage] == ["entry 6 is n"]


def test_entries_that_no_node_applied_again_after_a_restart_are_missing_from_the_log(tmp_path: Path) -> None:
    log = [entry(index) for index in range(1, 9)]
    folders = {name: node(tmp_path / name, log, log[:4]) for name in ("n1", "n2")}
    assert audit_folders(folders, SOURCE).agreed_index == 4


def test_a_snapshot_of_another_node_may_replace_entries_and_a_torn_last_entry_is_ignored(tmp_path: Path) -> None:
    log = [entry(index) for index in range(1, 9)]
    late = node(tmp_path / "n1", log[:2], log[5:])
    with (late / "applied" / "00000002.log").open("ab") as file:
        file.write(b"\xc4\x7fhalf")
    report = audit_folders({"n1": late, "n2": node(tmp_path / "n2", log)}, SOURCE)
    assert report.passed
    assert (report.agreed_index, report.nodes["n1"].gaps) == (8, [(3, 5)])


def test_a_trimmed_record_has_exactly_the_later_entries_of_all_processes(tmp_path: Path) -> None:
    entries = [entry(index) for index in range(1, 9)]
    folder = node(tmp_path / "n1", entries[:2], entries[2:5])
    log = AppliedLog(folder)
    log.add(entries[5])

    log.drop_up_to(3)
    log.add(entries[6])
    log.close()
    with closing(AppliedLog(folder)) as restarted:
        restarted.add(entries[7])

    assert [one for _, one in applied_log.read(folder)] == entries[3:]


def test_a_folder_without_a_record_of_applied_entries_cannot_be_audited(tmp_path: Path) -> None:
    report = audit_folders({"n1": node(tmp_path / "n1")}, SOURCE)
    assert "it needs archive = true" in report.nodes["n1"].damage[0].detail
