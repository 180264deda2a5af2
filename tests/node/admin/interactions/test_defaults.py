"""Without options, rows are sorted by their times, and those that are no likes are left out, or the file is refused."""

import csv
import json
import shlex
from contextlib import ExitStack

import pytest

from node.admin.interactions import sifting
from node.admin.interactions.options import ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables.source import UnreadableTable


@pytest.fixture
def survey_of(tmp_path):
    """Returns the survey of a table with these columns. Its users are 1, 2, 1 and so on, and its items number the rows."""
    with ExitStack() as stack:

        def survey_of(table, **options):
            with (tmp_path / "f").open("w", newline="") as file:
                rows = ([1 + number % 2, number, *cells] for number, cells in enumerate(zip(*table.values(), strict=True)))
                csv.writer(file).writerows([["user", "item", *table], *rows])
            return Survey(tmp_path / "f", ReadOptions(**options), stack)

        yield survey_of


def learned(rows):
    return [item for chunk in rows.chunks() for _, item, _ in chunk]


def options_in(error):
    """Returns the options that a refusal suggests, as `ReadOptions` takes them."""
    words = shlex.split(error.flag.replace(", with commas", " with commas"))
    return {"weights": {words[words.index("--ignore") + 1]: 0}}, {"keep": (words[words.index("--keep") + 1],)}


# Times


def test_a_recognised_time_sorts_the_rows(survey_of):
    survey = survey_of({"timestamp": [1_760_000_200, 1_760_000_000, 1_760_000_100]})

    assert learned(survey.rows) == [1, 2, 0]
    assert survey.notes == []


def test_in_a_file_with_the_newest_row_first_the_rows_of_a_day_are_reversed_too(survey_of):
    survey = survey_of({"date": ["2026-01-03", "2026-01-03", "2026-01-02", "2026-01-02", "2026-01-01"]})

    assert learned(survey.rows) == [4, 3, 2, 1, 0]


def test_the_export_of_one_day_is_sorted_although_day_and_month_are_unclear(survey_of):
    survey = survey_of({"date": ["05/01/2026 10:00", "05/01/2026 9:00", "05/01/2026 11:00"]})

    assert learned(survey.rows) == [1, 0, 2]
    assert survey.rows.dates is None


def test_a_column_of_dates_is_known_by_its_cells_if_the_file_follows_it(survey_of):
    assert learned(survey_of({"受注日": ["2026/01/03", "2026/01/02", "2026/01/01"]}).rows) == [2, 1, 0]
    with pytest.raises(UnreadableTable, match=r"--time Buchungstag.*--time none"):
        survey_of({"Buchungstag": ["23.01.2026", "21.01.2026", "22.01.2026"]})


def test_times_without_a_year_are_read_unless_they_may_span_the_end_of_one(survey_of):
    pattern = {"time_format": "%b %d %H:%M:%S"}

    assert learned(survey_of({"time": ["Mar 1 10:00:00", "Feb 29 10:00:00"]}, **pattern).rows) == [1, 0]
    with pytest.raises(UnreadableTable, match="no year"):
        survey_of({"time": ["Dec 31 10:00:00", "Jan 1 10:00:00"]}, **pattern)


@pytest.mark.parametrize(
    "text",
    [
        "2020-01-02 08:05:30 -0500",
        "2020-01-02T14:05:30+01:00",
        "2020-01-02 1:05:30 PM",
        "02/Jan/2020:06:05:30 -0700",
        "Thu Jan 02 2020 18:35:30 GMT+0530 (India Standard Time)",
        "Jan 2, 2020, 2:05:30\u202fPM CET",
        "13:05:30 02.01.2020",
        "2020年1月2日 13:05:30",
        "1577970330000",
        "20200102130530",
    ],
)
def test_a_time_is_the_same_however_it_is_written(survey_of, text):
    assert survey_of({"timestamp": [text]}).rows.dates == (1_577_970_330_000_000,) * 2


# Ratings


@pytest.mark.parametrize(
    ("ratings", "likes"),
    [
        ([5, 1, 3.5, 3], [0, 2]),
        ([10, 6, 7, 9], [0, 2, 3]),
        ([95, 69, 70], [0, 2]),
        ([1, 0, 1], [0, 2]),
        ([1, -1], [0]),
        ([1, 1], []),
        ([5, "", 1], [0, 1]),
    ],
)
def test_low_ratings_are_left_out_by_their_scale(survey_of, ratings, likes):
    assert learned(survey_of({"rating": ratings}).rows) == likes


@pytest.mark.parametrize("by_item", [["4.3", "2.9"], ["PG", "R"]])
def test_a_rating_that_describes_the_item_leaves_out_no_row(tmp_path, by_item):
    (tmp_path / "f").write_text("user,item,rating\n" + "".join(f"{row},{row % 2},{by_item[row % 2]}\n" for row in range(8)))

    with ExitStack() as stack:
        assert Survey(tmp_path / "f", ReadOptions(), stack).rows.count == 8


def test_the_gaps_of_a_matrix_of_ratings_are_no_interactions(tmp_path):
    cells = [f"{user},{item},{5 if user == item else 'NaN'}\n" for user in range(1, 9) for item in range(1, 9)]
    (tmp_path / "f").write_text("user,item,rating\n" + "".join(cells))

    with ExitStack() as stack:
        assert Survey(tmp_path / "f", ReadOptions(), stack).rows.count == 8


# Statuses and other marks


@pytest.mark.parametrize(
    ("name", "stands", "falls"),
    [
        ("status", "wc-completed", "wc-cancelled"),
        ("Status", "Shipped - Delivered to Buyer", "Shipped - Returned to Seller"),
        ("invoiceState", "awaitingPayment", "paymentFailed"),
        ("status.code", "200", "404"),
        ("Bestellstatus", "ok", "storniert"),
        ("return_status", "Not Returned", "Returned"),
        ("Sipariş Statüsü", "ok", "İptal Edildi"),
        ("returned", "0", "1"),
        ("is_refunded", "", "true"),
        ("cancelled_at", "", "2026-01-31 10:00"),
        ("refund_amount", "0.00", "12.50"),
        ("is_bot", "false", "true"),
        ("amount", "12.50", "-$12.50"),
    ],
)
def test_a_mark_that_is_understood_leaves_out_its_rows(survey_of, name, stands, falls):
    survey = survey_of({name: [stands, falls, stands]})

    assert learned(survey.rows) == [0, 2]
    assert f"1 other rows are left out, because their {name} is" in survey.describe()[-1]
    assert learned(survey_of({name: [stands, falls, stands]}, keep=(name,)).rows) == [0, 1, 2]


@pytest.mark.parametrize(
    ("name", "stands", "falls"),
    [
        ("status", "Shipped", "Shipped - Lost in Transit"),
        ("status", "versandt", "zurück, defekt"),
        ("state", "1", "4"),
        ("type", "1", "4"),
        ("return_status", "", "approved"),
        ("return_date", "", "2026-01-31"),
        ("completed", "1", "0"),
        ("対応", "発送済み", "注文取消し"),
        ("a=b status", "paid", "lost"),
    ],
)
def test_a_mark_that_is_not_understood_is_refused_with_options_that_each_settle_it(survey_of, name, stands, falls):
    table = {name: [stands, falls, stands]}

    with pytest.raises(UnreadableTable) as refusal:
        survey_of(table)

    ignore, keep = options_in(refusal.value)
    assert learned(survey_of(table, **ignore).rows) == [0, 2]
    assert learned(survey_of(table, **keep).rows) == [0, 1, 2]


def test_several_marks_count_together_with_the_event_types(survey_of):
    table = {
        "event_type": ["purchase", "dislike", "purchase", "purchase"],
        "status": ["paid", "paid", "void", "paid"],
        "returned": ["no", "no", "no", "yes"],
    }

    survey = survey_of(table)

    assert learned(survey.rows) == [0]
    assert survey.facts()["left_out"] == {"status": {"void": 1}, "returned": {"yes": 1}}


def test_the_later_lines_of_an_order_have_the_status_and_date_of_its_first(tmp_path):
    lines = ["Pedido,email,Data,Status,sku", "3,a,2026-01-03,paid,30", "3,a,,,31", "2,b,2026-01-02,Cancelado,20", "2,b,,,21"]
    (tmp_path / "f").write_text("\n".join([*lines, "1,c,2026-01-01,paid,10"]))

    with ExitStack() as stack:
        assert learned(Survey(tmp_path / "f", ReadOptions(), stack).rows) == [10, 31, 30]


def test_an_order_stands_after_a_partial_refund(survey_of):
    table = {"Financial Status": ["partially_refunded", "refunded"], "Refunded Amount": ["5.00", "80.00"]}

    assert learned(survey_of(table).rows) == [0]


@pytest.mark.parametrize("column", ["status", "refund_status"])
@pytest.mark.parametrize("value", ["Cancelled - No Payment", "Returned - not as described", "No stock, refunded"])
def test_a_negation_that_may_belong_to_another_word_does_not_keep_a_row(survey_of, column, value):
    with pytest.raises(UnreadableTable, match="--ignore"):
        survey_of({column: ["", value, ""]})


def test_the_status_not_interested_is_no_negation(survey_of):
    assert learned(survey_of({"status": ["paid", "not interested", "not returned"]}).rows) == [0, 2]


def test_a_status_may_be_ignored_without_the_name_of_its_column(survey_of):
    assert learned(survey_of({"status": ["versandt", "verloren"]}, weights={"verloren": 0}).rows) == [0]


def test_a_field_that_only_the_last_object_has_is_a_mark(tmp_path):
    objects = [{"user": number % 9, "item": number % 7} for number in range(30_000)]
    objects[-1]["status"] = "wc-cancelled"
    (tmp_path / "f").write_text("".join(json.dumps(one) + "\n" for one in objects))

    with ExitStack() as stack:
        assert Survey(tmp_path / "f", ReadOptions(), stack).rows.count == len(objects) - 1


@pytest.mark.parametrize(("count", "said"), [(100, "and 88 more"), (3000, "too many values")])
def test_the_refusal_stays_short_with_many_values(survey_of, count, said):
    with pytest.raises(UnreadableTable, match=said) as refusal:
        survey_of({"status": [f"step {number} {'x' * 200}" for number in range(count)]})

    assert len(str(refusal.value)) < 1200


@pytest.mark.parametrize(
    "table",
    [
        {"state": ["CA", "NY", "TX"]},
        {"Billing State": ["Bavaria", "Hesse", ""]},
        {"state": ["SP", "RJ", "MG", "RS", "PR", "SC", "BA", "DF", "ES", "GO", "PE", "CE", "PA"]},
        {"result": [number / 8 for number in range(20)]},
        {"status": ["F"] * 3},
        {"status": [""] * 3},
        {"subscription_status": ["active", "cancelled"]},
        {"status_updated_at": ["2020-01-01", "2020-01-02"]},
        {"returning_customer": ["1", "0"]},
        {"Estado": ["Bahia", "Pará"], "Cidade": ["Salvador", "Belém"]},
        {"real_estate": ["flat", "house"]},
    ],
    ids=lambda table: next(iter(table)),
)
def test_a_column_that_says_nothing_about_its_rows_keeps_all(survey_of, table):
    cells, *_ = table.values()

    assert survey_of(table).rows.count == len(cells)


# Positions


def test_rows_that_are_left_out_keep_their_positions_and_a_part_is_sorted_by_itself(survey_of, monkeypatch):
    monkeypatch.setattr(sifting, "SLICE_ROWS", 2)
    rows = survey_of({"rating": [5, 1, 5, 5, 5], "ts": [3, 4, 5, 1, 2]}).rows

    part = rows.only([range(2), range(4, 5)])

    assert [value for columns in rows.columns() for value in columns.value] == [1, 0, 1, 1, 1]
    assert learned(part) == [4, 0]
    assert (part.count, part.users, part.items) == (2, {1}, {0, 4})
