"""Tests that an invalid snapshot is rejected and leaves the old state unchanged."""

from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.commands import MAX_IMPORTS

SMALL = RankingSettings(factors=4, negatives=2, history=4, window=4, max_users=50, max_items=50)


def filled() -> RankingMachine:
    machine = RankingMachine(SMALL)
    machine.apply([commands.observe([(user, 3 * user % 7) for user in range(20)]), commands.upsert_item(1, 5, "Ünï")])
    machine.apply([commands.publish("a"), commands.observe([(1, 2), (30, 31)]), commands.freeze()])
    return machine


def changed(edit: Callable[[dict[str, Any]], object]) -> list[bytes]:
    """Returns a snapshot whose manifest was changed by `edit`."""
    chunks = filled().snapshot()
    manifest = msgpack.unpackb(chunks[0])
    edit(manifest)
    return [msgpack.packb(manifest), *chunks[1:]]


@pytest.mark.medium
def test_chunks_of_a_snapshot_have_a_limited_size_and_later_commands_do_not_change_them() -> None:
    machine = RankingMachine(RankingSettings(factors=32, max_items=10_000))
    for start in range(0, 9216, 256):
        machine.apply([commands.upsert_items([(item, None, None) for item in range(start, start + 256)])])
    machine.apply([commands.observe([(1, 1), (1, 2)])])
    chunks = machine.snapshot()
    assert len(chunks) > 2
    assert all(len(chunk) <= 1 << 20 for chunk in chunks)
    copies = [bytes(chunk) for chunk in chunks]
    digest = machine.digest()
    machine.apply([commands.observe([(1, 3), (2, 2)])] * 5)
    assert chunks == copies
    machine.restore(chunks)
    assert machine.digest() == digest


def test_the_longest_static_list_and_all_imports_fit_into_the_first_chunk() -> None:
    longest = tuple(f"{number:0256}" for number in range(2048))
    machine = RankingMachine(RankingSettings(factors=4, static=longest))
    machine.apply([commands.import_rows(f"{number:0256}", 0, [1], [1]) for number in range(MAX_IMPORTS)])
    chunks = machine.snapshot()
    assert 1 << 19 < len(chunks[0]) <= 1 << 20
    RankingMachine(machine.settings).restore(chunks)
    with pytest.raises(ValueError, match="static has text ids of 524289 bytes"):
        RankingSettings(static=(*longest, "x"))


def test_an_empty_machine_survives_a_snapshot() -> None:
    machine = RankingMachine(SMALL)
    other = filled()
    other.restore(machine.snapshot())
    assert other.digest() == machine.digest()


def test_a_snapshot_restores_titles_versions_and_flags() -> None:
    machine = RankingMachine(SMALL)
    machine.restore(filled().snapshot())
    assert machine.title(1) == "Ünï"
    stats = queries.decode_stats(machine.query(queries.stats()))
    assert (stats["frozen"], stats["serving"], stats["versions"]) == (True, "a", ["a"])


@pytest.mark.parametrize(
    ("chunks", "text"),
    [
        ([], "no chunks"),
        ([b"\xc1"], "not msgpack"),
        ([msgpack.packb([1])], "not a map"),
        (changed(lambda m: m.update(format=9)), "format version 9"),
        (changed(lambda m: m["settings"].update(factors=8)), "factors = 8; this machine has 4"),
        (changed(lambda m: m.pop("serving")), "is malformed"),
        (changed(lambda m: m.update(serving="z")), "names 'z' as the serving version"),
        (changed(lambda m: m.update(frozen=False)), "does not match the digest"),
        (changed(lambda m: m["arrays"].pop()), "after its last array"),
        (changed(lambda m: m["arrays"][0].__setitem__(2, [1 << 40])), "ends inside array 'user_ids'"),
        (changed(lambda m: m["arrays"][0].__setitem__(1, "|O")), "wrong name, type or shape: ['user_ids', '|O'"),
        (changed(lambda m: m.update(versions=[])), "does not begin with its live tables"),
        (filled().snapshot()[:1], "ends inside"),
    ],
)
def test_an_invalid_snapshot_is_refused_and_the_old_state_stays(chunks: list[bytes], text: str) -> None:
    machine = RankingMachine(SMALL)
    machine.apply([commands.observe([(4, 4)])])
    before = machine.digest()
    with pytest.raises(ValueError, match=r".") as caught:
        machine.restore(chunks)
    assert text in str(caught.value)
    assert machine.digest() == before
    machine.apply([commands.observe([(4, 5)])])


def test_a_changed_byte_anywhere_in_the_body_is_detected() -> None:
    chunks = filled().snapshot()
    machine = RankingMachine(SMALL)
    for place in range(0, len(chunks[1]), 97):
        body = bytearray(chunks[1])
        body[place] ^= 0x41
        with pytest.raises(ValueError, match=r"ranking snapshot|codec"):
            machine.restore([chunks[0], bytes(body)])


def test_a_snapshot_can_be_restored_if_text_ids_came_after_many_integers() -> None:
    machine = RankingMachine(RankingSettings(factors=4, negatives=2, history=4, window=4, max_users=500, max_items=500))
    machine.apply([commands.observe([(user, user) for user in range(200)])])
    before = machine.digest()
    machine.apply([commands.observe([("Anna", "Brazil")])])
    restored = RankingMachine(machine.settings)
    restored.restore(machine.snapshot())
    assert before != machine.digest() == restored.digest()
    assert restored.query(queries.rank("Anna", 3)) == machine.query(queries.rank("Anna", 3))
