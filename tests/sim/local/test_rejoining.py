"""Tests of `replace` in a BFT cluster, and of the node's option --declare-lost."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, systemd
from node.admin.errors import ClusterError
from node.admin.members.rejoining import count_signing, instructions, require_quorum
from node.io.server.command import main
from node.kv import get, put
from node.protocol import Consistency
from sim.local import rejoining
from sim.script import LocalCluster

SIGNS: Any = {"facts": {"rejoining": False}, "storage_stalled": False}


def test_a_member_whose_votes_most_others_miss_is_not_counted_although_it_answers() -> None:
    statuses = {name: SIGNS | {"failed": ["n4"]} for name in ("n1", "n2", "n3")}
    statuses["n4"] = SIGNS | {"failed": ["n1", "n2", "n3"]}

    assert count_signing(statuses) == 3
    assert count_signing(statuses, rejoined="n4") == 4


def declare(folder: Path, node: str) -> tuple[int, str]:
    result = CliRunner().invoke(main, ["--config", str(folder / "nodes" / node / "config.toml"), "--declare-lost"])
    return result.exit_code, result.output


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (None, "n4 does not answer"),
        (SIGNS | {"facts": {"rejoining": True}}, "n4 is rejoining"),
        (SIGNS | {"storage_stalled": True}, "n4 has a disk that hangs"),
    ],
)
def test_a_member_keeps_its_files_unless_a_quorum_of_the_others_signs(status: Any, reason: str) -> None:
    require_quorum("n1", {"n2": SIGNS, "n3": SIGNS, "n4": SIGNS, "n5": status}, 3)
    with pytest.raises(ClusterError, match=f"n1 is unchanged: .*{reason}"):
        require_quorum("n1", {"n2": SIGNS, "n3": SIGNS, "n4": status}, 3)


def test_only_a_bft_member_can_be_declared_lost(tmp_path: Path) -> None:
    LocalCluster(tmp_path / "raft", nodes=1, machine="kv").init()
    code, output = declare(tmp_path / "raft", "n1")
    assert code == 2
    assert "only a member with the protocol bft can rejoin" in output
    assert not list(tmp_path.glob("raft/nodes/n1/data/lost-*"))


def test_in_a_cluster_that_is_down_the_loss_is_declared_before_the_start(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path / "c", protocol="bft", machine="kv")
    cluster.init()
    with pytest.raises(ClusterError, match=r"Before you start it, .*n2/config.toml --declare-lost"):
        cluster.replace("n2")
    shutil.rmtree(cluster.folder / "nodes/n2/data")
    assert declare(cluster.folder, "n2")[0] == 0
    assert [path.name for path in (cluster.folder / "nodes/n2/data").iterdir()] == ["lost-1"]


@pytest.mark.medium
def test_for_a_deployed_member_the_commands_for_its_machine_are_given(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    hosts = deployment.read_hosts([f"127.0.0.{number}=D{number}" for number in range(1, 5)], 7000)
    bft: Any = {"machine": "kv", "http_port": 7001, "protocol": "bft", "stop": 1, "lie": 1}
    on_hosts, _ = deployment.create(tmp_path / "hosts", hosts, systemd.Systemd(), **bft)
    in_pods, _ = deployment.create(tmp_path / "pods", kubernetes.members(4, 7000), kubernetes.Kubernetes("image"), **bft)
    others = {"a": SIGNS, "b": SIGNS, "c": SIGNS}
    monkeypatch.setattr("node.admin.blocking.run", lambda _: others)
    assert rejoining.can_rejoin(on_hosts.folder)
    steps = instructions(on_hosts, "n2")
    assert steps["where"] == "as root on 127.0.0.2"
    assert steps["commands"][1].endswith("--declare-lost")
    assert "pvc data-ridethrough-2" in instructions(in_pods, "ridethrough-2")["commands"][0]
    others["c"] = None
    with pytest.raises(ClusterError, match="n2 is unchanged"):
        instructions(on_hosts, "n2")


@pytest.mark.slow
def test_a_member_on_a_restored_disk_rejoins_and_is_then_needed(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "c", protocol="bft", machine="kv") as cluster:
        data, client = cluster.folder / "nodes/n2/data", cluster.client()
        cluster.stop("n2")
        shutil.copytree(data, tmp_path / "copy")
        cluster.start("n2")
        client.submit(put(b"key", b"after the copy"))
        code, output = declare(cluster.folder, "n2")
        assert code == 2
        assert "in use by another process" in output

        cluster.kill("n2")
        shutil.rmtree(data)
        shutil.copytree(tmp_path / "copy", data)
        replaced = cluster.replace("n2")
        assert (replaced.node, replaced.removed, replaced.spare) == ("n2", "", 1)
        assert list(data.glob("aside-1-journal-*"))

        cluster.cut(cluster.domain_of("n1"))
        client.submit(put(b"other", b"needs the vote of n2"))
        assert b"after the copy" in client.query(get(b"key"), Consistency.LINEARIZABLE).result
        with pytest.raises(ClusterError, match=r"n3 is unchanged: .*n1 does not answer"):
            cluster.replace("n3")
        assert not list(cluster.folder.glob("nodes/n3/data/lost-*"))

        # Without a quorum of the others, a member stays silent.
        cluster.stop("n2")
        assert declare(cluster.folder, "n2")[0] == 0
        cluster.start("n2")
        assert "rejoining" in str(cluster.wait_for(lambda status: status.nodes["n2"].status is not None).nodes["n2"])
        cluster.restore(cluster.domain_of("n1"))
        cluster.wait_caught_up()
        assert cluster.verify().passed


@pytest.mark.parametrize("content", [None, b"", "another key"])
def test_a_member_without_its_key_is_refused_before_its_disk_is_touched(tmp_path: Path, content: bytes | str | None) -> None:
    cluster = LocalCluster(tmp_path / "c", protocol="bft", machine="kv")
    cluster.init()
    key = cluster.folder / "nodes/n2/signing.pem"
    key.unlink()
    if content is not None:
        key.write_bytes(content if isinstance(content, bytes) else (cluster.folder / "nodes/n3/signing.pem").read_bytes())

    with pytest.raises(ClusterError, match=r"n2 is unchanged: .*signing.pem.*--new-key"):
        cluster.replace("n2")


@pytest.mark.process
def test_a_backup_without_a_member_whose_key_is_lost_keeps_the_writes(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "old", protocol="bft", machine="kv") as old:
        old.kill("n2")
        (old.folder / "nodes/n2/signing.pem").unlink()
        old.client().submit(put(b"key", b"after the loss"))
        old.backup(tmp_path / "backup")

    with LocalCluster.recover(tmp_path / "backup", tmp_path / "new", trust=old.folder) as new:
        found = new.client().query(get(b"key"), Consistency.LINEARIZABLE).result

    assert b"after the loss" in found
