"""Tests that reading a table by columns gives just what reading it row by row does, and that it takes less work."""

import gzip
import io
import json
import sys
from contextlib import ExitStack
from dataclasses import astuple
from datetime import UTC, datetime
from functools import partial
from itertools import groupby, pairwise
from operator import itemgetter
from random import Random

import pyarrow
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from pyarrow import parquet
from work import lines_executed

from node.admin.interactions import events, reader, time_order
from node.admin.interactions.reader import InteractionFile, ReadOptions, Survey
from node.admin.tables import batch, nested, stretches
from node.admin.tables.cells import BadCell
from node.admin.tables.source import UnreadableTable
from node.admin.tables.table import SAMPLE, Table


class RowByRow(Survey):
    """The plain way to read: each row is split, weighed and understood before the next one, and nothing is remembered."""

    def __init__(self, file, stack):
        file.table.batches = partial(Table.batches, file.table)  # for the comparison of columns
        super().__init__(file, stack)

    def _read(self, readers, step):
        if "value" in readers:
            readers["value"] = partial(self._value_of_event if "event" in self.roles else self._value, readers["value"])
        rows = [self._interaction(row) for row in self._valid_rows(readers) if not self._is_low(row)]
        self._check_titles()
        if "time" in readers:
            rows = self._sorted(rows)
        for _, *interaction in rows:
            self.rows.add([interaction])

    def _valid_rows(self, readers):
        file = self.file
        weighed = [role for role in ("event", "label", "order") if self.weigher and role in file.places]
        parts = {role: file.parts(role) for role in [*readers, *weighed]}
        for number, fields in file.table.rows([place for places in parts.values() for place in places]):
            if isinstance(fields, str):
                file._skip(number, file.table.malformed, repr(fields[:60]), fields)
                continue
            rest = iter(fields)
            cells = {role: tuple(next(rest) for _ in at) if len(at) > 1 else next(rest) for role, at in parts.items()}
            row = {"types": self._types(cells)} if self.weigher else {}
            if row.get("types", ()) is None:
                continue
            try:
                for role, read in readers.items():
                    row[role] = read(cells[role])
            except BadCell as error:
                why, example = ("is empty", "") if cells[role] in (None, "") else (error, repr(cells[role])[:40])
                file._skip(number, f"{file.column(role)} {why}", example, ",".join(map(str, cells.values())))
            else:
                yield row

    def _types(self, cells):
        weigher, types = self.weigher, []
        if "order" in cells:
            cells = cells | {"event": weigher._state_of(cells["event"], cells["order"])}
        for column in weigher.columns:
            types.append(column.type_of(cells[column.role]))
            types[-1].rows += 1
        item = cells["item"][-1] if "item" in self.file.joined else cells["item"]
        return types if weigher.is_used(types, lacks_item=events.is_empty(item)) else None

    def _is_low(self, row):
        if row.get("value", 1) is None:
            self.below_least += 1
        elif "rating" in row and row["rating"] < self.file.reading.min_rating:
            self.below_rating += 1
        else:
            return False
        return True

    def _interaction(self, row):
        user, item, weight = row["user"], row["item"], row.get("value", 1)
        self._add_ids([user], [item])
        if row.get("title") and item in self.titles:
            self._same_titles += self.titles[item] == row["title"]
            self._other_titles += self.titles[item] != row["title"]
        elif row.get("title"):
            self.titles[item] = row["title"]
        for one in row.get("types", ()):
            one.used += 1
        if "types" in row:
            weight = reader._weighed(weight, row["types"])
        self.dislikes += weight < 0
        return row.get("time"), user, item, weight

    def _sorted(self, rows):
        tied = [(one[2], other[2]) for one, other in pairwise(rows) if one[:2] == other[:2]]
        rising = [one < other for one, other in tied if one != other and type(one) is type(other)]
        rows = sorted(rows, key=itemgetter(0))
        if not self.file.reading.for_prediction or len(rising) < 20 or 0.05 < sum(rising) / len(rising) < 0.95:
            return rows
        self.warnings.append("rows with the same time are sorted by item, which gives the next item away; they are shuffled")
        rng = Random(1)
        return [row for _, same in groupby(rows, itemgetter(0)) for row in sorted(same, key=lambda row: rng.random())]


def outcome(kind, path, options):
    """Returns everything that a user or the cluster gets to see of a reading."""
    with ExitStack() as stack:
        try:
            found = kind(InteractionFile(path, options, stack), stack)
            return {
                "rows": [row for chunk in found.rows.chunks() for row in chunk],
                "source": found.rows.source,
                "warnings": found.warnings,
                "description": found.describe(),
                "skipped": [astuple(reason) for reason in found.file.skipped.values()],
                "ids": (found.users, found.items, list(found.titles.items())),
                "types": found.weigher and found.weigher.counts(),
            }
        except UnreadableTable as error:
            return str(error)


ODD_IDS = [
    "", "0", "7", "007", "0012", "000123", "-0012", "-1", "NULL", "guest", " 12", "12 ", "12.0", "1,200", "1.2E+11", "٣", "²",
    "1000000", "12345678901234500000", "1_0", "+5", "user_id", "a b", 'a"b', "x\ny", "#N/A", "3-Mar", "\udcff", "é" * 200,
]  # fmt: skip
ODD_TIMES = [
    "", "0", "5", "01700000000", "1700000000000", "1700000000.5", "20240105", "1.7E+09", "599999999", "4100000001", "soon",
    "1970-01-01T00:00:00Z", "1970-01-01 00:00:00", "2024-01-05", " 2024-01-05 10:00:00", "2024-01-05T10:00:00+02:00", "1/2/20",
]  # fmt: skip
IDS = [
    lambda rng, row: rng.randint(1, 30),
    lambda rng, row: rng.randint(10_000, 10_020),
    lambda rng, row: rng.choice([10_000, 123_456, 2_000_000, 10**17]) + rng.randrange(2),
    lambda rng, row: f"{rng.randint(1, 4):0{rng.choice([4, 6, 6])}}",
    lambda rng, row: f"u{rng.randint(1, 9)}",
    lambda rng, row: rng.choice(["anna", "bob", "Füße", "item"]),
    lambda rng, row: 1 + row // 30,
    lambda rng, row: 1 + row,
]
TIMES = [
    lambda rng, row: 1_700_000_000 + rng.randrange(9),
    lambda rng, row: 1_700_000_000 - row // 30,
    lambda rng, row: 1_700_000_000_000 + rng.randrange(5000),
    lambda rng, row: 1_700_000_000_000_000_000 + rng.randrange(5000),
    lambda rng, row: rng.randrange(50),
    lambda rng, row: datetime(2024, 1, rng.randint(1, 3), 10, microsecond=rng.randrange(2), tzinfo=UTC),
    lambda rng, row: datetime(2024, 1, rng.randint(1, 3), 10),  # noqa: DTZ001
    lambda rng, row: f"{rng.randint(11, 14)}/01/2024",
]


def one_of(*cells):
    return [lambda rng, row: rng.choice(cells)]


COLUMNS = {
    "user_id": (IDS, ODD_IDS),
    "item_id": (IDS, ODD_IDS),
    "timestamp": (TIMES, ODD_TIMES),
    "rating": (one_of(1.0, 3.5, 4.0, 5.0), ["", "4,5", "4.000", "x", "nan"]),
    "quantity": (one_of(1, 2, 3), ["", "0", "-2", "1.5", "12.000", "1,5"]),
    "title": (one_of("Up") + one_of("Up", "Alien, the film", 'The "One"'), ["", " Up", "NULL", "two\nlines"]),
    "event": (one_of("view", "purchase", "refund", "page_view"), ["", "View", "wave"]),
    "order_status": (one_of("paid", "refunded", ""), ["on hold"]),
    "order_id": ([lambda rng, row: row // 3], [""]),
    "label": (one_of(0, 1, 1), ["", "3", "yes"]),
    "shop": (one_of("a", "b"), [""]),
}
"""Name -> the kinds of usual cells, and odd cells."""


def messy_rows(rng, names):
    usual = [rng.choice(COLUMNS[name][0]) for name in names]
    odd = [rng.choice([0, 0, 0.03, 0.2]) for _ in names]
    return [
        [
            rng.choice(COLUMNS[name][1]) if rng.random() < share else make(rng, row)
            for name, make, share in zip(names, usual, odd, strict=True)
        ]
        for row in range(rng.choice([3, 30, 60]))
    ]


def as_text(rng, names, rows):
    separator, end = rng.choice([",", ",", ",", "\t", ";", "::", " ", ", "]), rng.choice(["\n", "\n", "\r\n", "\r"])
    share_quoted, share_odd = rng.choice([0, 0, 0.1, 1]), rng.choice([0, 0.03, 0.1])

    def field(cell):
        is_quoted = rng.random() < share_quoted or (any(sign in cell for sign in separator + '"\n') and rng.random() < 0.95)
        return '"' + cell.replace('"', '""') + '"' if is_quoted else cell

    def line(cells):
        return separator.join(field(str(cell)) for cell in cells)

    lines = [*["An export"] * (rng.random() < 0.1), line(names)]
    for row in rows:
        if rng.random() < share_odd:
            narrow_and_wide = line(row[1:]) + end + line([*row, 1])
            headers = [line(names), line(names[::-1]), line([*names, "more"]), line(["---"] * len(names))]
            lines.append(rng.choice(["", line([""] * len(names)), line(row[1:]), narrow_and_wide, '"' + line(row), *headers]))
        lines.append(line(row))
    encoding = rng.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16"])
    data = (end.join(lines) + rng.choice([end, ""])).encode(encoding, "replace" if encoding == "utf-16" else "surrogateescape")
    if rng.random() < 0.1:
        data = gzip.compress(data)
    return data[:-1] if rng.random() < 0.05 else data


def as_json_lines(rng, names, rows):
    def typed(cell):
        return rng.choice([True, 1.0, None, [1]]) if rng.random() < 0.02 else cell

    return "\n".join(json.dumps(dict(zip(names, map(typed, row), strict=True)), default=str) for row in rows).encode()


def as_parquet(rng, names, rows):
    def typed(cells):
        if len({type(cell) for cell in cells if cell != ""}) > 1 or isinstance(cells[0], str):
            return [str(cell).encode(errors="replace").decode() for cell in cells]
        return [None if cell == "" else cell for cell in cells]

    parquet.write_table(pyarrow.table(list(map(typed, zip(*rows, strict=True))), names), data := io.BytesIO())
    return data.getvalue()


def messy_table(rng, folder):
    """Writes a table into an empty folder. Returns its path, and options with which to read it."""
    names = ["user_id", "item_id", *(name for name in list(COLUMNS)[2:] if rng.random() < (0.7 if name == "timestamp" else 0.25))]
    rng.shuffle(names)
    write, paths = rng.choice([as_text] * 5 + [as_json_lines, as_parquet]), []
    for name in ["table"] if rng.random() < 0.8 else ["day=1/a", "day=1/b", "day=2/a"]:
        paths.append(folder / name)
        paths[-1].parent.mkdir(exist_ok=True)
        own = names[:-1] if name == "day=1/b" and rng.random() < 0.3 else names
        paths[-1].write_bytes(write(rng, own, messy_rows(rng, own)))

    def sometimes(value, share=0.5, needs="user_id", otherwise=None):
        return value if needs in names and rng.random() < share else otherwise

    return paths[0] if len(paths) == 1 else folder, ReadOptions(
        columns={"time": sometimes("timestamp", needs="timestamp"), "item": sometimes("shop+item_id", needs="shop")},
        min_rating=sometimes(3.5, needs="rating"),
        least=sometimes(2, needs="quantity"),
        weights=sometimes({"refund": -1, "*": 2}, needs="event", otherwise={}),
        exact_ids=rng.random() < 0.1,
        negative=rng.random() < 0.5,
        max_users=sometimes(8, 0.1, otherwise=1000),
        max_items=sometimes(8, 0.1, otherwise=1000),
        for_prediction=rng.random() < 0.5,
    )


def make_limits_small(rng, patch):
    """A few dozen rows then cross all borders between blocks, batches and sorted runs."""
    patch.setattr(stretches, "BLOCK", rng.choice([1, 40, 150, 400]))
    patch.setattr(batch, "GATHERED_ROWS", rng.choice([2, 7, 100]))
    patch.setattr(nested, "BATCH", rng.choice([2, 7, 100]))
    patch.setattr(time_order, "SORTED_RUN", rng.choice([5, 20, 1000]))
    patch.setattr(time_order, "PIECE", rng.choice([1, 3, 100]))
    patch.setattr(reader, "REMEMBERED_NAMES", rng.choice([3, 1000]))


@pytest.mark.medium
@settings(max_examples=100, derandomize=True, phases=[Phase.generate])  # a smaller seed gives no smaller table
@given(seed=st.integers(0, 1 << 32))
def test_a_messy_table_gives_the_same_by_columns_as_row_by_row(tmp_path_factory, seed):
    # One seed makes the table, because drawing its thousand cells one by one would take ten times as long as reading it.
    rng = Random(seed)
    path, options = messy_table(rng, tmp_path_factory.mktemp("messy"))

    with pytest.MonkeyPatch.context() as patch:
        make_limits_small(rng, patch)
        by_columns = outcome(Survey, path, options)

    assert by_columns == outcome(RowByRow, path, options)


IDS_ONLY = ("user,item", "1,12345")
SECONDS = ("user,item,time", "1,12345,1700000000")
ISO_TIMES = ("user,item,time", "1,12345,2024-01-05 10:00")
ODD_ENDINGS = {
    "a wide and a narrow line have the fields of two rows": (IDS_ONLY, ["1,2,3", "4"]),
    "spaces count in a line without quotation marks": (IDS_ONLY, ['"1",2', "3, 4"]),
    "a quotation mark joins lines": (IDS_ONLY, ['1,"2', '3",4']),
    "a line is too long": (IDS_ONLY, ["1," + "2" * (1 << 20)]),
    "the latest id with leading zeros is named": (IDS_ONLY, ["1,0012", "1,0034", "1,0012", "1,5"]),
    "a repeated header has a number": (("user,item,2024", "1,2,3"), ["user,item,2024"]),
    "notes keep their order": (SECONDS, ["1,2,0", "user,item,time,more", "1,2,1700000000,4"]),
    "ties are shuffled across pieces": (SECONDS, [f"1,{item},1700000001" for item in range(1, 40)]),
    "the zero of Unix is noted": (ISO_TIMES, ["1,2,1970-01-01 00:00"]),
    "the first time with a zone is noted": (ISO_TIMES, ["1,2,2024-01-05T10:00Z"]),
    "the first of two errors is raised": (("user,item,plays,time", "1,2,3,2024-01-05"), ["1,2,3,1/2/20", "1,2,12.000,1/2/20"]),
}
"""Name -> the header and a clean line, and the last lines."""


@pytest.mark.parametrize("name", ODD_ENDINGS)
@pytest.mark.parametrize("block", [1, 1000])
def test_odd_lines_after_clean_ones_give_the_same_by_columns_as_row_by_row(tmp_path, monkeypatch, name, block):
    (header, clean), ending = ODD_ENDINGS[name]
    (tmp_path / "f").write_text("\n".join([header, *[clean] * SAMPLE, *ending]))  # the sample must not see the ending
    options = ReadOptions(for_prediction=True)
    monkeypatch.setattr(stretches, "BLOCK", block)
    monkeypatch.setattr(time_order, "PIECE", 7)

    assert outcome(Survey, tmp_path / "f", options) == outcome(RowByRow, tmp_path / "f", options)


def survey(path, options):
    with ExitStack() as stack:
        return Survey(InteractionFile(path, options, stack), stack).rows.count


def lines_for_each_further_row(path, header, line, options, pack=bytes):
    """Returns how many lines of Python a row costs. Row by row, that is fifty or more."""
    work = []
    for count in (3000, 9000):  # the first block, which has the header, goes row by row
        path.write_bytes(pack((header + "".join(map(line, range(count)))).encode()))
        work.append(lines_executed(survey, path, options))
    return (work[1] - work[0]) / 6000


USUAL_TABLES = {
    "integers": ("user_id,item_id,timestamp\n", lambda row: f"{1 + row},{5 + row},{1_700_000_000 + row}\n", bytes),
    "ratings": ("userId,movieId,rating,timestamp\r\n", lambda row: f"{1 + row},7,{row % 5}.5,{10**9 - row}\r\n", gzip.compress),
    "events": (
        "\ufeffuser\titem\tevent\ttime\n",
        lambda row: f"u{row % 50}\tSKU-{row % 70}\t{('view', 'refund')[row % 2]}\t2024-01-05T10:00:00.{row:06}Z\n",
        bytes,
    ),
    "quoted": ('"user","item","title"\n', lambda row: f'"{row % 50}",{row % 70},"Alien, part {row % 70}"\n', bytes),
}


@pytest.mark.parametrize("name", USUAL_TABLES)
def test_a_row_of_a_usual_table_costs_few_lines_of_python(tmp_path, name):
    header, line, pack = USUAL_TABLES[name]
    options = ReadOptions(for_prediction=True, min_rating=2 if name == "ratings" else None)

    assert lines_for_each_further_row(tmp_path / "f", header, line, options, pack) < 5


def test_an_invalid_cell_does_not_slow_down_the_rows_around_it(tmp_path):
    def line(row):
        return f"{1 + row % 50 if row % 100 else 'NULL'},{1 + row % 70},{1_700_000_000 + row}\n"

    assert lines_for_each_further_row(tmp_path / "f", "user,item,time\n", line, ReadOptions()) < 5


def test_a_text_table_is_read_without_pyarrow(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    (tmp_path / "f").write_text("user,item\n" + "1,2\n" * 20_000)

    assert survey(tmp_path / "f", ReadOptions()) == 20_000
