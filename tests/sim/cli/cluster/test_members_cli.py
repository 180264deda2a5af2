"""Tests of the commands that change the members of a running local cluster, when something goes wrong."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from script_inside import run_inside

from node.admin.errors import ClusterError
from node.io.config import file as config_file
from node.io.config.config import Member
from sim.local import operate
from sim.local.folder import layout
from sim.local.supervisor.control import Control
from sim.script import LocalCluster

pytestmark = pytest.mark.process


class Cluster:
    """A running cluster with n1 in the power domain A, n2 in B and n3 in C."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        LocalCluster(folder, nodes=3, machine="kv").up()

    def run(self, *words: str, code: int = 0) -> str:
        """Run a command. Returns what it prints, with errors."""
        done = run_inside("cluster.py", *words, "--folder", str(self.folder), together=True)
        assert done.returncode == code, done.stdout
        return done.stdout

    @property
    def names(self) -> list[str]:
        """The nodes in the cluster's folder."""
        return [place.id for place in layout.load(self.folder).nodes]

    @property
    def members(self) -> list[tuple[Member, ...]]:
        """The members in the configuration of each node."""
        return [config_file.load(self.folder / "nodes" / name / "config.toml")[0].members for name in self.names]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("members") / "c"
    try:
        yield Cluster(folder)
    finally:
        with contextlib.suppress(ClusterError):
            Control(folder).down()


def test_a_refused_change_leaves_the_cluster_as_it_was(cluster: Cluster) -> None:
    before = cluster.members
    assert "'A B' is invalid" in cluster.run("add", "--domain", "A B", code=2)
    cluster.run("cut", "A")
    assert "domain A has no power" in cluster.run("add", "--domain", "A", code=2)
    assert "domain A has no power" in cluster.run("replace", "n1", code=2)
    assert "only 1 of the 2 voters would be up" in cluster.run("remove", "n2", code=1)
    cluster.run("restore", "A")
    assert "would have a majority, and witnesses cannot lead" in cluster.run("add", "--witness", "--votes", "4", code=1)
    assert (cluster.names, cluster.members) == (["n1", "n2", "n3"], before)


def test_status_leaves_out_a_removed_node_that_the_supervisor_is_still_stopping(cluster: Cluster) -> None:
    whole = layout.load(cluster.folder)
    layout.drop_node(whole, "n3")
    try:
        assert list(operate.status(cluster.folder).nodes) == ["n1", "n2"]
    finally:
        layout.write_configs(whole)


def test_repeating_a_removal_that_was_killed_before_its_last_step_stops_the_node(cluster: Cluster) -> None:
    control = Control(cluster.folder)
    changed, place = layout.add_node(layout.load(cluster.folder), "B")
    control.call("reload")
    layout.drop_node(changed, place.id)
    assert f"{place.id} is removed" in cluster.run("remove", place.id)
    assert place.id not in control.call("status")["nodes"]


def test_a_cluster_starts_again_after_an_interrupted_change(cluster: Cluster) -> None:
    _, place = layout.add_node(layout.load(cluster.folder), "B")  # and then the command was killed
    cluster.run("down")
    cluster.run("up", "--wait", "20")
    assert place.id not in cluster.run("members")
    assert f"{place.id} is no longer a member" in cluster.run("replace", place.id, code=2)
    cluster.run("remove", place.id)
    assert cluster.names == ["n1", "n2", "n3"]
    assert "has taken the place of n1" in cluster.run("replace", "n1")
    assert "there is no node 'n1'" in cluster.run("replace", "n1", code=2)


def test_an_interrupted_add_is_finished_and_a_learner_counts_in_warnings_once_it_votes(cluster: Cluster) -> None:
    def interrupt(line: str) -> None:
        if line.startswith("members:"):
            raise KeyboardInterrupt

    before = cluster.names
    with pytest.raises(KeyboardInterrupt):
        LocalCluster(cluster.folder).add(learner=True, progress=interrupt)
    said = cluster.run("add", "--learner")
    [new] = set(cluster.names) - set(before)
    assert f"{new} is a member" in said
    assert "warning: members" not in said
    assert "no quorum of 3 is left" in cluster.run("promote", new)
    cluster.run("down")
    assert "no quorum of 3 is left" in cluster.run("up")
    said = cluster.run("remove", new)
    assert "client.toml" in said
    assert "warning: members" not in said
