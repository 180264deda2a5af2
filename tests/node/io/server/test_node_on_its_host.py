"""Tests of what a node does about its host: signals of log rotation, few file descriptors, a data folder in memory."""

import contextlib
import resource
import signal
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trio.testing
from click.testing import CliRunner
from incoming_bench import CLIENT, CLUSTER, CONFIG, IncomingBench
from real_node import RealCluster, ask, wait_until

from node.io.client.client import open_client
from node.io.config.config import Address, Limits
from node.io.disk import file_system
from node.io.security.certificates import Identity
from node.io.server import command
from node.io.server.incoming import MAX_CLOSING
from node.io.server.ports import ClientLimits, client_limits
from node.io.server.recovery import NodeFailed
from node.kv import put
from sim.local.folder import layout


@pytest.mark.process
def test_after_a_signal_of_log_rotation_a_node_goes_on_with_a_new_log_file(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path / "c", 1, log={"file": "node.log"})) as made:
        node, log = made.start("n1"), made.home("n1") / "node.log"
        wait_until(lambda: log.exists() and '"serving"' in log.read_text(), "the node serves")
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            log.rename(log.with_suffix(".old"))
            node.process.send_signal(number)
            wait_until(lambda name=number.name: log.exists() and name in log.read_text(), "a line in the new file")
        log.rename(log.with_suffix(".old"))
        log.mkdir()
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "log_not_reopened" in log.with_suffix(".old").read_text(), "a line in the old file")
        assert ask(made.http["n1"], "/livez")[0] == 200
        assert node.stop()[0] == 0


def test_with_few_descriptors_all_limits_on_clients_are_lowered_and_with_too_few_a_node_refuses_to_start() -> None:
    config = replace(CONFIG, limits=Limits(), http=Address("127.0.0.1", 8000))
    assert client_limits(config, 65_536) == ClientLimits(512, 1024, 256)
    few = client_limits(config, 1024)
    assert (few.clients, few.http, few.http_new) == (191, 383, 95)
    assert "raise the limit to 2142" in few.warning
    assert not client_limits(config, 2142).warning
    with pytest.raises(NodeFailed, match="may open only 256 files, and a node needs at least 414"):
        client_limits(config, 256)


@pytest.mark.process
async def test_clients_on_both_ports_leave_a_node_the_descriptors_for_its_snapshots(tmp_path: Path) -> None:
    files = 340
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 2 * files
    with contextlib.closing(RealCluster(tmp_path / "c", 1, storage={"reserve_bytes": 0, "snapshot_bytes": 65_536})) as made:
        node = made.start("n1", most_files=files)
        node.wait_for("role", role="leader")
        ask(made.http["n1"], "/livez")
        async with open_client(made.members, made.tls, cluster=made.cluster) as client, contextlib.AsyncExitStack() as held:
            await client.submit(put(b"k", b""), deadline_s=10)
            for number in range(files + 60):
                with contextlib.suppress(OSError):
                    port = made.ports["n1"] if number % 8 == 0 else made.http["n1"]
                    idle = held.enter_context(socket.create_connection(("127.0.0.1", port), 2))
                    if number % 8:
                        idle.sendall(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
                await trio.sleep(0.001)
            assert len(list(Path(f"/proc/{node.process.pid}/fd").iterdir())) < files - 64
            for _ in range(6):
                await client.submit(put(b"k", bytes(40_000)), deadline_s=10)
            node.wait_for("snapshot")
        assert any("may open only 340 files" in line["warning"] for line in node.events("config"))


@pytest.mark.parametrize("newcomers", ["refused", "admitted in place of others"])
async def test_only_a_few_connections_stay_open_for_their_last_words(
    bench: IncomingBench, autojump_clock: trio.testing.MockClock, newcomers: str
) -> None:
    bench.incoming._max_clients = most = 4 * MAX_CLOSING
    remotes = []
    for number in range(most + 2 * MAX_CLOSING):
        greedy = number < most or newcomers == "refused"
        remotes.append(bench.connect(CLIENT if greedy else Identity("client", CLUSTER, f"other{number}")))
        await remotes[-1].greet()
        await trio.testing.wait_all_tasks_blocked()
    assert sum(not remote.closed for remote in remotes) == most + MAX_CLOSING


@pytest.fixture
def in_memory() -> Iterator[Path]:
    if " /dev/shm tmpfs " not in Path("/proc/mounts").read_text():
        pytest.skip("this machine has no tmpfs at /dev/shm")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)


def test_a_data_folder_on_tmpfs_gets_a_warning(in_memory: Path) -> None:
    cluster = layout.create(in_memory / "c", 3, 3, "kv", settings={"storage": {"reserve_bytes": 0}})
    (warning,) = layout.warnings(cluster)
    assert f"{cluster.folder} is on tmpfs" in warning
    checked = CliRunner().invoke(command.main, ["--config", str(cluster.node_folder("n1") / "config.toml"), "--check"])
    assert "n1/data is on tmpfs" in checked.output
    assert file_system.kind_of(Path("/proc")) == "proc"
    assert file_system.data_warnings(Path("/proc")) == file_system.data_warnings(in_memory / "missing") == []
