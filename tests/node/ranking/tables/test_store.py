"""Tests that digests, snapshots and versions show the state of their moment, however far the work on them has come."""

import gc
import random
import threading
from typing import Any

import numpy as np
import pytest

from node.chunks import REST
from node.ranking import RankingMachine, RankingSettings, commands, queries
from node.ranking.arithmetic.layout import UNDO_COUNT
from node.ranking.compiling import compiled
from node.ranking.ids import Id
from node.ranking.settings import ModelSettings
from node.ranking.tables import slots, store
from node.ranking.tables.slots import Slots, Texts
from node.ranking.tables.store import Table, Values

SHAPE: dict[str, Any] = {"factors": 4, "negatives": 3, "history": 4, "window": 4, "max_versions": 2}


@pytest.fixture(autouse=True)
def small_portions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a small model take the paths of a large one."""
    monkeypatch.setattr(store, "PORTION_BYTES", 64)
    monkeypatch.setattr("node.ranking.model.digests.PORTION_BYTES", 1024)
    monkeypatch.setattr("node.ranking.model.snapshots.CHUNK_BYTES", 1000)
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


@pytest.mark.medium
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


def test_a_digest_ends_the_undo_log_of_each_table_that_it_has_hashed() -> None:
    machine = RankingMachine()
    machine.apply([commands.configure(), commands.observe([(number, number) for number in range(200)])])
    tables = machine._state.tables
    _, advance = machine.begin_digest()

    with_logs = []
    while advance(1) is None:
        machine.apply([commands.observe([(1, 2)])])
        with_logs.append([name for name in ("users", "items", "neighbours") if tables[name].has_logs])

    assert ["items", "neighbours"] in with_logs
    assert ["neighbours"] in with_logs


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
            codes += index.extend([identity])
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


def filled() -> RankingMachine:
    machine = RankingMachine(RankingSettings(**SHAPE))
    machine.apply([commands.configure(ModelSettings(**SHAPE)), commands.observe([(row % 50, row) for row in range(250)])])
    return machine


def test_the_new_rows_of_a_command_are_created_together(monkeypatch: pytest.MonkeyPatch) -> None:
    machine, calls = filled(), []
    for name in ("find_slots", "link_slots", "initialise"):
        loop = getattr(compiled, name)
        monkeypatch.setattr(compiled, name, lambda *values, name=name, loop=loop: calls.append(name) or loop(*values))
    machine.apply([commands.observe([(row, row) for row in range(1000, 1200)])])
    assert sorted(calls) == ["find_slots", "find_slots", "initialise", "link_slots", "link_slots"]


@pytest.mark.parametrize(("candidates", "items"), [([7, 9, 999], 2), (None, 250)])
def test_the_first_ranking_after_a_publish_copies_only_factors_that_it_reads(candidates: list[Id] | None, items: int) -> None:
    machine, prompt = filled(), filled()
    for one in (machine, prompt):
        one.apply([commands.publish("v")])
    prompt.digest()
    query = queries.rank(3, 5, candidates=candidates)
    assert machine.query(query) == prompt.query(query)
    columns = machine._state.versions["v"].columns
    copied = [250 if columns[name].source is None else columns[name].copied.sum() for name in ("items", "history")]
    assert copied == [items, SHAPE["window"]]


def test_a_new_version_first_copies_what_a_ranking_of_popular_items_reads() -> None:
    machine = filled()
    machine.apply([commands.publish("v")])
    machine.apply([])
    assert [name for name, values in machine._state.versions["v"].columns.items() if values.copied.any()] == ["recent"]


def test_the_digest_of_a_snapshot_lets_its_thread_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.ranking.model.snapshots._PARTS_AT_ONCE", 1)
    write, rests = filled().freeze_lazily(), []
    token = REST.set(lambda: rests.append(1))
    try:
        write()
    finally:
        REST.reset(token)
    assert len(rests) > 10
