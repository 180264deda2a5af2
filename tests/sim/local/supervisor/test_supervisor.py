"""Tests of how the supervisor cuts and restores the power of real processes (standin.py instead of nodes)."""

import contextlib
import json
import random
import signal
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing
from standin_cluster import echoes, make, running, wait_for_phase

from node.admin.errors import ClusterError
from sim.local import operate
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.folder.ports import HOST
from sim.local.process import MAX_LOG_BYTES, NodeProcess, is_alive, now_us, older_log
from sim.local.supervisor import node_processes
from sim.local.supervisor.daemon import RealDisks
from sim.virtual.hosts.disk.unsynced_bytes import PowerLoss

pytestmark = pytest.mark.process


def set_mode(cluster: LocalClusterFolder, node: str, mode: str) -> None:
    (cluster.node_folder(node) / "mode").write_text(mode)


class NotingDisks(RealDisks):
    """Records which processes are alive when power is cut. Also simulates the trap, which holds a node between a write and its
    fsync until it is killed: `holds` is the node that is held."""

    def __init__(self) -> None:
        self.pids: list[int] = []
        self.seen: list[tuple[str, list[bool]]] = []
        self.draws: list[float] = []
        self.armed: list[str] = []
        self.holds = ""
        self.looks = 0

    def arm_trap(self, folder: Path) -> None:
        self.armed.append(folder.parent.name)

    def is_held(self, folder: Path) -> bool:
        self.looks += 1
        return folder.parent.name == self.holds

    def cut_power(self, data: Path, folder: Path, rng: random.Random, sure: bool) -> PowerLoss:
        self.seen.append((data.parent.name, [is_alive(pid) for pid in self.pids]))
        self.draws.append(rng.random())
        return super().cut_power(data, folder, rng, sure)


def child_of(cluster: LocalClusterFolder, node: str) -> int:
    log = (cluster.node_folder(node) / "log.jsonl").read_text().splitlines()
    return next(int(line["pid"]) for line in map(json.loads, log) if line["event"] == "family")


async def test_a_cut_first_silences_the_domain_then_kills_its_processes_and_then_drops_data(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    disks = NotingDisks()
    async with running(cluster, disks) as supervisor:
        disks.pids = [node.process.pid for node in supervisor.nodes.values() if node.process]
        async with await trio.open_tcp_stream(HOST, cluster.node("n1").client_port) as peer:
            await peer.send_all(b"hello")
            assert await peer.receive_some() == b"hello"
            before = now_us()
            result = await supervisor.cut("A", seed=7)
            assert before <= result.cut_at <= result.dead_at <= now_us()
            assert disks.seen == [("n1", [False, False, True]), ("n2", [False, False, True])]
            assert set(result.losses) == {"n1", "n2"}
            with trio.move_on_after(0.1) as heard_nothing:
                await peer.receive_some()
            assert heard_nothing.cancelled_caught
        status = await supervisor.status()
        assert {name: node.phase for name, node in status.nodes.items()} == {"n1": "dark", "n2": "dark", "n3": "serving"}
        assert not await echoes(cluster.node("n1").client_port)
        assert await echoes(cluster.node("n3").client_port, 10)

        restored = await supervisor.restore("A", wait=10)
        assert set(restored.ready_at) == {"n1", "n2"}
        assert all(at >= restored.restored_at for at in restored.ready_at.values())
        assert await echoes(cluster.node("n1").client_port, 10)


async def test_all_domains_can_lose_power_at_once_and_each_is_restored_separately(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        result = await supervisor.cut("all", trap=True, seed=7)
        assert (result.domain, sorted(result.pids)) == ("all", ["n1", "n2", "n3"])
        assert sorted(result.losses) == ["n1", "n2", "n3"]
        shown = await supervisor.status()
        since = [domain.since for domain in shown.domains.values()]
        assert {node.power for node in shown.nodes.values()} == {"dark"}
        # All links must fall silent before the first process ends. Otherwise the remaining nodes would notice.
        assert max(since) <= min(node.last_exit.at_us for node in shown.nodes.values())
        with pytest.raises(ClusterError, match="domain A already has no power"):
            await supervisor.cut("all")
        await supervisor.restore("B", wait=10)
        shown = await supervisor.status()
        assert [node.phase for node in shown.nodes.values()] == ["dark", "dark", "serving"]
        await supervisor.restore("A", wait=10)


async def test_a_new_node_is_reachable_although_an_earlier_domain_of_this_name_had_no_power_and_no_network(
    tmp_path: Path,
) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        await supervisor.silence("B")
        await supervisor.cut("B")
        cluster = layout.drop_node(cluster, "n3")
        assert (await supervisor.reload()).removed == ["n3"]
        _, place = layout.add_node(cluster, "B")
        assert (await supervisor.reload(wait=10)).added == [place.id]
        assert await echoes(place.client_port, 10)


async def test_a_cut_that_waits_for_a_change_of_the_members_also_cuts_the_new_nodes(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor, trio.open_nursery() as nursery:
        for domain in ("B", "C"):
            cluster, _ = layout.add_node(cluster, domain)
        async with supervisor._locks["A"]:
            for operation in (supervisor.reload, partial(supervisor.cut, "all")):
                nursery.start_soon(operation)
                await trio.testing.wait_all_tasks_blocked()
        await wait_for_phase(supervisor, "dark")
        assert list(supervisor.nodes) == ["n1", "n2", "n3", "n4", "n5"]


async def test_a_node_that_was_removed_while_its_start_waited_is_not_started(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")

    async def start() -> None:
        with pytest.raises(ClusterError, match="no node 'n2'; there are: n1, n3"):
            await supervisor.start("n2")

    async with running(cluster) as supervisor, trio.open_nursery() as nursery:
        await supervisor.kill("n2")
        layout.drop_node(cluster, "n2")
        async with supervisor._locks["A"]:
            for operation in (supervisor.reload, start):
                nursery.start_soon(operation)
                await trio.testing.wait_all_tasks_blocked()


async def test_the_seed_the_node_and_the_number_of_its_cuts_determine_what_is_lost(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    disks = NotingDisks()
    async with running(cluster, disks) as supervisor:
        for seed in (1, 1):
            await supervisor.cut("A", seed=seed)
            await supervisor.restore("A", wait=10)
        assert len(set(disks.draws)) == 4
        expected = [random.Random(f"1/{node}/{cut}").random() for cut in (1, 2) for node in ("n1", "n2")]
        assert disks.draws == expected


async def test_a_cut_counts_the_unsynced_bytes_of_a_real_disk_and_its_seed_determines_which_are_lost(tmp_path: Path) -> None:
    after: list[bytes] = []
    for run in ("one", "two"):
        cluster = make(tmp_path / run, nodes=2, domains=2)
        set_mode(cluster, "n1", "unsynced")
        async with running(cluster) as supervisor:
            loss = (await supervisor.cut("A", seed=3)).losses["n1"]
        assert loss.unsynced_bytes == 100_000
        assert loss.dropped_bytes + loss.torn_bytes > 0
        after.append((cluster.node_folder("n1") / "data" / "extra.seg").read_bytes())
        assert after[-1].startswith(b"s" * 4096)
        assert after[-1] != b"s" * 4096 + b"u" * 100_000
    assert after[0] == after[1]


async def test_a_cut_with_a_trap_waits_for_a_node_between_write_and_fsync_and_names_it(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    disks = NotingDisks()
    async with running(cluster, disks) as supervisor:
        disks.holds = "n2"
        result = await supervisor.cut("A", trap=True)
        assert (disks.armed, result.held) == (["n1", "n2"], ["n2"])
        began, disks.looks = now_us(), 0
        result = await supervisor.cut("B", trap=True)
        assert result.held == []
        assert result.cut_at - began >= 300_000
        assert disks.looks <= 305, "it looks at most once in a millisecond, and gives up after 300"


async def test_child_processes_of_a_node_die_with_the_power(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    set_mode(cluster, "n1", "family")
    async with running(cluster) as supervisor:
        child = child_of(cluster, "n1")
        assert is_alive(child)
        await supervisor.cut("A")
        assert not is_alive(child)


async def test_child_processes_that_a_crashed_node_left_behind_are_killed(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    set_mode(cluster, "n1", "orphans")
    async with running(cluster, ready=False) as supervisor:
        await wait_for_phase(supervisor, "exited", "n1")
        assert not is_alive(child_of(cluster, "n1"))


async def test_no_disk_is_touched_before_every_process_of_the_domain_is_known_to_be_dead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead: list[int] = []
    seen: list[int] = []
    real = NodeProcess.kill_group

    async def slowly(process: NodeProcess, seconds: float = 5) -> bool:
        await trio.sleep(0.2)
        dead.append(process.pid)
        return await real(process, seconds)

    class Disks(RealDisks):
        def cut_power(self, data: Path, folder: Path, rng: random.Random, sure: bool) -> PowerLoss:
            seen.append(len(dead))
            return super().cut_power(data, folder, rng, sure)

    monkeypatch.setattr(NodeProcess, "kill_group", slowly)
    async with running(make(tmp_path / "c"), Disks()) as supervisor:
        await supervisor.cut("A")
        assert seen == [2, 2]


async def test_the_disk_of_a_node_whose_processes_will_not_die_is_left_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(process: NodeProcess, seconds: float = 5) -> bool:
        return False

    disks = NotingDisks()
    monkeypatch.setattr(NodeProcess, "kill_group", never)
    async with running(make(tmp_path / "c"), disks) as supervisor:
        with pytest.raises(ClusterError, match="a process of node n1 could not be killed"):
            await supervisor.cut("A")
        assert disks.seen == []


async def test_impossible_requests_are_refused_and_change_nothing(tmp_path: Path) -> None:
    async with running(make(tmp_path / "c")) as supervisor:
        for op, argument, text in (
            (supervisor.cut, "Z", "no domain 'Z'; there are: A, B"),
            (supervisor.restore, "Z", "no domain 'Z'; there are: A, B"),
            (supervisor.restore, "A", "domain A has power; nothing to restore"),
            (supervisor.unsilence, "A", "domain A is not cut off from the network"),
            (supervisor.start, "n1", "node n1 is already running"),
            (supervisor.kill, "n7", "no node 'n7'; there are: n1, n2, n3"),
        ):
            with pytest.raises(ClusterError, match=text):
                await op(argument)
        await wait_for_phase(supervisor, "serving")
        await supervisor.cut("A")
        with pytest.raises(ClusterError, match="domain A already has no power; `restore A` first"):
            await supervisor.cut("A")
        with pytest.raises(ClusterError, match="domain A has no power; `restore A` first"):
            await supervisor.start("n1")
        with pytest.raises(ClusterError, match=r"node n1 is not running \(dark\)"):
            await supervisor.kill("n1")


async def test_silence_without_a_cut_leaves_the_processes_alive_and_unsilence_undoes_it(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        pids = {name: node.process.pid for name, node in supervisor.nodes.items() if node.process}
        await supervisor.silence("B")
        assert not await echoes(cluster.node("n3").client_port)
        with pytest.raises(ClusterError, match="already cut off"):
            await supervisor.silence("B")
        with pytest.raises(ClusterError, match="its network is cut: `unsilence B`"):
            await supervisor.restore("B")
        await supervisor.unsilence("B")
        assert await echoes(cluster.node("n3").client_port, 10)
        assert all(is_alive(pid) for pid in pids.values())


async def test_restoring_power_does_not_lift_a_silence(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        await supervisor.silence("B")
        await supervisor.cut("B")
        await supervisor.restore("B", wait=10)
        assert not await echoes(cluster.node("n3").client_port)
        await supervisor.unsilence("B")
        assert await echoes(cluster.node("n3").client_port, 10)


async def test_a_node_that_ends_by_itself_is_reported_with_its_last_words_and_stays_down(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    set_mode(cluster, "n3", "crash")
    async with running(cluster, ready=False) as supervisor:
        await wait_for_phase(supervisor, "exited", "n3")
        last = (await supervisor.status()).nodes["n3"].last_exit
        assert (last.code, last.expected, last.tail[-1]) == (7, False, "last words")
        set_mode(cluster, "n3", "")
        await supervisor.start("n3")
        await wait_for_phase(supervisor, "serving")


async def test_a_node_that_needs_long_to_start_is_reported_once_and_serves_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_processes, "READY_SECONDS", 0.0)
    async with running(make(tmp_path / "c", 1, 1), ready=False) as supervisor:
        with supervisor.events.subscribe() as events:
            await wait_for_phase(supervisor, "serving")
            assert [(await events.receive())["event"] for _ in range(2)] == ["not_ready", "ready"]


async def test_peers_notice_a_killed_process_at_once_unlike_a_power_cut(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    async with running(cluster) as supervisor:
        async with await trio.open_tcp_stream(HOST, cluster.node("n3").client_port) as peer:
            await peer.send_all(b"x")
            assert await peer.receive_some() == b"x"
            await supervisor.kill("n3")
            with trio.fail_after(5), contextlib.suppress(trio.BrokenResourceError):
                assert await peer.receive_some() == b""
        assert supervisor.nodes["n3"].phase == "stopped"


async def test_events_are_sent_in_order_of_time_except_that_a_cut_follows_the_exits_that_it_caused(tmp_path: Path) -> None:
    async with running(make(tmp_path / "c")) as supervisor:
        with supervisor.events.subscribe() as events:
            await supervisor.cut("B", seed=1)
            await supervisor.restore("B", wait=10)
            await supervisor.kill("n3")
            told = [await events.receive() for _ in range(6)]
        assert [event["event"] for event in told] == ["exit", "cut", "restore", "spawn", "ready", "exit"]
        by_time = [event["at_us"] for event in told if event["event"] != "cut"]
        assert by_time == sorted(by_time)
        assert told[1]["at_us"] == told[1]["cut_at"] < told[0]["at_us"]


async def test_a_node_that_ignores_sigterm_is_killed_by_down_and_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(node_processes, "STOP_SECONDS", 600)
    mock_clock.rate = 1
    cluster = make(tmp_path / "c")
    set_mode(cluster, "n2", "stubborn")
    async with running(cluster) as supervisor:

        async def let_the_time_pass() -> None:
            for name in ("n1", "n3"):
                await supervisor.nodes[name].gone.wait()
            mock_clock.jump(500)
            await trio.sleep(0.05)
            assert is_alive(supervisor.nodes["n2"].running().pid)
            mock_clock.jump(100)

        with trio.fail_after(630):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(let_the_time_pass)
                result = await supervisor.down()
        assert result.killed == ["n2"]
        assert result.exit_codes == {"n1": 0, "n2": -signal.SIGKILL, "n3": 0}
        assert not any(map(is_alive, result.pids))
        with pytest.raises(ClusterError, match="being stopped"):
            await supervisor.cut("A")


async def test_a_long_log_is_rotated_and_its_last_lines_are_still_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_processes, "LOG_CHECK_SECONDS", 0.01)
    cluster = make(tmp_path / "c")
    log = cluster.node_folder("n1") / "log.jsonl"

    async with running(cluster, RealDisks()):
        for letter in "ab":
            with log.open("a") as file:
                file.write(f"{letter * MAX_LOG_BYTES}\nend of {letter}\n")
            with trio.fail_after(10):
                while log.stat().st_size:
                    await trio.sleep(0.01)
        shown = list(operate.last_lines(cluster.folder, "n1", 1))

    assert shown == [("n1", "end of b")]
    assert "end of a" not in older_log(log).read_text()
    assert not older_log(cluster.node_folder("n2") / "log.jsonl").exists()
