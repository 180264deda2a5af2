"""A BFT cluster of real processes with the ranking model is recovered twice, each time from a backup without one member."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from node import Consistency
from node.ranking import queries
from sim.script import LocalCluster

pytestmark = pytest.mark.slow

USERS = 20
CHECKPOINTS = {"storage": {"snapshot_bytes": 1 << 17, "reserve_bytes": 0}}


def learn(cluster: LocalCluster, first_item: int, count: int) -> None:
    with cluster.feed() as feed:
        for user in range(USERS):
            feed.observe_many([(user, first_item + user + number % 30) for number in range(count)])


def rankings(cluster: LocalCluster) -> list[Any]:
    """Return the best items of each user, with their scores."""
    with cluster.client() as client:
        answers = [client.query(queries.rank(user, 10), Consistency.LINEARIZABLE, patience_ms=20_000) for user in range(USERS)]
    found = [queries.decode_ranking(answer.result) for answer in answers]
    assert all(len(one.items) == 10 for one in found)
    return [(list(one.items), list(one.scores)) for one in found]


@pytest.mark.parametrize("with_checkpoint", [False, True])
def test_the_model_survives_two_recoveries_and_a_lost_disk_between_them(tmp_path: Path, with_checkpoint: bool) -> None:
    count = 1000 if with_checkpoint else 10
    with LocalCluster(tmp_path / "first", protocol="bft", settings=CHECKPOINTS if with_checkpoint else None) as cluster:
        learn(cluster, 0, count)
        cluster.cut(cluster.domain_of("n1"))
        learn(cluster, 100, count)
        fingerprint = cluster.backup(tmp_path / "monday")["fingerprint"]
        monday = rankings(cluster)

    with LocalCluster.recover(tmp_path / "monday", tmp_path / "second", trust=fingerprint) as cluster:
        assert rankings(cluster) == monday
        learn(cluster, 200, count)
        cluster.kill("n2")
        shutil.rmtree(cluster.folder / "nodes/n2/data")
        assert cluster.replace("n2").spare == 1
        cluster.cut(cluster.domain_of("n3"))  # every write now needs the vote of n2
        learn(cluster, 300, count)
        cluster.backup(tmp_path / "tuesday")
        tuesday = rankings(cluster)
        assert tuesday != monday
        assert cluster.verify().passed

    with LocalCluster.recover(tmp_path / "tuesday", tmp_path / "third", trust=tmp_path / "second") as cluster:
        assert rankings(cluster) == tuesday
        learn(cluster, 400, 10)
        assert rankings(cluster) != tuesday
    for backup in ("monday", "tuesday"):
        assert any((tmp_path / backup).glob("snapshot-*")) == with_checkpoint
