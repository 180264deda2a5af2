"""Tests that many interactions are divided into commands that are small enough for a node."""

from node.io.config.config import Limits
from node.ranking import commands
from node.ranking.batches import observe_batches
from node.ranking.commands import MAX_ROWS


def test_all_interactions_are_sent_in_order_in_commands_of_allowed_size() -> None:
    short = [(number, number % 7, 1) for number in range(1000)]
    long = [(f"{number}" * 60, "é" * 128, 1) for number in range(1000, 1700)]
    batches = observe_batches([*short, *long])
    assert max(map(len, batches)) <= Limits().max_command_bytes
    decoded = [commands.decode(batch) for batch in batches]
    assert max(len(users) for _, users, _, _ in decoded) == MAX_ROWS
    assert [row for _, *columns in decoded for row in zip(*columns, strict=True)] == [*short, *long]
    assert observe_batches([]) == []
