"""Tests of the narrow line that all connections of a simulated node share."""

from functools import partial

import pytest

from sim.faults.shaping import SEGMENT_BYTES
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.net.uplink import Uplink


class Line:
    """An uplink that carries a byte in a microsecond. `done`: connection -> when its last message has passed."""

    def __init__(self) -> None:
        self.timeline = Timeline()
        self.uplink = Uplink(self.timeline, 1_000_000)
        self.done: dict[str, int] = {}

    def send(self, connection: str, size: int) -> None:
        self.uplink.send(connection, size, partial(self._passed, connection))

    def _passed(self, connection: str, is_complete: bool) -> None:
        if is_complete:
            self.done[connection] = self.timeline.now


def test_two_busy_connections_get_half_of_the_capacity_each() -> None:
    line = Line()

    line.send("a", 100_000)
    line.send("b", 300_000)
    line.timeline.run(1_000_000)

    assert line.done["a"] == pytest.approx(200_000, abs=SEGMENT_BYTES)
    assert line.done["b"] == 400_000


def test_a_short_message_waits_behind_its_own_connection_but_not_behind_another() -> None:
    line = Line()

    line.send("busy", 100_000)
    line.send("busy", 100)
    line.send("quiet", 100)
    line.timeline.run(1_000_000)

    assert line.done == {"quiet": SEGMENT_BYTES + 100, "busy": 100_200}


def test_a_broken_connection_leaves_its_share_to_the_others() -> None:
    line = Line()
    line.send("broken", 100_000)
    line.send("other", 100_000)

    line.uplink.drop("broken")
    line.timeline.run(1_000_000)

    assert line.done == {"other": SEGMENT_BYTES + 100_000}


def test_everything_passes_at_once_when_the_line_is_no_longer_narrow() -> None:
    line = Line()
    line.send("a", 100_000)
    line.timeline.run(5_000)

    line.uplink.flush()
    line.timeline.run(1_000_000)

    assert line.done == {"a": 5_000}
