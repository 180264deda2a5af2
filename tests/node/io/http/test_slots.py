"""Tests which requests the HTTP server handles first when there are more than it can handle at once."""

import random
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing

from node.io.http.connection import Disconnected
from node.io.http.slots import OVERFLOW_S, Busy, RequestSlots


def here() -> bool:
    return False


class Crowd:
    """Requests that record their outcomes in the order in which they happen."""

    def __init__(self, slots: RequestSlots, nursery: trio.Nursery) -> None:
        self.slots = slots
        self.outcomes: list[tuple[str, str]] = []
        self._nursery = nursery
        self._done: dict[str, trio.Event] = {}

    async def arrive(self, name: str, caller: str = "", left: Callable[[], bool] = here) -> None:
        self._done[name] = trio.Event()
        self._nursery.start_soon(self._visit, name, caller, left)
        await trio.testing.wait_all_tasks_blocked()

    async def _visit(self, name: str, caller: str, left: Callable[[], bool]) -> None:
        try:
            await self.slots.enter(caller, left)
        except (Busy, Disconnected) as error:
            self.outcomes.append((name, type(error).__name__))
            return
        self.outcomes.append((name, "served"))
        await self._done[name].wait()
        self.slots.leave(caller)

    async def finish(self, name: str) -> None:
        self._done[name].set()
        await trio.testing.wait_all_tasks_blocked()


async def test_the_oldest_request_is_served_first_unless_the_queue_was_full_a_moment_ago(autojump_clock, nursery):
    crowd = Crowd(RequestSlots(1, "requests", queue=4, queue_s=9), nursery)
    for name in "abcd":
        await crowd.arrive(name)
    await crowd.finish("a")

    for name in "ef":  # these fill the queue
        await crowd.arrive(name)
    await crowd.finish("b")

    await trio.sleep(OVERFLOW_S)
    await crowd.finish("f")

    assert [name for name, _ in crowd.outcomes] == ["a", "b", "f", "c"]


async def test_a_full_queue_serves_the_newest_request_and_refuses_the_oldest(autojump_clock: Any, nursery: trio.Nursery) -> None:
    crowd = Crowd(RequestSlots(1, "requests", queue=2, queue_s=0.1), nursery)
    for name in "abcd":
        await crowd.arrive(name)
    assert crowd.outcomes == [("a", "served"), ("b", "Busy")], "b had waited for the longest time"
    await crowd.finish("a")
    assert crowd.outcomes[2:] == [("d", "served")]
    began = trio.current_time()
    while len(crowd.outcomes) < 4:
        await trio.sleep(0.01)
    assert crowd.outcomes[3] == ("c", "Busy")
    assert trio.current_time() - began <= 0.11, "no request waits for longer than queue_s"


async def test_no_slot_goes_to_a_client_that_has_disconnected(autojump_clock: Any, nursery: trio.Nursery) -> None:
    crowd = Crowd(RequestSlots(1, "requests", queue=5, queue_s=9), nursery)
    await crowd.arrive("a")
    await crowd.arrive("gone", left=lambda: True)
    await crowd.arrive("patient")
    await crowd.finish("a")
    assert sorted(crowd.outcomes[1:]) == [("gone", "Disconnected"), ("patient", "served")]


async def test_a_free_slot_goes_to_the_client_that_has_the_fewest(autojump_clock: Any, nursery: trio.Nursery) -> None:
    crowd = Crowd(RequestSlots(2, "requests", queue=8, queue_s=9), nursery)
    for number in range(9):
        await crowd.arrive(f"greedy{number}", "client/greedy")
    await crowd.arrive("modest", "client/modest")
    for number in range(10, 13):
        await crowd.arrive(f"greedy{number}", "client/greedy")
    await crowd.finish("greedy0")
    assert crowd.outcomes[-1] == ("modest", "served")


async def test_the_limit_for_one_client_applies_only_to_clients_with_a_certificate() -> None:
    slots = RequestSlots(4, "writes", per_caller=2)
    slots.take("client/a")
    slots.take("client/a")
    with pytest.raises(Busy, match="client/a are in progress here, which is the limit for one client"):
        slots.take("client/a")
    slots.take("client/b")
    slots.take("")
    with pytest.raises(Busy, match="4 writes are in progress here"):
        slots.take("")


@pytest.mark.parametrize("seed", range(20))
async def test_all_slots_are_released_even_if_requests_are_cancelled(autojump_clock: Any, seed: int) -> None:
    rng = random.Random(seed)
    slots = RequestSlots(3, "requests", queue=4, queue_s=0.05)

    async def visit() -> None:
        await trio.sleep(rng.randrange(20) / 100)
        caller = rng.choice(["", "client/a", "client/b"])
        gone = rng.random() < 0.2
        with trio.move_on_after(rng.randrange(1, 8) / 100):
            try:
                await slots.enter(caller, lambda: gone)
            except Busy, Disconnected:
                return
            assert slots.taken <= 3
            try:
                await trio.sleep(rng.randrange(8) / 100)
            finally:
                slots.leave(caller)

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(visit)
    assert (slots.taken, slots.waiting) == (0, 0)
