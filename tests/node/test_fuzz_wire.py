"""Damaged frames, messages, commands and queries are understood or refused, and cause no other error."""

import dataclasses
from collections import Counter
from random import Random
from typing import Any, get_args, get_origin, get_type_hints

import msgpack
import pytest
import trio.testing
from built_in_messages import MESSAGES
from fuzzing import VALUES, damage_bytes, damage_value, pieces, seeded

from consensus import wire
from node import kv
from node.io.net import frames
from node.kv.machine import BAD, FAILED
from node.machine import QueryError
from node.ranking import RankingMachine, RankingSettings, commands, queries

OTHERS = [*VALUES, 2, 3, 4, 5, b"", b"k", bytes(3000), "live", "serving", "v1", "users", "item", msgpack.ExtType(1, b"a")]
WORDS = [
    *(bytes([first]) for first in (0, 0x80, 0x81, 0x90, 0x91, 0xA1, *range(0xC0, 0xE0), 0xFF)),
    b"\xdd\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff", b"\xd6\xff\0\0\0\0", b"\x91" * 1000, b"\x91" * 100_000, b"\x81\x90\0",
]  # fmt: skip
"""The first bytes of msgpack's types; false lengths, a timestamp, deep nesting, and a key that cannot be hashed."""


def damaged(rng: Random, valid: bytes) -> bytes:
    if rng.random() < 0.3:
        return damage_bytes(rng, valid, WORDS)
    return msgpack.packb(damage_value(rng, msgpack.unpackb(valid), OTHERS))


def example(hint: Any) -> Any:
    if get_origin(hint) is list:
        return [example(get_args(hint)[0])] * 2
    if get_origin(hint) is dict:
        return {"a": 1}
    if dataclasses.is_dataclass(hint):
        return hint(*map(example, get_type_hints(hint).values()))
    return example(get_args(hint)[0]) if get_args(hint) else {bytes: b"ab", str: "n1", bool: True}.get(hint, 1)


BODIES = [wire.encode(cls(*map(example, get_type_hints(cls).values()))) for cls in MESSAGES]


def decoded(body: bytes, accepted: Any) -> bytes | None:
    """Returns the message encoded again, or None if it is refused."""
    try:
        return wire.encode(wire.decode(body, accepted))
    except wire.WireError as error:
        reason = str(error)
    assert 0 < len(reason) < 300
    return None


def test_a_message_is_refused_or_means_the_same_from_every_sender() -> None:
    seen, kinds = Counter[bool](), set(wire.kinds())
    for rng in seeded(4000):
        body = damaged(rng, rng.choice(BODIES))
        trusted = decoded(body, None)
        assert decoded(body, kinds) in (trusted, None), body
        assert trusted is None or decoded(trusted, None) == trusted, body
        seen[trusted is None] += 1
    assert min(seen[True], seen[False]) > 200


def test_frames_give_the_same_messages_however_they_arrive() -> None:
    def read(parts: list[bytes]) -> tuple[list[bytes], bool]:
        stream, messages = frames.FrameStream(trio.testing.MemoryReceiveStream(), 4096), []
        for part in parts:
            if not stream.pending:
                messages += stream.take(part)
        return list(map(wire.encode, messages)), stream.pending

    seen = Counter[bool]()
    for rng in seeded(1000):
        data = damage_bytes(rng, frames.pack(rng.choices(BODIES, k=4), 4096), WORDS)
        messages, failed = read([data])
        assert read(pieces(rng, data)) == (messages, failed), data
        seen[failed] += 1
    assert min(seen[True], seen[False]) > 50


SETTINGS = RankingSettings(max_users=50, max_items=50)
RANKING = (
    lambda: RankingMachine(SETTINGS),
    [
        commands.observe([(1, 7, 2), ("a", "b", 1)]),
        commands.import_rows("file", 0, [1], [8]),
        commands.delta("bias", [7], [[5]]),
        commands.delta("user", [1], [[(1 << 31) - 1] * SETTINGS.factors]),
        commands.publish("v1", "live"),
        commands.rollback("live"),
        commands.unfreeze(),
        commands.upsert_item(9, 1, "A"),
    ],
    [
        queries.rank(1, 2, [7, "b"], exclude_seen=True),
        queries.rank("a", fallback=False),
        queries.stats(),
        queries.imported("file"),
        queries.rows("users"),
        queries.rows("items", "v1", 1),
    ],
    (commands.Status.MALFORMED, commands.Status.FAILED),
)
KV = (kv.KvMachine, [kv.put(b"k", b"v"), kv.append(b"k", b"w"), kv.cas(b"k", b"v", b"")], [kv.get(b"k")], (BAD, FAILED))


@pytest.mark.parametrize(("make", "valid_commands", "valid_queries", "statuses"), [RANKING, KV], ids=["ranking", "kv"])
def test_a_machine_refuses_what_its_check_refuses_and_can_store_all_else(
    make: Any, valid_commands: list[bytes], valid_queries: list[bytes], statuses: tuple[int, int]
) -> None:
    (malformed, failed), seen = statuses, Counter[str]()
    for rng in seeded(20):
        machine = make()
        machine.apply(valid_commands[: rng.randint(0, len(valid_commands))])
        for _ in range(100):
            command, query = damaged(rng, rng.choice(valid_commands)), damaged(rng, rng.choice(valid_queries))
            status = msgpack.unpackb(machine.apply([command])[0])[0]
            assert status != failed, command
            assert (status == malformed) == (machine.check(command) is not None), command
            seen["malformed" if status == malformed else "applied"] += 1
            try:
                machine.query(query)
                seen["answered"] += 1
            except QueryError:
                seen["refused"] += 1
        restored = make()
        restored.restore(machine.snapshot())
        assert restored.digest() == machine.digest()
    assert min(seen[outcome] for outcome in ("malformed", "applied", "answered", "refused")) > 20, seen
