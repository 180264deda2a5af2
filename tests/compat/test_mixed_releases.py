"""Runs real nodes of the last release beside those of this one, and shows that earlier ones are told how to upgrade."""

import json
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from background_load import PATIENCE_S, Repeated
from real_node import wait_until

from node.io.client.types import BadCommand, ClientError
from node.ranking import commands
from ridethrough import LocalCluster, kv

ROOT = Path(__file__).parents[2]
LAST_RELEASE, RELEASE_BEFORE = "a8feb607", "679293b8"
ADVICE = "Upgrade through 0.8.0, or stop all nodes and upgrade nodes and clients together"
ROWS = [(number % 37, number * number % 101) for number in range(600)]


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = checkout(LAST_RELEASE, tmp_path_factory)
    subprocess.run([sys.executable, "-c", "import node.ranking.compiled"], cwd=folder, check=True)
    return folder


def checkout(commit, tmp_path_factory):
    done = subprocess.run(["git", "archive", commit, "consensus", "node"], cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip("needs a clone with the commit of the release")
    folder = tmp_path_factory.mktemp("released")
    subprocess.run(["tar", "-x"], input=done.stdout, cwd=folder, check=True)
    return folder


class Mixed(LocalCluster):
    """A cluster whose nodes all begin with the release."""

    def __init__(self, folder, released, wait=240, **options):
        if options.get("machine", "ranking") == "ranking":
            options.setdefault("settings", {"ranking": {"model": 3, "rules": 3, "forgetting": 2}})  # as the release writes them
        super().__init__(folder / "c", **options)
        self.programs = folder
        made = self.init()
        self.names = [place.id for place in made.nodes]
        for name in self.names:
            (folder / name).symlink_to(released)
        command = ["env", f"PYTHONPATH={folder}/{{node}}", sys.executable, "-P", "-m", "node.io", "--config", "{config}"]
        self.up(node_command=command, wait=wait)  # the release may compile its model first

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


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"nodes": 3, "witnesses": 1}, {"nodes": 4, "protocol": "bft", "leaders": "names"}], ids=["raft", "bft"]
)
def test_both_releases_rank_alike_before_and_after_a_switch_of_the_model(tmp_path, released, options):
    with Mixed(tmp_path, released, settings={"ranking": {"model": 1}}, **options) as cluster, cluster.feed() as feed:
        *first, last = cluster.names
        serving = first if "witnesses" in options else cluster.names

        def assert_alike():
            feed.observe_many(ROWS)
            answers = rankings(cluster, feed, serving)
            assert answers == [answers[0]] * len(serving)

        cluster.upgrade(first[0])
        assert_alike()
        once_connected(lambda: feed.configure(model=3, rules=3, forgetting=2))
        assert_alike()
        for name in (*first[1:], last):
            cluster.upgrade(name)
            assert_alike()

        assert feed.stats()["settings"]["forgetting"] == 2
        assert not any("diverged" in cluster.log(name) for name in cluster.names)


@pytest.mark.slow
def test_a_bft_cluster_changes_its_members_while_its_quorum_needs_both_releases(tmp_path, released):
    (tmp_path / "n5").symlink_to(ROOT)
    with Mixed(tmp_path, released, nodes=4, protocol="bft") as cluster, cluster.feed() as feed:
        client = cluster.client()
        writes = Repeated(lambda number: client.submit(commands.observe([(1, number)]), deadline_s=PATIENCE_S))
        cluster.upgrade("n1")
        cluster.upgrade("n2")

        assert cluster.replace("n1", new_key=True, wait=180).names == ["n2", "n3", "n4", "n5"]
        writes.await_more()
        writes.stop()

        assert writes.errors == []
        assert feed.stats()["recorded"] == len(writes.done)
        answers = rankings(cluster, feed, cluster.nodes)
        assert answers == [answers[0]] * 4


OLD_CLIENT = """
import sys
from pathlib import Path
from node import kv
from node.io.client import ClientError, file
from node.io.client.sync import SyncClient

where = file.load(Path(sys.argv[1]))
with SyncClient(where.members, where.tls, cluster=where.cluster) as client:
    try:
        client.submit(kv.put(b"key", b"value"), deadline_s=3)
    except ClientError as error:
        print(error)
"""


@pytest.mark.slow
def test_the_release_before_the_last_is_told_how_to_upgrade_and_works_once_all_nodes_have(tmp_path, tmp_path_factory):
    too_old = checkout(RELEASE_BEFORE, tmp_path_factory)
    cluster = Mixed(tmp_path, too_old, nodes=3, machine="kv", wait=0)
    try:
        cluster.wait_for(lambda status: all(ADVICE in (node.error or "") for node in status.nodes.values()), timeout=60)
        with pytest.raises(ClientError, match=ADVICE):
            cluster.client().submit(kv.put(b"key", b"value"), deadline_s=3)

        cluster.stop("n1")
        cluster.install("n1", ROOT)
        cluster.start("n1", wait=60)
        wait_until(lambda: all(ADVICE in cluster.log(name) for name in cluster.names), "old and new nodes log the advice")

        for name in ("n2", "n3"):
            cluster.upgrade(name)
        cluster.client().submit(kv.put(b"key", b"value"), deadline_s=PATIENCE_S)
        old_client = [sys.executable, "-c", OLD_CLIENT, str(cluster.folder)]
        assert ADVICE in subprocess.check_output(old_client, cwd=too_old, text=True, timeout=60)
    finally:
        cluster.down()


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"nodes": 3}, {"nodes": 4, "protocol": "bft"}], ids=["raft", "bft"])
def test_no_node_is_taken_for_an_older_disk_during_an_upgrade_from_0_8_0_with_blackouts(tmp_path, released, options):
    with Mixed(tmp_path, released, **options) as cluster, cluster.feed() as feed:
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


def facts(cluster, name):
    return cluster.status().nodes[name].status.fields["facts"]


@pytest.mark.slow
def test_a_bft_chain_works_on_demand_only_when_no_member_of_0_8_0_is_left(tmp_path, released):
    with Mixed(tmp_path, released, nodes=4, protocol="bft") as cluster, cluster.feed() as feed:
        *first, last = cluster.names
        for name in first:
            cluster.upgrade(name)
        feed.observe(7, 7)
        feed.forget_users([7])

        # Without the old member's objection, the chain would have switched and come to rest within these blocks.
        height = facts(cluster, last)["committed_height"]
        wait_until(lambda: facts(cluster, last)["committed_height"] > height + 20, "the old member commits empty blocks")
        assert facts(cluster, last)["rejected"] == {}
        assert not any(facts(cluster, name)["on_demand"] for name in first)

        cluster.upgrade(last)
        wait_until(lambda: all(facts(cluster, name)["checkpoint_index"] for name in cluster.names), "a requested checkpoint")

        cluster.stop(last)
        cluster.install(last, released)
        with pytest.raises(Exception, match="Use the later release that wrote it"):
            cluster.start(last, wait=60)
