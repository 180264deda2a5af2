"""Tests what the commands say about a column of statuses."""

import csv
import json
import re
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
def test_cancelled_orders_are_left_out_and_counted(cli, command):
    write_orders("status", "wc-cancelled")

    done = cli.inside(*command, "orders.csv")

    assert "wc-cancelled (60)" in done.stdout


@pytest.mark.parametrize(
    ("column", "bad"),
    [
        ("Financial Status", "Shipped - Eaten by Goats"),
        ("buyer's status", "-lost, or $(stolen)=2"),
        ("status\x1b[2J", "stolen\x1b[31m\nwarning: red"),
    ],
    ids=["spaces", "signs", "control characters"],
)
def test_the_option_in_a_refusal_leaves_out_the_rows(cli, column, bad):
    write_orders(column, bad)
    (refusal,) = cli.inside("import", "orders.csv", "--dry-run", code=2).stderr.splitlines()
    options = shlex.split(re.search("as in (.*), with commas", refusal)[1])

    result = json.loads(cli.inside("import", "orders.csv", "--dry-run", "--json", *options).stdout)

    assert refusal.isprintable()
    assert result["rows"] == GOOD_ROWS
