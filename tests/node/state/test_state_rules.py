"""Tests of the replicated state with old log entries, failing machines and malformed snapshots."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgpack
import pytest

from consensus.core import EntryKind, encode_entry
from node.kv import KvMachine, put
from node.machine import ApplyFailed
from node.protocol import Outcome
from node.state.blocks import PLACES, Group, commands_group, encode_block, open_group
from node.state.state import Opened, ReplicatedState

OPEN = open_group("a", 1)
COMMANDS = commands_group(PLACES, 0, [1], [put(b"key", b"value")])


def first_entry(*groups: Group) -> bytes:
    return encode_entry(1, 1, EntryKind.BLOCK, encode_block(groups))


def test_groups_from_before_sessions_had_owners_belong_to_the_empty_name() -> None:
    opened, outcome = ReplicatedState(KvMachine()).apply(first_entry(OPEN[:-1], COMMANDS[:-1]))
    assert isinstance(opened, Opened)
    assert opened.owner == ""
    assert isinstance(outcome, Outcome)


@pytest.mark.parametrize(("error", "shown"), [(RuntimeError("broken"), "RuntimeError: broken"), (MemoryError(), "MemoryError")])
def test_a_failure_of_the_machine_is_reported_with_its_type_and_its_text_if_it_has_one(error: Exception, shown: str) -> None:
    class Failing(KvMachine):
        def apply(self, commands: Sequence[bytes]) -> list[bytes]:
            raise error

    with pytest.raises(ApplyFailed) as failure:
        ReplicatedState(Failing()).apply(first_entry(OPEN, COMMANDS))
    assert str(failure.value) == f"entry 1 could not be applied ({shown})"


def test_a_machine_that_can_freeze_is_encoded_only_when_the_snapshot_is_written() -> None:
    encoded: list[bool] = []

    class Lazy(KvMachine):
        def snapshot(self) -> list[bytes]:
            encoded.append(True)
            return [b"machine"]

        def freeze(self) -> Callable[[], list[bytes]]:
            return self.snapshot

    write = ReplicatedState(Lazy()).freeze()
    assert not encoded
    assert write()[-1] == b"machine"


@pytest.mark.parametrize("witness", [False, True])
@pytest.mark.parametrize("pieces", [-1, 2])
def test_a_snapshot_is_refused_if_it_cannot_have_as_many_chunks_of_sessions_as_it_says(pieces: int, witness: bool) -> None:
    head, table, *_ = ReplicatedState(KvMachine()).snapshot()
    fields = msgpack.unpackb(head)
    fields[4] = pieces
    with pytest.raises(ValueError, match="its first chunk is malformed"):
        ReplicatedState(KvMachine(), witness=witness).restore([msgpack.packb(fields), table])
