"""Backups and recoveries of a BFT cluster whose committee has changed. The members are complete replicas in memory."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from bft_replicas import NAMES, SETTINGS, TIMING
from changing_replicas import KEY, ChangingCluster

from consensus import wire
from consensus.bft.messages import CheckpointVote
from node.admin.backup import bft_backup, bft_download, saving, surveying
from node.admin.backup.bft_backup import Description
from node.admin.backup.bft_history import PublicKeys
from node.admin.backup.source import Source
from node.admin.errors import ClusterError
from node.admin.folder import ClusterFolder
from node.admin.known_committees import known_lineage
from node.io.config import committees
from node.io.config.config import Address, Member
from node.io.security import keys
from node.kv import get
from node.protocol import Hello, Status, StatusRequest

REPLACED = ("n1", "n2", "n3", "n5")
OTHERS = ("m1", "m2", "m3", "m4")


def new_cluster() -> ChangingCluster:
    made = ChangingCluster(timing=replace(TIMING, snapshot_bytes=1 << 20))
    made.write("n1")
    return made


@pytest.fixture
def cluster(monkeypatch) -> ChangingCluster:
    made = new_cluster()
    monkeypatch.setattr(keys, "verify", made.ring.verify)
    return made


def known_now(cluster: ChangingCluster) -> Description:
    """Return what a folder knows that is up to date now."""
    lineage = cluster.core("n1").lineage
    return Description(PublicKeys.of(lineage).after(()), "kv", {})


def source_of(cluster: ChangingCluster, folder: Path, known: Description, disks: Iterable[str] | None = None) -> Source:
    """Copy these disks, or all, into the folder of a stopped local cluster."""
    files = ClusterFolder(folder, "bench")
    for node in cluster.disks if disks is None else disks:
        data = files.node_folder(node) / "data"
        data.mkdir(parents=True)
        for name in cluster.disks[node].names():
            (data / name).write_bytes(cluster.disks[node].read(name))
    names, stopped = known.signers.committee.members, SimpleNamespace(running=False)
    return Source(
        files=files, machine="kv", settings={}, names=names, founders=(), witnesses=(), description=known, supervisor=stopped
    )


def back_up(cluster: ChangingCluster, target: Path, known: Description) -> dict[str, Any]:
    cluster.run(100)
    return saving.backup(source_of(cluster, target.with_suffix(".cluster"), known), target)


def read_backup(folder: Path, trust: Description | str) -> surveying.Survey:
    if isinstance(trust, str):
        return surveying.survey(folder, trust=trust)
    return surveying.survey(folder, trust=folder.parent, load=lambda path: SimpleNamespace(description=trust))


def has_all_writes(state: Any, cluster: ChangingCluster) -> bool:
    return state.query(get(KEY)).endswith(b"".join(b"%d;" % seq for seq in range(1, cluster.written + 1)))


@pytest.mark.parametrize(("kept", "known"), [((), 1), ((2,), 2), ((3,), 1), ((2, 3), 3), ((1, 2, 3), 3)])
def test_a_folder_is_usable_although_a_client_has_kept_only_some_committees(cluster, tmp_path, kept, known) -> None:
    founders = known_now(cluster).signers
    cluster.change(*REPLACED)
    cluster.change(*REPLACED)
    lineage = cluster.core("n1").lineage
    for epoch in kept:
        committees.save(tmp_path / committees.FOLDER, "bench", lineage.roster(epoch), [b"", *lineage.handovers][epoch - 1])

    found = known_lineage(ClusterFolder(tmp_path, "bench"), founders.committee, founders.keys)

    assert found.rosters == lineage.rosters[:known]


# --------------------------------------------------------------------------------------------------------- backups


@pytest.mark.parametrize("later_writes", [0, 2])
def test_a_backup_is_verified_from_any_earlier_folder_or_fingerprint(cluster, tmp_path, later_writes) -> None:
    old = known_now(cluster)
    cluster.change(*NAMES, "n5")
    for _ in range(later_writes):
        cluster.write("n5")

    about = back_up(cluster, tmp_path / "backup", old)

    assert about["fingerprint"] == known_now(cluster).fingerprint != old.fingerprint
    for trust in (old, old.fingerprint, known_now(cluster), about["fingerprint"]):
        found = read_backup(tmp_path / "backup", trust)
        assert has_all_writes(found.state, cluster)
        assert (len(found.committee.members), found.doubt) == (5, "")


def test_a_backup_from_before_a_change_has_the_old_format_and_is_read_with_a_warning(cluster, tmp_path) -> None:
    about = back_up(cluster, tmp_path / "backup", known_now(cluster))
    cluster.change(*REPLACED)

    found = read_backup(tmp_path / "backup", known_now(cluster))

    assert about["version"] == 1
    assert has_all_writes(found.state, cluster)
    assert found.committee.members == REPLACED
    assert "epoch 1" in found.doubt


@pytest.mark.parametrize("forgery", ["goes on", "names other successors"])
def test_what_an_ended_committee_signs_later_is_refused_by_whoever_knows_its_end(cluster, tmp_path, forgery) -> None:
    old, forgers = known_now(cluster), new_cluster()
    cluster.change(*REPLACED)
    forgers.ring = cluster.ring  # one ring must verify both
    if forgery == "goes on":
        for _ in range(8):
            forgers.write("n1")
    else:
        forgers.change(*NAMES[:3])
    back_up(forgers, tmp_path / "forged", old)
    read_backup(tmp_path / "forged", old)

    with pytest.raises(ClusterError, match=r"epoch 1\b"):
        read_backup(tmp_path / "forged", known_now(cluster))
    with pytest.raises(ClusterError, match="fingerprint"):
        read_backup(tmp_path / "forged", known_now(cluster).fingerprint)


@pytest.mark.parametrize("contents", [b"", b"\x90", b"\x91\xc4\x01x", b"\x91\x01"])
def test_a_backup_with_damaged_handovers_is_refused(cluster, tmp_path, contents) -> None:
    old = known_now(cluster)
    cluster.change(*REPLACED)
    back_up(cluster, tmp_path / "backup", old)

    (tmp_path / "backup" / bft_backup.HANDOVERS_FILE).write_bytes(contents)

    with pytest.raises(ClusterError, match="damaged"):
        read_backup(tmp_path / "backup", old)


# ----------------------------------------------------------------------------------------------------------- disks


@pytest.mark.parametrize(("disks", "complete"), [(("n1", "n2", "n5"), True), (("n2", "n3", "n4"), False)])
def test_disks_in_different_epochs_must_be_a_quorum_of_the_newest_committee(cluster, tmp_path, disks, complete) -> None:
    old = known_now(cluster)
    cluster.stop("n1")
    cluster.change(*REPLACED)
    cluster.write("n5")

    found = surveying.survey_disks(source_of(cluster, tmp_path, old, disks), {})

    assert has_all_writes(found.state, cluster)
    assert found.complete == complete


def test_disks_from_before_a_known_change_are_not_complete(cluster, tmp_path) -> None:
    source = source_of(cluster, tmp_path, known_now(cluster))
    cluster.change(*REPLACED)

    found = surveying.survey_disks(replace(source, description=known_now(cluster)), {})

    assert has_all_writes(found.state, cluster)
    assert not found.complete


def end_without_handover(cluster: ChangingCluster) -> None:
    cluster.drops = lambda source, dest, message: type(message) is CheckpointVote
    for name in OTHERS:
        cluster.add_node(name)
    cluster.request(cluster.roster(2, OTHERS), NAMES)
    cluster.run_until(lambda: all(cluster.core(name).final_index for name in NAMES))


@pytest.mark.parametrize(("disks", "complete"), [(NAMES, False), (NAMES + OTHERS, True)])
def test_disks_that_end_an_epoch_are_complete_only_with_those_of_the_successors(cluster, tmp_path, disks, complete) -> None:
    end_without_handover(cluster)

    found = surveying.survey_disks(source_of(cluster, tmp_path, known_now(cluster), disks), {})

    assert has_all_writes(found.state, cluster)
    assert found.complete == complete


# ------------------------------------------------------------------------------------------------ over the network


@dataclass(eq=False)
class Connection:
    """The operator's connection to a replica. The cluster runs while the operator waits for an answer."""

    cluster: ChangingCluster
    node: str
    sent: list[Any] = field(default_factory=list)

    async def send(self, bodies: Sequence[bytes]) -> None:
        self.sent += map(wire.decode, bodies)

    async def receive(self) -> list[Any]:
        await trio.sleep(0.05)
        request, cluster = self.sent.pop(), self.cluster
        if type(request) is Hello:
            return [Hello(request.version, "bench", "node")]
        if type(request) is StatusRequest:
            return [Status(0, {"version": "", "facts": cluster.core(self.node).observe().facts})]
        cluster.said[self.node].clear()
        cluster.replicas[self.node].receive_client(self, request, cluster.now, SETTINGS.operator)
        cluster.run(5)
        return list(cluster.said[self.node])

    async def aclose(self) -> None:
        pass


async def fetched_state(cluster: ChangingCluster, known: Description, monkeypatch: pytest.MonkeyPatch) -> Any:
    async def dial(member: Member) -> Connection:
        return Connection(cluster, member.id)

    monkeypatch.setattr(bft_download, "dialer", lambda where, authorities: dial)
    where = SimpleNamespace(members=tuple(Member(name, name, Address("127.0.0.1", 1)) for name in cluster.replicas))
    history, signed = await bft_download.fetch(where, known.signers, lambda percent, problem: None)
    assert history.signers.committee.epoch == 2
    return bft_backup.rebuild(known, signed[1], history)


@pytest.mark.parametrize("later_writes", [0, 2])
async def test_a_download_follows_the_handovers(autojump_clock, cluster, monkeypatch, later_writes) -> None:
    old = known_now(cluster)
    cluster.change(*OTHERS)
    for _ in range(later_writes):
        cluster.write("m1")

    assert has_all_writes(await fetched_state(cluster, old, monkeypatch), cluster)


async def test_a_download_does_not_settle_for_the_end_of_an_epoch(autojump_clock, cluster, monkeypatch) -> None:
    old = known_now(cluster)
    end_without_handover(cluster)
    lost_until = cluster.now + 200_000  # long enough for a whole download
    cluster.drops = lambda source, dest, message: type(message) is CheckpointVote and cluster.now < lost_until

    assert has_all_writes(await fetched_state(cluster, old, monkeypatch), cluster)
