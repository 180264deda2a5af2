"""Tests of how interactions are read from tables as people have them."""

import bz2
import csv
import gzip
import io
import json
import lzma
import re
import tarfile
import uuid
import zipfile
from compression import zstd
from contextlib import ExitStack
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import openpyxl
import pyarrow
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyarrow import parquet

from node.admin.interactions import sifting
from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables.placeholders import MISSING
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import Format

RATINGS = 'userId,movieId,title,rating\n1,31,Dangerous Minds,2.5\nAnna,042,"Alien, the film",5\n'
CLEAN = 'user,item,plays\n1,Füße,2\n2,"a;b""c",1300\n'
ROWS = [(1, "Füße", 2), (2, 'a;b"c', 1300)]


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    """Returns the survey of a file's content, and its interactions. Options are named like those of `import`."""
    path = tmp_path_factory.mktemp("tables") / "f"

    def read(content, **options):
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        columns = {role: options.pop(role, None) for role in ("user", "item", "value", "rating", "time", "title")}
        form = Format(**{name: options.pop(name) for name in Format.__slots__ if name in options})
        with ExitStack() as stack:
            found = Survey(path, ReadOptions(columns=columns, form=form, **options), stack)
            rows = [row for chunk in found.rows.chunks() for row in chunk]
        assert len(rows) == found.rows.count
        return found, rows

    return read


def zipped(files):
    with zipfile.ZipFile(data := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return data.getvalue()


def tarred(files):
    with tarfile.open(fileobj=(data := io.BytesIO()), mode="w:gz") as archive:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return data.getvalue()


def workbook(**sheets):
    book = openpyxl.Workbook()
    book.remove(book.active)
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    book.save(data := io.BytesIO())
    return data.getvalue()


def as_parquet(**columns):
    parquet.write_table(pyarrow.table(columns), data := io.BytesIO())
    return data.getvalue()


HEADED = [("user", "item", "plays"), *ROWS]
PARQUET = as_parquet(user=[1.0, 2.0], item=["Füße", 'a;b"c'], plays=[Decimal(2), Decimal(1300)])
FORMS = {
    "semicolons, BOM, Windows": '\ufeffUser ID;item;;plays\r\n1;Füße;;2\r\n\r\n;;;\r\n2;"a;b""c";;1300\r\n',
    "tabs without quoting or last line end": 'user_id\titem\tplays\n1\tFüße\t2\n2\ta;b"c\t1300',
    "old Mac": CLEAN.replace("\n", "\r"),
    "UTF-16": CLEAN.encode("utf-16"),
    "UTF-16 without BOM": CLEAN.encode("utf-16-be"),
    "UTF-32": CLEAN.encode("utf-32"),
    "Latin-1 in a column that is not used": 'user,item,plays,town\n1,Füße,2,K\udcf6ln\n2,"a;b""c",1300,\n'.encode(
        errors="surrogateescape"
    ),
    "mixed line ends": CLEAN.replace("2\n", "2\r\n"),
    "title rows": "Plays of May,,\nExported by,me,\n\n" + CLEAN,
    "comments": "# user item plays\n# version 2\n" + CLEAN,
    "Excel's hint": 'sep=~\nuser~item~plays\n1~Füße~2\n2~a;b"c~1300\n',
    "spaces": 'user , item , plays\n 1 , "Füße" , 2\n2\xa0, "a;b""c" , 1300 \n',
    "separators at the ends": 'user,item,plays\n1,Füße,2,\n2,"a;b""c",1300,\n',
    "single quotes": "'user','item','plays'\n'1','Füße','2'\n'2','a;b\"c','1300'\n",
    "pandas": ',user,item,plays\n0,1.0,Füße,2.0\n1,2.0,"a;b""c",1300.0\n',
    "thousands": 'user,item,plays\n1,Füße,2\n2,"a;b""c","1,300"\n',
    "German": 'user;item;plays\n1;Füße;2,00\n2;"a;b""c";1.300,00\n',
    "Markdown": '```\n| user | item | plays |\n|---|---|--:|\n| 1 | Füße | 2 |\n| 2 | a;b"c | 1300 |\n```',
    "joined files": 'user,item,plays\n1,Füße,2\n\ufeffuser,item,plays\n2,"a;b""c",1300\n',
    "RecBole": 'user_id:token\titem_id:token\tcount:float\n1\tFüße\t2.0\n2\ta;b"c\t1300.0\n',
    "JSON Lines": "".join(json.dumps(dict(zip(HEADED[0], row, strict=True))) + "\n\n" for row in ROWS),
    "gzip": gzip.compress(CLEAN.encode()),
    "bzip2": bz2.compress(CLEAN.encode()),
    "xz": lzma.compress(CLEAN.encode()),
    "zstd": zstd.compress(CLEAN.encode()),
    "zip of a Mac": zipped({"d/plays.csv": CLEAN, "__MACOSX/d/._plays.csv": "x", "d/README.txt": "x"}),
    "zip of MovieLens": zipped({"ml/movies.csv": "x", "ml/ratings.csv": CLEAN}),
    "tar": tarred({"d/README": b"x", "d/plays.csv.gz": gzip.compress(CLEAN.encode())}),
    "xlsx": workbook(notes=[["about", "this"]], data=[["Plays"], [], *HEADED, [None, " "]]),
    "xlsx in zip": zipped({"plays.xlsx": workbook(data=HEADED)}),
    "Parquet": PARQUET,
    "Parquet in gzip": gzip.compress(PARQUET),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_table_as_people_save_it_gives_the_rows_of_a_clean_one(read, form):
    found, rows = read(FORMS[form])
    assert (rows, found.reasons()) == (ROWS, [])


SHA, MBID = "0a" * 20, "3bd73256-3905-4f3a-97e2-8b341527f805"
REVIEW = {
    "rating": 5.0,
    "title": "Five Stars",
    "text": "Good",
    "asin": "B00YQ6X8EO",
    "user_id": "AGKH",
    "timestamp": 1588687728923,
}


@pytest.mark.parametrize(
    ("content", "row"),
    [
        ("196\t242\t4\t881250949\n", (196, 242, 1)),
        (zipped({"ml-1m/movies.dat": "x", "ml-1m/ratings.dat": "1::1193::5::978300760\n"}), (1, 1193, 1)),
        ("A2CX7LUOHB2NDG,0321732944,5.0,1341100800\n", ("A2CX7LUOHB2NDG", "0321732944", 1)),
        ("0321732944,A2CX7LUOHB2NDG,5.0,1341100800\n", ("A2CX7LUOHB2NDG", "0321732944", 1)),
        ('{"reviewerID": "A1", "asin": "B1", "overall": 4.0, "helpful": [0, 0]}\n', ("A1", "B1", 1)),
        (json.dumps(REVIEW), ("AGKH", "B00YQ6X8EO", 1)),
        (f"{SHA}\t{MBID}\tbetty blowtorch\t2137\n", (SHA, "betty blowtorch", 2137)),
        (f"user_000001\t2009-05-04T23:08:57Z\t{MBID}\tDeep Dish\t\tLive\n", ("user_000001", "Deep Dish", 1)),
        ("userID\tartistID\tweight\n2\t51\t13883\n", (2, 51, 1)),
        ('"User-ID";"ISBN";"Book-Rating"\n"276725";"034545104X";"5"\n', (276725, "034545104X", 1)),
        ("timestamp,visitorid,event,itemid,transactionid\n1433221332117,257597,view,355908,\n", (257597, 355908, 1)),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_the_layouts_of_public_data_sets_need_no_options(read, content, row):
    found, rows = read(content)
    assert (rows, found.rows.titles) == ([row], {})


def test_columns_are_recognised_or_chosen_and_the_others_are_named(read):
    found, rows = read(RATINGS, rating="none")
    assert rows == [(1, 31, 1), ("Anna", "042", 1)]
    assert found.rows.titles == {31: "Dangerous Minds", "042": "Alien, the film"}
    assert found.describe()[1] == "columns that are not used: rating"
    found, rows = read(RATINGS, item="3", value="Rating", scale=2)
    assert (rows, found.rows.titles) == ([(1, "Dangerous Minds", 5), ("Anna", "Alien, the film", 10)], {})


def test_a_title_that_is_not_the_items_is_not_used(read):
    text = "user,item,name\n1,5,Ann\n2,5,Bo\n3,5,Cy\n4,5,Di\n"
    assert (read(text)[0].rows.titles, read(text)[0].ignored, read(text, title="name")[0].rows.titles) == (
        {},
        ["name"],
        {5: "Ann"},
    )


def test_low_ratings_and_values_are_left_out_and_counted(read):
    text = "user;item;rating\n1;2;3,5\n1;3;0,5\n"
    found, rows = read(text, min_rating=3.5)
    assert (rows, found.facts()["below_min_rating"], found.notes) == ([(1, 2, 1)], 1, [])
    found, rows = read(text, value="rating", scale=2, least=3.5)
    assert (rows, found.facts()["below_least"]) == ([(1, 2, 7)], 1)


MOMENTS = [datetime(2020, 1, 2, 13, 5), datetime(2020, 2, 1, 1, 5), datetime(2020, 2, 1, 12, 5), datetime(2021, 1, 13)]  # noqa: DTZ001


@pytest.mark.parametrize(
    "form",
    [
        *("%s", "%s000", "%s.5", "%Y%m%d%H%M", "%F %T", "%FT%TZ", "%FT%T.%f+02:00", "%F %T UTC", "%Y/%m/%d %R", "%d.%m.%Y %R"),
        *("%d/%m/%Y %T", "%m/%d/%y %I:%M %p", "%d %b %Y %R", "%B %d, %Y %I:%M %p", "%a, %d %b %Y %T GMT", "%a %b %d %T PST %Y"),
    ],
)
def test_rows_are_sorted_by_times_as_people_write_them(read, form):
    lines = [f"1;{item};{MOMENTS[item].strftime(form)}\n" for item in (2, 0, 1, 3)]
    found, rows = read("user;item;date\n" + "".join(lines), time="date")
    assert ([item for _, item, _ in rows], found.notes) == ([0, 1, 2, 3], [])


def test_zones_and_typed_times_count(read):
    assert read("user,item,t\n1,1,2020-01-01T10:00Z\n1,0,2020-01-01T11:00+02:00\n", time="t")[1] == [(1, 0, 1), (1, 1, 1)]
    late, early = datetime(2020, 1, 2, tzinfo=UTC), datetime(2020, 1, 1, tzinfo=UTC)
    for content in (
        as_parquet(user=[1, 1], item=[1, 0], t=pyarrow.array([late, early], pyarrow.timestamp("ns", "Asia/Tokyo"))),
        as_parquet(user=[1, 1], item=[1, 0], t=[late.date(), early.date()]),
        workbook(a=[("user", "item", "t"), (1, 1, late.replace(tzinfo=None)), (1, 0, date(2020, 1, 1))]),
    ):
        assert read(content, time="t")[1] == [(1, 0, 1), (1, 1, 1)]


def test_rows_with_the_same_time_keep_their_order(read, monkeypatch):
    monkeypatch.setattr(sifting, "SLICE_ROWS", 7)
    rows = read("user,item,time\n" + "".join(f"1,{item},{item * 7 % 5}\n" for item in range(50)), time="time")[1]
    assert [item for _, item, _ in rows] == sorted(range(50), key=lambda item: item * 7 % 5)


@pytest.mark.parametrize(
    ("content", "options", "said", "settled", "rows"),
    [
        ("user;item;plays\n1;2;12.000\n", {}, "'12.000'.*--decimal", {"decimal": ","}, [(1, 2, 12000)]),
        ("user,item,plays\n1,2,12.000\n1,3,7\n", {}, "--decimal", {"decimal": "."}, [(1, 2, 12), (1, 3, 7)]),
        ("user,item,date\n1,1,1/2/20\n1,2,2/1/20\n", {"time": "date"}, "day-first", {"time_format": "day-first"},
         [(1, 2, 1), (1, 1, 1)]),
        ("who,what\n1,2\n", {}, "users.*who, what.*--user", {"user": "who", "item": "what"}, [(1, 2, 1)]),
        ("1,2,30\n", {}, "no header.*1, 2, 30.*--user", {"user": "1", "item": "2", "value": "3"}, [(1, 2, 30)]),
        ("a,b\nc,d\n", {"user": "1", "item": "2"}, "--no-header", {"header": False}, [("a", "b", 1), ("c", "d", 1)]),
        ("user,item,item\n1,2,3\n", {}, "both called 'item'.*--item", {"item": "3"}, [(1, 3, 1)]),
        ("user,title,text\n1,Good,x\n", {}, "items.*--item", {"item": "title"}, [(1, "Good", 1)]),
        ("会員,item\n1,2\n".encode("cp932"), {"user": "会員"}, "--encoding", {"encoding": "cp932"}, [(1, 2, 1)]),
        (CLEAN.encode("latin-1"), {}, "--encoding", {"encoding": "cp1252"}, ROWS),
        ('user item  plays\n1    Füße  2\n2    a;b"c 1300\n', {}, "--separator", {"separator": " "}, ROWS),
        ('"user" "item" "plays"\n"1" 1 "Füße" 2\n"2" 2 "a;b""c" 1300\n', {}, "--separator", {"separator": " "}, ROWS),
        ("1::1193::5::978300760\n", {}, "--separator", {"separator": "::"}, [(1, 1193, 1)]),
        ("1\x012\n", {}, "--separator", {"separator": "\x01"}, [(1, 2, 1)]),
        ('"user";"item"\n"2";"a;b\\"c"\n', {}, "--quote backslash", {"quote": "backslash"}, [(2, 'a;b"c', 1)]),
        ('user\titem\n1\t"Heroes\n2\t12"\n', {}, "--quote none", {"quote": "none"}, [(1, '"Heroes', 1), (2, '12"', 1)]),
        ('user,item\n1,"Heroes\n2,Abba\n', {}, "--quote none", {"quote": "none"}, [(1, '"Heroes', 1), (2, "Abba", 1)]),
        ("user^item\n1^2\n", {}, "--separator", {"separator": "^"}, [(1, 2, 1)]),
        ("user,item\n1,Сталкер\n".encode("cp1251"), {}, "--encoding", {"encoding": "cp1251"}, [(1, "Сталкер", 1)]),
        ("user,item\n1,Amélie\n".encode("mac-roman"), {}, "--encoding", {"encoding": "mac-roman"}, [(1, "Amélie", 1)]),
        (zipped({"a.csv": CLEAN, "b.csv": "x"}), {}, "a.csv, b.csv.*--member", {"member": "a.csv"}, ROWS),
        (workbook(a=HEADED, b=HEADED[:2]), {}, "a, b.*--sheet", {"sheet": "b"}, ROWS[:1]),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)  # fmt: skip
def test_an_ambiguous_file_is_refused_with_the_option_that_settles_it(read, content, options, said, settled, rows):
    try:
        refusal = " ".join(read(content, **options)[0].reasons())
    except UnreadableTable as error:
        refusal = str(error)

    assert re.search(said, refusal)
    assert read(content, **options, **settled)[1] == rows


@pytest.mark.parametrize(
    ("cell", "said"),
    [("NULL", "missing"), ("\\N", "missing"), ("#N/A", "spreadsheet"), ("1.23457E+11", "rounded"), ("12.000", "thousands")],
)
def test_a_cell_that_is_no_id_is_reported_unless_ids_are_exact(read, cell, said):
    text = f"user,item\n1,2\n{cell},2\n"
    assert said in read(text)[0].reasons()[0]
    assert read(text, exact_ids=True)[1][1] == (cell, 2, 1)


@pytest.mark.parametrize(
    ("cell", "stored", "said"), [("401.0", 401, "read as integers"), (" 401", 401, "spaces"), ("1,234", 1234, "read as integers")]
)
def test_an_id_is_corrected_if_that_is_possible(read, cell, stored, said):
    found, rows = read(f"user;item\n1;2\n1;{cell}\n")
    assert rows[1][1] == stored
    assert said in found.notes[0]


def test_titles_that_look_like_numbers_stay(read):
    assert [row[1] for row in read('user;item\n1;Up\n1;2.0\n1;Her\n1;10,000\n1;="007"\n')[1]] == [
        "Up",
        "2.0",
        "Her",
        "10,000",
        "007",
    ]


def test_the_usual_types_of_parquet_are_ids(read):
    one = uuid.UUID("fedcba98-0000-4000-8000-000000000000")
    for cells, stored in (
        (pyarrow.array([Decimal(7)], pyarrow.decimal128(38, 0)), 7),
        (pyarrow.array(["a"]).dictionary_encode(), "a"),
        (pyarrow.array([b"a"]), "a"),
        (pyarrow.array([one.bytes], pyarrow.binary(16)), str(one)),
        (pyarrow.array([(1 << 64) - 1], pyarrow.uint64()), str((1 << 64) - 1)),
    ):
        assert read(as_parquet(user=cells, item=[1]))[1] == [(stored, 1, 1)]
    assert "floating-point" in read(as_parquet(user=[2.0**60], item=[1]))[0].reasons()[0]


@pytest.mark.parametrize("title", ["two\nlines", "Dear all,\nit is good, and cheap", "a\rb", "a\r\nb", "a\ufeffb"])
def test_a_quoted_cell_is_read_as_it_is(read, title):
    assert read(f'user,item\n1,"{title}"\n')[1] == [(1, title, 1)]


def test_email_addresses_that_differ_only_in_case_are_said_to_be_different_users(read):
    found, rows = read("user,item\nann@example.org,1\nAnn@example.org,2\nben@example.org,1\n")
    assert len({row[0] for row in rows}) == 3
    assert "such as 'Ann@example.org' and 'ann@example.org'" in found.notes[0]
    assert read("user,item\naB3,1\nAb3,2\nben@example.org,1\nben@example.org,2\n")[0].notes == []


def test_rows_that_cannot_be_imported_are_counted_with_their_reasons_and_lines(read):
    bad = ["1,2,3", ",2,3", "1,2", "1,2,0.5", "1,2,x", "1,2,0", *["1,,1"] * 4, "1,2,1e308", "Füße,\udcff,1"]
    found, rows = read("\n".join(["user,item,value", *bad]).encode(errors="surrogateescape"))
    assert (len(rows), found.skipped_rows) == (1, 11)
    lines = found.reasons()
    assert lines[0] == "1 invalid row, line 3: user is empty"
    assert "line 4: the row does not have 3 fields like the header" in lines[1]
    assert "value is not an integer (such as '0.5'); --scale 2" in lines[2]
    assert "value is not a number (such as 'x')" in lines[3]
    assert lines[4].startswith("2 invalid rows, lines 7, 12: value is not from 1 to 1,000,000")
    assert lines[5].startswith("4 invalid rows, lines 8, 9, 10, ...: item is empty")
    assert "line 13: item has bytes that are not text" in lines[6]


UNREADABLE = {
    "the file is empty": "",
    "line 3: a quotation mark is not closed": 'user,item\n1,2\n1,"two\n',
    "damaged or incomplete gzip data": gzip.compress(b"user,item\n1,2\n" * 99)[:-9],
    "not a Parquet file": b"PAR1 and nothing else",
    "line 2: longer than 1 MiB": "user,item\n" + "1" * (1 << 20),
    "nested too deeply": '{"user":' * 100_000,
    "one JSON document": '[{"user": 1, "item": 2}]',
    "HTML": "<!DOCTYPE html><p>Not found",
    r"old format \.xls": b"\xd0\xcf\x11\xe0" + bytes(99),
    "binary data": bytes(range(1, 256)) * 9,
    "a damaged workbook": zipped({"xl/workbook.xml": "<"}),
    "zip archive or workbook cannot be read": workbook(a=HEADED)[:-99],
}


@pytest.mark.parametrize("said", UNREADABLE)
def test_a_file_that_cannot_be_read_gets_an_error_that_says_where_and_why(read, said):
    with pytest.raises(UnreadableTable, match=said):
        read(UNREADABLE[said])


def test_more_ids_than_the_model_takes_are_refused(read):
    assert len(read("user,item\n1,1\n2,2\n3,2\n", max_items=2)[1]) == 3
    with pytest.raises(UnreadableTable, match="more than 2 different items"):
        read("user,item\n1,1\n2,2\n3,3\n", max_items=2)


WORDS = st.text("abcé ,;|\t\n\"'", max_size=6).map(lambda middle: f"x{middle}y").filter(lambda text: text not in MISSING)
IDS = st.integers(0, 10**6) | WORDS


@pytest.mark.medium
@pytest.mark.simulation
@settings(derandomize=True, max_examples=100, deadline=None)
@given(
    rows=st.lists(
        st.tuples(IDS, IDS, st.integers(1, 10**6), st.integers(0, 10**6)), min_size=1, max_size=8, unique_by=lambda row: row[3]
    ),
    order=st.permutations(range(4)),
    separator=st.sampled_from(",;|\t"),
    end=st.sampled_from(["\n", "\r\n"]),
    quoting=st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC]),
    encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
    above=st.sampled_from(["", "Report\n\n", "# a comment\n"]),
    pack=st.sampled_from([bytes, gzip.compress, lambda data: zipped({"a.csv": data})]),
)
def test_any_table_that_is_written_as_csv_is_read_back(read, rows, order, separator, end, quoting, encoding, above, pack):
    timed = [(*row[:3], (MOMENTS[0] + timedelta(minutes=row[3])).isoformat()) for row in rows]
    writer = csv.writer(text := io.StringIO(), delimiter=separator, lineterminator=end, quoting=quoting)
    writer.writerows([row[place] for place in order] for row in [("User ID", "item", "COUNT", "when"), *timed])
    found, got = read(pack((above + text.getvalue()).encode(encoding)), time="when")
    assert (got, found.reasons()) == ([row[:3] for row in sorted(rows, key=lambda row: row[3])], [])


@pytest.mark.medium
@pytest.mark.simulation
@settings(derandomize=True, max_examples=200, deadline=None)
@given(form=st.sampled_from(list(FORMS)), edits=st.lists(st.tuples(st.integers(0, 9999), st.binary(max_size=3)), max_size=3))
def test_a_damaged_file_is_read_or_refused_without_another_error(read, form, edits):
    data = bytearray(FORMS[form].encode() if isinstance(FORMS[form], str) else FORMS[form])
    for place, new in edits:
        data[place % len(data) : place % len(data) + 1] = new
    try:
        read(bytes(data))
    except UnreadableTable as error:
        assert "/f" in str(error)  # noqa: PT017
