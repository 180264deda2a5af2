"""Tests of `client.toml`, which describes a cluster to its clients."""

from pathlib import Path

import pytest

from node.io.client import file as client_file
from node.io.config.config import ConfigError
from sim.local.folder import layout


@pytest.mark.parametrize("protocol", ["raft", "bft"])
def test_the_file_of_a_local_cluster_has_what_a_client_needs(tmp_path: Path, protocol: str) -> None:
    cluster = layout.create(tmp_path / "c", 4, 4, protocol=protocol, settings={"storage": {"reserve_bytes": 0}})
    found = client_file.load(cluster.folder)
    assert (found.cluster, found.members, found.tls) == (cluster.cluster, cluster.members(), cluster.client_tls())
    assert found.lie == (1 if protocol == "bft" else None)
    assert (found.signing is None) == (cluster.signing is None)
    moved = layout.move_ports(cluster.folder)
    assert client_file.load(cluster.folder / "client.toml").members == moved.members()


def test_every_problem_of_the_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "client.toml").write_text('cluster = "x"\nnames = 1\n[tls]\nca = "a"\n')
    with pytest.raises(ConfigError) as error:
        client_file.load(tmp_path)
    text = str(error.value)
    for part in ("cluster: 'x' is invalid", "names: is not a known key", "tls.key: is missing", "members: is missing"):
        assert part in text
    with pytest.raises(ConfigError, match="cannot be read: no such file"):
        client_file.load(tmp_path / "none")
