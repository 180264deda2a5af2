"""Tests of network faults at the relay: blocked, delayed and slow directions, and the counted effects of each fault (its
`LinkFaultCounters`). The names of the tests refer to the numbered rules in `sim.local.network.relay`."""

import os
from collections.abc import Callable

import pytest
import trio
from relay_world import RelayWorld, hears_nothing, listening, pair, until
from trio.testing import MockClock

from sim.faults.fault_keys import FaultKeys
from sim.local.network import relay as relay_module
from sim.local.network.links import LinkFaultCounters
from sim.local.network.relay import Relay


async def test_bytes_lost_one_way_are_counted_to_their_fault_and_direction_and_to_no_other(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        other, other_end = await pair(world, listener, "n3")
        world.relay.block("bridge", [("n1", "n2")])
        await dialled.send_all(b"x" * 700)
        await accepted.send_all(b"heard")
        await other.send_all(b"apart")
        with trio.fail_after(5):
            assert await dialled.receive_some() == b"heard"
            assert await other_end.receive_some() == b"apart"
        assert await hears_nothing(accepted)
        by_direction = world.relay.fault_counters("bridge")
        assert {pair: counters.as_json() for pair, counters in by_direction.items()} == {
            ("n1", "n2"): {"dropped_bytes": 700, "connections_killed": 1}
        }
        assert world.relay.fault_counters("another") == {}


async def test_what_a_dead_connection_loses_counts_for_the_fault_that_killed_it(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, _ = await pair(world, listener)
        world.relay.block("first", [("n1", "n2")])
        world.relay.lift("first")
        world.relay.block("second", [("n1", "n2")])
        await dialled.send_all(b"x" * 40)
        await dialled.aclose()
        await until(lambda: world.relay.counts["n1>n2"].swallowed_ends == 1)
        assert world.relay.fault_counters("first")["n1", "n2"].as_json() == {
            "dropped_bytes": 40,
            "connections_killed": 1,
            "ends_swallowed": 1,
        }
        assert not world.relay.fault_counters("second")["n1", "n2"].as_json()


@pytest.mark.medium
@pytest.mark.parametrize("way", [("n1", "n2"), ("n2", "n1")])
async def test_rule_4_a_dial_is_swallowed_whichever_direction_is_cut_and_counted_to_the_fault(
    world: RelayWorld, way: tuple[str, str]
) -> None:
    async with listening(world.target) as listener:
        world.relay.block("one way", [way])
        dialled = await world.dial()
        await dialled.send_all(b"anyone?")
        assert await hears_nothing(dialled)
        world.relay.lift("one way")
        assert await hears_nothing(dialled, 0.02)
        counters = world.relay.fault_counters("one way")["n1", "n2"]
        assert (counters.dials_swallowed, counters.dropped_bytes) == (1, len(b"anyone?"))
        await pair(world, listener)


@pytest.mark.medium
async def test_two_faults_on_one_direction_open_it_only_when_both_are_lifted(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        world.relay.block("a", [("n1", "n2")])
        world.relay.block("b", [("n1", "n2")])
        assert await hears_nothing(await world.dial())
        assert world.relay.fault_counters("a")["n1", "n2"].dials_swallowed == 1  # the older fault counts it
        world.relay.lift("a")
        assert await hears_nothing(await world.dial())
        assert world.relay.fault_counters("b")["n1", "n2"].dials_swallowed == 1
        world.relay.lift("b")
        await pair(world, listener)


async def timed(sender: trio.SocketStream, receiver: trio.SocketStream, data: bytes, before: bytes = b"") -> float:
    """Returns how many seconds it takes to send and receive `data`. `before`: data that must arrive first."""
    began = trio.current_time()
    got = b""
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.send_all, data)
            while len(got) < len(before + data):
                got += await receiver.receive_some()
    assert got == before + data
    return trio.current_time() - began


async def test_rule_7_a_delayed_direction_is_late_by_its_delay_and_the_other_is_not(
    virtual_clock: MockClock, world: RelayWorld
) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("slow", [("n1", "n2")], "delay", FaultKeys(delay_ms=400))
        assert await timed(dialled, accepted, b"late") == pytest.approx(0.4, abs=0.001)
        assert world.relay.fault_counters("slow")["n1", "n2"].delayed_bytes == 4
        back_before = trio.current_time()
        await accepted.send_all(b"prompt")
        assert await dialled.receive_some() == b"prompt"
        assert trio.current_time() - back_before == 0
        world.relay.lift("slow")
        assert await timed(dialled, accepted, b"prompt again") == 0


async def test_rule_7_random_delays_keep_the_order_of_the_bytes_and_the_end(world: RelayWorld) -> None:
    data = os.urandom(200_000)
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("jitter", [("n1", "n2")], "delay", FaultKeys(delay_ms=5, jitter_ms=60), seed=3)
        for start in range(0, len(data), 10_000):
            await dialled.send_all(data[start : start + 10_000])
            await trio.sleep(0.002)  # separate pieces, each with its own random delay
        await dialled.send_eof()
        world.relay.lift("jitter")  # delayed data still leaves at its time and in order
        with trio.fail_after(10):
            assert b"".join([part async for part in accepted]) == data


@pytest.mark.medium
async def test_rule_7_a_rate_limit_applies_to_all_connections_together(virtual_clock: MockClock, world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        one, one_end = await pair(world, listener)
        two, two_end = await pair(world, listener)
        world.relay.slow_down("trickle", [("n1", "n2")], "rate", FaultKeys(kbytes_per_s=100))
        took: list[float] = []

        async def send(sender: trio.SocketStream, receiver: trio.SocketStream) -> None:
            took.append(await timed(sender, receiver, bytes(20_000)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, one, one_end)
            nursery.start_soon(send, two, two_end)
        assert max(took) >= 0.39
        held_up = world.relay.fault_counters("trickle")["n1", "n2"].delayed_bytes
        assert 36_000 <= held_up < 40_000  # everything except what was sent without delay


def test_rule_7_data_that_is_lost_in_a_power_cut_does_not_use_up_a_rate_limit() -> None:
    relay = RelayWorld().relay
    relay.slow_down("trickle", [("n1", "n2")], "rate", FaultKeys(kbytes_per_s=1))
    direction = relay.direction("n1", "n2")
    assert direction.shaper.due(60_000, now=1_000_000, stalls={}, back=None) == 61_000_000
    relay.silence("B")
    relay.restore("B")
    assert direction.shaper.due(1000, now=2_000_000, stalls={}, back=None) == 3_000_000


async def test_a_rate_limit_that_is_not_reached_delays_nothing(world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("wide", [("n1", "n2")], "rate", FaultKeys(kbytes_per_s=1_000))
        await timed(dialled, accepted, bytes(1000))
        assert not world.relay.fault_counters("wide").get(("n1", "n2"), LinkFaultCounters()).as_json()


async def test_rule_7_the_backlog_of_a_rate_limit_ends_with_the_fault(virtual_clock: MockClock, world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("trickle", [("n1", "n2")], "rate", FaultKeys(kbytes_per_s=0.001))
        backlog = bytes(range(200))
        await dialled.send_all(backlog)
        await until(lambda: world.relay.fault_counters("trickle").get(("n1", "n2"), LinkFaultCounters()).delayed_bytes > 0)

        world.relay.lift("trickle")

        assert await timed(dialled, accepted, b"next", backlog) < 10  # at the limit, it would take 200 s


async def test_rule_7_after_the_fault_new_data_waits_behind_delayed_data(virtual_clock: MockClock, world: RelayWorld) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("slow", [("n1", "n2")], "delay", FaultKeys(delay_ms=300))
        await dialled.send_all(b"first")
        await until(lambda: world.relay.fault_counters("slow").get(("n1", "n2"), LinkFaultCounters()).delayed_bytes == 5)
        world.relay.lift("slow")
        assert await timed(dialled, accepted, b"second", b"first") > 0.1


async def test_delayed_data_is_lost_and_counted_when_its_direction_is_blocked(
    virtual_clock: MockClock, world: RelayWorld
) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("slow", [("n1", "n2")], "delay", FaultKeys(delay_ms=150))
        await dialled.send_all(b"x" * 900)
        await dialled.send_eof()
        await until(lambda: world.relay.fault_counters("slow").get(("n1", "n2"), LinkFaultCounters()).delayed_bytes == 900)
        await trio.sleep(0.02)
        world.relay.block("cut", [("n1", "n2")])
        assert await hears_nothing(accepted, 0.3)
        counters = world.relay.fault_counters("cut")["n1", "n2"]
        assert (counters.dropped_bytes, counters.ends_swallowed) == (900, 1)


async def test_rule_7_a_slow_direction_buffers_a_window_and_then_stops_reading(
    virtual_clock: MockClock, world: RelayWorld
) -> None:
    async with listening(world.target) as listener:
        dialled, accepted = await pair(world, listener)
        world.relay.slow_down("slow", [("n1", "n2")], "delay", FaultKeys(delay_ms=60_000))
        for _ in range(64):
            with trio.move_on_after(0.5) as scope:
                await dialled.send_all(bytes(1 << 20))
            if scope.cancelled_caught:
                break
        assert scope.cancelled_caught
        held = world.relay.fault_counters("slow")["n1", "n2"].delayed_bytes
        window = relay_module.DELAY_WINDOW_BYTES
        assert window <= held <= window + relay_module.CHUNK_BYTES
        assert await hears_nothing(accepted, 0.02)


@pytest.mark.parametrize(
    ("act", "words"),
    [
        (lambda relay: relay.block("x", [("n1", "n9")]), "no link joins n1 to n9; endpoints are: n1, n2, n3"),
        (lambda relay: relay.slow_down("x", [("n1", "n2")], "loss", FaultKeys()), "must be above 0"),
    ],
)
def test_a_fault_that_makes_no_sense_is_refused(act: Callable[[Relay], int], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        act(RelayWorld().relay)
