"""Tests of the relay's rules for domains without power. They are numbered as in `sim.local.network.relay`."""

import dataclasses
import os
import signal
import socket
import struct
import subprocess
import sys

import pytest
import trio
from relay_world import RelayWorld, hears_nothing, listening, pair, until
from trio.testing import MockClock

from sim.local.folder.ports import find_row
from sim.local.network import relay as relay_module
from sim.local.network.links import OUTSIDE
from sim.local.network.relay import DARK_WINDOW_BYTES

LINGER_RESET = struct.pack("ii", 1, 0)


async def test_bytes_of_any_size_pass_both_ways_unchanged_and_are_counted(world: RelayWorld) -> None:
    data = os.urandom(3_000_000)
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)

        async def receive_all(stream: trio.SocketStream, into: list[bytes]) -> None:
            into.append(b"".join([part async for part in stream]))

        there: list[bytes] = []
        back: list[bytes] = []
        with trio.fail_after(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(receive_all, dialled, back)
                nursery.start_soon(receive_all, accepted, there)
                for stream in (dialled, accepted):
                    await stream.send_all(data)
                    await stream.send_eof()  # rule 2: an open link forwards the end of a stream
        assert there == back == [data]
        counts = world.relay.counts["n1>n2"]
        assert (counts.connections, counts.forwarded, counts.dropped) == (1, 2 * len(data) + 2, 0)


async def test_a_reset_crosses_an_open_link_as_a_reset(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        accepted.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        await accepted.aclose()
        with trio.fail_after(5), pytest.raises(trio.BrokenResourceError):
            await dialled.receive_some()


async def test_rule_6_a_refused_connection_is_reset(world: RelayWorld) -> None:
    dialled = await world.dial()
    with trio.fail_after(5), pytest.raises(trio.BrokenResourceError):
        await dialled.receive_some()
    assert world.relay.counts["n1>n2"].dials_refused == 1


@pytest.mark.medium
@pytest.mark.parametrize("source", ["n1", OUTSIDE])
async def test_rule_2_neither_a_fin_nor_a_reset_leaves_a_silent_domain(world: RelayWorld, source: str) -> None:
    for abort in (False, True):
        async with listening(world.target) as listener:
            dialled, accepted = await pair(world, listener, source)
            world.relay.silence("B")
            if abort:
                accepted.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
            await accepted.aclose()
            assert await hears_nothing(dialled)
            await dialled.send_all(b"still writable, for all the living side knows")
            assert await hears_nothing(dialled, 0.02)
            world.relay.restore("B")
            assert await hears_nothing(dialled, 0.05)
    assert world.relay.counts[f"{source}>n2"].swallowed_ends == 2


@pytest.mark.process
async def test_rule_2_the_reset_of_a_killed_process_does_not_leave_a_silent_domain(world: RelayWorld) -> None:
    """The child process ends with unread data in its socket, so its kernel sends a reset."""
    listener = socket.create_server(("127.0.0.1", world.target))
    child = subprocess.Popen(
        [
            sys.executable,
            "-c",
            f"import socket,time; s=socket.socket(fileno={listener.fileno()}); c,_=s.accept(); c.send(b'up'); time.sleep(60)",
        ],
        pass_fds=[listener.fileno()],
    )
    listener.close()
    try:
        dialled = await world.dial()
        with trio.fail_after(10):
            assert await dialled.receive_some() == b"up"
        await dialled.send_all(b"unread")
        await until(lambda: world.relay.counts["n1>n2"].forwarded == len(b"up" + b"unread"))
        world.relay.silence("B")
    finally:
        os.kill(child.pid, signal.SIGKILL)
        child.wait()
    await until(lambda: world.relay.counts["n1>n2"].swallowed_ends == 1)
    assert await hears_nothing(dialled)


async def test_without_silence_the_end_of_a_connection_arrives_at_once(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        await accepted.aclose()
        assert not await hears_nothing(dialled, 5)


@pytest.mark.medium
async def test_rule_1_no_byte_crosses_after_the_silence_begins_and_dropped_bytes_are_counted(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        before = world.relay.counts["n1>n2"].forwarded
        # The data stays in the kernel, because the relay cannot run before the silence begins.
        os.write(dialled.socket.fileno(), b"x" * 1000)
        world.relay.silence("B")
        await accepted.send_all(b"y" * 500)
        assert await hears_nothing(accepted)
        assert await hears_nothing(dialled, 0.02)
        counts = world.relay.counts["n1>n2"]
        assert (counts.forwarded, counts.dropped) == (before, 1500)
        assert world.relay.dropped("B") == world.relay.dropped("A") == 1500


async def test_rule_1_the_rest_of_a_half_forwarded_piece_is_dropped(virtual_clock: MockClock, world: RelayWorld) -> None:
    """The receiver does not read, so the relay has forwarded only a part of a piece. After the link falls silent, it must not
    forward the rest."""
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        counts = world.relay.counts["n1>n2"]
        with trio.move_on_after(0.3):
            while True:
                await dialled.send_all(b"x" * 65536)
        stuck_at = counts.forwarded
        world.relay.silence("B")
        await until(lambda: counts.dropped > 0)  # the relay does not wait for the silent side to read
        got = 0
        with trio.move_on_after(0.3):
            while True:
                got += len(await accepted.receive_some())
        assert counts.forwarded == stuck_at
        assert got == stuck_at - len(b"hi")


@pytest.mark.medium
async def test_rule_3_an_old_connection_stays_dead_after_restore_and_a_new_one_lives(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.silence("A")
        world.relay.restore("A")
        await dialled.send_all(b"lost")
        await accepted.send_all(b"lost too")
        assert await hears_nothing(accepted)
        assert await hears_nothing(dialled, 0.02)
        await pair(world, listener)


async def test_rule_3_the_silent_side_does_not_notice_when_the_other_side_closes_a_dead_connection(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.silence("B")
        await dialled.aclose()
        await until(lambda: world.relay.counts["n1>n2"].swallowed_ends == 1)
        assert await hears_nothing(accepted)


@pytest.mark.medium
async def test_rule_4_a_connection_opened_during_a_silence_hangs_and_never_reaches_the_other_side(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        world.relay.silence("B")
        dialled = await world.dial()
        await dialled.send_all(b"anyone?")
        assert await hears_nothing(dialled)
        world.relay.restore("B")
        with trio.move_on_after(0.1) as scope:
            await listener.accept()
        assert scope.cancelled_caught
        assert await hears_nothing(dialled, 0.02)
        assert world.relay.counts["n1>n2"].born_dead == 1


@pytest.mark.medium
async def test_rule_5_a_dead_connection_reads_one_window_and_then_the_senders_buffers_fill_up(
    virtual_clock: MockClock, world: RelayWorld
) -> None:
    async with listening(world.target) as listener:
        dialled, _ = await pair(world, listener)
        world.relay.silence("B")
        for _ in range(64):
            with trio.move_on_after(0.5) as scope:
                await dialled.send_all(bytes(1 << 20))
            if scope.cancelled_caught:
                break
        assert scope.cancelled_caught
        dropped = world.relay.counts["n1>n2"].dropped
        assert DARK_WINDOW_BYTES <= dropped < DARK_WINDOW_BYTES + relay_module.CHUNK_BYTES


async def test_restoring_one_of_two_silent_domains_does_not_open_the_links_between_them(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        world.relay.silence("A")
        world.relay.silence("B")
        world.relay.restore("A")
        dialled = await world.dial("n1")
        assert await hears_nothing(dialled)
        assert world.relay.counts["n1>n2"].born_dead == 1
        assert not world.relay.is_silent("A")
        assert world.relay.is_silent("B")
        world.relay.restore("B")
        await pair(world, listener)


async def test_a_silence_leaves_links_between_other_domains_alone(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener, "n3")
        world.relay.silence("A")
        await dialled.send_all(b"to n2")
        await accepted.send_all(b"to n3")
        with trio.fail_after(5):
            assert await accepted.receive_some() == b"to n2"
            assert await dialled.receive_some() == b"to n3"


@pytest.mark.medium
async def test_one_direction_can_be_silent_while_the_other_speaks(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.direction("n1", "n2").silence("one way")
        await dialled.send_all(b"unheard")
        await accepted.send_all(b"heard")
        with trio.fail_after(5):
            assert await dialled.receive_some() == b"heard"
        assert await hears_nothing(accepted)
        await dialled.aclose()
        assert await hears_nothing(accepted)


async def test_a_half_closed_connection_gets_no_end_from_a_domain_that_has_fallen_silent(world: RelayWorld) -> None:
    """One side has closed its half of the connection and waits for the reply. Then the domain of the other side loses power."""
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        await dialled.send_eof()
        with trio.fail_after(5):
            assert await accepted.receive_some() == b""
        world.relay.silence("B")
        await accepted.aclose()
        assert await hears_nothing(dialled)


def test_an_unknown_domain_is_refused_with_the_known_ones() -> None:
    with pytest.raises(ValueError, match=r"domain 'Z'; there are: A, B, C"):
        RelayWorld().relay.silence("Z")


def test_the_error_for_a_port_in_use_names_it_and_no_other_port_stays_open() -> None:
    world = RelayWorld()
    with socket.create_server(("127.0.0.1", world.ports[2])):
        with pytest.raises(OSError, match=rf"port {world.ports[2]} \(link outside>n2\)"):
            world.relay.bind()
        socket.create_server(("127.0.0.1", world.ports[0])).close()


@pytest.mark.medium
async def test_a_connection_that_arrives_while_its_link_is_removed_does_not_stop_the_relay(world: RelayWorld) -> None:
    links = world.relay.links
    for _ in range(20):  # trio runs the tasks of one turn in random order
        with socket.create_connection(("127.0.0.1", links[0].listen)):
            await trio.lowlevel.checkpoint()
            world.relay.change(links[1:], {})
        await until(lambda: is_free(links[0].listen))
        world.relay.change(links, {})


async def test_a_new_node_gets_no_link_to_a_domain_without_power(world: RelayWorld) -> None:
    first = world.relay.links[0]
    world.relay.silence("A")
    new = dataclasses.replace(first, name="n9>n1", source="n9", target="n1", listen=find_row(1))
    world.relay.change([*world.relay.links, new], {"n9": "B"})
    assert world.relay.direction("n9", "n1").silent
    assert not world.relay.direction("n9", "n1").silenced_by("power B")
    world.relay.restore("A")
    assert not world.relay.direction("n1", "n9").silent


def is_free(port: int) -> bool:
    """Returns whether nobody listens on a port."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0
