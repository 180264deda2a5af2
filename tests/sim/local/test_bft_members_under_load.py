"""A local BFT cluster of real processes changes its members while clients write."""

import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio
from background_load import PATIENCE_S, Appenders, Repeated

from node import Consistency, kv
from node.admin import connection
from node.admin.errors import ClusterError
from node.admin.statuses import ask_statuses
from node.io.client import SyncClient
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.security.revocation import read_revoked
from node.ranking import commands
from sim.local import access
from sim.local.folder import layout
from sim.script import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.process]

WAIT_S = 180


def bft(folder: Path, **options: Any) -> LocalCluster:
    return LocalCluster(folder / "c", protocol="bft", machine="kv", record=False, **options)


def put_over_http(cluster: LocalCluster, node: str) -> None:
    request = urllib.request.Request(f"{cluster.http_url(node)}/v1/kv/http?deadline_ms=10000", node.encode(), method="PUT")
    with urllib.request.urlopen(request, timeout=60) as answer:
        assert answer.status == 200


def test_a_cluster_replaces_a_lost_key_grows_to_seven_and_shrinks_to_four_others(tmp_path: Path) -> None:
    with bft(tmp_path) as cluster, Appenders(cluster) as load:
        put_over_http(cluster, "n2")
        (cluster.folder / "nodes/n1/signing.pem").unlink()

        assert cluster.replace("n1", new_key=True, wait=WAIT_S).names == ["n2", "n3", "n4", "n5"]
        load.await_more()
        assert len(cluster.add(count=3, wait=WAIT_S).names) == 7
        put_over_http(cluster, "n2")
        put_over_http(cluster, "n8")
        assert cluster.remove("n2", "n3", "n4", wait=WAIT_S).names == ["n5", "n6", "n7", "n8"]

        epochs = {name: node.reported["facts"]["epoch"] for name, node in cluster.wait_caught_up().nodes.items()}
        assert epochs == dict.fromkeys(["n5", "n6", "n7", "n8"], 4)
        assert sorted(read_revoked(cluster.folder / "ca/revoked.txt")[0]) == ["node/n1", "node/n2", "node/n3", "node/n4"]
        put_over_http(cluster, "n8")
        assert cluster.verify()


@pytest.mark.parametrize("users", [1000, 262_000])
def test_rankings_and_writes_do_not_fail_during_changes(tmp_path: Path, users: int) -> None:
    """With `-s`, this prints the pauses that docs/reference/benchmarks.md gives."""
    with LocalCluster(tmp_path / "c", protocol="bft", record=False) as cluster, cluster.feed() as feed:
        for first in range(0, users, 10_000):
            feed.observe_many((user, user % 1000) for user in range(first, min(users, first + 10_000)))
        client = cluster.client()
        writes = Repeated(lambda number: client.submit(commands.observe([(1, number % 1000)]), deadline_s=PATIENCE_S))
        rankings = Repeated(lambda _: feed.rank(1, consistency=Consistency.ANY))
        writes.await_more(20)
        changes = {
            "no change": lambda: time.sleep(3),
            "replace": lambda: cluster.replace("n1", new_key=True, wait=WAIT_S),
            "add": lambda: cluster.add(count=3, wait=WAIT_S),
            "remove": lambda: cluster.remove("n2", "n3", "n4", wait=WAIT_S),
        }
        for name, change in changes.items():
            began = time.monotonic()
            change()
            writes.await_more(50)
            rankings.await_more()
            print(f"{name}: writes {writes.longest_gap_s(began):.1f} s apart, rankings {rankings.longest_gap_s(began):.1f} s")
        writes.stop()
        rankings.stop()

    assert writes.errors == rankings.errors == []


def test_the_other_commands_work_after_a_change(tmp_path: Path) -> None:
    with bft(tmp_path) as cluster:
        with Appenders(cluster) as load:
            cluster.kill("n2")
            cluster.add(wait=WAIT_S)
            cluster.start("n2", wait=WAIT_S)
            cluster.remove("n1", wait=WAIT_S)

            # n2 was down when n5 joined, and must use its own link to n5 nevertheless, or faults would miss that link.
            ports = {(one, other): port for one, other, port in layout.load(cluster.folder).links}
            listed = config_file.load(cluster.folder / "nodes/n2/config.toml")[0].members
            assert [one.address.port for one in listed if one.id == "n5"] == [ports["n2", "n5"]]
            cluster.partition("n5")
            cluster.wait_for(lambda status: (status.nodes["n3"].reported or {}).get("failed") == ["n5"])
            load.await_more()
            cluster.heal()

            cluster.kill("n5")
            shutil.rmtree(cluster.folder / "nodes/n5/data")
            assert cluster.replace("n5", wait=WAIT_S).names == ["n2", "n3", "n4", "n5"]
            cluster.cut(cluster.domain_of("n3"))
        cluster.down()

        layout.move_ports(cluster.folder)
        layout.set_byzantine(cluster.folder, {"n5": "equivocate"})
        cluster.up(wait=WAIT_S)
        # A client with a copy of the files has no committee yet.
        copy = Path(
            shutil.copytree(cluster.folder, tmp_path / "copy", ignore=shutil.ignore_patterns("nodes", "committees", "*.sock"))
        )
        where = client_file.load(copy)
        with SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing) as client:
            assert client.submit(kv.put(b"key", b"value"), deadline_s=WAIT_S).index > 0
        cluster.wait_for(lambda status: status.nodes["n5"].lies_told)


@pytest.mark.parametrize("nodes", [4, 7])
@pytest.mark.parametrize("fault", ["dead", "equivocate", "state liar"])
def test_a_failed_member_is_replaced_also_if_one_more_of_seven_is_dead(tmp_path: Path, fault: str, nodes: int) -> None:
    liars = None if fault == "dead" else {"n1": fault}
    with bft(tmp_path, nodes=nodes, byzantine=liars) as cluster, Appenders(cluster):
        if fault == "dead":
            cluster.kill("n1")
            shutil.rmtree(cluster.folder / "nodes/n1")
        if nodes == 7:
            cluster.kill("n7")

        result = cluster.replace("n1", new_key=True, wait=WAIT_S)

        assert result.names == [f"n{number}" for number in range(2, nodes + 2)]


def test_a_refusal_names_the_silent_members_and_leaves_nothing_behind(tmp_path: Path) -> None:
    with bft(tmp_path, nodes=5) as cluster:
        cluster.kill("n4")
        cluster.kill("n5")
        before = {path: path.read_bytes() for path in cluster.folder.rglob("*.toml")}

        with pytest.raises(ClusterError, match=r"unchanged.*n4 does not answer.*n5 does not answer"):
            cluster.replace("n4", new_key=True)

        assert {path: path.read_bytes() for path in cluster.folder.rglob("*.toml")} == before


STEPS: dict[str, Callable[[list[Any]], bool]] = {
    "a new node follows": lambda seen: any(one["node"] not in one["members"] for one in seen),
    "the change is requested": lambda seen: any(one["facts"]["change"] for one in seen),
    "a member has consented": lambda seen: any((one["facts"]["change"] or {}).get("consents") for one in seen),
    "the epoch has ended": lambda seen: any(one["facts"]["epoch"] == 1 and not one["members_settled"] for one in seen),
    "one node is in the next epoch": lambda seen: any(one["facts"]["epoch"] == 2 for one in seen),
    "all nodes are in the next epoch": lambda seen: all(one["facts"]["epoch"] == 2 for one in seen),
}


async def await_step(folder: Path, step: str) -> None:
    with trio.fail_after(WAIT_S):
        while not any(place.follower for place in layout.load(folder).nodes):
            await trio.sleep(0.01)
        async with connection.connected(access.load(folder), follow=False) as client:
            while True:
                answers = await ask_statuses(client, lambda: client.connected, 1.0) if client.connected else {}
                seen: Any = [answer for answer in answers.values() if isinstance(answer, dict)]
                if seen and STEPS[step](seen):
                    return
                await trio.sleep(0.01)


@pytest.mark.parametrize("step", STEPS)
def test_a_change_is_finished_by_the_same_command_after_a_power_cut_of_all(tmp_path: Path, step: str) -> None:
    with bft(tmp_path) as cluster, Appenders(cluster):
        cluster.slow_disk(cluster.nodes, delay_ms=100)  # so that each step lasts until the cut
        command = [sys.executable, "-m", "ridethrough", "cluster", "replace", "n1", "--new-key", "--folder", str(cluster.folder)]
        with subprocess.Popen([*command, "--wait", str(WAIT_S)]) as interrupted:
            try:
                trio.run(await_step, cluster.folder, step)
            finally:
                interrupted.kill()
            cluster.cut("all", at_once=True)
        cluster.restore("all", wait=WAIT_S)
        cluster.heal()

        result = cluster.replace("n1", new_key=True, wait=WAIT_S)

        assert result.names == cluster.nodes == ["n2", "n3", "n4", "n5"]
        assert layout.load(cluster.folder).epoch == 2
