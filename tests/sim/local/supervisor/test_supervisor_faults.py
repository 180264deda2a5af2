"""Tests of the partitions and pauses that the supervisor, the process that runs a cluster's nodes, can cause."""

from pathlib import Path

import pytest
import trio
from standin_cluster import STANDIN, echoes, make, running

from node.admin.errors import ClusterError
from sim.local.folder.ports import HOST
from sim.local.process import now_us
from sim.local.results import LinkFault
from sim.local.supervisor import daemon
from sim.local.supervisor.daemon import RealDisks
from sim.local.supervisor.supervisor import Supervisor

pytestmark = pytest.mark.process


async def test_a_partition_drops_bytes_in_its_directions_until_it_is_healed_and_counts_them(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        port = cluster.node("n1").client_port
        laid = await supervisor.faults.partition("cut", [["outside", "n1"]])
        assert laid.laid_at <= now_us()
        assert (await supervisor.status()).faults == {"cut": LinkFault("partition", [("outside", "n1")])}
        assert not await echoes(port)
        assert await echoes(cluster.node("n2").client_port, 10)
        with pytest.raises(ClusterError, match="already active"):
            await supervisor.faults.partition("cut", [["outside", "n1"]])
        healed = await supervisor.faults.heal("cut")
        assert (await supervisor.status()).faults == {}
        assert healed.counts["dropped_bytes"] == 1
        assert healed.counts["dials_swallowed"] == 1
        assert [(row["sender"], row["receiver"]) for row in healed.by_direction] == [("outside", "n1")]
        assert (await supervisor.faults.faults(["cut"]))["cut"].counts["dropped_bytes"] == 1
        assert await echoes(port, 10)
        with pytest.raises(ClusterError, match="no fault 'cut' is active; active faults: none"):
            await supervisor.faults.heal("cut")


@pytest.mark.parametrize(
    ("pairs", "words"),
    [([["n1", "n9"]], "no link joins n1 to n9"), ([["n1"]], "write .sender, receiver."), ([], "names no direction")],
)
async def test_a_partition_that_names_no_link_is_refused_and_has_no_effect(
    tmp_path: Path, pairs: list[list[str]], words: str
) -> None:
    supervisor = Supervisor(make(tmp_path / "c"), daemon.node_command(STANDIN, tmp_path), RealDisks())
    with pytest.raises(ClusterError, match=words):
        await supervisor.faults.partition("cut", pairs)
    with pytest.raises(ClusterError, match="no fault"):
        await supervisor.faults.heal("cut")


async def test_a_paused_node_keeps_its_connections_and_continues_when_it_is_resumed(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        async with await trio.open_tcp_stream(HOST, cluster.node("n1").client_port) as stream:
            await stream.send_all(b"a")
            assert await stream.receive_some() == b"a"
            await supervisor.pause("n1")
            with pytest.raises(ClusterError, match="already paused"):
                await supervisor.pause("n1")
            await stream.send_all(b"b")
            with trio.move_on_after(0.1) as scope:
                await stream.receive_some()
            assert scope.cancelled_caught
            await supervisor.resume("n1")
            with trio.fail_after(5):
                assert await stream.receive_some() == b"b"
        assert supervisor.nodes["n1"].phase == "serving"
        with pytest.raises(ClusterError, match="is not paused"):
            await supervisor.resume("n1")


async def test_a_cluster_with_a_paused_node_shuts_down_without_killing_it(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        await supervisor.pause("n2")
        assert (await supervisor.down()).killed == []
