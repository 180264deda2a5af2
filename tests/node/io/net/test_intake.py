"""Tests how many client requests the node's main loop handles in one turn, and from which clients."""

from typing import Any

import trio
from trio.testing import wait_all_tasks_blocked

from node.io.net.intake import READ_BYTES, TURN_US, Intake, Pace


class Asker:
    """A connection that counts the bytes taken from it."""

    def __init__(self, owner: str) -> None:
        self.owner = owner
        self.bytes = 0

    def taken(self, size: int) -> None:
        self.bytes += size


class Turns:
    """Runs turns of the main loop on simulated time. Each request takes a millisecond."""

    def __init__(self) -> None:
        self.woken = 0
        self.intake = Intake(self.wake)
        self.now = 0
        self.handled: list[Any] = []

    def wake(self) -> None:
        self.woken += 1

    def handle(self, asker: Asker, message: Any) -> None:
        self.now += 1000
        self.handled.append(message)

    def turn(self) -> list[Any]:
        self.handled = []
        self.intake.serve(self.handle, lambda: self.now)
        return self.handled


def test_a_turn_takes_a_bounded_time_and_a_flood_of_one_client_delays_nobody_else() -> None:
    turns = Turns()
    flood, modest = Asker("client/flood"), Asker("client/modest")
    turns.intake.put(flood, [f"f{number}" for number in range(1000)], 5000)
    turns.intake.put(modest, ["m1", "m2"], 20)
    assert turns.woken == 2
    first = turns.turn()
    assert len(first) == TURN_US // 1000
    assert first[:5] == ["f0", "m1", "f1", "m2", "f2"]
    assert (flood.bytes, modest.bytes) == (0, 20)
    count = len(first)
    while turns.intake:
        count += len(turns.turn())
    assert (count, flood.bytes) == (1002, 5000)


def test_requests_of_a_closed_connection_are_dropped() -> None:
    turns = Turns()
    gone, there = Asker("client/a"), Asker("client/a")
    turns.intake.put(gone, [1, 2])
    turns.intake.put(there, [3])
    turns.intake.forget(gone)
    assert turns.turn() == [3]


async def test_the_bytes_decoded_between_two_turns_are_limited_for_all_clients_together() -> None:
    woken = []
    pace = Pace(lambda: woken.append(1))
    decoded = 0

    async def read() -> None:
        nonlocal decoded
        for _ in range(4):
            while pace.left <= 0:
                await pace.renewed()
            pace.left -= READ_BYTES // 2
            decoded += 1

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(read)
        for turn in range(1, 11):
            await wait_all_tasks_blocked()
            assert decoded == 2 * turn
            assert woken
            pace.renew()
