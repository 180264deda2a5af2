"""Tests that no replica changes a message, or a list in it, after sending or receiving it.

The simulator relies on this, because it passes objects instead of bytes unless a plan is `coded`. Here each message is checked
when it is delivered and again at the end. The run must be exactly like one that encodes and decodes every message.
"""

from collections import Counter
from dataclasses import is_dataclass, replace
from typing import Any

import pytest
from busy_plans import faulty_plan

from consensus import wire
from consensus.raft.messages import AppendEntries, InstallSnapshot
from node.protocol import Chunk, Outcome, Submit
from sim.virtual.records.trace import Trace
from sim.virtual.world import observed


class MessageTrace(Trace):
    """Records only messages, and checks each when it is delivered."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: dict[int, Any] = {}
        self.encodings: dict[int, bytes] = {}
        """Number of a message -> its encoding when it was sent."""

    def tell_sent(self, at: int, source: str, dest: str, number: int, message: Any) -> None:
        body = message[1] if type(message) is tuple else message
        if is_dataclass(body):  # opening and closing a connection have no encoding
            self.messages[number], self.encodings[number] = body, wire.encode(body)

    def tell(self, at: int, kind: str, node: str = "", peer: str = "", **data: Any) -> None:
        if kind == "deliver" and data["id"] in self.messages:
            self.check_unchanged(data["id"])

    def check_unchanged(self, number: int) -> None:
        message = self.messages[number]
        assert wire.encode(message) == self.encodings[number], f"{message} was changed after it had been sent"


@pytest.mark.medium
@pytest.mark.simulation
def test_a_run_is_the_same_with_objects_as_with_bytes() -> None:
    kinds: Counter[type] = Counter()
    for seed in (3, 4, 9, 12):
        plan = faulty_plan(seed)
        objects, coded = MessageTrace(), MessageTrace()

        with_objects = observed(plan, objects).run()
        with_bytes = observed(replace(plan, coded=True), coded).run()

        assert with_objects.passed, with_objects
        assert with_bytes.passed, with_bytes
        assert with_objects.trace_hash == with_bytes.trace_hash
        assert objects.encodings == coded.encodings
        for number, message in objects.messages.items():
            objects.check_unchanged(number)
            kinds[type(message)] += 1

    assert min(kinds[kind] for kind in (AppendEntries, InstallSnapshot, Chunk, Submit, Outcome)) > 5, kinds
