"""Tests of the warning about columns of statuses that are not used."""

import csv
import json
from contextlib import ExitStack

import pytest

from node.admin.interactions.reader import InteractionFile, ReadOptions, Survey

ORDERS = ["wc-completed", "wc-completed", "wc-cancelled"]


@pytest.fixture
def warnings_for(tmp_path):
    """Returns the warnings for a table with these columns beside users and items."""

    def warnings_for(columns, **chosen):
        with (tmp_path / "f").open("w", newline="") as file:
            rows = ([number % 9, number % 7, *cells] for number, cells in enumerate(zip(*columns.values(), strict=True)))
            csv.writer(file).writerows([["user", "item", *columns], *rows])
        with ExitStack() as stack:
            return Survey(InteractionFile(tmp_path / "f", ReadOptions(columns=chosen), stack), stack).warnings

    return warnings_for


@pytest.mark.parametrize(
    "name", ["status", "order_status", "OrderStatus", "Financial Status", "state", "invoiceState", "status.code", "Bestellstatus"]
)
def test_the_values_of_an_unused_column_are_shown(warnings_for, name):
    (warning,) = warnings_for({name: ORDERS})

    assert "wc-completed (2), wc-cancelled (1)" in warning
    assert warning.startswith(name)
    assert "--event" in warning


@pytest.mark.parametrize(
    "cells", [["versandt", "storniert"], ["1", "4"], ["", "void"], ["wc-cancelled"] * 2, ["CA", "storniert"]]
)
def test_the_warning_needs_no_known_word(warnings_for, cells):
    (warning,) = warnings_for({"state": cells})

    assert f"{cells[-1]} (" in warning


def test_each_of_several_columns_has_one_warning(warnings_for):
    warnings = warnings_for({"status": ORDERS, "delivery_status": ["sent", "failed", "lost"]})

    assert [warning.split()[0] for warning in warnings] == ["status", "delivery_status"]


@pytest.mark.parametrize("chosen", [{}, {"event": "event_type"}])
def test_a_column_beside_event_types_is_said_to_replace_them(warnings_for, chosen):
    (warning,) = warnings_for({"event_type": ["purchase"] * 3, "status": ORDERS}, **chosen)

    assert "in place of event_type" in warning


def test_a_value_in_the_last_row_is_shown(warnings_for):
    (warning,) = warnings_for({"status": ["Shipped"] * 10_000 + ["Shipped - Returned to Seller"]})

    assert "Shipped - Returned to Seller (1)" in warning


def test_a_field_that_only_the_last_object_has_is_shown(tmp_path):
    objects = [{"user": number % 9, "item": number % 7} for number in range(10_000)]
    objects[-1]["status"] = "wc-cancelled"
    (tmp_path / "f").write_text("".join(json.dumps(one) + "\n" for one in objects))

    with ExitStack() as stack:
        survey = Survey(InteractionFile(tmp_path / "f", ReadOptions(), stack), stack)

    assert "wc-cancelled (1)" in " ".join(survey.warnings)


@pytest.mark.parametrize(("count", "rest"), [(100, "and 88 more"), (3000, "and over 988 more")])
def test_the_warning_stays_short_with_many_values(warnings_for, count, rest):
    (warning,) = warnings_for({"status": [f"step {number} {'x' * 200}" for number in range(count)]})

    assert rest in warning
    assert len(warning) < 1000


@pytest.mark.parametrize(
    "columns",
    [
        {"state": ["CA", "NY", "TX"]},
        {"Billing State": ["California", "New York", ""]},
        {"customer_state": ["SP", "RJ", "MG", "RS", "PR", "SC", "BA", "DF", "ES", "GO", "PE", "CE", "PA"]},
        {"result": [number / 8 for number in range(20)]},
        {"status": ["completed"] * 3},
        {"status": [""] * 3},
        {"status_updated_at": ["2020-01-01", "2020-01-02"]},
        {"real_estate": ["flat", "house"]},
    ],
    ids=lambda columns: next(iter(columns)),
)
def test_a_column_that_says_nothing_about_orders_has_no_warning(warnings_for, columns):
    assert warnings_for(columns) == []
