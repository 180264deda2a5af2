"""Audits of the journals of a BFT cluster whose committee changes."""

from dataclasses import replace
from pathlib import Path

import pytest
from bft_replicas import NAMES, TIMING
from changing_replicas import ChangingCluster

from consensus.bft.storage import records
from sim.check.audit.audit import ArchivedLog
from sim.check.audit.bft_leaders import check_leaders
from sim.check.audit.bft_log import translate
from sim.check.audit.bft_promises import Signatures, collect, judge
from sim.check.audit.folders import Item, read_disk

Journals = dict[str, list[Item]]


def journals_of(cluster: ChangingCluster) -> Journals:
    """Return the records alone, which the tests can then change."""
    return {
        name: [item for item in read_disk(disk, Path(name)) if isinstance(item, tuple)] for name, disk in cluster.disks.items()
    }


def audit(journals: Journals) -> ArchivedLog:
    return ArchivedLog({name: Path(name) for name in journals}, lambda folder: translate(journals[folder.name]), members=4)


def failed_promises(cluster: ChangingCluster, journals: Journals, damaged: tuple[str, ...] = ()) -> list[str]:
    def verify(node: str, data: bytes, signature: bytes) -> bool:
        return cluster.ring.verify(cluster.key_of(node).key, data, signature)

    signatures = Signatures("bench", 1, verify, NAMES, 1)
    checks = [*judge(collect(journals), signatures, damaged=damaged), check_leaders(journals, NAMES, 1)]
    assert all(check.counted for check in checks)
    return [check.detail for check in checks if not check.passed]


def one_change(last_member: str) -> ChangingCluster:
    cluster = ChangingCluster(timing=replace(TIMING, snapshot_bytes=1 << 20))
    cluster.write("n1")
    cluster.change(*NAMES[:3], last_member)
    return cluster


@pytest.fixture(scope="module")
def cluster() -> ChangingCluster:
    """n1 is down for all of epoch 2. n3 loses its disk in epoch 3, after n4 has left and five members have taken over."""
    made = ChangingCluster()
    made.write("n1")
    made.stop("n1")
    made.change("n1", "n2", "n3", "n5")
    for _ in range(5):
        made.write("n2")
    made.change("n1", "n2", "n3", "n5", "n6")
    made.boot("n1")
    made.run_until(lambda: made.epochs()["n1"] == 3 and not made.core("n1").ledger.lacks_state)
    made.write("n1")
    made.add_node("n3", [records.forgotten()])
    made.run_until(lambda: not made.core("n3").rejoining)
    made.write("n3")
    made.run(100)
    return made


@pytest.mark.medium
def test_the_log_and_the_promises_are_followed_over_all_epochs(cluster) -> None:
    journals = journals_of(cluster)

    log = audit(journals)

    assert log.report.passed, log.report
    assert log.report.nodes["n1"].gaps
    assert len(list(log)) == log.report.agreed_index > cluster.core("n2").committee.start_index
    assert failed_promises(cluster, journals, damaged=("n3",)) == []


def test_handovers_to_different_committees_are_reported_although_the_entries_agree() -> None:
    one, other = journals_of(one_change("n5")), journals_of(one_change("n6"))

    report = audit({"n1": one["n1"], "n2": other["n2"]}).report

    assert not report.passed
    assert any("handover of epoch 1 differs" in error for error in report.nodes["n2"].errors)


def test_a_node_that_goes_on_after_the_end_of_its_epoch_is_reported() -> None:
    changed = one_change("n5")
    unchanged = ChangingCluster(timing=changed.timing)
    for _ in range(10):
        unchanged.write("n1")
    # This node has only the handover, so it has no entry that could differ.
    newcomer: list[Item] = [("segment", (records.HANDOVER, changed.core("n1").lineage.handovers[0]))]

    report = audit({"n1": journals_of(unchanged)["n1"], "n5": newcomer}).report

    assert any("in epoch 1" in error for error in report.nodes["n1"].errors)


def test_records_of_an_epoch_after_its_handover_are_reported() -> None:
    changed = one_change("n5")
    journals = journals_of(changed)
    own = journals["n1"]
    end = next(at for at, (_, (kind, _)) in enumerate(own) if kind == records.HANDOVER)
    own.insert(end // 2, own.pop(end))

    assert not audit(journals).report.passed
    assert any("after the handover" in detail for detail in failed_promises(changed, journals))
