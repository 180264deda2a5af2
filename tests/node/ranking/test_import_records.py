"""Tests of format 9: the records of imports, the listing of their counts, and titles that create no item."""

import msgpack
import pytest

from node.ranking import RankingMachine, commands, queries, switching
from node.ranking.answering import imports
from node.ranking.commands import Status
from node.ranking.queries import source_key

MODELS = pytest.mark.parametrize("model", [1, 2, 3])


def new(model=3):
    machine = RankingMachine()
    if model > 1:
        do(machine, commands.configure(model=model))
    return machine


def do(machine, *batch):
    """Returns the result of the last command."""
    return commands.decode_result(machine.apply(batch)[-1])


def listed(machine, query):
    """Returns the entries of all pages."""
    found, total = [], 1
    while len(found) < total:
        total, page = msgpack.unpackb(machine.query(query(len(found))), use_list=False)
        found += page
    return found


def size(machine):
    return queries.decode_stats(machine.query(queries.stats()))["bytes"]


@MODELS
def test_the_first_record_switches_the_formats_and_keeps_the_model(model):
    machine = new(model)
    before = machine.format_in_use

    results = [do(machine, commands.note_import("log", b"\0a", number)).fields for number in range(2)]

    assert results == [(1, 1), (2, 0)]
    assert machine.format_in_use == 9
    assert machine.model_format == before
    assert msgpack.unpackb(machine.snapshot()[0])["format"] == 8


@MODELS
def test_a_snapshot_and_its_digest_have_the_records(model):
    machine, other, copy = new(model), new(model), RankingMachine()
    do(machine, commands.note_import("log", b"\0a", 0))
    do(other, commands.note_import("log", b"\0b", 0))

    copy.restore(machine.snapshot())

    assert listed(copy, queries.import_records) == [(source_key("log"), b"\0a")]
    assert copy.digest() == machine.digest() != other.digest()


def test_of_two_importers_that_have_read_the_same_records_only_one_adds_its_own():
    machine = new()

    result = do(machine, commands.note_import("one", b"a", 0), commands.note_import("other", b"b", 0))

    assert result.status == Status.CONFLICT
    assert listed(machine, queries.import_counts) == [(source_key("one"), 0)]


def test_a_reset_keeps_a_record_and_takes_away_its_count():
    machine = new()
    do(machine, commands.note_import("early", b"a", 0), commands.publish("v"), commands.note_import("late", b"b", 1))
    do(machine, commands.import_rows("early", 0, [1], [1]), commands.import_rows("late", 0, [1], [1]))

    do(machine, commands.rollback("v", reset=True))

    assert len(listed(machine, queries.import_records)) == 2
    assert listed(machine, queries.import_counts) == [(source_key("early"), 0), (source_key("late"), None)]


def test_records_count_for_the_limit_on_the_state():
    machine = new()
    machine.limit(size(machine) + 4000)

    results = [do(machine, commands.note_import("log", bytes(2000), number)).status for number in range(2)]

    assert results == [Status.OK, Status.FULL]


def test_the_pages_list_each_record_and_the_counts_of_all_models_once(monkeypatch):
    monkeypatch.setattr(imports, "RECORDS_A_PAGE", 7)
    monkeypatch.setattr(imports, "COUNTS_A_PAGE", 7)
    machine = new(2)
    for number in range(70):  # more than a block of the lists
        if number == 5:
            do(machine, commands.configure(model=3))
        do(machine, commands.note_import(f"day {number}", bytes([number]), number))

    keys = [source_key(f"day {number}") for number in range(70)]
    assert listed(machine, queries.import_records) == [(key, bytes([number])) for number, key in enumerate(keys)]
    assert listed(machine, queries.import_counts) == [(key, 0) for key in keys]


@MODELS
@pytest.mark.parametrize(("replace", "title"), [(True, "new"), (False, "old")])
def test_retitle_creates_no_item(model, replace, title):
    machine = new(model)
    do(machine, commands.observe([(1, "plain")]), commands.upsert_item("titled", title="old"))

    do(machine, commands.retitle(["plain", "titled", "absent"], ["new"] * 3, replace=replace))

    assert [machine.title(item) for item in ("plain", "titled", "absent")] == ["new", title, None]


@pytest.mark.parametrize(("table", "format"), [({}, 9), ({"expire": 1}, 9), ({"rules": 3, "forgetting": 2}, 8)])
def test_a_new_cluster_begins_with_the_format_and_the_table_of_an_earlier_one_does_not(table, format):
    machine, command = RankingMachine(), switching.first_command(switching.of_new_cluster(table))

    assert do(machine, command).ok

    assert machine.format_of(command) == machine.format_in_use == format


@pytest.mark.parametrize(
    "command",
    [
        commands.note_import("", b"a", 0),
        commands.note_import("log", b"", 0),
        commands.note_import("log", bytes(commands.MAX_RECORD_BYTES + 1), 0),
        commands.note_import("log", b"a", -1),
        commands.retitle([1], [], replace=True),
        commands.retitle([1], ["a\0"], replace=True),
        commands.configure(format=10),
    ],
    ids=range(7),
)
def test_a_malformed_command_is_refused(command):
    assert RankingMachine().check(command) is not None
