"""Tests of tables in several files, of nested fields, and of later rows that contradict the first ones."""

import gzip
import io
import json
import uuid
from contextlib import ExitStack

import pyarrow
import pytest
from pyarrow import parquet

from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables import database
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import Format


@pytest.fixture
def read(tmp_path_factory):
    """Returns the survey and the rows of a file's content, or of a folder's (path -> content). `named`: what to read of it."""

    def read(content, named=("",), **options):
        folder = tmp_path_factory.mktemp("table")
        if not isinstance(content, dict):
            content, named = {"f": content}, ["f"]
        for name, data in content.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(data.encode() if isinstance(data, str) else data)
        first, *more = (folder / name for name in named)
        columns = {role: options.pop(role, None) for role in ("user", "item", "value", "time")}
        form = Format(more_files=tuple(more))
        with ExitStack() as stack:
            found = Survey(first, ReadOptions(columns=columns, form=form, negative=True, **options), stack)
            return found, [row for chunk in found.rows.chunks() for row in chunk]

    return read


def as_json(rows):
    return "".join(json.dumps(row) + "\n" for row in rows)


def as_parquet(rows, schema=None):
    parquet.write_table(pyarrow.Table.from_pylist(rows, schema and pyarrow.schema(schema)), data := io.BytesIO())
    return data.getvalue()


def timed(*times):
    return "user;item;t\n" + "".join(f"1;{item};{time}\n" for item, time in enumerate(times))


# Several files


def test_a_folder_is_one_table_whatever_the_format_and_column_order_of_its_parts(read):
    folder = {
        "_SUCCESS": "",
        "_committed_1": "{}",
        "item=a%2Fb/.part-2.crc": b"crc\0\0",
        "item=a%2Fb/part-2.csv": "user,count\n1,5\n",
        "item=a%2Fb/part-3.csv": "user,count\n",
        "item=a%2Fb/part-4.csv.gz": gzip.compress(b""),
        "item=a%2Fb/part-10.csv.gz": gzip.compress(b"Count;User\n6;2\n"),
        "item=c/part-0.parquet": as_parquet([{"count": 7, "user": 3}]),
        "item=c/part-1.json": as_json([{"user": 4, "count": 8}]),
        "item=__HIVE_DEFAULT_PARTITION__/part-0.csv": "user,count\n5,9\n",
    }
    found, rows = read(folder)
    assert rows == [(1, "a/b", 5), (2, "a/b", 6), (3, "c", 7), (4, "c", 8)]
    (reason,) = found.reasons()
    assert reason.startswith("1 invalid row, line 2 of ")
    assert "PARTITION__/part-0.csv: item" in reason
    assert read(folder, named=["item=c/part-1.json", "_SUCCESS", "item=a%2Fb"])[1] == [rows[3], *rows[:2]]
    assert read(folder, named=["item=c/part-1.json"])[1] == [rows[3]]


def test_a_star_is_the_same_import_as_its_folder(read):
    folder = {"_SUCCESS": "{}", "hour=10/a": "user,item\n1,10\n", "hour=2/a": "user,item\n1,2\n"}
    assert read(folder, named=["_SUCCESS", "hour=10", "hour=2"])[1] == read(folder)[1] == [(1, 2, 1), (1, 10, 1)]


def test_parts_without_a_header_continue_the_one_before(read):
    assert read({"xaa": "item,user\na,b\n", "xab": "c,d\ne,f\n", "xac": "1,2\n"})[1] == [
        ("b", "a", 1), ("d", "c", 1), ("f", "e", 1), (2, 1, 1),
    ]  # fmt: skip
    assert read({"000000_0": "1\t2\n", "000001_0": "3\t4\n"})[1] == [(1, 2, 1), (3, 4, 1)]


def test_the_folders_may_leave_one_column_to_the_files(read):
    assert read({"user=1/a": 'item\nUp\n"Her, too"\n', "user=2/a": "item\n7\n"})[1] == [
        (1, "Up", 1),
        (1, "Her, too", 1),
        (2, 7, 1),
    ]


PART = "user,item\n1,2\n"


@pytest.mark.parametrize(
    ("folder", "named", "said"),
    [
        ({"a": PART, "b": "item,genre\n2,3\n"}, [""], "only files of one table"),
        ({"a": PART, "b": "1,2,3\n"}, [""], "no header and 3 columns"),
        ({"a": "1,2\n", "b": PART}, [""], "--header"),
        ({"a.csv": PART, "a.csv.gz": PART}, [""], "same rows"),
        ({"a": PART}, ["", "a"], "read twice"),
        ({"a": PART}, ["a", "b"], "no such file"),
        ({"a": PART, "_delta_log/0.json": "{}"}, [""], "Delta Lake"),
        ({"a": PART, "_delta_log/0.json": "{}"}, ["_delta_log", "a"], "Delta Lake"),
        ({"a": PART, "_temporary/0/b": PART}, [""], "not finished"),
        ({"_SUCCESS": ""}, [""], "no file with rows"),
    ],
)
def test_files_that_are_not_one_whole_table_are_refused(read, folder, named, said):
    with pytest.raises(UnreadableTable, match=said):
        read(folder, named)


# Nested fields and types

ORDERS = [
    {"user": {"id": 1}, "order": {"lines": [{"sku": "a", "n": 2}, {"sku": "b", "n": 3}]}},
    {"user": None, "order": {"lines": [{"sku": "c", "n": 1}]}},
    {"user": {"id": 3}, "order": {"lines": []}},
    {"user": {"id": 4}, "order": None},
    {"user": {"id": 5}, "order": {"lines": [{"sku": "d", "n": 4}]}},
]


@pytest.mark.parametrize("write", [as_json, as_parquet])
def test_nested_fields_are_columns_and_each_element_of_a_list_is_a_row(read, write):
    found, rows = read(write(ORDERS), item="order.lines[].sku", value="order.lines.n")
    assert found.table.columns == ["user.id", "order.lines[].sku", "order.lines[].n"]
    assert rows == [(1, "a", 2), (1, "b", 3), (5, "d", 4)]
    assert [[location.number for location in one.first] for one in found.invalid] == [[2], [3, 4]]
    with pytest.raises(UnreadableTable, match="different lists"):
        read(write([{"a": [{"x": 1}], "b": [{"x": 2}]}]), user="a[].x", item="b[].x")


@pytest.mark.medium
def test_the_keys_of_many_objects_are_found_in_bounded_memory(read, monkeypatch):
    monkeypatch.setattr(database, "MEMORY_MB", 150)
    line = json.dumps({"user": 1, "item": 2, "context": dict.fromkeys("abcdefgh", "x")}) + "\n"

    assert read(line * 100_000)[0].rows.count == 100_000


def test_the_keys_of_a_map_in_parquet_are_columns(read):
    rows = [{"user": 1, "more": [("page", "home")]}, {"user": 2, "more": None}, {"user": 3, "more": [("sku", "a")]}]
    content = as_parquet(rows, {"user": "int8", "more": pyarrow.map_(pyarrow.string(), pyarrow.string())})
    assert read(content, item="more.sku")[1] == [(3, "a", 1)]


def test_negative_ids_mean_the_same_in_every_format(read):
    rows = [{"user": -7000000000000000001, "item": -5.0}]
    for content in ("user,item\n-7000000000000000001,-5.0\n", as_json(rows), as_parquet(rows)):
        assert read(content)[1] == [("-7000000000000000001", "-5", 1)]


def test_ids_that_float32_has_rounded_are_invalid(read):
    content = as_parquet([{"user": 7.0, "item": 1}, {"user": 16777217.0, "item": 1}], {"user": "float32", "item": "int8"})
    found, rows = read(content)
    assert rows == [(7, 1, 1)]
    assert "floating-point" in found.reasons()[0]


@pytest.mark.parametrize(
    "cell",
    ["(not set)", str(uuid.UUID(int=0)), "0" * 32, "Null", "[deleted]", "unknown", str(-(1 << 63)), "-1.23E+17", "1.23E17"],
)
def test_what_stands_for_no_id_is_invalid_unless_ids_are_exact(read, cell):
    text = f"user,item\n1,2\n{cell},2\n"
    found, rows = read(text)
    assert rows == [(1, 2, 1)]
    assert "--exact-ids" in found.reasons()[0]
    assert read(text, exact_ids=True)[1] == [(1, 2, 1), (cell, 2, 1)]


@pytest.mark.parametrize(
    ("role", "sound", "damaged", "said"),
    [
        ("item", [5], [-1], "missing value"),
        ("user", ["Ann"], ["Guest"], "missing value"),
        ("user", ["Ann"], ["Total"], "sums"),
        ("item", range(1, 30), ["nobody"], "missing value"),
        ("user", range(4711, 4731), [0], "guests"),
        ("user", range(1, 21), [0] * 10, "guests"),
        ("item", [], [int(float(7**21 * odd)) for odd in range(1, 11, 2)], "rounded"),
        ("item", [], [f"{odd}23456789012345000" for odd in range(1, 11, 2)], "rounded"),
        ("item", [7], ["1234567890123456800.0"], "lost digits"),
        ("item", ["00042"], [42], "leading zeros"),
        ("isbn", ["0155061224X"], [155061224], "zeros"),
        ("item", ["A-1"], ["1-Mar"], "date"),
    ],
)
def test_an_id_that_the_others_show_to_be_damaged_is_invalid(read, role, sound, damaged, said):
    text = f"{role},{'item' if role == 'user' else 'user'}\n" + "".join(f"{one},1\n" for one in [*sound, *damaged])

    found, rows = read(text)

    assert len(rows) == len(sound)
    assert said in found.reasons()[0]
    assert len(read(text, exact_ids=True)[1]) == len(sound) + len(damaged)


@pytest.mark.parametrize(
    ("role", "ids"),
    [
        ("item", ["Up", "Unknown", "Total"]),
        ("item", [-1, -2, -3, 4]),
        ("user", [0, 0, *range(1, 30)]),
        ("item", ["00042", 43]),
        ("item", ["1234567890123456700", *(f"123456789012345671{last}" for last in range(1, 9))]),
    ],
)
def test_ids_that_only_resemble_damaged_ones_are_taken(read, role, ids):
    found, rows = read(f"{role},{'item' if role == 'user' else 'user'}\n" + "".join(f"{one},1\n" for one in ids))

    assert len(rows) == len(ids)
    assert found.notes == []


# Later rows that contradict the first


def test_a_value_that_only_later_rows_or_parts_have_is_read(read):
    content = as_json([{"user": 1, "item": 2}] * 250 + [{"user": 1, "item": 3, "value": -1}])
    for table in (content, {"a": PART, "b": "value,user,item\n-1,1,3\n"}):
        found, rows = read(table)
        assert rows[-2:] == [(1, 2, 1), (1, 3, -1)]
        assert "counts as 1" in found.notes[0]


def test_joined_files_may_repeat_their_header(read):
    assert read('user,item\n1,a\n\ufeff"User","Item"\n2,b\nuser,item\n3,c\n')[1] == [(1, "a", 1), (2, "b", 1), (3, "c", 1)]


@pytest.mark.parametrize("header", ["item,user", "product_id,customer_id", "x,item,user"])
def test_joined_files_with_different_headers_are_refused(read, header):
    with pytest.raises(UnreadableTable, match=r"line 3: another header.*one by one"):
        read(f"{PART}{header}\n3,4\n")


def test_each_time_may_have_its_own_unit_and_form(read):
    text = timed(1700000005, 1700000004, 1700000003000, "2023-11-14T22:13:22Z", 20231114221321, 1700000000000000000)
    assert [row[1] for row in read(text, time="t")[1]] == [5, 4, 3, 2, 1, 0]
    assert [row[1] for row in read(timed(20260102, 20260101120000, 20260101), time="t")[1]] == [2, 1, 0]
    assert [row[1] for row in read(timed(1700000005, 1700000004, 45000, ""), time="t")[1]] == [3, 2, 1, 0]


@pytest.mark.parametrize(
    ("times", "said", "form"),
    [
        (["26-01-01", "25-12-31"], "--time-format year-first", "year-first"),
        (["26/01/01", "25/12/31"], "--time-format year-first", "year-first"),
        (["Sun 01/02/2026", "Fri 02/01/2026"], "--time-format day-first", "day-first"),
        (["01 02 2026", "02 01 2026"], "--time-format day-first", "day-first"),
        (["01022026", "31012026"], "year last", "%d%m%Y"),
    ],
)
def test_dates_with_two_readings_are_refused_with_the_option_that_settles_it(read, times, said, form):
    with pytest.raises(UnreadableTable, match=said):
        read(timed(*times), time="t")
    assert [row[1] for row in read(timed(*times), time="t", time_format=form)[1]] == [1, 0]


def test_all_dates_of_a_column_decide_on_their_order(read):
    with pytest.raises(UnreadableTable, match="'13/01/2026' and '01/14/2026' have day, month and year in different orders"):
        read(timed("13/01/2026", *["02/01/2026"] * 250, "01/14/2026"), time="t")
    assert [row[1] for row in read(timed("26/1/15", "26/1/5", "25/12/31"), time="t")[1]] == [2, 1, 0]
    found, rows = read(timed("01.02.26", "31.01.26"), time="t")
    assert [row[1] for row in rows] == [1, 0]
    assert "year last" in found.notes[0]


def test_a_later_decimal_mark_that_contradicts_an_assumed_one_is_refused(read):
    text = "user;item;value\n" + "1;2;2.0\n" * 250 + "1;2;1.000\n1;2;2,0\n"
    with pytest.raises(UnreadableTable, match=r"'1\.000'.*'2,0'.*--decimal"):
        read(text)
