"""Tests of how interactions (a user took an item) are read from CSV and Parquet files."""

from __future__ import annotations

import gzip
from pathlib import Path
from typing import Any

import pyarrow
import pytest
from pyarrow import parquet

from node.admin.interactions import InteractionFile, Survey
from node.admin.table_reader import UnreadableTable
from node.ranking.ids import Id

RATINGS = 'userId,movieId,title,rating\n1,31,Dangerous Minds,2.5\nAnna,042,"Alien, the film",5\n'


def read(path: Path, content: str | bytes, scale: int = 1, least: float | None = None, **chosen: str) -> tuple[Survey, list[Any]]:
    """Write a file, and return its survey (what it contains) and its interactions."""
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    source = InteractionFile(path, dict(chosen), scale, least)
    found = source.survey(lambda share: None)
    rows = [row for chunk in source.chunks() for row in chunk]
    assert len(rows) == found.rows
    return found, rows


def test_columns_are_recognised_by_their_names(tmp_path: Path) -> None:
    found, rows = read(tmp_path / "f", RATINGS)
    assert rows == [(1, 31, 1), ("Anna", "042", 1)]
    assert found.titles == {31: "Dangerous Minds", "042": "Alien, the film"}
    found, rows = read(tmp_path / "f", RATINGS, item="title", value="rating", scale=2)
    assert rows == [(1, "Dangerous Minds", 5), ("Anna", "Alien, the film", 10)]
    assert found.titles == {}


@pytest.mark.parametrize(
    "content",
    [
        '\ufeffUser ID;item;;x\r\n1;Füße;;\r\n\r\n2;"a;b""c";;\r\n',
        'user_id\titem\n1\tFüße\n2\t"a;b""c"',
        gzip.compress('USER|ITEM\n1|Füße\n2|"a;b""c"\n'.encode(), mtime=0),
    ],
    ids=["semicolons, BOM, Windows", "tabs, no end of line", "gzip"],
)
def test_every_common_form_of_csv_is_read(tmp_path: Path, content: str | bytes) -> None:
    found, rows = read(tmp_path / "f", content)
    assert rows == [(1, "Füße", 1), (2, 'a;b"c', 1)]
    assert found.source == read(tmp_path / "other", 'user,item\n1,Füße\n2,"a;b""c"\n')[0].source


def test_the_hash_of_a_file_changes_with_every_row_and_every_option_that_changes_rows(tmp_path: Path) -> None:
    texts = [RATINGS, RATINGS.replace("1,31", "1,32"), RATINGS + "1,31,,5\n"]
    sources = {read(tmp_path / "f", text)[0].source for text in texts}
    options: list[dict[str, Any]] = [{"scale": 2}, {"scale": 4}, {"scale": 2, "least": 3.0}]
    sources |= {read(tmp_path / "f", RATINGS, value="rating", **option)[0].source for option in options}
    assert len(sources) == 6


def test_rows_that_cannot_be_imported_are_counted_with_their_reasons_and_lines(tmp_path: Path) -> None:
    path = tmp_path / "f"
    bad = ["user,item,value", "1,2,3", ",2,3", "1,2", "1,2,0.5", "1,2,x", "1,2,0", "1,,1", "1,,1", "1,,1", "1,,1", "1,2,1e9"]
    path.write_text("\n".join(bad))
    source = InteractionFile(path, {})
    found = source.survey(lambda share: None)
    assert (found.rows, found.skipped_rows) == (1, 10)
    lines = source.explain(found)
    assert lines[0].startswith("1 skipped, line 3: user is not an integer from 0, or a text")
    assert lines[0].endswith("(the first one is missing)")
    assert "line 4: the row does not have 3 fields like the first line" in lines[1]
    assert "value is not an integer; --scale 2" in lines[2]
    assert "value is not a number (the first one is 'x')" in lines[3]
    assert lines[4].startswith("2 skipped, lines 7, 12: value is not from 1 to 1,000,000")
    assert lines[5].startswith("4 skipped, lines 8, 9, 10, ...: item is not")


def test_rows_below_the_minimum_are_left_out_and_counted(tmp_path: Path) -> None:
    found, rows = read(tmp_path / "f", "user,item,rating\n1,2,3.5\n1,3,3\n", value="rating", scale=2, least=3.5)
    assert (rows, found.low, found.skipped_rows) == ([(1, 2, 7)], 1, 0)


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("who,what\n1,2\n", r"which column holds the users\? the first line has the columns who, what; name it with --user"),
        ("", r"the first line has the columns \(none\)"),
        ("user,item\n1,2\n1,Caf\xe9\n".encode("latin1"), "line 3: not UTF-8 text at byte 6 of the line; .*iconv"),
        ('user,item\n1,2\n1,"two\n', "line 3: not CSV: .* quotation mark"),
        (gzip.compress(b"user,item\n1,2\n" * 99, mtime=0)[:-9], "damaged gzip data after line"),
        (b"PAR1 and nothing else", "not a Parquet file"),
        ("user,item\n" + "1" * (1 << 20), "line 2: longer than 1 MiB"),
    ],
)
def test_a_file_that_cannot_be_read_gets_an_error_that_says_where_and_why(tmp_path: Path, content: Any, text: str) -> None:
    with pytest.raises(UnreadableTable, match=text):
        read(tmp_path / "f", content)


def test_a_first_line_that_is_no_csv_gets_an_error_that_says_so(tmp_path: Path) -> None:
    for content in ("user,item\r1,2\r", "x" * 200_000):
        with pytest.raises(UnreadableTable, match="the first line has no column names"):
            read(tmp_path / "f", content)


def test_a_column_that_does_not_exist_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UnreadableTable, match="there is no column 'x'; the first line has the columns userId"):
        read(tmp_path / "f", RATINGS, user="x")
    with pytest.raises(UnreadableTable, match="which column holds the values"):
        read(tmp_path / "f", RATINGS, scale=2)
    with pytest.raises(UnreadableTable, match="no such file"):
        InteractionFile(tmp_path / "none", {})


def test_a_file_that_changes_during_the_import_stops_it(tmp_path: Path) -> None:
    path = tmp_path / "f"
    path.write_text(RATINGS)
    source = InteractionFile(path, {})
    source.survey(lambda share: None)
    path.write_text(RATINGS + "1,2,x,3\n")
    with pytest.raises(UnreadableTable, match="was changed"):
        list(source.chunks())


def test_parquet_has_the_same_interactions_as_csv(tmp_path: Path) -> None:
    users: list[Id] = ["1", "Anna", "7"]
    table = pyarrow.table({"rating": [2.5, 5.0, 1.0], "user": users, "item": [31.0, 42.0, None]})
    parquet.write_table(table, tmp_path / "p")
    source = InteractionFile(tmp_path / "p", {"value": "rating"}, scale=2)
    found = source.survey(lambda share: None)
    assert source.explain(found)[0].startswith("1 skipped, row 3: item is not")
    assert list(source.chunks()) == [[(1, 31, 5), ("Anna", 42, 10)]]
    csv, _ = read(tmp_path / "f", "user,item,value\n1,31,5\nAnna,42,10\n")
    assert csv.source == found.source
