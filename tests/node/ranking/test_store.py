"""Tests that digests, snapshots and versions show the state of their moment, however far the work on them has come."""

from __future__ import annotations

import gc
import random
import threading
from typing import Any

import numpy as np
import pytest

from node.ranking import RankingMachine, RankingSettings, commands, queries, slots, store
from node.ranking.ids import Id
from node.ranking.layout import UNDO_COUNT
from node.ranking.settings import ModelSettings
from node.ranking.slots import Slots, Texts
from node.ranking.store import Table, Values

SHAPE: dict[str, Any] = {"factors": 4, "negatives": 3, "history": 4, "window": 4, "max_versions": 2}


@pytest.fixture(autouse=True)
def small_portions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a small model take the paths of a large one."""
    monkeypatch.setattr(store, "PORTION", 64)
    monkeypatch.setattr("node.ranking.digests.PORTION", 1024)
    monkeypatch.setattr("node.ranking.snapshots.CHUNK", 1000)
    monkeypatch.setattr(slots, "IN_DICTIONARY", 5)


def some_id(rng: random.Random) -> Id:
    number = rng.randrange(300)
    return number if number % 3 else f"é{number}"


def some_command(rng: random.Random, step: int) -> bytes:
    if step == 40:
        return commands.configure(ModelSettings(**SHAPE, max_seen=40))
    rare = (
        commands.publish(f"v{step % 5}"), commands.rollback(f"v{step % 5}", reset=True), commands.forget_users([some_id(rng)]),
        commands.delete_items([some_id(rng)]), commands.upsert_item(some_id(rng), step, f"title {step}"),
        commands.observe([(rng.randrange(1, 3), some_id(rng)) for _ in range(50)]),
    )  # fmt: skip
    return rng.choice(rare) if rng.random() < 0.5 else commands.observe([(some_id(rng), some_id(rng)) for _ in range(20)])


@pytest.mark.parametrize("seed", range(3))
def test_unfinished_work_changes_no_result(seed: int) -> None:
    rng = random.Random(seed)
    prompt, slow = RankingMachine(RankingSettings(**SHAPE)), RankingMachine(RankingSettings(**SHAPE))
    digest: Any = None
    snapshots = []
    for step in range(120):
        command = some_command(rng, step)
        assert slow.apply([command]) == prompt.apply([command])
        expected = prompt.digest()  # this also completes all copies
        if rng.random() < 0.2:
            query = queries.rank(some_id(rng), 5, exclude_seen=True)
            assert slow.query(query) == prompt.query(query)
        if rng.random() < 0.08:
            snapshots.append((slow.freeze(), prompt.snapshot(), expected))
        if digest is None and rng.random() < 0.2:
            digest = slow.begin_digest()[1], expected
        if digest is not None and (found := digest[0](8)) is not None:
            assert found == digest[1]
            digest = None
    assert slow.digest() == prompt.digest()
    for late, chunks, expected in snapshots:
        assert late() == chunks
        slow.restore(chunks)
        assert slow.digest() == expected


def test_a_snapshot_can_be_made_in_another_thread_while_commands_are_applied() -> None:
    rng = random.Random(1)
    machine = RankingMachine(RankingSettings(**SHAPE))
    machine.apply([some_command(rng, step) for step in range(80)])
    expected, late, found = machine.snapshot(), machine.freeze(), []
    thread = threading.Thread(target=lambda: found.append(late()))
    thread.start()
    while thread.is_alive():
        machine.apply([some_command(rng, 99)])
    assert found == [expected]


def test_an_undo_log_ends_with_its_last_reader() -> None:
    table = Table()
    table.put("column", Values(np.zeros(8, np.int64)))
    table.append()
    gc.disable()  # a node rarely collects garbage
    try:
        frozen = table.freeze()
        table.tidy()
        assert table.guard[UNDO_COUNT] == 1
        del frozen
        table.tidy()
        assert table.guard[UNDO_COUNT] == 0
    finally:
        gc.enable()


def test_a_large_column_grows_without_a_copy() -> None:
    column = store.grown(np.zeros((0, 16), np.int32), 10_000)
    assert store.grown(column, 10_000_000) is column


@pytest.mark.parametrize("collide", [False, True])
def test_slots_behave_like_a_dictionary(monkeypatch: pytest.MonkeyPatch, collide: bool) -> None:
    if collide:
        monkeypatch.setattr(slots, "hash", len, raising=False)
    rng = random.Random(2)
    index, plain = Slots(), dict[Id, int]()
    codes: list[int] = []
    for _ in range(2000):
        identity = some_id(rng)
        if identity not in plain:
            plain[identity] = len(codes)
            codes.append(index.append(identity))
        elif rng.random() < 0.3:
            codes[plain[identity]] = -1
            assert index.remove(identity) == plain.pop(identity)
        assert index.get(identity) == plain.get(identity)
    asked = [some_id(rng) for _ in range(1000)]
    for one in (index, Slots.of(np.array(codes), index.texts.copy())):
        assert one.find(asked) == [plain.get(identity, -1) for identity in asked]


@pytest.mark.parametrize("places", [(0, 1), (0, 8), (7, 8)])
def test_an_id_that_occurs_twice_is_refused(places: tuple[int, int]) -> None:
    codes = np.arange(10)
    codes[list(places)] = 77
    with pytest.raises(ValueError, match="twice"):
        Slots.of(codes, Texts())


def test_the_digest_of_model_2_tells_a_title_from_an_id() -> None:
    digests = set()
    for item, title in (("c", "ab"), ("bc", "a")):
        machine = RankingMachine()
        machine.apply([commands.configure(), commands.upsert_item(item, title=title)])
        digests.add(machine.digest())
    assert len(digests) == 2
