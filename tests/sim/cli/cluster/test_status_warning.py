"""Tests of how the commands show a column of statuses that they do not use."""

import csv
import json
import shlex
from pathlib import Path
from random import Random

import pytest
from cluster_cli import Cli

pytestmark = pytest.mark.medium

GOOD_ROWS = 540


def write_orders(column, bad):
    rng = Random(1)
    rows = [[rng.randrange(40), rng.randrange(80), status] for status in ["wc-completed"] * GOOD_ROWS + [bad] * 60]
    with Path("orders.csv").open("w", newline="") as file:
        csv.writer(file).writerows([["customer_id", "product_id", column], *rows])


@pytest.fixture
def cli(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Cli(tmp_path / "cluster")


@pytest.mark.parametrize(
    "command", [("import", "--dry-run"), ("evaluate", "--no-plot", "--questions", "10")], ids=lambda one: one[0]
)
def test_the_warning_is_printed_and_is_in_the_json(cli, command):
    write_orders("status", "wc-cancelled")

    done = cli.inside(*command, "orders.csv", "--json")

    assert "wc-cancelled (60)" in done.stderr
    assert "wc-cancelled (60)" in json.loads(done.stdout)["warnings"][0]


@pytest.mark.parametrize(
    ("column", "bad"),
    [
        ("Financial Status", "Shipped - Returned to Seller"),
        ("buyer's status", "-lost, or $(stolen)=2"),
        ("status\x1b[2J", "void\x1b[31m\nwarning: red"),
    ],
    ids=["spaces", "signs", "control characters"],
)
def test_the_printed_options_leave_out_the_rows(cli, column, bad):
    write_orders(column, bad)
    (warning,) = cli.inside("import", "orders.csv", "--dry-run").stderr.splitlines()
    options = shlex.split(warning.partition("as in: ")[2])

    result = json.loads(cli.inside("import", "orders.csv", "--dry-run", "--json", *options).stdout)

    assert warning.isprintable()
    assert (result["rows"], result["warnings"]) == (GOOD_ROWS, [])
