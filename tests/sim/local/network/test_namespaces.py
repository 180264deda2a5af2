"""Tests of links through network namespaces: which packets are dropped, what is counted, and what remains afterwards. Skipped
where namespaces are not available."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from standin_cluster import STANDIN

from sim.faults.fault_keys import FaultKeys
from sim.local.folder import layout
from sim.local.network import namespaces
from sim.local.network.links import OUTSIDE, LinksError, Pair
from sim.local.network.namespaces import NamespaceLinks, address, entered
from sim.local.supervisor import daemon
from sim.local.supervisor.supervisor import Supervisor

try:
    namespaces.check()
    REASON = ""
except LinksError as reason:
    REASON = str(reason)
needs_namespaces = pytest.mark.skipif(bool(REASON), reason=REASON)

NUMBERS = {"n1": 1, "n2": 2, "n3": 3, OUTSIDE: 4}


@pytest.fixture
def links() -> Iterator[NamespaceLinks]:
    """Links of a cluster with n1 and n2 in domain A, and n3 in domain B."""
    made = NamespaceLinks({"n1": "A", "n2": "A", "n3": "B"}, suffix="test")
    made.build()
    yield made
    made.remove()


@contextlib.contextmanager
def ends(links: NamespaceLinks, *names: str) -> Iterator[dict[str, socket.socket]]:
    """Open a datagram socket for each node, in its namespace and at its address."""
    with contextlib.ExitStack() as stack:
        made = {}
        for name in names:
            with entered(links.path(name)):
                end = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            end.bind((address(NUMBERS[name]), 7000))
            end.settimeout(1.0)
            made[name] = end
        yield made


def hears(sockets: dict[str, socket.socket], sender: str, receiver: str) -> bool:
    sockets[sender].sendto(b"hello", (address(NUMBERS[receiver]), 7000))
    sockets[receiver].settimeout(0.15)
    try:
        return sockets[receiver].recv(100) == b"hello"
    except TimeoutError:
        return False


@pytest.mark.slow
@needs_namespaces
def test_packets_are_dropped_only_in_the_blocked_direction_and_counted_for_the_fault(links: NamespaceLinks) -> None:
    with ends(links, *NUMBERS) as sockets:
        pairs: list[Pair] = [(a, b) for a in NUMBERS for b in NUMBERS if a != b]
        assert all(hears(sockets, *pair) for pair in pairs)
        links.block("cut", [("n1", "n2"), (OUTSIDE, "n3")])
        assert [pair for pair in pairs if not hears(sockets, *pair)] == [("n1", "n2"), (OUTSIDE, "n3")]
        by_direction = links.fault_counters("cut")
        assert {pair: counters.dropped_packets for pair, counters in by_direction.items()} == {
            ("n1", "n2"): 1,
            (OUTSIDE, "n3"): 1,
        }
        assert by_direction["n1", "n2"].dropped_bytes == 20 + 8 + len(b"hello")  # the headers of IP and UDP count, too
        links.lift("cut")
        assert hears(sockets, "n1", "n2")
        assert links.fault_counters("cut") == by_direction  # counts remain after the fault


@pytest.mark.slow
@needs_namespaces
def test_no_packet_leaves_enters_or_crosses_a_silent_domain_and_restoring_it_does_not_restore_another(
    links: NamespaceLinks,
) -> None:
    with ends(links, *NUMBERS) as sockets:
        links.silence("A")
        links.silence("B")
        assert not hears(sockets, "n1", "n2")
        assert not hears(sockets, OUTSIDE, "n1")
        links.restore("A")
        assert links.is_silent("B")
        assert not links.is_silent("A")
        assert hears(sockets, "n1", "n2")
        assert not hears(sockets, "n1", "n3")
        assert links.dropped("A") > 0
        links.restore("B")
        assert hears(sockets, "n1", "n3")
    with pytest.raises(ValueError, match=r"a domain 'Z'; there are: A, B"):
        links.silence("Z")


@pytest.mark.slow
@needs_namespaces
def test_an_open_connection_loses_its_packets_too_and_goes_on_after_the_heal(links: NamespaceLinks) -> None:
    with contextlib.ExitStack() as stack:
        with entered(links.path("n2")):
            listener = stack.enter_context(socket.create_server((address(2), 7001)))
        with entered(links.path("n1")):
            dialled = stack.enter_context(socket.create_connection((address(2), 7001)))
        accepted = stack.enter_context(listener.accept()[0])
        links.block("cut", [("n1", "n2")])
        dialled.sendall(b"late")
        accepted.settimeout(0.15)
        with pytest.raises(TimeoutError):
            accepted.recv(10)
        links.lift("cut")
        accepted.settimeout(5)
        assert accepted.recv(10) == b"late"
        assert links.fault_counters("cut")["n1", "n2"].dropped_packets >= 1


@pytest.mark.slow
@needs_namespaces
def test_packets_above_a_rate_limit_are_dropped(links: NamespaceLinks) -> None:
    with ends(links, "n1", "n2") as sockets:
        links.slow_down("slow", [("n1", "n2")], "rate", FaultKeys(kbytes_per_s=1))
        for _ in range(100):
            sockets["n1"].sendto(bytes(1000), (address(2), 7000))
        counters = links.fault_counters("slow")["n1", "n2"]
        assert 80 < counters.dropped_packets < 100


@pytest.mark.slow
@needs_namespaces
def test_the_network_of_the_machine_itself_does_not_change() -> None:
    def seen() -> list[str]:
        commands = (["ip", "addr"], ["ip", "route"], ["nft", "list", "ruleset"])
        return [subprocess.run(c, capture_output=True, text=True, check=True).stdout for c in commands]

    before = seen()
    links = NamespaceLinks({"n1": "A", "n2": "A"}, suffix="same")
    links.build()
    try:
        links.block("cut", [("n1", "n2")])
        assert seen() == before
    finally:
        links.remove()
    assert seen() == before
    assert not links.path("n1").exists()


@pytest.mark.slow
@needs_namespaces
def test_namespaces_of_a_killed_run_are_removed_and_those_in_use_are_not(links: NamespaceLinks) -> None:
    program = (
        "import time\nfrom sim.local.network.namespaces import NamespaceLinks\n"
        "links = NamespaceLinks({'n1': 'A'}); links.build(); print(links.run_id, flush=True); time.sleep(60)"
    )
    child = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True)
    assert child.stdout is not None
    with child.stdout:
        theirs = child.stdout.readline().strip()
        try:
            assert namespaces.path_of(theirs, "n1").exists()
            assert not [name for name in namespaces.leftovers() if theirs in name]
        finally:
            os.kill(child.pid, signal.SIGKILL)
            child.wait()
    assert len([name for name in namespaces.clean() if theirs in name]) == 3
    assert not namespaces.path_of(theirs, "n1").exists()
    assert links.path("n1").exists()


def test_a_delay_is_refused_with_what_to_do_instead() -> None:
    with pytest.raises(LinksError, match=r"delay.*--links relay"):
        NamespaceLinks({"n1": "A", "n2": "A"}).slow_down("x", [("n1", "n2")], "delay", FaultKeys(delay_ms=1))


def test_a_missing_command_is_named_with_its_package(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(namespaces.shutil, "which", lambda command: None if command == "nft" else "/bin/x")
    with pytest.raises(LinksError, match=r"the command nft; on Debian: apt-get install nftables"):
        namespaces.require_tools()


def test_without_root_the_error_says_that_root_is_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(LinksError, match=r"need root.*--links relay") as caught:
        namespaces.require_tools()

    assert "--links" not in caught.value.problem  # `ridethrough clean` prints this, and has no such option


@pytest.mark.process
def test_the_error_message_of_the_kernel_is_passed_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refusing = tmp_path / "ip"
    refusing.write_text("#!/bin/sh\necho 'Operation not supported' >&2\nexit 2\n")
    refusing.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with pytest.raises(LinksError, match=r"Operation not supported.*CONFIG_VETH"):
        NamespaceLinks({"n1": "A"}, suffix="refused").build()


@pytest.mark.slow
@needs_namespaces
async def test_a_cluster_in_namespaces_is_reached_from_outside_cut_partitioned_and_restored(tmp_path: Path) -> None:
    cluster = layout.create(tmp_path / "c", 2, 2, settings={"storage": {"reserve_bytes": 0}}, network="namespaces")
    links = NamespaceLinks({place.id: place.domain for place in cluster.nodes}, suffix="whole")
    command = daemon.node_command(STANDIN, cluster.folder)
    supervisor = Supervisor(cluster, command, daemon.RealDisks(), None, links)
    first = cluster.members()[0].address
    assert first.host == address(1)

    async def answers(within_s: float = 0.3) -> bool:
        with entered(links.path(OUTSIDE)):
            end = socket.socket()
        end.setblocking(False)
        with trio.move_on_after(within_s):
            async with trio.SocketStream(trio.socket.from_stdlib_socket(end)) as stream:
                try:
                    await stream.socket.connect((first.host, first.port))
                    await stream.send_all(b"?")
                    return await stream.receive_some() == b"?"
                except OSError:
                    return False
        return False

    async with trio.open_nursery() as nursery:
        await nursery.start(supervisor.run)
        supervisor.start_all()
        with trio.fail_after(10):
            while any(node.phase != "serving" for node in supervisor.nodes.values()):
                await trio.sleep(0.01)
        assert await answers(within_s=20)
        await supervisor.faults.partition("cut", [["n1", OUTSIDE]])
        assert not await answers()
        assert (await supervisor.faults.heal("cut")).counts["dropped_packets"] > 0
        cut = await supervisor.cut("A")
        assert not await answers()
        assert links.dropped("A") >= cut.relay_bytes_dropped
        await supervisor.restore("A", wait=10)
        assert await answers(within_s=20)
        nursery.cancel_scope.cancel()
    assert not links.path("n1").exists()
