"""Tests that a link connects however slow it is, and soon after its node has power again."""

import math
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from node.io.net.frames import HandshakeError
from node.io.net.link_timeouts import LinkTimeouts

PAUSE_S = 0.25


class Node:
    """A node that never answers the attempts that begin before `powered_at`, and answers the others after `dial_s`."""

    def __init__(self, *, dial_s: float, powered_at: float = 0.0) -> None:
        self.dial_s = dial_s
        self.powered_at = powered_at
        self.refusal: Exception | None = None
        self.errors: list[Exception] = []
        self.attempts = self.most_attempts = 0
        self.timeouts = LinkTimeouts(silence_s=0.4, dial_s=1.0)

    async def connect(self) -> None:
        with trio.move_on_after(120):
            await self.timeouts.connect(self._dial, self._failed)

    async def _dial(self) -> Any:
        self.attempts += 1
        self.most_attempts = max(self.most_attempts, self.attempts)
        try:
            await trio.sleep(self.dial_s if trio.current_time() >= self.powered_at else math.inf)
        finally:
            self.attempts -= 1
        if self.refusal is not None:
            raise self.refusal
        return object()

    def _failed(self, error: Exception) -> float:
        self.errors.append(error)
        return PAUSE_S


@pytest.mark.parametrize("dial_s", [0.1, 4.4, 12, 19])
async def test_the_first_attempt_succeeds_on_a_slow_link(autojump_clock: MockClock, dial_s: float) -> None:
    await Node(dial_s=dial_s).connect()

    assert trio.current_time() == pytest.approx(dial_s)


@pytest.mark.parametrize("powered_at", [0.5, 3, 9, 21, 60])
@pytest.mark.parametrize(("dial_s", "wait_s"), [(0.01, 1), (4.4, 8), (12, 20)])
async def test_after_a_power_cut_the_wait_for_a_new_attempt_depends_only_on_how_slow_the_link_is_now(
    autojump_clock: MockClock, powered_at: float, dial_s: float, wait_s: float
) -> None:
    node = Node(dial_s=dial_s, powered_at=powered_at)
    for _ in range(10):
        node.timeouts.note_round_trip(6.0, now=0.0)

    await node.connect()

    assert trio.current_time() <= powered_at + wait_s + 1 + PAUSE_S + dial_s
    assert node.most_attempts <= 3


async def test_a_refusal_is_reported_although_it_comes_late(autojump_clock: MockClock) -> None:
    node = Node(dial_s=4.4)
    node.refusal = HandshakeError("wrong CA")

    await node.connect()

    assert node.refusal in node.errors


def test_the_limit_for_silence_covers_a_lost_packet_at_round_trips_of_seconds() -> None:
    timeouts = LinkTimeouts(silence_s=0.4, dial_s=1.0)

    for ping in range(20):
        timeouts.note_round_trip(6.0, now=ping / 10)

    assert timeouts.silence_s > 6.0


def test_one_late_answer_only_doubles_the_limit_for_silence() -> None:
    timeouts = LinkTimeouts(silence_s=0.4, dial_s=1.0)

    timeouts.note_round_trip(6.0, now=0.0)

    assert timeouts.silence_s == 0.8


@pytest.mark.parametrize(("quick_s", "limit_s"), [(4, 2.8), (6, 2.6), (8, 0.4)])
def test_the_limit_for_silence_covers_the_round_trips_of_the_last_seven_seconds(quick_s: int, limit_s: float) -> None:
    timeouts = LinkTimeouts(silence_s=0.4, dial_s=1.0)
    # The longest round trips come first, so that they are forgotten before the others.
    round_trips_s = [1.4] * 10 + [1.3] * 20 + [0.001] * (10 * quick_s)

    for ping, seconds in enumerate(round_trips_s):
        timeouts.note_round_trip(seconds, now=ping / 10)

    assert timeouts.silence_s == limit_s
