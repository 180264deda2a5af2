"""Runs real nodes of earlier releases beside those of this one, up to the switch of the model and after it."""

import contextlib
import json
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from background_load import PATIENCE_S, Repeated
from real_node import wait_until

from node.admin.errors import ClusterError
from node.io.client import BadCommand
from node.ranking import commands
from node.replica.status import epoch_of
from sim.local.drill_world import create_journals
from sim.script import LocalCluster
from sim.script.leaders import switch_leaders

ROOT = Path(__file__).parents[2]
ROWS = [(number % 37, number * number % 101) for number in range(600)]


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return checkout("360b5e8b", tmp_path_factory)


def checkout(commit, tmp_path_factory):
    done = subprocess.run(["git", "archive", commit, "consensus", "node"], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip("needs a clone with the commit of the release")
    folder = tmp_path_factory.mktemp("released")
    subprocess.run(["tar", "-x"], input=done.stdout, cwd=folder, check=True)
    subprocess.run([sys.executable, "-c", "import node.ranking.compiled"], cwd=folder, check=True)
    return folder


class Mixed(LocalCluster):
    """A cluster whose nodes all begin with the release."""

    def __init__(self, folder, released, model=1, rules=1, **options):
        super().__init__(folder / "c", settings={"ranking": {"model": model, "rules": rules}}, **options)
        self.programs, self.released = folder, released
        made = self.init()
        create_journals(released, made)
        self.names = [place.id for place in made.nodes]
        for name in self.names:
            (folder / name).symlink_to(released)
        command = ["env", f"PYTHONPATH={folder}/{{node}}", sys.executable, "-P", "-m", "node.io", "--config", "{config}"]
        self.up(node_command=command, wait=240)  # the release may compile its model first

    def install(self, name, program):
        (self.programs / name).unlink()
        (self.programs / name).symlink_to(program)

    def upgrade(self, name):
        self.stop(name)
        self.install(name, ROOT)
        self.start(name, wait=60)

    def log(self, name):
        return (self.folder / "nodes" / name / "log.jsonl").read_text()


def rankings(cluster, feed, names):
    """Returns what each of the nodes answers by itself, after the writes of `feed`."""

    body = {"inputs": [{"name": "user", "shape": [3], "datatype": "INT64", "data": [1, 5, 999]}]}
    body["parameters"] = {"min_index": feed.observe(1, 1), "patience_ms": 10_000}
    found = []
    for name in names:
        with urllib.request.urlopen(f"{cluster.http_url(name)}/v2/models/feed/infer", json.dumps(body).encode(), 20) as answer:
            found.append([output["data"] for output in json.load(answer)["outputs"][:2]])
    return found


def once_connected(command):
    """Returns the result of a command that needs every member. A node serves before all the others have dialled it again, and
    until then it refuses such a command, which has no effect."""
    deadline = time.monotonic() + 60
    while True:
        try:
            return command()
        except BadCommand as refusal:
            if "does not hear" not in str(refusal) or time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def refusal_of(command):
    with pytest.raises(BadCommand) as refusal:
        command()
    return str(refusal.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"nodes": 3, "witnesses": 1}, {"nodes": 4, "protocol": "bft", "leaders": "names"}], ids=["raft", "bft"]
)
def test_a_cluster_is_switched_only_without_old_members_and_refuses_them_afterwards(tmp_path, released, options):
    with Mixed(tmp_path, released, **options) as cluster, cluster.feed() as feed:
        *first, last = cluster.names
        serving = first if "witnesses" in options else cluster.names
        for name in first:
            feed.observe_many(ROWS)
            with pytest.raises(BadCommand, match="every member must run a release"):
                feed.configure(model=2)
            cluster.upgrade(name)
            answers = rankings(cluster, feed, serving)
            assert answers == [answers[0]] * len(serving)
        with pytest.raises(BadCommand, match=r"older"):
            once_connected(lambda: feed.hide(1))
        with pytest.raises(
            ClusterError, match=f"an older release runs on {last};" if "leaders" in options else "only the protocol bft"
        ):
            switch_leaders(cluster, 60, print)
        cluster.stop(last)
        wait_until(lambda: f"does not hear {last}" in refusal_of(lambda: feed.configure(model=2)), f"{last} to be missed")
        cluster.install(last, ROOT)
        cluster.start(last, wait=60)
        before = feed.stats()
        assert before["model"] == 1
        assert not any("diverged" in cluster.log(name) for name in cluster.names)

        once_connected(lambda: feed.configure(model=2, max_users=99))
        after = feed.stats()
        assert (after["model"], after["settings"]["max_users"], after["recorded"]) == (2, 99, before["recorded"])
        assert feed.hide(1).changed == 1
        rankings(cluster, feed, serving)

        # The old release on a disk that has the switch.
        cluster.stop("n1")
        cluster.install("n1", released)
        with contextlib.suppress(ClusterError):
            cluster.start("n1", wait=5)
        signs = ("limits are four integers", "machine.format=2 at n1")
        cluster.wait_for(lambda _: any(sign in cluster.log("n1") for sign in signs))
        feed.observe_many(ROWS)
        with contextlib.suppress(ClusterError):
            cluster.kill("n1")
        cluster.install("n1", ROOT)
        cluster.start("n1", wait=60)
        answers = rankings(cluster, feed, serving)
        assert answers == [answers[0]] * len(serving)
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
def test_model_2_ranks_as_in_its_release_and_is_switched_only_without_its_nodes(tmp_path, tmp_path_factory):
    with Mixed(tmp_path, checkout("31bbd3b0", tmp_path_factory), model=2, nodes=3) as cluster, cluster.feed() as feed:
        cluster.upgrade("n1")
        cluster.upgrade("n2")
        feed.publish("v")
        feed.hide(["unused", 4])
        feed.observe_many([*ROWS, (1, "unused"), (5, 9, -1)])
        feed.delete_items(16)
        feed.rollback("v", reset=True)
        feed.observe_many(ROWS)
        feed.rollback("live")
        feed.configure(max_users=99)
        with pytest.raises(BadCommand, match="every member must run a release"):
            feed.configure(model=3)
        answers = rankings(cluster, feed, cluster.names)
        assert answers == [answers[0]] * 3
        cluster.upgrade("n3")
        once_connected(lambda: feed.configure(model=3))
        after = feed.stats()
        assert (after["model"], after["settings"]["max_users"]) == (3, 99)
        answers = rankings(cluster, feed, cluster.names)
        assert answers == [answers[0]] * 3
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
def test_model_3_keeps_the_rules_of_0_4_0_and_is_switched_only_without_its_nodes(tmp_path, tmp_path_factory):
    with Mixed(tmp_path, checkout("1f3032a7", tmp_path_factory), model=3, nodes=3) as cluster, cluster.feed() as feed:
        cluster.upgrade("n1")
        cluster.upgrade("n2")
        feed.observe_many([(number % 10, number // 10) for number in range(4000)])
        feed.publish("v")
        feed.hide(399)
        feed.delete_items(399)
        feed.configure(neighbour_weight=1)
        with pytest.raises(BadCommand, match="every member must run a release"):
            feed.configure(rules=2)
        answers = rankings(cluster, feed, cluster.names)
        assert answers == [answers[0]] * 3
        cluster.upgrade("n3")
        once_connected(lambda: feed.configure(rules=2))
        assert feed.stats()["rules"] == 2
        answers = rankings(cluster, feed, cluster.names)
        assert answers == [answers[0]] * 3
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
def test_an_old_node_that_is_added_after_the_switch_gets_nothing_until_it_is_upgraded(tmp_path, released):
    with Mixed(tmp_path, ROOT, nodes=1, domains=1) as cluster, cluster.feed() as feed:
        feed.configure(model=2)
        (tmp_path / "n2").symlink_to(released)
        with pytest.raises(ClusterError, match=r"n1 does not hear n2\. .* release is older"):
            cluster.add(wait=5)
        cluster.wait_for(lambda _: "knows only format 2; upgrade n2" in cluster.log("n1"))
        feed.observe_many(ROWS)
        cluster.upgrade("n2")
        first, second = rankings(cluster, feed, ["n1", "n2"])
        assert first == second
        assert "diverged" not in cluster.log("n1") + cluster.log("n2")


@pytest.mark.slow
def test_a_cluster_of_0_5_0_keeps_its_rules_until_all_nodes_can_use_rows_again(tmp_path, tmp_path_factory):
    with Mixed(tmp_path, checkout("2ac7050b", tmp_path_factory), model=3, rules=2, nodes=3) as cluster, cluster.feed() as feed:
        cluster.upgrade("n1")
        cluster.upgrade("n2")
        feed.observe_many([(number % 100, number // 10) for number in range(4000)])
        feed.publish("v")
        feed.delete_items(range(100, 400))
        feed.forget_users(range(10, 100))
        with pytest.raises(BadCommand, match="every member must run a release"):
            feed.configure(rules=3)
        before, size = rankings(cluster, feed, cluster.names), feed.stats()["bytes"]

        cluster.upgrade("n3")
        once_connected(lambda: feed.configure(rules=3, expire=1, max_users=50))
        feed.observe_many([(visitor, 1) for visitor in range(1000, 3000)])
        after = rankings(cluster, feed, cluster.names)

        assert (before, after) == ([before[0]] * 3, [after[0]] * 3)
        assert (feed.stats()["users"], feed.stats()["bytes"] < size / 2) == (50, True)
        assert feed.rank(5, 1).source == "model"
        assert not {"ModelNearlyFull", "ModelFull"} & set(cluster.status().alarms)
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
@pytest.mark.parametrize(("release", "known", "new"), [("0bc71828", 0, 1), ("679293b8", 1, 2)])
def test_a_cluster_gets_a_value_of_forgetting_only_when_all_nodes_know_it(tmp_path, tmp_path_factory, release, known, new):
    with Mixed(tmp_path, checkout(release, tmp_path_factory), model=3, rules=3, nodes=3) as cluster, cluster.feed() as feed:
        cluster.upgrade("n1")
        cluster.upgrade("n2")
        stories = [(number % 701, number // 100 + number % 3) for number in range(8000)]
        once_connected(lambda: feed.configure(half_life=100, forgetting=known))
        feed.observe_many(stories)
        with pytest.raises(BadCommand, match="every member must run a release"):
            feed.configure(forgetting=new)
        before = rankings(cluster, feed, cluster.names)

        cluster.upgrade("n3")
        once_connected(lambda: feed.configure(forgetting=new))
        feed.observe_many([(user, item + 100) for user, item in stories])
        after = rankings(cluster, feed, cluster.names)

        assert before == [before[0]] * 3
        assert after == [after[0]] * 3
        assert feed.stats()["settings"]["forgetting"] == new
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
def test_a_bft_cluster_of_0_6_0_changes_its_members_when_all_but_one_are_upgraded(tmp_path, tmp_path_factory):
    options = {"model": 3, "rules": 3, "nodes": 4, "protocol": "bft"}
    with Mixed(tmp_path, checkout("0bc71828", tmp_path_factory), **options) as cluster, cluster.feed() as feed:
        for name in ("n5", "n6"):
            (tmp_path / name).symlink_to(ROOT)
        feed.observe_many(ROWS)
        client = cluster.client()
        writes = Repeated(lambda number: client.submit(commands.observe([(1, number)]), deadline_s=PATIENCE_S))
        cluster.upgrade("n1")
        cluster.upgrade("n2")
        with pytest.raises(ClusterError, match=r"unchanged.*n3 runs a release before 0\.7\.0.*n4 runs a release before"):
            cluster.add()
        assert cluster.nodes == cluster.names

        cluster.upgrade("n3")
        assert cluster.replace("n1", new_key=True, wait=180).names == ["n2", "n3", "n4", "n5"]
        writes.await_more()
        cluster.stop("n4")
        cluster.start("n4", wait=60)  # the old release can still read its configuration

        cluster.upgrade("n4")
        cluster.wait_for(lambda status: epoch_of(status.nodes["n4"].reported or {}) == 2, timeout=60)
        # With n2 down, this needs n4.
        cluster.kill("n2")
        assert cluster.replace("n2", new_key=True, wait=180).names == ["n3", "n4", "n5", "n6"]
        writes.await_more()
        writes.stop()

        assert writes.errors == []
        assert feed.stats()["recorded"] == len(ROWS) + len(writes.done)
        answers = rankings(cluster, feed, cluster.nodes)
        assert answers == [answers[0]] * 4


@pytest.mark.slow
def test_a_bft_cluster_of_0_7_0_changes_its_members_and_is_warned_while_its_quorum_needs_an_old_one(tmp_path, tmp_path_factory):
    released = checkout("679293b8", tmp_path_factory)
    for name in ("n5", "n6", "n7", "n8"):
        (tmp_path / name).symlink_to(ROOT)
    with Mixed(tmp_path, released, model=3, rules=3, nodes=4, protocol="bft") as cluster, cluster.feed() as feed:

        def is_warned(replaced):
            lines = []
            cluster.replace(replaced, new_key=True, wait=240, progress=lines.append)
            feed.observe(1, 1)
            return any("0.7.0" in line for line in lines)

        warned = [is_warned(name) for name in ("n1", "n2", "n3", "n5")]

        assert warned == [True, True, True, False]
        assert cluster.nodes == ["n4", "n6", "n7", "n8"]
        assert cluster.status().nodes["n4"].reported["version"] == "0.7.0"


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"nodes": 3}, {"nodes": 4, "protocol": "bft"}], ids=["raft", "bft"])
def test_no_node_is_taken_for_an_older_disk_during_an_upgrade_from_0_8_0_with_blackouts(tmp_path, tmp_path_factory, options):
    released = checkout("a8feb607", tmp_path_factory)
    with Mixed(tmp_path, released, model=3, rules=3, **options) as cluster, cluster.feed() as feed:
        for upgraded in cluster.names:
            cluster.upgrade(upgraded)
            feed.observe(1, 1)
            for name in cluster.names:
                cluster.kill(name)

            for name in cluster.names[:-1]:  # a bare quorum, in which every node must vote
                cluster.start(name, wait=60)
            feed.observe(2, 2)
            cluster.start(cluster.names[-1], wait=60)
            cluster.wait_caught_up()

        assert [name for name in cluster.names if "rolled_back" in cluster.log(name)] == []
